//! A whole cluster of processes on this machine, in a folder of its own.

use std::process::{Output, Stdio};

use rollcall_harness::node::{NodePorts, READY_TIMEOUT};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;

use crate::binary::rollcall_binary;
use crate::events;
use crate::external::command;
use crate::http::ApiClient;
use crate::node::{TestNode, NodeSpec};
use crate::patience::until;
use crate::ports::PortBlock;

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

    /// As [`TestCluster::start`], each node with these `key=value` settings besides.
    pub async fn start_with(count: u16, settings: &[&str]) -> Self {
        Self::start_customized(count, settings, |_| {}).await
    }

    /// As [`TestCluster::start_with`], but `change` can modify each node's spec first.
    pub async fn start_customized(count: u16, settings: &[&str], customize: impl Fn(&mut NodeSpec)) -> Self {
        let mut cluster = Self::spawn_customized(count, settings, customize);
        cluster.wait_until_all_ready().await;
        cluster
    }

    /// As [`TestCluster::start_customized`], without waiting for anything.
    pub fn spawn_customized(count: u16, settings: &[&str], customize: impl Fn(&mut NodeSpec)) -> Self {
        let dir = tempfile::Builder::new().prefix("rollcall-test-").tempdir().expect("a temporary folder");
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

    /// As [`TestCluster::join`], but `change` can modify the node's spec first.
    pub fn join_customized(&mut self, settings: &[&str], customize: impl FnOnce(&mut NodeSpec)) {
        let ports = NodePorts::allocate(&mut self.ports, 1)[0];
        let mut spec = NodeSpec::new(self.dir.path(), self.nodes.len(), ports);
        spec.settings.extend(settings.iter().map(ToString::to_string));
        let specs = self.nodes.iter().map(|node| &node.spec).chain([&spec]);
        let peers: Vec<&str> = specs.map(|spec| spec.setting("cluster.rpc_bind").expect("an RPC address")).collect();
        spec.settings.push(format!("cluster.peers={}", peers.join(",")));
        customize(&mut spec);
        self.nodes.push(TestNode::start(spec));
    }

    /// Waits until every running node says it may serve.
    pub async fn wait_until_all_ready(&mut self) {
        for index in 0..self.nodes.len() {
            if self.nodes[index].is_running() {
                self.wait_until_ready(index).await;
            }
        }
    }

    /// Waits until node `index` says it may serve.
    pub async fn wait_until_ready(&mut self, index: usize) {
        self.nodes[index].wait_until_ready().await;
    }

    /// The index of the node that leads the roster.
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
        index.unwrap_or_else(|| panic!("the leader {name:?} is none of ours"))
    }

    /// A node that does not lead the roster.
    pub async fn follower(&self) -> usize {
        (self.leader().await + 1) % self.nodes.len()
    }

    /// The nodes other than `index`.
    pub fn others(&self, index: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&other| other != index).collect()
    }

    /// Waits until all running nodes have applied the same events, and so everything before the last of them: its `seq`.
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

    /// All events that the running nodes hold, after they agreed on how many there are: read from each node, found
    /// gap-free and identical. Events that come while they are read are left out.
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

    /// What `rollcall ctl` says of that node when it has this as its standard input.
    pub async fn ctl(&self, node: usize, arguments: &[&str], input: &str) -> Output {
        let mut ctl = command(&rollcall_binary().display().to_string(), &["ctl", "--url", self.nodes[node].api().base()]);
        ctl.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut ctl = ctl.spawn().expect("it runs");
        // It may have ended by then, without looking.
        let _ = ctl.stdin.take().expect("a pipe").write_all(input.as_bytes()).await;
        ctl.wait_with_output().await.expect("it ends")
    }

    fn reachable_apis(&self) -> Vec<ApiClient> {
        self.nodes.iter().filter(|node| node.is_running() && !node.is_paused()).map(TestNode::api).collect()
    }

    /// Kills whatever still runs, with SIGKILL.
    pub fn kill_all(&mut self) {
        self.nodes.iter_mut().filter(|node| node.is_running()).for_each(TestNode::kill);
    }

    /// A path for a file of the test's own, gone with the cluster.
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
