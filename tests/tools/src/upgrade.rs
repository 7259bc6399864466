//! Upgrades a cluster from an older version one node at a time and under load, rolls it back, upgrades it again and
//! finalizes that.
//!
//! Nothing may be lost, all nodes must agree, and the feature level may rise only when that is allowed.
//!
//! `cargo xtask upgrade --long --from COMMIT` builds the older version and calls this.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_state::roster::level::{MAX_AUTOMATIC_LEVEL, MAX_SUPPORTED_LEVEL};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::sleep;

const NODE_COUNT: usize = 3;
/// How long a node may take to drain, the feature level to rise, or an old node to be refused.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to watch a feature level that must not rise. The leader checks it several times meanwhile.
const LEVEL_OBSERVATION_TIME: Duration = Duration::from_secs(3);
/// With these, each version reads snapshots and spilled messages of the other. The keys are those that all releases know.
const SETTINGS: [&str; 4] = [
    "cluster.snapshot_threshold=256KiB",
    "inbox.max_memory=1MiB",
    "inbox.max_messages=1000000",
    "inbox.max_bytes=1GiB",
];
const TOPIC: &str = "upgrade/x";
const PAYLOAD_BYTES: usize = 1_024;
const PUBLISH_INTERVAL: Duration = Duration::from_millis(5);
/// The session that is drained after each restart of a node.
const CONSUMER_CLIENT_ID: &str = "consumer";
/// The session that stays offline until the end.
const BACKLOG_CLIENT_ID: &str = "backlog";

/// Upgrades a running cluster node after node, rolls it back, upgrades it again and finalizes that.
#[derive(Debug, Args)]
pub struct UpgradeArgs {
    /// The binary of the older version.
    #[arg(long)]
    old: PathBuf,
}

fn payload(number: u64) -> String {
    format!("{number:0PAYLOAD_BYTES$}")
}

/// Publishes numbered messages for ever, and moves to the next node when its own stops. Holding the lock pauses it.
async fn publish(nodes: Vec<SocketAddr>, acknowledged: Arc<Mutex<BTreeSet<u64>>>) {
    let mut number = 0;
    for node in nodes.iter().cycle() {
        sleep(PUBLISH_INTERVAL).await;
        let Ok((mut client, connack)) = RawClient::try_connect(*node, &ClientOptions::v5("publisher")).await else {
            continue;
        };
        let mut is_connected = connack.reason == ReasonCode::Success;
        while is_connected {
            sleep(PUBLISH_INTERVAL).await;
            let mut acknowledged = acknowledged.lock().await;
            number += 1;
            is_connected = client.try_publish(TOPIC, payload(number).as_bytes()).await;
            if is_connected {
                acknowledged.insert(number);
            }
        }
    }
}

/// Receives a session's messages into `received`, until it has all of `expected`.
async fn receive(node: SocketAddr, client_id: &str, expected: &BTreeSet<u64>, received: &mut BTreeSet<u64>) {
    let options = ClientOptions::v5(client_id).persistent();
    let (mut client, connack) = RawClient::try_connect(node, &options).await.expect("no CONNACK");
    assert!(connack.session_present, "the session of {client_id} was lost: {connack:?}");
    let mut missing: BTreeSet<u64> = expected.difference(received).copied().collect();
    while let Some(first) = missing.first() {
        let message = client.try_next_message(HANG_TIMEOUT).await;
        let message = message.unwrap_or_else(|| panic!("{client_id} has lost {} messages from {first}", missing.len()));
        let number = String::from_utf8_lossy(&message.payload).parse().expect("a payload is damaged");
        assert_eq!(message.payload, payload(number).as_bytes());
        missing.remove(&number);
        received.insert(number);
    }
    client.disconnect().await;
}

/// A cluster under load.
struct UpgradeRun {
    cluster: TestCluster,
    publisher: JoinHandle<()>,
    acknowledged: Arc<Mutex<BTreeSet<u64>>>,
    /// What [`CONSUMER_CLIENT_ID`] has received.
    consumed: BTreeSet<u64>,
}

impl UpgradeRun {
    async fn start(old: &Path) -> Self {
        let cluster =
            TestCluster::start_customized(NODE_COUNT as u16, &SETTINGS, |spec| spec.program = Some(old.into())).await;
        // By then, the level has risen to the highest one that the older version supports.
        sleep(LEVEL_OBSERVATION_TIME).await;
        for client_id in [CONSUMER_CLIENT_ID, BACKLOG_CLIENT_ID] {
            let options = ClientOptions::v5(client_id).persistent();
            let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
            client.subscribe(TOPIC, QoS::AtLeastOnce).await;
            client.disconnect().await;
        }
        let acknowledged = Arc::<Mutex<_>>::default();
        let nodes = cluster.nodes.iter().map(|node| node.mqtt()).collect();
        let publisher = tokio::spawn(publish(nodes, acknowledged.clone()));
        UpgradeRun { cluster, publisher, acknowledged, consumed: BTreeSet::new() }
    }

    async fn level_on(&self, node: usize) -> u32 {
        let status = self.cluster.nodes[node].api().get("cluster").await.expect("failed to get the cluster status");
        status["level"].as_u64().expect("the status has no level") as u32
    }

    async fn wait_for_level(&self, expected: u32) {
        for node in 0..NODE_COUNT {
            until(&format!("node-{node} is at level {expected}"), STEP_TIMEOUT, || async {
                let level = self.level_on(node).await;
                if level == expected { Ok(()) } else { Err(level.to_string()) }
            })
            .await;
        }
    }

    /// Waits until all nodes report the same applied index and state hash for every Raft group.
    async fn wait_for_identical_states(&self) {
        until("all nodes have the same states", STEP_TIMEOUT, || async {
            let mut states = Vec::new();
            for node in &self.cluster.nodes[..NODE_COUNT] {
                let status = node.api().get("cluster?hash=true").await?;
                let groups = status["groups"].as_array().ok_or("no groups")?;
                let state = |group: &serde_json::Value| (group["applied"].as_u64(), group["state_hash"].to_string());
                states.push(groups.iter().map(state).collect::<Vec<_>>());
            }
            states.iter().all(|state| *state == states[0]).then_some(()).ok_or(format!("{states:?}"))
        })
        .await;
    }

    /// Lets the load run for a while. Then checks that `node` delivers all of it, and that the nodes agree.
    async fn check(&mut self, node: usize) {
        let before = self.acknowledged.lock().await.len();
        sleep(LEVEL_OBSERVATION_TIME).await;
        let acknowledged = self.acknowledged.lock().await;
        assert!(acknowledged.len() > before, "no message is acknowledged any more");
        receive(self.cluster.nodes[node].mqtt(), CONSUMER_CLIENT_ID, &acknowledged, &mut self.consumed).await;
        self.wait_for_identical_states().await;
    }

    /// Restarts one node after the other with `program`, or with the newer version. The level must stay until the last
    /// one, and then be `final_level`.
    async fn roll_out(&mut self, step: &str, program: Option<&Path>, final_level: u32) {
        let first_level = self.level_on(0).await;
        for index in 0..NODE_COUNT {
            self.wait_for_level(first_level).await;
            let node = &mut self.cluster.nodes[index];
            node.terminate();
            let status = node.wait_for_exit(STEP_TIMEOUT).await;
            assert!(status.success(), "the node failed to drain: {status}");
            node.spec.program = program.map(Into::into);
            node.spawn();
            node.wait_until_ready().await;
            self.check(index).await;
        }
        self.wait_for_level(final_level).await;
        println!("{step}: level {final_level}, {} messages consumed", self.consumed.len());
    }

    async fn finalize(&mut self) {
        let status = self.cluster.ctl(0, &["upgrade"], "").await;
        print!("{}", String::from_utf8_lossy(&status.stdout));
        let output = self.cluster.ctl(0, &["upgrade", "finalize"], "").await;
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        self.wait_for_level(MAX_SUPPORTED_LEVEL).await;
        self.check(0).await;
        println!("finalized: level {MAX_SUPPORTED_LEVEL}, {} messages consumed", self.consumed.len());
    }

    /// Stops the load and kills all nodes. Then checks the backlog and the events.
    async fn crash_and_check_backlog(&mut self) {
        let acknowledged = self.acknowledged.lock().await;
        self.publisher.abort();
        self.cluster.kill_all();
        for node in &mut self.cluster.nodes {
            node.spawn();
        }
        self.cluster.wait_until_all_ready().await;
        receive(self.cluster.nodes[0].mqtt(), BACKLOG_CLIENT_ID, &acknowledged, &mut BTreeSet::new()).await;
        println!("after all nodes were killed, the offline session has all {} messages", acknowledged.len());
        println!("{} events, without a gap", self.cluster.agreed_events().await.len());
    }

    async fn join_old_node(&mut self, old: PathBuf, old_level: u32) {
        self.cluster.join_customized(&[], |spec| spec.program = Some(old));
        if old_level == MAX_SUPPORTED_LEVEL {
            self.cluster.wait_until_ready(NODE_COUNT).await;
            println!("a newcomer of the older version joins, because it supports this feature level");
            return;
        }
        until("a node of the older version is refused", STEP_TIMEOUT, || async {
            let refused = self.cluster.nodes[NODE_COUNT].log_lines("its version is too old");
            (!refused.is_empty()).then_some(()).ok_or("not refused")
        })
        .await;
        println!("a newcomer of the older version is refused");
    }
}

#[tokio::main(worker_threads = 2)]
pub async fn run(arguments: UpgradeArgs) {
    let UpgradeArgs { old } = arguments;
    let mut run = UpgradeRun::start(&old).await;
    let old_level = run.level_on(0).await;
    run.check(0).await;
    println!("three nodes of the older version are ready, at the feature level {old_level}");
    run.roll_out("upgraded", None, old_level.max(MAX_AUTOMATIC_LEVEL)).await;
    if old_level >= MAX_AUTOMATIC_LEVEL {
        run.roll_out("rolled back", Some(&old), old_level).await;
        run.roll_out("upgraded again", None, old_level).await;
    } else {
        println!("no rollback: the level has risen above the older version's without a wait");
    }
    run.finalize().await;
    run.roll_out("restarted", None, MAX_SUPPORTED_LEVEL).await;
    run.crash_and_check_backlog().await;
    run.join_old_node(old, old_level).await;
}
