//! A message that fails too often, or that no member may receive, moves to `$dead-letter/NAME/TOPIC`.

use std::ops::Range;

use reqwest::StatusCode;
use rollcall_proto::packet::{Publish, QoS};
use rollcall_proto::properties::PublishProperties;
use rollcall_tests::access::put;
use rollcall_tests::client::HANG_TIMEOUT;
use rollcall_tests::cluster::TestCluster;
use serde_json::json;

use super::NO_ACK_TIMEOUT;
use super::group::{TestGroup, expect_and_ack, expect_without_ack, number_of};
use crate::PROFILE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undeliverable_messages_become_dead_letters_and_are_not_lost() {
    let cluster = PROFILE.start_with(3, &[NO_ACK_TIMEOUT, "shared.max_deliveries=2"]).await;
    tokio::join!(
        only_oldest_message_of_crashing_members_is_dead_lettered(&cluster),
        timeouts_count_as_failed_deliveries(&cluster),
        message_stays_queued_until_dead_letters_have_a_subscriber(&cluster),
        dead_letter_is_not_dead_lettered_again(&cluster),
        message_that_all_members_refuse_is_dead_lettered(&cluster),
    );
}

/// Lets `count` members, one after the other, receive these messages and close the connection.
async fn crash_members(group: &TestGroup, count: usize, numbers: Range<usize>) {
    for index in 0..count {
        let mut member = group.join(index, &group.options(&format!("crashing-{index}"))).await;
        expect_without_ack(&mut member, numbers.clone()).await;
        drop(member);
        group.wait_for_status(json!({ "members": 0 })).await;
    }
}

fn user_property<'a>(message: &'a Publish, name: &str) -> Option<&'a str> {
    message.properties.as_ref()?.user.get(name)
}

async fn only_oldest_message_of_crashing_members_is_dead_lettered(cluster: &TestCluster) {
    let group = TestGroup::declared(cluster, "crash", json!({})).await;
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
    crash_members(&group, 2, 0..2).await;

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

async fn timeouts_count_as_failed_deliveries(cluster: &TestCluster) {
    let group = TestGroup::declared(cluster, "timeout", json!({ "ack_timeout": "200ms" })).await;
    let dead_letters = group.declare_dead_letter_group().await;
    let _hung = group.join(0, &group.options("hung")).await;
    group.publish(0..1).await;
    dead_letters.wait_for_status(json!({ "queued": 1 })).await;
    group.wait_for_status(json!({ "queued": 0 })).await;
    expect_and_ack(&mut dead_letters.join(1, &dead_letters.options("reader")).await, [0]).await;
}

async fn message_stays_queued_until_dead_letters_have_a_subscriber(cluster: &TestCluster) {
    let group = TestGroup::declared(cluster, "unwatched", json!({})).await;
    group.publish(0..1).await;
    crash_members(&group, 4, 0..1).await;
    group.wait_for_status(json!({ "queued": 1, "dropped": 0 })).await;

    let dead_letters = group.declare_dead_letter_group().await;
    group.declare(json!({ "ack_timeout": "200ms" })).await;
    let _hung = group.join(0, &group.options("hung")).await;
    expect_and_ack(&mut dead_letters.join(1, &dead_letters.options("reader")).await, [0]).await;
}

async fn dead_letter_is_not_dead_lettered_again(cluster: &TestCluster) {
    let group = TestGroup::declared(cluster, "twice", json!({})).await;
    let dead_letters = group.declare_dead_letter_group().await;
    let second_level = dead_letters.declare_dead_letter_group().await;
    group.publish(0..1).await;
    crash_members(&group, 2, 0..1).await;
    crash_members(&dead_letters, 4, 0..1).await;
    dead_letters.wait_for_status(json!({ "queued": 1 })).await;
    second_level.wait_for_status(json!({ "queued": 0 })).await;
}

async fn message_that_all_members_refuse_is_dead_lettered(cluster: &TestCluster) {
    let policy =
        json!({ "effect": "deny", "actions": ["receive"], "client_id": "acl-guest", "resources": ["acl/secret"] });
    assert_eq!(put(cluster, "policies/secret", policy).await, StatusCode::CREATED);
    let group = TestGroup::new(cluster, "acl");
    let dead_letters = group.declare_dead_letter_group().await;
    let mut guest = group.join(0, &group.options("guest").persistent()).await;
    // The dead letter's topic no longer matches the policy, so the guest must not be able to subscribe to it.
    assert!(guest.subscribe("$dead-letter/acl/#", QoS::AtLeastOnce).await.is_error());
    group.publish_on("secret", 0..1).await;

    let letter = dead_letters.join(1, &dead_letters.options("reader")).await.next_message(HANG_TIMEOUT).await;
    assert_eq!(letter.topic, "$dead-letter/acl/acl/secret");
    assert_eq!(user_property(&letter, "dead-letter-reason"), Some("refused"));
    group.assert_drained_by(&mut guest).await;
}
