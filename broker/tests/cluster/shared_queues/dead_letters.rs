//! A message that fails too often is published on `$dead-letter/NAME/TOPIC`, and kept unless something else stores it.

use reqwest::Method;
use rollcall_proto::packet::{Publish, QoS};
use rollcall_proto::properties::PublishProperties;
use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::cluster::TestCluster;
use serde_json::json;

use super::group::{TestGroup, expect_and_ack, expect_without_ack, number_of, reject, user_property};
use super::{NO_ACK_TIMEOUT, SHORT_BACKOFF};
use crate::PROFILE;

async fn start_cluster() -> TestCluster {
    let settings = [NO_ACK_TIMEOUT, SHORT_BACKOFF, "shared.max_deliveries=2"];
    PROFILE.start_with(3, &settings).await
}

/// Lets `count` members, one after the other, receive a message and close the connection.
async fn crash_members(group: &TestGroup, count: usize, number: usize) {
    for index in 0..count {
        let mut member = group.join(index, &group.options(&format!("crashing-{index}"))).await;
        expect_without_ack(&mut member, number..number + 1).await;
        drop(member);
        group.wait_for_status(json!({ "members": 0 })).await;
    }
}

#[apply(simulated!)]
async fn only_oldest_message_of_crashing_members_is_dead_lettered() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "crash", json!({ "strategy": "client" })).await;
    let mut observer = group.connect(1, &group.options("observer")).await;
    observer.subscribe("$dead-letter/crash/#", QoS::ExactlyOnce).await;
    let properties = PublishProperties {
        message_expiry: Some(3_600),
        content_type: Some("text/plain".into()),
        user: [("trace", "7")].into(),
        ..PublishProperties::default()
    };
    let message = group.message("poison", 0, QoS::AtLeastOnce);
    group.publish_message(Publish { properties: Some(properties.into()), ..message }).await;
    group.publish(1..2).await;
    crash_members(&group, 2, 0).await;

    let letter = observer.next_message(HANG_TIMEOUT).await;
    assert_eq!(
        (&*letter.topic, number_of(&letter), letter.qos),
        ("$dead-letter/crash/crash/poison", 0, QoS::AtLeastOnce)
    );
    assert_eq!(user_property(&letter, "dead-letter-reason"), Some("max_deliveries"));
    assert_eq!(user_property(&letter, "trace"), Some("7"));
    let properties = letter.properties.expect("the dead letter has no properties");
    assert_eq!((properties.content_type.as_deref(), properties.message_expiry), (Some("text/plain"), None));

    let mut member = group.join(0, &group.options("working")).await;
    expect_and_ack(&mut member, [1]).await;
    group.assert_drained_by(&mut member).await;
}

#[apply(simulated!)]
async fn timeouts_count_as_failed_deliveries() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "timeout", json!({ "ack_timeout": "200ms" })).await;
    let dead_letters = group.declare_dead_letter_group().await;
    let _hung = group.join(0, &group.options("hung")).await;
    group.publish(0..1).await;
    dead_letters.wait_for_status(json!({ "queued": 1 })).await;
    group.wait_for_status(json!({ "queued": 0, "dead_letters": 0 })).await;
    expect_and_ack(&mut dead_letters.join(1, &dead_letters.options("reader")).await, [0]).await;
}

#[apply(simulated!)]
async fn group_keeps_what_only_a_session_has_subscribed_to() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "kept", json!({})).await;
    let mut stranger = group.connect(0, &group.options("stranger").persistent()).await;
    stranger.subscribe("$dead-letter/kept/#", QoS::AtLeastOnce).await;
    for number in 0..3 {
        group.publish(number..number + 1).await;
        crash_members(&group, 2, number).await;
        group.wait_for_status(json!({ "queued": 0, "dead_letters": number + 1 })).await;
    }
    let (number, letter) = group.list("dead-letters").await.remove(1);
    assert_eq!((number, &letter["reason"], &letter["delivery_count"]), (1, &json!("max_deliveries"), &json!(2)));

    let discarded = group.call(Method::DELETE, &format!("dead-letters?seq={}", letter["seq"])).await;
    assert_eq!(discarded, json!({ "messages": 1, "remaining": 2 }));
    assert_eq!(group.call(Method::POST, "dead-letters/retry").await, json!({ "messages": 2, "remaining": 0 }));
    assert_eq!(group.list("messages").await.iter().map(|(number, _)| *number).collect::<Vec<_>>(), [0, 2]);
    expect_and_ack(&mut group.join(1, &group.options("repaired")).await, [0, 2]).await;
    group.wait_for_status(json!({ "queued": 0, "purged": 1, "dropped": 0 })).await;
}

#[apply(simulated!)]
async fn dead_letter_is_not_dead_lettered_again() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "twice", json!({})).await;
    let dead_letters = group.declare_dead_letter_group().await;
    let second_level = dead_letters.declare_dead_letter_group().await;
    group.publish(0..1).await;
    crash_members(&group, 2, 0).await;
    crash_members(&dead_letters, 2, 0).await;
    dead_letters.wait_for_status(json!({ "queued": 0, "dead_letters": 1 })).await;
    second_level.wait_for_status(json!({ "queued": 0 })).await;
}

#[apply(simulated!)]
async fn error_code_does_what_the_group_has_chosen() {
    let cluster = start_cluster().await;
    for (action, deliveries, reason) in
        [("remove", 1, None), ("retry", 2, Some("max_deliveries")), ("dead_letter", 1, Some("rejected"))]
    {
        let group = TestGroup::declared(&cluster, action, json!({ "on_error_ack": action })).await;
        let mut member = group.join(1, &group.options("member")).await;
        group.publish(0..1).await;
        for count in [None, Some("2")].into_iter().take(deliveries) {
            let message = member.next_message_without_ack().await;
            assert_eq!(user_property(&message, "delivery-count"), count);
            reject(&mut member, &message).await;
        }
        group.assert_drained_by(&mut member).await;
        let letters = group.list("dead-letters").await;
        assert_eq!(letters.first().and_then(|(_, letter)| letter["reason"].as_str()), reason, "{action}");
    }
}

#[apply(simulated!)]
async fn dead_letters_overflow_like_their_queue() {
    let cluster = start_cluster().await;
    for (overflow, kept, queued) in [("drop_oldest", 1, 0), ("drop_newest", 0, 0), ("reject", 0, 1)] {
        let settings = json!({ "on_error_ack": "dead_letter", "max_dead_letters": 1, "overflow": overflow });
        let group = TestGroup::declared(&cluster, overflow, settings).await;
        let mut member = group.join(1, &group.options("member")).await;
        for number in 0..2 {
            group.publish(number..number + 1).await;
            let message = member.next_message_without_ack().await;
            reject(&mut member, &message).await;
            group.wait_for_status(json!({ "dead_letters": 1 })).await;
        }
        if queued > 0 {
            expect_without_ack(&mut member, 1..2).await;
        }
        group.wait_for_status(json!({ "queued": queued, "dropped": 1 - queued })).await;
        assert_eq!(group.list("dead-letters").await[0].0, kept, "{overflow}");
    }
}
