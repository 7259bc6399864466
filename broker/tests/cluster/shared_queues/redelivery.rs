//! What happens to the unacknowledged messages of a member that disconnects, unsubscribes or hangs.

use rollcall_proto::packet::QoS;
use rollcall_testkit::cluster::TestCluster;
use serde_json::json;

use super::NO_ACK_TIMEOUT;
use super::group::{TestGroup, ack_until_received, expect_and_ack, expect_without_ack, with_window};
use crate::PROFILE;

async fn start_cluster() -> TestCluster {
    PROFILE.start_with(3, &[NO_ACK_TIMEOUT]).await
}

#[apply(simulated!)]
async fn messages_of_disconnected_persistent_member_go_to_another() {
    let cluster = start_cluster().await;
    let group = TestGroup::new(&cluster, "leave");
    let options = group.options("first").persistent();
    let mut first = group.join(0, &options).await;
    group.publish(0..5).await;
    let held = expect_without_ack(&mut first, 0..5).await;
    let mut second = group.join(1, &group.options("second").persistent()).await;
    first.acknowledge(held[2].clone()).await;
    first.disconnect().await;

    // The oldest message counts as failed, and waits for its backoff.
    for number in [1, 3, 4, 0] {
        let message = expect_without_ack(&mut second, number..number + 1).await.remove(0);
        assert!(!message.dup, "this session has not seen {message:?}");
        second.acknowledge(message).await;
    }
    second.disconnect().await;
    group.assert_drained_by(&mut group.connect(2, &options).await).await;
}

#[apply(simulated!)]
async fn same_session_gets_message_again_with_dup() {
    let cluster = start_cluster().await;
    let group = TestGroup::new(&cluster, "resume");
    let options = group.options("member").persistent();
    let mut member = group.join(0, &options).await;
    group.publish(0..2).await;
    expect_without_ack(&mut member, 0..2).await;
    // The second connection takes over the session, and does not subscribe again.
    let mut resumed = group.connect(1, &options).await;
    for _ in 0..2 {
        let message = resumed.next_message_without_ack().await;
        assert!(message.dup, "{message:?}");
        resumed.acknowledge(message).await;
    }
    group.assert_drained_by(&mut resumed).await;
}

/// [MQTT 5.0 §3.10.4]: deliveries that have started are completed after an UNSUBSCRIBE.
#[apply(simulated!)]
async fn unsubscribed_member_completes_or_returns_its_messages() {
    let cluster = start_cluster().await;
    let group = TestGroup::new(&cluster, "unsubscribe");
    let mut leaving = group.join(0, with_window(&group.options("leaving").persistent(), 3)).await;
    group.publish(0..5).await;
    let held = expect_without_ack(&mut leaving, 0..3).await;
    let mut staying = group.join(1, &group.options("staying").persistent()).await;
    expect_and_ack(&mut staying, 3..5).await;

    leaving.unsubscribe(&group.subscription()).await;
    leaving.acknowledge(held[0].clone()).await;
    group.publish(5..9).await;
    expect_and_ack(&mut staying, 5..9).await;
    leaving.ping().await;
    assert_eq!(leaving.buffered_messages().count(), 0);
    leaving.disconnect().await;
    assert_eq!(ack_until_received(&mut staying, 1..3).await.len(), 2);
    group.assert_drained_by(&mut staying).await;
}

#[apply(simulated!)]
async fn messages_of_hung_member_go_to_another() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "hang", json!({ "ack_timeout": "1s", "max_deliveries": 1_000 })).await;
    let mut hung = group.join(0, &group.options("hung")).await;
    group.publish(0..5).await;
    hung.next_message_without_ack().await;
    let mut working = group.join(1, &group.options("working")).await;
    ack_until_received(&mut working, 0..5).await;
    group.wait_for_status(json!({ "online": 2, "queued": 0 })).await;

    // Without a timeout, all of these arrive only if the hung member is the last choice.
    group.declare(json!({})).await;
    group.publish(5..15).await;
    ack_until_received(&mut working, 5..15).await;
    hung.ping().await;
}

/// [MQTT 5.0 §4.8.2]
#[apply(simulated!)]
async fn qos_2_delivery_is_completed_only_by_its_persistent_session() {
    let cluster = start_cluster().await;
    let group = TestGroup::new(&cluster, "exactly-once");
    let options = group.options("first").persistent();
    let mut first = group.join_at(0, with_window(&options, 1), QoS::ExactlyOnce).await;
    for number in 0..3 {
        group.publish_message(group.message("job", number, QoS::ExactlyOnce)).await;
    }
    let started = expect_without_ack(&mut first, 0..1).await.remove(0);
    drop(first);

    // The messages that did not fit the window still belong to the group.
    let mut second = group.join_at(1, &group.options("second").persistent(), QoS::ExactlyOnce).await;
    expect_and_ack(&mut second, 1..3).await;
    group.assert_drained_by(&mut second).await;
    second.disconnect().await;

    let mut first = group.connect(2, &options).await;
    let repeated = expect_without_ack(&mut first, 0..1).await.remove(0);
    assert_eq!((repeated.qos, repeated.packet_id, repeated.dup), (QoS::ExactlyOnce, started.packet_id, true));
    first.acknowledge(repeated).await;
    group.assert_drained_by(&mut first).await;
}

/// [MQTT 5.0 §4.8.2]
#[apply(simulated!)]
async fn qos_2_delivery_to_clean_member_is_at_most_once() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "at-most-once", json!({})).await;
    for number in 0..3 {
        group.publish_message(group.message("job", number, QoS::ExactlyOnce)).await;
    }
    let mut first = group.join_at(0, with_window(&group.options("first"), 1), QoS::ExactlyOnce).await;
    assert_eq!(expect_without_ack(&mut first, 0..1).await[0].qos, QoS::ExactlyOnce);
    drop(first);
    let mut second = group.join_at(1, &group.options("second"), QoS::ExactlyOnce).await;
    expect_and_ack(&mut second, 1..3).await;
    group.assert_drained_by(&mut second).await;
    let (number, letter) = group.list("dead-letters").await.remove(0);
    assert_eq!((number, letter["reason"].as_str()), (0, Some("session_ended")));
}

#[apply(simulated!)]
async fn qos_2_message_is_redelivered_if_it_was_sent_at_qos_1() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "at-least-once", json!({})).await;
    group.publish_message(group.message("job", 0, QoS::ExactlyOnce)).await;
    for (node, role) in ["first", "second"].into_iter().enumerate() {
        let mut member = group.join(node, &group.options(role)).await;
        assert_eq!(expect_without_ack(&mut member, 0..1).await[0].qos, QoS::AtLeastOnce);
    }
}
