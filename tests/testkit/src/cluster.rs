//! Starts a cluster of `rollcall` processes on loopback for one test, in a temporary directory.

use std::process::{Output, Stdio};

use rollcall_harness::node::NodePorts;
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;

use crate::binary::rollcall_binary;
use crate::events;
use crate::external::command;
use crate::http::ApiClient;
use crate::node::{NodeSpec, READY_TIMEOUT, TestNode};
use crate::ports::PortBlock;
use crate::wait::until;

/// Nodes `node-0`, `node-1`, … that form one cluster.
///
/// Dropping it kills the nodes, and fails the test if one of them has panicked. If the test is already failing, it prints
/// the end of every node's log.
pub struct TestCluster {
    // Declared first, so that the nodes are killed before their directory and ports are released.
    pub nodes: Vec<TestNode>,
    dir: TempDir,
    ports: PortBlock,
}

impl TestCluster {
    /// Starts `count` nodes with default settings and waits until all are ready.
    pub async fn start(count: u16) -> Self {
        Self::start_with(count, &[]).await
    }

    /// Like [`TestCluster::start`], with additional `key=value` settings for each node.
    pub async fn start_with(count: u16, settings: &[&str]) -> Self {
        Self::start_customized(count, settings, |_| {}).await
    }

    /// Like [`TestCluster::start_with`], but `customize` can modify each node's spec first.
    pub async fn start_customized(count: u16, settings: &[&str], customize: impl Fn(&mut NodeSpec)) -> Self {
        let mut cluster = Self::spawn_customized(count, settings, customize);
        cluster.wait_until_all_ready().await;
        cluster
    }

    /// Like [`TestCluster::start_customized`], without waiting for the nodes to be ready.
    pub fn spawn_customized(count: u16, settings: &[&str], customize: impl Fn(&mut NodeSpec)) -> Self {
        let dir = tempfile::Builder::new().prefix("rollcall-test-").tempdir().expect("failed to create temp dir");
        let mut ports = PortBlock::reserve();
        let node_ports = NodePorts::allocate(&mut ports, count);
        let rpc_ports: Vec<u16> = node_ports.iter().map(|ports| ports.rpc).collect();
        let mut cluster = Self { nodes: Vec::new(), dir, ports };
        for (index, ports) in node_ports.into_iter().enumerate() {
            let mut spec = NodeSpec::new(cluster.dir.path(), index, ports);
            if count > 1 {
                spec.set_peers(&rpc_ports);
            }
            spec.settings.extend(settings.iter().map(ToString::to_string));
            customize(&mut spec);
            cluster.nodes.push(TestNode::start(spec));
        }
        cluster
    }

    /// Starts one more node, with an empty disk, that joins through the others.
    pub fn join(&mut self, settings: &[&str]) {
        self.join_customized(settings, |_| {});
    }

    /// Like [`TestCluster::join`], but `customize` can modify the node's spec first.
    pub fn join_customized(&mut self, settings: &[&str], customize: impl FnOnce(&mut NodeSpec)) {
        let ports = NodePorts::allocate(&mut self.ports, 1)[0];
        let mut spec = NodeSpec::new(self.dir.path(), self.nodes.len(), ports);
        spec.settings.extend(settings.iter().map(ToString::to_string));
        let specs = self.nodes.iter().map(|node| &node.spec).chain([&spec]);
        let peers: Vec<&str> =
            specs.map(|spec| spec.setting("cluster.rpc_bind").expect("a node has no RPC address")).collect();
        spec.settings.push(format!("cluster.peers={}", peers.join(",")));
        customize(&mut spec);
        self.nodes.push(TestNode::start(spec));
    }

    /// Waits until every running node is ready.
    pub async fn wait_until_all_ready(&mut self) {
        for index in 0..self.nodes.len() {
            if self.nodes[index].is_running() {
                self.wait_until_ready(index).await;
            }
        }
    }

    /// Waits until node `index` is ready.
    pub async fn wait_until_ready(&mut self, index: usize) {
        self.nodes[index].wait_until_ready().await;
    }

    /// Waits until all reachable nodes agree on the roster's leader, and returns its index.
    pub async fn leader(&self) -> usize {
        let apis = self.reachable_apis();
        let name = until("all nodes name one leader", READY_TIMEOUT, || {
            let apis = apis.clone();
            async move {
                let mut names = Vec::new();
                for api in apis {
                    names.push(api.leader().await?);
                }
                names.dedup();
                if names.len() == 1 { Ok(names.remove(0)) } else { Err(format!("they name {names:?}")) }
            }
        })
        .await;
        let index = self.nodes.iter().position(|node| node.spec.name == name);
        index.unwrap_or_else(|| panic!("the leader {name:?} is not a node of this cluster"))
    }

    /// Returns the index of a node that does not lead the roster.
    pub async fn follower(&self) -> usize {
        (self.leader().await + 1) % self.nodes.len()
    }

    /// Returns the indexes of all nodes except `index`.
    pub fn others(&self, index: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&other| other != index).collect()
    }

    /// Waits until all reachable nodes have applied the log up to the same event, and returns its `seq`.
    pub async fn wait_for_same_seq(&self) -> u64 {
        let apis = self.reachable_apis();
        until("all nodes hold the same number of events", READY_TIMEOUT, || {
            let apis = apis.clone();
            async move {
                let mut heads = Vec::new();
                for api in &apis {
                    heads.push(api.last_seq().await?);
                }
                heads.dedup();
                if heads.len() == 1 { Ok(heads[0]) } else { Err(format!("their last seq: {heads:?}")) }
            }
        })
        .await
    }

    /// Returns the event log, after asserting that it is gap-free and identical on all reachable nodes.
    ///
    /// It first waits until the nodes are at the same `seq`. Events that are added later are left out.
    pub async fn agreed_events(&self) -> Vec<Value> {
        let last = self.wait_for_same_seq().await;
        let mut logs = Vec::new();
        for api in self.reachable_apis() {
            let mut events = api.events_after(0).await;
            events.retain(|event| events::u64_field(event, "seq") <= last);
            logs.push(events);
        }
        let first = logs.remove(0);
        events::assert_gap_free(&first);
        logs.iter().for_each(|other| events::assert_identical(&first, other));
        first
    }

    /// Runs `rollcall ctl` against `node` with `input` on stdin, and returns its output.
    pub async fn ctl(&self, node: usize, arguments: &[&str], input: &str) -> Output {
        let mut ctl =
            command(&rollcall_binary().display().to_string(), &["ctl", "--url", self.nodes[node].api().base()]);
        ctl.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut ctl = ctl.spawn().expect("failed to start rollcall ctl");
        // The command may exit without reading its input.
        let _ = ctl.stdin.take().expect("stdin is piped").write_all(input.as_bytes()).await;
        ctl.wait_with_output().await.expect("failed to wait for rollcall ctl")
    }

    fn reachable_apis(&self) -> Vec<ApiClient> {
        self.nodes.iter().filter(|node| node.is_running() && !node.is_paused()).map(TestNode::api).collect()
    }

    /// Kills all running nodes with SIGKILL.
    pub fn kill_all(&mut self) {
        self.nodes.iter_mut().filter(|node| node.is_running()).for_each(TestNode::kill);
    }

    /// Returns a path for a temporary file, which is removed with the cluster.
    pub fn scratch_path(&self, name: &str) -> std::path::PathBuf {
        self.dir.path().join(name)
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in &self.nodes {
                node.print_log_tail();
            }
        }
    }
}
