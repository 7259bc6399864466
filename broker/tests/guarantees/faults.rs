//! What survives kills, restarts, wrong clocks and hanging disks.

use rollcall_proto::packet::QoS;
use rollcall_testkit::access::put;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT};
use rollcall_testkit::events::{event_summary, events_of_client};
use rollcall_testkit::node::TestNode;
use serde_json::json;

use crate::{
    PROFILE, QUEUED_TOPIC, connect, connect_and_subscribe, connect_with_will, create_offline_session,
    drain_offline_session,
};

async fn queue_message(node: &TestNode, payload: &str) {
    connect(node, payload).await.publish(QUEUED_TOPIC, payload.as_bytes(), QoS::AtLeastOnce).await;
}

#[tokio::test]
async fn p4_acknowledged_message_survives_the_node_that_accepted_it() {
    let mut cluster = PROFILE.start(3).await;
    let leader = cluster.leader().await;
    let survivor = cluster.others(leader)[0];
    create_offline_session(&cluster.nodes[survivor]).await;
    queue_message(&cluster.nodes[leader], "kept").await;
    cluster.nodes[leader].kill();
    assert_eq!(drain_offline_session(&cluster.nodes[survivor]).await, ["kept"]);
}

#[tokio::test]
async fn p7_will_is_published_once_after_its_node_has_died() {
    let mut cluster = PROFILE.start(3).await;
    create_offline_session(&cluster.nodes[0]).await;
    let mut watcher =
        connect_and_subscribe(&cluster.nodes[1], ClientOptions::v5("watcher").persistent(), QUEUED_TOPIC).await;
    let _pump = connect_with_will(&cluster.nodes[2]).await;
    cluster.nodes[2].kill();
    assert_eq!(watcher.next_message(2 * HANG_TIMEOUT).await.payload, "offline");
    assert_eq!(drain_offline_session(&cluster.nodes[0]).await, ["offline"]);
}

#[tokio::test]
async fn p8_subscriptions_limits_and_events_survive_the_death_of_all_nodes() {
    let mut cluster = PROFILE.start(3).await;
    create_offline_session(&cluster.nodes[0]).await;
    let events = cluster.agreed_events().await;
    assert!(put(&cluster, "limits", json!({ "max_connections": 77 })).await.is_success());
    cluster.kill_all();
    cluster.nodes.iter_mut().for_each(TestNode::spawn);
    cluster.wait_until_all_ready().await;

    queue_message(&cluster.nodes[1], "routed").await;
    assert_eq!(drain_offline_session(&cluster.nodes[2]).await, ["routed"]);
    assert_eq!(cluster.nodes[2].api().get("limits").await.expect("failed to get limits")["max_connections"], 77);
    assert!(events.len() >= 2 && cluster.agreed_events().await.starts_with(&events));
}

#[tokio::test]
async fn p9_rolling_restart_sends_go_away_and_loses_no_message() {
    let mut cluster = PROFILE.start(3).await;
    create_offline_session(&cluster.nodes[0]).await;
    for index in 0..3 {
        let mut pump = connect(&cluster.nodes[index], "pump").await;
        cluster.nodes[index].terminate();
        queue_message(&cluster.nodes[(index + 1) % 3], &index.to_string()).await;
        pump.wait_for_close(2 * HANG_TIMEOUT).await.expect("closed without DISCONNECT");
        assert!(cluster.nodes[index].wait_for_exit(2 * HANG_TIMEOUT).await.success());
        cluster.nodes[index].spawn();
        cluster.wait_until_all_ready().await;
    }
    assert_eq!(drain_offline_session(&cluster.nodes[0]).await, ["0", "1", "2"]);
    let history = Vec::from_iter(events_of_client(&cluster.agreed_events().await, "pump").iter().map(event_summary));
    assert_eq!(history, ["client.connected", "client.disconnected(go_away)"].repeat(3));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn p12_step_of_all_wall_clocks_expires_no_session() {
    use rollcall_chaos::clock::SkewedClock;
    use rollcall_testkit::events::u64_field;
    use rollcall_testkit::wait::until;

    const STEP_SECS: u32 = 30 * 86_400;
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let clock = SkewedClock::for_data_dir(&dir.path().join("nodes"));
    let cluster = PROFILE.start_customized(3, &[], |spec| spec.env = clock.env()).await;
    let options = ClientOptions { session_expiry: Some(3_600), ..ClientOptions::v5("offline").persistent() };
    connect_and_subscribe(&cluster.nodes[0], options, QUEUED_TOPIC).await.disconnect().await;
    queue_message(&cluster.nodes[0], "kept").await;

    let api = cluster.nodes[0].api();
    let before_ms = u64_field(&api.get("cluster").await.expect("failed to get the status"), "time");
    clock.set_offset(STEP_SECS.into());
    until("the cluster has noticed the step", HANG_TIMEOUT, || async {
        // The cluster's clock only advances with new log entries.
        connect(&cluster.nodes[0], "visitor").await.disconnect().await;
        let now_ms = u64_field(&api.get("cluster").await?, "time");
        if now_ms >= before_ms + u64::from(STEP_SECS) * 1_000 { Ok(()) } else { Err(now_ms.to_string()) }
    })
    .await;
    assert_eq!(drain_offline_session(&cluster.nodes[1]).await, ["kept"]);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn p14_leader_with_a_hanging_disk_exits_while_the_others_serve() {
    use rollcall_chaos::disk::FaultyDisk;

    let settings = ["disk.stall_timeout=8s", "node.exit_delay=0s"];
    let mut cluster =
        PROFILE.start_customized(3, &settings, |spec| spec.env = FaultyDisk::for_data_dir(&spec.data_dir).env()).await;
    let faulty = cluster.leader().await;
    let healthy = cluster.others(faulty);
    create_offline_session(&cluster.nodes[healthy[0]]).await;
    FaultyDisk::for_data_dir(&cluster.nodes[faulty].spec.data_dir).hang();
    queue_message(&cluster.nodes[healthy[0]], "kept").await;
    assert!(!cluster.nodes[faulty].wait_for_exit(HANG_TIMEOUT).await.success());
    assert_eq!(drain_offline_session(&cluster.nodes[healthy[1]]).await, ["kept"]);
}
