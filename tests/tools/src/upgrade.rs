//! Upgrades clusters of real earlier versions under load.
//!
//! Nothing may be lost, all nodes must agree, and the feature level may rise only when that is allowed.
//!
//! `cargo xtask upgrade --long` builds the earlier versions and calls this.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_state::roster::level::{MAX_SUPPORTED_LEVEL, MIN_LEVEL};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::external::{command, run_successfully};
use rollcall_testkit::node::TestNode;
use rollcall_testkit::released::{feature_level, wait_for_identical_states, wait_for_level};
use rollcall_testkit::wait::until;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::sleep;

const NODE_COUNT: usize = 3;
/// How long a node may take to drain, or to be refused.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to watch a feature level that must not rise. The leader checks it several times meanwhile.
const LEVEL_OBSERVATION_TIME: Duration = Duration::from_secs(3);
/// With these, each version reads snapshots and spilled messages of the other.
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

/// Upgrades running clusters of earlier versions under load.
#[derive(Debug, Args)]
pub struct UpgradeArgs {
    /// The binary of the previous release, from which a rolling upgrade starts.
    #[arg(long)]
    previous: PathBuf,
    /// The binary of a release that is too old for a rolling upgrade.
    #[arg(long)]
    outdated: PathBuf,
    /// The scenarios to run.
    #[arg(value_enum, default_values_t = [Scenario::Rolling, Scenario::FullStop, Scenario::TwoSteps])]
    scenarios: Vec<Scenario>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Scenario {
    /// Upgrades the previous release node after node, rolls that back, upgrades again and finalizes.
    Rolling,
    /// Upgrades the outdated release by stopping all nodes, after a rolling upgrade has been refused.
    FullStop,
    /// Upgrades the outdated release to the previous one, and then to this version without finalizing in between.
    TwoSteps,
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

/// Returns the path and checksum of every file in a node's data directory.
async fn data_checksums(node: &TestNode) -> BTreeSet<String> {
    let mut find = command("find", &[".", "-type", "f", "-exec", "cksum", "{}", "+"]);
    find.current_dir(&node.spec.data_dir);
    let output = run_successfully(find).await;
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

/// Returns the highest feature level that a node's version supports.
async fn supported_level(node: &TestNode) -> Option<u64> {
    let status = node.api().without_response_checks().get("cluster").await.expect("failed to get the status");
    status["upgrade"]["level"].as_u64().or(status["level"].as_u64())
}

async fn wait_for_log_line(node: &TestNode, text: &str) {
    until(&format!("{} logs {text:?}", node.spec.name), STEP_TIMEOUT, || async {
        if node.log_lines(text).is_empty() { Err("not logged") } else { Ok(()) }
    })
    .await;
}

/// A cluster under load. Where a method takes a `program`, `None` is the version under test.
struct UpgradeRun {
    cluster: TestCluster,
    /// How many nodes, from the first one, must serve clients and agree with each other.
    serving_count: usize,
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
        let mut run =
            UpgradeRun { cluster, serving_count: NODE_COUNT, publisher, acknowledged, consumed: BTreeSet::new() };
        run.check(0).await;
        run.report(&format!("started {}", old.display())).await;
        run
    }

    fn serving_nodes(&self) -> &[TestNode] {
        &self.cluster.nodes[..self.serving_count]
    }

    async fn level(&self) -> u32 {
        feature_level(&self.cluster.nodes[0]).await
    }

    async fn report(&self, step: &str) {
        println!("{step}: level {}, {} messages consumed", self.level().await, self.consumed.len());
    }

    /// Lets the load run for a while. Then checks that `node` delivers all of it, and that the nodes agree.
    async fn check(&mut self, node: usize) {
        let before = self.acknowledged.lock().await.len();
        sleep(LEVEL_OBSERVATION_TIME).await;
        let acknowledged = self.acknowledged.lock().await;
        assert!(acknowledged.len() > before, "no message is acknowledged any more");
        receive(self.cluster.nodes[node].mqtt(), CONSUMER_CLIENT_ID, &acknowledged, &mut self.consumed).await;
        // Versions that support different levels may serialize the same state differently.
        let mut supported_levels = BTreeSet::new();
        for node in self.serving_nodes() {
            supported_levels.insert(supported_level(node).await);
        }
        if supported_levels.len() == 1 {
            wait_for_identical_states(self.serving_nodes()).await;
        }
    }

    async fn drain(&mut self, index: usize) {
        let node = &mut self.cluster.nodes[index];
        node.terminate();
        let status = node.wait_for_exit(STEP_TIMEOUT).await;
        assert!(status.success(), "the node failed to drain: {status}");
    }

    fn spawn(&mut self, index: usize, program: Option<&Path>) {
        let node = &mut self.cluster.nodes[index];
        node.spec.program = program.map(Into::into);
        node.spawn();
    }

    async fn start_and_check(&mut self, index: usize, program: Option<&Path>) {
        self.spawn(index, program);
        self.cluster.wait_until_ready(index).await;
        self.check(index).await;
    }

    /// Restarts one node after the other with `program`. After each one, the cluster must be at `level`.
    async fn roll_out(&mut self, step: &str, program: Option<&Path>, level: u32) {
        for index in 0..NODE_COUNT {
            self.drain(index).await;
            self.start_and_check(index, program).await;
            wait_for_level(self.serving_nodes(), level).await;
        }
        self.report(step).await;
    }

    async fn finalize(&mut self) {
        let output = self.cluster.ctl(0, &["upgrade", "finalize"], "").await;
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        wait_for_level(self.serving_nodes(), MAX_SUPPORTED_LEVEL).await;
        self.check(0).await;
        self.report("finalized").await;
    }

    /// Starts the version under test on one node of an outdated cluster, and then the outdated version again.
    async fn check_refusal_among_outdated_peers(&mut self, outdated: &Path) {
        self.drain(0).await;
        let before = data_checksums(&self.cluster.nodes[0]).await;
        self.spawn(0, None);
        let node = &mut self.cluster.nodes[0];
        assert!(!node.wait_for_exit(STEP_TIMEOUT).await.success());
        wait_for_log_line(node, "stop all nodes, or upgrade to 0.4.0 first").await;
        assert_eq!(data_checksums(node).await, before, "the data directory has changed");
        self.start_and_check(0, Some(outdated)).await;
        self.report("the new version has exited among outdated peers, and the old one runs again").await;
    }

    /// Stops all nodes, and starts the version under test on all but the last one.
    async fn upgrade_majority_after_full_stop(&mut self) {
        self.cluster.nodes.iter().for_each(TestNode::terminate);
        for node in &mut self.cluster.nodes {
            node.wait_for_exit(STEP_TIMEOUT).await;
        }
        self.serving_count = NODE_COUNT - 1;
        for index in 0..self.serving_count {
            self.spawn(index, None);
        }
        self.cluster.wait_until_all_ready().await;
        assert_eq!(self.level().await, MIN_LEVEL);
        self.check(0).await;
        self.report("a majority is upgraded after a full stop").await;
    }

    /// Starts the outdated version on the node that was left behind, and then upgrades that node too.
    async fn check_refusal_of_outdated_member(&mut self, outdated: &Path) {
        let last = NODE_COUNT - 1;
        self.spawn(last, Some(outdated));
        wait_for_log_line(&self.cluster.nodes[0], "refusing a node with a version before 0.4.0").await;
        self.check(0).await;
        let node = &mut self.cluster.nodes[last];
        assert!(node.api().check_ready().await.is_err(), "the outdated member is ready");
        node.kill();
        self.serving_count = NODE_COUNT;
        self.start_and_check(last, None).await;
        self.report("an outdated member was refused, and has caught up after its upgrade").await;
    }

    /// Kills all nodes while the load is paused. Then checks the backlog and the events.
    async fn crash_and_check_backlog(&mut self) {
        let acknowledged = self.acknowledged.lock().await;
        self.cluster.kill_all();
        for node in &mut self.cluster.nodes {
            node.spawn();
        }
        self.cluster.wait_until_all_ready().await;
        receive(self.cluster.nodes[0].mqtt(), BACKLOG_CLIENT_ID, &acknowledged, &mut BTreeSet::new()).await;
        println!("after all nodes were killed, the offline session has all {} messages", acknowledged.len());
        println!("{} events, without a gap", self.cluster.agreed_events().await.len());
    }

    /// Adds a node of an earlier version, which must be refused unless it supports the cluster's level.
    async fn join_old_node(&mut self, old: &Path, old_level: u32) {
        self.cluster.join_customized(&[], |spec| spec.program = Some(old.into()));
        if old_level == MAX_SUPPORTED_LEVEL {
            self.cluster.wait_until_ready(NODE_COUNT).await;
            println!("a newcomer of the earlier version joins, because it supports this feature level");
        } else {
            wait_for_log_line(&self.cluster.nodes[NODE_COUNT], "its version is too old").await;
            self.check(0).await;
            println!("a newcomer of the earlier version is refused");
        }
    }
}

impl Drop for UpgradeRun {
    fn drop(&mut self) {
        self.publisher.abort();
    }
}

async fn upgrade_node_after_node(previous: &Path) {
    let mut run = UpgradeRun::start(previous).await;
    let previous_level = run.level().await;
    run.roll_out("upgraded", None, previous_level).await;
    run.roll_out("rolled back", Some(previous), previous_level).await;
    run.roll_out("upgraded again", None, previous_level).await;
    run.finalize().await;
    run.roll_out("restarted", None, MAX_SUPPORTED_LEVEL).await;
    run.crash_and_check_backlog().await;
    run.join_old_node(previous, previous_level).await;
}

async fn upgrade_after_full_stop(outdated: &Path) {
    let mut run = UpgradeRun::start(outdated).await;
    let outdated_level = run.level().await;
    run.check_refusal_among_outdated_peers(outdated).await;
    run.upgrade_majority_after_full_stop().await;
    run.check_refusal_of_outdated_member(outdated).await;
    run.finalize().await;
    run.crash_and_check_backlog().await;
    run.join_old_node(outdated, outdated_level).await;
}

async fn upgrade_in_two_steps(outdated: &Path, previous: &Path) {
    let mut run = UpgradeRun::start(outdated).await;
    let outdated_level = run.level().await;
    run.roll_out("upgraded to the previous release", Some(previous), outdated_level).await;
    // The first node of this version finalizes the pending upgrade, because it cannot serve before that.
    run.roll_out("upgraded", None, MIN_LEVEL).await;
    run.crash_and_check_backlog().await;
}

#[tokio::main(worker_threads = 2)]
pub async fn run(arguments: UpgradeArgs) {
    let UpgradeArgs { previous, outdated, scenarios } = arguments;
    for scenario in scenarios {
        println!("{scenario:?}:");
        match scenario {
            Scenario::Rolling => upgrade_node_after_node(&previous).await,
            Scenario::FullStop => upgrade_after_full_stop(&outdated).await,
            Scenario::TwoSteps => upgrade_in_two_steps(&outdated, &previous).await,
        }
    }
}
