//! Only a member's own failure counts, and no bad message or member stops the others.

use std::time::{Duration, Instant};

use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{HANG_TIMEOUT, new_publish};
use rollcall_testkit::cluster::TestCluster;
use serde_json::json;

use super::NO_ACK_TIMEOUT;
use super::group::{
    TestGroup, ack_until_received, expect_and_ack, expect_without_ack, number_of, user_property, with_window,
};
use crate::PROFILE;

async fn start_cluster() -> TestCluster {
    PROFILE.start_with(3, &[NO_ACK_TIMEOUT]).await
}

#[apply(simulated!)]
async fn other_keys_flow_while_a_poison_message_backs_off() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "poison", json!({ "strategy": "topic", "retry_backoff": "1h" })).await;
    group.publish_on("bad", 0..2).await;
    group.publish_on("good", 2..9).await;
    expect_without_ack(&mut group.join(0, &group.options("first")).await, 0..1).await;
    expect_and_ack(&mut group.join(1, &group.options("second")).await, 2..9).await;
    group.wait_for_status(json!({ "queued": 2, "dead_letters": 0 })).await;
}

#[apply(simulated!)]
async fn retry_waits_for_its_backoff() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "backoff", json!({ "retry_backoff": "400ms" })).await;
    group.publish(0..1).await;
    let mut failed_at = Instant::now();
    for (count, min_delay_ms) in [(None, 0), (Some("2"), 400), (Some("3"), 800)] {
        let mut member = group.join(0, &group.options("member")).await;
        let message = member.next_message_without_ack().await;
        assert!(failed_at.elapsed() >= Duration::from_millis(min_delay_ms));
        assert_eq!(user_property(&message, "delivery-count"), count);
        failed_at = Instant::now();
        member.disconnect().await;
    }
}

#[apply(simulated!)]
async fn refused_message_is_not_overtaken() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "narrow", json!({ "strategy": "topic" })).await;
    // Only the packet's header takes it beyond the limit, so the dispatcher cannot know.
    group.publish_message(new_publish(group.topic("job"), format!("{:188}", "0"), QoS::AtLeastOnce)).await;
    group.publish(1..4).await;
    group.publish_on("other", 4..5).await;
    let mut connect = group.options("narrow").to_packet();
    connect.properties.maximum_packet_size = Some(200);
    let mut narrow = group.join(0, connect).await;
    expect_and_ack(&mut narrow, [4]).await;
    expect_and_ack(&mut group.join(1, &group.options("wide")).await, 0..4).await;
}

#[apply(simulated!)]
async fn member_with_only_timed_out_messages_is_disconnected() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "clogged", json!({ "ack_timeout": "500ms" })).await;
    group.publish(0..5).await;
    let mut member = group.join(0, with_window(&group.options("member"), 3)).await;
    expect_without_ack(&mut member, 0..3).await;
    let disconnect = member.wait_for_close(HANG_TIMEOUT).await.expect("no DISCONNECT received");
    assert_eq!(disconnect.reason, ReasonCode::QuotaExceeded);
    assert!(disconnect.properties.reason_string.is_some_and(|reason| reason.contains("ack_timeout")));
    ack_until_received(&mut group.join(1, &group.options("next")).await, 0..5).await;
}

#[apply(simulated!)]
async fn skipped_messages_time_out_together() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "skipped", json!({ "ack_timeout": "2s", "retry_backoff": "0s" })).await;
    let mut skipper = group.join(0, &group.options("skipper")).await;
    group.publish(0..6).await;
    expect_without_ack(&mut skipper, 0..5).await;
    expect_and_ack(&mut skipper, [5]).await;
    let mut other = group.join(1, &group.options("other")).await;
    other.next_message(HANG_TIMEOUT).await;
    let first_at = Instant::now();
    for _ in 1..5 {
        other.next_message(HANG_TIMEOUT).await;
    }
    assert!(first_at.elapsed() < Duration::from_secs(6));
}

#[apply(simulated!)]
async fn timer_runs_for_the_oldest_message_of_all_groups() {
    let cluster = start_cluster().await;
    let slow = TestGroup::declared(&cluster, "slow", json!({})).await;
    let quick = TestGroup::declared(&cluster, "quick", json!({ "ack_timeout": "1s", "max_deliveries": 1 })).await;
    let mut member = slow.join(0, &slow.options("member")).await;
    member.subscribe(&quick.subscription(), QoS::AtLeastOnce).await;
    slow.publish(0..1).await;
    let long_job = member.next_message_without_ack().await;
    quick.publish(1..2).await;
    assert_eq!(number_of(&member.next_message_without_ack().await), 1);
    assert_eq!(member.try_next_message(Duration::from_millis(2_500)).await, None);
    quick.wait_for_status(json!({ "queued": 1, "dead_letters": 0 })).await;
    member.acknowledge(long_job).await;
    quick.wait_for_status(json!({ "queued": 0, "dead_letters": 1 })).await;
}

#[apply(simulated!)]
async fn stop_of_a_node_is_no_failed_delivery() {
    let mut cluster = PROFILE.start_with(3, &[NO_ACK_TIMEOUT, "shared.max_deliveries=1"]).await;
    let group = TestGroup::declared(&cluster, "drain", json!({})).await;
    group.publish(0..2).await;
    let mut member = group.join(1, &group.options("drained")).await;
    expect_without_ack(&mut member, 0..2).await;
    cluster.nodes[1].terminate();
    cluster.nodes[1].wait_for_exit(HANG_TIMEOUT).await;
    expect_and_ack(&mut group.join(0, &group.options("next")).await, 0..2).await;
    group.wait_for_status(json!({ "queued": 0, "dead_letters": 0 })).await;
}
