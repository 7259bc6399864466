//! The cluster under test, whose nodes are real processes or simulated.

mod cloud;
mod processes;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
pub use processes::{ClusterSetup, DiskMode, ProcessCluster};
use rollcall_harness::node::{NodePorts, NodeSpec, Signal};

use crate::api::{AdminApi, Method};
use crate::net::LinkCondition;

/// How long to wait for a node to exit after SIGTERM: longer than a drain may take by default.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(40);
/// How long a node may take to become ready. It only catches hangs.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(50);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);
const SINK_DIR: &str = "sinks";

/// Adjustable clocks start 400 days behind, like those of gateways without a battery before they have synchronized.
pub const INITIAL_CLOCK_OFFSET_SECS: i64 = -400 * 86_400;

/// The number of zones, if the nodes are assigned to zones.
pub const ZONE_COUNT: usize = 3;

/// The machines on which the nodes run, by node index. A method fails if they do not support its fault.
pub trait NodeHosts: Send + Sync {
    /// Starts or restarts a node on its data directory.
    fn spawn(&mut self, node: usize) -> anyhow::Result<()>;
    fn signal(&mut self, node: usize, signal: Signal) -> anyhow::Result<()>;
    /// Returns how a node has ended, or `None` while it runs. Fails if it has panicked.
    fn poll_exit(&mut self, node: usize) -> anyhow::Result<Option<NodeExit>>;
    /// Sets the condition of the one-way link between two nodes.
    fn set_link(&self, from: usize, to: usize, condition: LinkCondition) -> anyhow::Result<()>;
    fn set_disk(&self, node: usize, condition: DiskCondition) -> anyhow::Result<()>;
    /// Sets how far a node's wall clock is ahead.
    fn set_clock_offset(&self, node: usize, seconds: i64) -> anyhow::Result<()>;
}

/// How a node's process has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeExit {
    Clean,
    Killed,
    /// It has exited with this error.
    Failed(String),
}

/// The current state of one node's disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DiskCondition {
    #[default]
    Healthy,
    /// Each sync takes this much longer.
    Slow(Duration),
    /// Syncs do not return.
    Hanging,
    /// Syncs fail with EIO.
    FailingSyncs,
    /// The next sync of the Raft log fails with EIO. Later ones succeed, as they do on Linux after a write error.
    FailingNextLogSync,
    /// Writes fail with ENOSPC.
    Full,
}

/// The nodes of a cluster, and their settings.
#[derive(Debug, Clone, Default)]
pub struct ClusterLayout {
    /// The number of permanent nodes.
    pub size: usize,
    /// Additional `key=value` settings for every node.
    pub settings: Vec<String>,
    /// Makes the wall clocks adjustable. They start with [`INITIAL_CLOCK_OFFSET_SECS`].
    pub skewed_clocks: bool,
    /// Adds one node that can join and leave.
    pub spare_node: bool,
    /// Assigns the nodes to [`ZONE_COUNT`] zones, round robin.
    pub zones: bool,
}

impl ClusterLayout {
    /// Returns the number of nodes including the spare one.
    pub fn node_slots(&self) -> usize {
        self.size + usize::from(self.spare_node)
    }

    /// Describes each node, with its files in `root`. The nodes reach each other on `advertised_ports`.
    pub fn node_specs(&self, root: &Path, ports: &[NodePorts], advertised_ports: &[u16]) -> Vec<NodeSpec> {
        let describe = |(index, ports): (usize, &NodePorts)| {
            let mut spec = NodeSpec::new(root, index, *ports);
            spec.settings.push(format!("cluster.rpc_advertise=127.0.0.1:{}", advertised_ports[index]));
            spec.settings.push(format!("sinks.directory={}", root.join(SINK_DIR).display()));
            // The spare node lists itself and the permanent nodes. They do not list the spare node.
            spec.set_peers(&advertised_ports[..self.size.max(index + 1)]);
            if self.zones {
                spec.settings.push(format!("node.zone=zone-{}", index % ZONE_COUNT));
            }
            spec.settings.extend_from_slice(&self.settings);
            spec
        };
        ports.iter().enumerate().map(describe).collect()
    }
}

/// A cluster into which faults can be injected. Nodes are addressed by index: the permanent ones, then the spare one.
pub struct ChaosCluster<H: ?Sized = dyn NodeHosts> {
    pub api: AdminApi,
    /// Where the file sinks of all nodes write.
    pub sink_dir: PathBuf,
    /// How far the wall clocks were ahead at the start.
    pub initial_clock_offset_secs: i64,
    specs: Vec<NodeSpec>,
    size: usize,
    hosts: H,
}

impl<H: NodeHosts> ChaosCluster<H> {
    /// Starts the permanent nodes of `specs`, and waits until all are ready.
    pub async fn start_on(hosts: H, layout: &ClusterLayout, root: &Path, specs: Vec<NodeSpec>) -> anyhow::Result<Self> {
        let api = AdminApi::new(specs.iter().map(|spec| spec.http_port).collect());
        let sink_dir = root.join(SINK_DIR);
        std::fs::create_dir_all(&sink_dir)?;
        let mut cluster = Self { api, sink_dir, initial_clock_offset_secs: 0, specs, size: layout.size, hosts };
        if layout.skewed_clocks {
            cluster.initial_clock_offset_secs = INITIAL_CLOCK_OFFSET_SECS;
            for node in 0..layout.node_slots() {
                cluster.set_clock_offset(node, INITIAL_CLOCK_OFFSET_SECS)?;
            }
        }
        for node in 0..layout.size {
            cluster.spawn(node)?;
        }
        cluster.wait_until_all_ready().await?;
        Ok(cluster)
    }
}

impl<H: NodeHosts + ?Sized> ChaosCluster<H> {
    pub fn hosts(&self) -> &H {
        &self.hosts
    }

    /// Returns the number of permanent nodes.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Returns the index of the spare node, which only runs while it is joined.
    pub fn spare_node_index(&self) -> usize {
        self.size
    }

    /// Returns the MQTT ports by node index, including the spare node's.
    pub fn mqtt_ports(&self) -> Arc<[u16]> {
        self.specs.iter().map(|spec| spec.mqtt_port).collect()
    }

    pub fn data_dir(&self, node: usize) -> &Path {
        &self.specs[node].data_dir
    }

    /// Starts or restarts a node without waiting for it.
    pub fn spawn(&mut self, node: usize) -> anyhow::Result<()> {
        self.hosts.spawn(node)
    }

    pub fn signal(&mut self, node: usize, signal: Signal) -> anyhow::Result<()> {
        self.hosts.signal(node, signal)
    }

    /// Kills nodes at the same time. With power cuts, their unsynced changes are then discarded.
    pub async fn kill(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        nodes.iter().try_for_each(|node| self.signal(*node, Signal::KILL))?;
        for node in nodes {
            self.wait_for_exit(*node, DRAIN_TIMEOUT).await?.context("a killed node has not exited")?;
        }
        Ok(())
    }

    /// Sends SIGTERM to a node and waits until it has drained and exited.
    ///
    /// # Errors
    /// Fails if the node does not exit in time, or exits with an error.
    pub async fn drain(&mut self, node: usize) -> anyhow::Result<()> {
        self.signal(node, Signal::TERM)?;
        self.wait_for_clean_exit(node, DRAIN_TIMEOUT).await
    }

    /// Returns how a node has ended, or `None` while it runs.
    pub fn poll_exit(&mut self, node: usize) -> anyhow::Result<Option<NodeExit>> {
        self.hosts.poll_exit(node)
    }

    /// Waits until a node has exited. Returns `None` after `timeout`.
    pub async fn wait_for_exit(&mut self, node: usize, timeout: Duration) -> anyhow::Result<Option<NodeExit>> {
        let started = Instant::now();
        loop {
            let exit = self.hosts.poll_exit(node)?;
            if exit.is_some() || started.elapsed() > timeout {
                return Ok(exit);
            }
            tokio::time::sleep(EXIT_POLL_INTERVAL).await;
        }
    }

    /// Waits until a node that is shutting down has exited.
    ///
    /// # Errors
    /// Fails if the node does not exit in time, or exits with an error.
    pub async fn wait_for_clean_exit(&mut self, node: usize, timeout: Duration) -> anyhow::Result<()> {
        let exit = self.wait_for_exit(node, timeout).await?;
        ensure!(exit == Some(NodeExit::Clean), "node-{node} did not exit cleanly within {timeout:?}: {exit:?}");
        Ok(())
    }

    /// Fails if a node has exited.
    pub fn ensure_running(&mut self, node: usize) -> anyhow::Result<()> {
        match self.hosts.poll_exit(node)? {
            None => Ok(()),
            Some(NodeExit::Failed(error)) => bail!("node-{node} has failed: {error}"),
            Some(NodeExit::Clean | NodeExit::Killed) => bail!("node-{node} has exited unexpectedly"),
        }
    }

    pub async fn wait_until_all_ready(&mut self) -> anyhow::Result<()> {
        for node in 0..self.size() {
            self.wait_until_ready(node).await?;
        }
        Ok(())
    }

    /// Waits until `/readyz` succeeds. Fails immediately if the node exits.
    pub async fn wait_until_ready(&mut self, node: usize) -> anyhow::Result<()> {
        let started = Instant::now();
        loop {
            self.ensure_running(node)?;
            let Err(error) = self.api.call(node, Method::GET, "/readyz", None).await else { return Ok(()) };
            ensure!(started.elapsed() < READY_TIMEOUT, "node-{node} is not ready after {READY_TIMEOUT:?}: {error:#}");
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
    }

    pub fn set_link(&self, from: usize, to: usize, condition: LinkCondition) -> anyhow::Result<()> {
        self.hosts.set_link(from, to, condition)
    }

    /// Sets the condition of all links to and from `node`.
    pub fn set_all_links_of(&self, node: usize, condition: LinkCondition) -> anyhow::Result<()> {
        for other in (0..self.specs.len()).filter(|other| *other != node) {
            self.set_link(node, other, condition)?;
            self.set_link(other, node, condition)?;
        }
        Ok(())
    }

    pub fn heal_network(&self) -> anyhow::Result<()> {
        (0..self.specs.len()).try_for_each(|node| self.set_all_links_of(node, LinkCondition::GOOD))
    }

    pub fn set_disk(&self, node: usize, condition: DiskCondition) -> anyhow::Result<()> {
        self.hosts.set_disk(node, condition)
    }

    pub fn set_clock_offset(&self, node: usize, seconds: i64) -> anyhow::Result<()> {
        self.hosts.set_clock_offset(node, seconds)
    }

    /// Deletes the contents of a stopped node's data directory.
    pub fn wipe(&self, index: usize) -> anyhow::Result<()> {
        let data_dir = self.data_dir(index);
        // Keep the directory itself, which may be a mount point.
        let entries = match std::fs::read_dir(data_dir) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            entries => entries.with_context(|| format!("failed to list {}", data_dir.display()))?,
        };
        for entry in entries {
            let path = entry?.path();
            let removed = if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
            removed.with_context(|| format!("failed to remove {}", path.display()))?;
        }
        Ok(())
    }

    /// Returns the index of the roster's leader, according to the first node.
    pub async fn leader(&self) -> anyhow::Result<Option<usize>> {
        Ok(self.leaders(0).await?.remove("roster"))
    }

    /// Returns the index of each Raft group's leader by the name of the group, as far as `api_node` knows them.
    pub async fn leaders(&self, api_node: usize) -> anyhow::Result<BTreeMap<String, usize>> {
        let view = self.api.get(api_node, "cluster").await?;
        let groups = view["groups"].as_array().with_context(|| format!("no groups in {view}"))?;
        let leader_of = |group: &serde_json::Value| {
            let leader = group["leader"].as_str()?.strip_prefix("node-")?.parse().ok()?;
            Some((group["group"].as_str()?.to_owned(), leader))
        };
        Ok(groups.iter().filter_map(leader_of).collect())
    }

    /// Returns an unlabelled counter from a node's `/metrics`, or 0 if the counter is not exported yet.
    pub async fn fetch_counter(&self, index: usize, name: &str) -> anyhow::Result<u64> {
        let text = self.api.call(index, Method::GET, "/metrics", None).await?;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.map_or(Ok(0), |value| value.parse().with_context(|| format!("invalid value {value:?} of {name}")))
    }
}
