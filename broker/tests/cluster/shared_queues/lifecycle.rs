//! When a group's queue ends, and how much it holds.

use reqwest::StatusCode;
use rollcall_testkit::access::delete;
use rollcall_testkit::client::ClientOptions;
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::samples::{fetch_samples, sum_samples};
use serde_json::json;

use super::NO_ACK_TIMEOUT;
use super::group::{TestGroup, expect_and_ack, expect_without_ack, number_of, with_window};
use crate::PROFILE;

async fn start_cluster() -> TestCluster {
    PROFILE.start_with(1, &[NO_ACK_TIMEOUT]).await
}

#[apply(simulated!)]
async fn undeclared_group_ends_with_its_last_session() {
    let cluster = start_cluster().await;
    for name in ["clean-start", "unsubscribe"] {
        let group = TestGroup::new(&cluster, name);
        let options = group.options("member").persistent();
        group.join(0, &options).await.disconnect().await;
        group.publish(0..3).await;
        group.wait_for_status(json!({ "members": 1, "online": 0, "queued": 3 })).await;
        if name == "clean-start" {
            group.connect(0, &group.options("member")).await.disconnect().await;
        } else {
            group.connect(0, &options).await.unsubscribe(&group.subscription()).await;
        }
        group.wait_until_ended().await;
        group.publish(3..6).await;
        group.assert_drained_by(&mut group.join(0, &group.options("next").persistent()).await).await;
    }
}

#[apply(simulated!)]
async fn backlog_outlives_expired_session_of_a_member() {
    let cluster = start_cluster().await;
    let group = TestGroup::new(&cluster, "expire");
    let options = ClientOptions { session_expiry: Some(1), ..group.options("expiring").persistent() };
    let mut expiring = group.join(0, &options).await;
    let mut clean = group.join(0, with_window(&group.options("clean"), 1)).await;
    group.publish(0..10).await;
    expiring.next_message_without_ack().await;
    let held = clean.next_message_without_ack().await;
    drop(expiring);
    group.wait_for_status(json!({ "members": 1, "durable": true, "queued": 10 })).await;

    let held = number_of(&clean.acknowledge(held).await);
    expect_and_ack(&mut clean, (0..10).filter(|&number| number != held)).await;
    clean.disconnect().await;
    group.wait_until_ended().await;
}

#[apply(simulated!)]
async fn declared_group_scales_to_zero() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "zero", json!({ "strategy": "client" })).await;
    group.publish(0..6).await;
    for round in 0..3 {
        let mut member = group.join(0, &group.options(&format!("pod-{round}"))).await;
        expect_and_ack(&mut member, 2 * round..2 * round + 2).await;
        expect_without_ack(&mut member, 2 * round + 2..6).await;
        member.disconnect().await;
        group.wait_for_status(json!({ "members": 0, "queued": 4 - 2 * round })).await;
    }
    group.publish(6..9).await;
    assert_eq!(delete(&cluster, "shared-groups/zero").await, StatusCode::NO_CONTENT);
    group.wait_until_ended().await;
    group.declare(json!({})).await;
    group.assert_drained_by(&mut group.join(0, &group.options("next")).await).await;
}

#[apply(simulated!)]
async fn overflow_follows_the_limits_of_the_group_and_is_counted() {
    let cluster = PROFILE.start_with(1, &[NO_ACK_TIMEOUT, "inbox.max_messages=4"]).await;
    let oldest = TestGroup::declared(&cluster, "oldest", json!({ "max_messages": 5 })).await;
    let newest = TestGroup::declared(&cluster, "newest", json!({ "max_messages": 5, "overflow": "drop_newest" })).await;
    let default = TestGroup::declared(&cluster, "default", json!({})).await;
    let undeclared = TestGroup::new(&cluster, "undeclared");
    for role in ["first", "second"] {
        undeclared.join(0, &undeclared.options(role).persistent()).await.disconnect().await;
    }

    let mut total_dropped = 0;
    for (group, kept) in [(oldest, 7..12), (newest, 0..5), (default, 0..12), (undeclared, 4..12)] {
        let dropped = 12 - kept.len();
        group.publish(0..12).await;
        group.wait_for_status(json!({ "queued": kept.len(), "dropped": dropped })).await;
        expect_and_ack(&mut group.join(0, &group.options("reader")).await, kept).await;
        total_dropped += dropped;
    }
    let samples = fetch_samples(&cluster.nodes[0].api()).await;
    let counted = sum_samples(&samples, "rollcall_messages_dropped_total", &[("reason", "inbox_full")]);
    assert_eq!(counted, total_dropped as f64);
}
