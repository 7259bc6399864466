//! Upgrades a cluster from an older version one node at a time, while it serves a persistent session.
//!
//! Nothing may be lost, all nodes must agree, and the feature level may rise only after the last node is upgraded.
//!
//! `cargo xtask upgrade --long --from COMMIT` builds the older version and calls this.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use rollcall_proto::packet::{QoS, Version};
use rollcall_state::roster::level::MAX_SUPPORTED_LEVEL;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;

const NODE_COUNT: usize = 3;
/// How long a node may take to drain, the feature level to rise, or an old node to be refused.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to watch a feature level that must not rise. The leader checks it several times meanwhile.
const LEVEL_OBSERVATION_TIME: Duration = Duration::from_secs(3);

/// Upgrades a running cluster, node after node.
#[derive(Debug, Args)]
pub struct UpgradeArgs {
    /// The binary of the older version.
    #[arg(long)]
    old: PathBuf,
}

/// Returns the feature level that each node reports, if any.
async fn feature_levels(cluster: &TestCluster) -> Vec<Option<u64>> {
    let mut levels = Vec::new();
    for node in &cluster.nodes[..NODE_COUNT] {
        let status = node.api().get("cluster").await.expect("failed to get the cluster status");
        levels.push(status["level"].as_u64());
    }
    levels
}

/// Waits until all nodes report the same applied index and state hash for every Raft group.
async fn wait_for_identical_states(cluster: &TestCluster) {
    until("all nodes have the same states", STEP_TIMEOUT, || async {
        let mut states = Vec::new();
        for node in &cluster.nodes[..NODE_COUNT] {
            let status = node.api().get("cluster?hash=true").await?;
            let groups = status["groups"].as_array().ok_or("no groups")?;
            let state = |group: &serde_json::Value| (group["applied"].as_u64(), group["state_hash"].to_string());
            states.push(groups.iter().map(state).collect::<Vec<_>>());
        }
        states.iter().all(|state| *state == states[0]).then_some(()).ok_or(format!("{states:?}"))
    })
    .await;
}

async fn publish_and_receive(cluster: &TestCluster, session: &ClientOptions, number: usize) {
    let from = &cluster.nodes[number % NODE_COUNT];
    let to = &cluster.nodes[(number + 1) % NODE_COUNT];
    let payload = format!("message {number}");
    let mut publisher = RawClient::connect(from.mqtt(), &ClientOptions::v5("publisher")).await;
    publisher.publish("upgrade/x", payload.as_bytes(), QoS::AtLeastOnce).await;
    let (mut client, ack) = RawClient::try_connect(to.mqtt(), session).await.expect("no CONNACK");
    assert!(ack.session_present, "the session was lost");
    assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, payload.as_bytes());
}

#[tokio::main(worker_threads = 2)]
pub async fn run(arguments: UpgradeArgs) {
    let UpgradeArgs { old } = arguments;
    let mut cluster =
        TestCluster::start_customized(NODE_COUNT as u16, &[], |spec| spec.program = Some(old.clone())).await;
    // By then, the level has risen to the highest one that the older version supports.
    tokio::time::sleep(LEVEL_OBSERVATION_TIME).await;
    let old_level = feature_levels(&cluster).await[0];
    println!("three nodes of the older version are ready, at the feature level {old_level:?}");
    let session = ClientOptions::new(Version::V5, "kept").persistent();
    let mut first = RawClient::connect(cluster.nodes[0].mqtt(), &session).await;
    first.subscribe("upgrade/+", QoS::AtLeastOnce).await;
    drop(first);
    for index in 0..NODE_COUNT {
        cluster.nodes[index].terminate();
        let status = cluster.nodes[index].wait_for_exit(STEP_TIMEOUT).await;
        assert!(status.success(), "the node failed to drain: {status}");
        cluster.nodes[index].spec.program = None;
        cluster.nodes[index].spawn();
        cluster.wait_until_ready(index).await;
        publish_and_receive(&cluster, &session, index).await;
        if index + 1 < NODE_COUNT {
            tokio::time::sleep(LEVEL_OBSERVATION_TIME).await;
            let levels = feature_levels(&cluster).await;
            assert!(
                levels.iter().all(|level| *level == old_level),
                "the feature level changed while an old node was running: {levels:?}"
            );
            println!("node-{index} has the newer version; the feature level waits for the others: {levels:?}");
        }
        wait_for_identical_states(&cluster).await;
    }
    let new_level = Some(u64::from(MAX_SUPPORTED_LEVEL));
    until("every node is at the new level", STEP_TIMEOUT, || async {
        let levels = feature_levels(&cluster).await;
        levels.iter().all(|level| *level == new_level).then_some(()).ok_or(format!("{levels:?}"))
    })
    .await;
    wait_for_identical_states(&cluster).await;
    println!("all nodes have the newer version: the feature level is {:?}", feature_levels(&cluster).await);
    cluster.join_customized(&[], |spec| spec.program = Some(old));
    if old_level == new_level {
        cluster.wait_until_ready(NODE_COUNT).await;
        println!("a newcomer of the older version joins, because it supports this feature level");
    } else {
        until("a node of the older version is refused", STEP_TIMEOUT, || async {
            let refused = cluster.nodes[NODE_COUNT].log_lines("its version is too old");
            (!refused.is_empty()).then_some(()).ok_or("not refused")
        })
        .await;
        println!("a newcomer of the older version is refused");
    }
    let events = cluster.nodes[0].api().events_after(0).await;
    println!("{} events, without a gap", events.len());
    rollcall_testkit::events::assert_gap_free(&events);
}
