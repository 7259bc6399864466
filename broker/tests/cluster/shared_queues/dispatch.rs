//! Which member gets a message from the queue, and in what form.

use reqwest::StatusCode;
use rollcall_proto::packet::{Publish, QoS, SubscribeOptions};
use rollcall_proto::properties::{PublishProperties, SubscribeProperties};
use rollcall_testkit::access::put;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;
use serde_json::json;

use super::NO_ACK_TIMEOUT;
use super::group::{TestGroup, ack_until_received, expect_and_ack, expect_without_ack, number_of, with_window};
use crate::PROFILE;

async fn start_cluster() -> TestCluster {
    PROFILE.start_with(3, &[NO_ACK_TIMEOUT]).await
}

#[apply(simulated!)]
async fn late_member_shares_backlog() {
    let cluster = start_cluster().await;
    let group = TestGroup::new(&cluster, "late");
    let mut first = group.join(0, with_window(&group.options("first").persistent(), 2)).await;
    group.publish(0..20).await;
    let held = expect_without_ack(&mut first, 0..2).await;
    group.wait_for_status(json!({ "durable": true, "declared": false, "queued": 20 })).await;

    let mut second = group.join(1, &ClientOptions::v311("late-second")).await;
    expect_and_ack(&mut second, 2..20).await;
    group.wait_for_status(json!({ "members": 2, "queued": 2 })).await;
    for message in held {
        first.acknowledge(message).await;
    }
    group.wait_for_status(json!({ "queued": 0 })).await;
}

#[apply(simulated!)]
async fn slow_member_gets_less() {
    let cluster = start_cluster().await;
    let group = TestGroup::new(&cluster, "speed");
    let mut slow = group.join(0, with_window(&group.options("slow").persistent(), 1)).await;
    let mut fast = group.join(1, with_window(&group.options("fast").persistent(), 1)).await;
    group.publish(0..30).await;
    let mut received = Vec::new();
    for _ in 0..3 {
        let held = slow.next_message_without_ack().await;
        for _ in 0..9 {
            received.push(number_of(&fast.next_message(HANG_TIMEOUT).await));
        }
        received.push(number_of(&slow.acknowledge(held).await));
    }
    received.sort_unstable();
    assert_eq!(received, Vec::from_iter(0..30));
}

#[apply(simulated!)]
async fn clean_member_reads_queue_that_is_created_later() {
    let cluster = start_cluster().await;
    for name in ["by-member", "by-declaration"] {
        let group = TestGroup::new(&cluster, name);
        let mut clean = group.join(1, &group.options("clean")).await;
        group.publish(0..3).await;
        expect_and_ack(&mut clean, 0..3).await;
        group.wait_for_status(json!({ "durable": false, "members": 1 })).await;

        if name == "by-member" {
            group.join(0, &group.options("offline").persistent()).await.disconnect().await;
        } else {
            group.declare(json!({})).await;
        }
        group.wait_for_status(json!({ "durable": true, "online": 1 })).await;
        group.publish(3..6).await;
        expect_without_ack(&mut clean, 3..6).await;
        drop(clean);
        group.wait_for_status(json!({ "online": 0, "queued": 3 })).await;
        assert_eq!(ack_until_received(&mut group.join(2, &group.options("next")).await, 3..6).await.len(), 3);
    }
}

#[apply(simulated!)]
async fn qos_0_message_is_not_queued() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "live", json!({})).await;
    let mut publisher = group.connect(0, &group.options("sender")).await;
    publisher.publish_with(group.message("job", 0, QoS::AtMostOnce)).await;
    publisher.publish_with(group.message("job", 1, QoS::AtLeastOnce)).await;
    let mut member = group.join(1, &group.options("member")).await;
    expect_and_ack(&mut member, [1]).await;
    publisher.publish_with(group.message("job", 2, QoS::AtMostOnce)).await;
    expect_and_ack(&mut member, [2]).await;
}

#[apply(simulated!)]
async fn qos_0_member_drains_queue() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "downgrade", json!({})).await;
    group.publish(0..150).await;
    let mut member = group.join_at(1, &group.options("member"), QoS::AtMostOnce).await;
    let messages = expect_without_ack(&mut member, 0..150).await;
    assert!(messages.iter().all(|message| message.qos == QoS::AtMostOnce));
    group.wait_for_status(json!({ "queued": 0 })).await;
}

#[apply(simulated!)]
async fn will_is_queued_once() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "wills", json!({})).await;
    let crash_device = async |number: usize| {
        let options = group.options(&format!("device-{number}"));
        let mut connect = options.will(&group.topic("will"), number.to_string().as_bytes()).to_packet();
        connect.will.as_mut().expect("the will is set").qos = QoS::AtLeastOnce;
        drop(group.connect(number, connect).await);
    };
    for number in 0..3 {
        crash_device(number).await;
    }
    group.wait_for_status(json!({ "members": 0, "queued": 3 })).await;
    // A connected member must not also get a live copy.
    let mut member = group.join(1, &group.options("member")).await;
    for number in 3..6 {
        crash_device(number).await;
    }
    assert_eq!(ack_until_received(&mut member, 0..6).await.len(), 6);
    group.assert_drained_by(&mut member).await;
}

#[apply(simulated!)]
async fn expired_message_is_not_delivered() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "expiry", json!({})).await;
    for (number, seconds) in [3_600, 1, 3_600].into_iter().enumerate() {
        let properties = PublishProperties { message_expiry: Some(seconds), ..PublishProperties::default() };
        let message = group.message("job", number, QoS::AtLeastOnce);
        group.publish_message(Publish { properties: Some(properties.into()), ..message }).await;
    }
    let age = async || group.status().await.map(|status| status["oldest_age_seconds"].as_f64().unwrap_or_default());
    let age_after_publish = age().await.expect("failed to get the group");
    until("the short expiry has passed", HANG_TIMEOUT, || async {
        let waited = age().await? - age_after_publish;
        if waited >= 3.0 { Ok(()) } else { Err(format!("{waited} s have passed")) }
    })
    .await;

    let mut member = group.join(1, &group.options("member")).await;
    let first = member.next_message(HANG_TIMEOUT).await;
    let remaining = first.properties.as_ref().and_then(|properties| properties.message_expiry);
    assert!(number_of(&first) == 0 && matches!(remaining, Some(1..3_600)), "{first:?}");
    expect_and_ack(&mut member, [2]).await;
    group.assert_drained_by(&mut member).await;
    group.wait_for_status(json!({ "expired": 1 })).await;
}

#[apply(simulated!)]
async fn message_has_subscription_id_of_its_member() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "ids", json!({})).await;
    group.publish(0..1).await;
    // No member acknowledges, so each gets the same message.
    for (node, subscription_id) in [Some(7), None, Some(9)].into_iter().enumerate() {
        let mut member = group.connect(node, &group.options(&format!("member-{node}")).persistent()).await;
        let options = SubscribeOptions { qos: QoS::AtLeastOnce, ..SubscribeOptions::default() };
        let properties = SubscribeProperties { subscription_id, ..SubscribeProperties::default() };
        member.subscribe_with(&[(&group.subscription(), options)], properties).await;
        let message = member.next_message_without_ack().await;
        let ids = message.properties.map(|properties| properties.subscription_ids.clone()).unwrap_or_default();
        assert_eq!(ids, Vec::from_iter(subscription_id));
    }
}

#[apply(simulated!)]
async fn forbidden_message_goes_to_another_member() {
    let cluster = start_cluster().await;
    let policy =
        json!({ "effect": "deny", "actions": ["receive"], "client_id": "acl-guest", "resources": ["acl/secret"] });
    assert_eq!(put(&cluster, "policies/secret", policy).await, StatusCode::CREATED);
    let group = TestGroup::declared(&cluster, "acl", json!({})).await;
    let mut guest = group.join(0, &group.options("guest")).await;
    group.publish_on("secret", 0..3).await;
    group.publish_on("public", 3..4).await;
    expect_and_ack(&mut guest, [3]).await;
    group.wait_for_status(json!({ "queued": 3 })).await;

    let mut staff = group.join(1, &group.options("staff")).await;
    group.publish_on("secret", 4..10).await;
    assert_eq!(ack_until_received(&mut staff, (0..3).chain(4..10)).await.len(), 9);
    staff.disconnect().await;
    group.assert_drained_by(&mut guest).await;
}

#[apply(simulated!)]
async fn oversized_message_waits_for_member_that_accepts_it() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "size", json!({})).await;
    let mut connect = group.options("small").to_packet();
    connect.properties.maximum_packet_size = Some(200);
    let mut small = group.join(0, connect).await;
    group.publish_message(new_publish(group.topic("job"), [0; 1_000], QoS::AtLeastOnce)).await;
    group.publish(0..1).await;
    expect_and_ack(&mut small, [0]).await;
    let mut large = group.join(1, &group.options("large")).await;
    assert_eq!(large.next_message(HANG_TIMEOUT).await.payload.len(), 1_000);
}
