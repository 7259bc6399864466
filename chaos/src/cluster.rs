//! The cluster under test: its node processes, and the disks, clocks and network into which faults are injected.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rollcall_harness::node::{NodePorts, NodeProcess, NodeSpec, Signal};
use rollcall_harness::ports::PortBlock;
use serde_json::Value;
use tempfile::TempDir;

use crate::check::fail_on_violations;
use crate::clock::SkewedClock;
use crate::disk::{DiscardedChanges, FaultyDisk, PowerCut, SmallDisk};
use crate::net::FaultyNetwork;
use crate::process_stats;

/// How long to wait for a node to exit after SIGTERM: longer than a drain may take by default.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(40);

/// Adjustable clocks start 400 days behind, like those of gateways without a battery before they have synchronized.
pub const INITIAL_CLOCK_OFFSET_SECS: i64 = -400 * 86_400;

/// The number of zones, if the nodes are assigned to zones.
pub const ZONE_COUNT: usize = 3;

/// How the nodes' disks behave.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DiskMode {
    /// Everything that a killed node wrote is kept, as after a process crash.
    #[default]
    Reliable,
    /// A killed node loses what it had not synced.
    LosePower,
    /// A killed node loses everything that it wrote since it started, as on a disk that ignores syncs.
    NeverSync,
    /// Writes and syncs can be made to fail, slow down or hang.
    MayFail,
}

/// A node process with its fault injectors.
struct ChaosNode {
    process: NodeProcess,
    power: Option<PowerCut>,
    faulty_disk: Option<FaultyDisk>,
    clock: Option<SkewedClock>,
}

/// The configuration with which a [`ChaosCluster`] starts.
pub struct ClusterSetup<'a> {
    /// The path of the broker binary.
    pub rollcall: &'a Path,
    /// The number of permanent nodes.
    pub size: usize,
    /// Additional `key=value` settings for every node.
    pub settings: &'a [String],
    pub disks: DiskMode,
    /// Mounts a separate disk of this size for each node.
    pub disk_mib: Option<u32>,
    /// Routes the traffic between nodes through a [`FaultyNetwork`].
    pub net: bool,
    /// Gives each node a [`SkewedClock`], which starts with a large offset.
    pub clocks: bool,
    /// Reserves ports for one extra node, which can join and leave.
    pub spare_node: bool,
    /// Assigns the nodes to [`ZONE_COUNT`] zones, round robin.
    pub zones: bool,
    /// Keeps the nodes' directories after a successful run too.
    pub keep_dirs: bool,
}

impl ClusterSetup<'_> {
    /// Returns the number of nodes including the spare one.
    fn node_slots(&self) -> usize {
        self.size + usize::from(self.spare_node)
    }
}

/// A cluster of `rollcall` processes on loopback, into which faults can be injected. Nodes are addressed by index.
pub struct ChaosCluster {
    /// The permanent nodes, followed by the spare node if there is one.
    nodes: Vec<ChaosNode>,
    size: usize,
    http: reqwest::Client,
    net: Option<FaultyNetwork>,
    discarded_changes: DiscardedChanges,
    /// Declared before `dir`, so that the disks are unmounted before their directory is removed.
    disks: Vec<SmallDisk>,
    /// The parent of the nodes' directories, which is removed when it is dropped. `None` once they are to be kept.
    dir: Option<TempDir>,
    _ports: PortBlock,
}

impl ChaosCluster {
    /// Starts the nodes, and waits until all are ready.
    pub async fn start(setup: &ClusterSetup<'_>) -> anyhow::Result<Self> {
        let size = setup.size;
        let dir =
            tempfile::Builder::new().prefix("rollcall-chaos-").tempdir().context("failed to create a temp dir")?;
        let node_slots = setup.node_slots() as u16;
        let mut ports = PortBlock::reserve();
        let node_ports = NodePorts::allocate(&mut ports, node_slots);
        let rpc_ports: Vec<u16> = node_ports.iter().map(|ports| ports.rpc).collect();
        let (net, advertised_ports) = if setup.net {
            let relay_ports: Vec<u16> = (0..node_slots).map(|_| ports.take(1)).collect();
            (
                Some(FaultyNetwork::start(&relay_ports, &rpc_ports).await.context("failed to start the relays")?),
                relay_ports,
            )
        } else {
            (None, rpc_ports)
        };
        let mut disks = Vec::new();
        let mut nodes = Vec::new();
        for (index, ports) in node_ports.into_iter().enumerate() {
            let mut spec = NodeSpec::new(dir.path(), index, ports);
            spec.settings.push(format!("cluster.rpc_advertise=127.0.0.1:{}", advertised_ports[index]));
            // The spare node lists itself and the permanent nodes. They do not list the spare node.
            spec.set_peers(&advertised_ports[..size.max(index + 1)]);
            if setup.zones {
                spec.settings.push(format!("node.zone=zone-{}", index % ZONE_COUNT));
            }
            if let Some(mib) = setup.disk_mib {
                disks.push(SmallDisk::mount(&spec.data_dir, mib)?);
            }
            nodes.push(ChaosNode::new(spec, setup));
        }
        let http = reqwest::Client::builder().timeout(Duration::from_secs(10)).build()?;
        let mut cluster = Self {
            nodes,
            size,
            http,
            net,
            discarded_changes: DiscardedChanges::default(),
            disks,
            dir: Some(dir),
            _ports: ports,
        };
        if setup.keep_dirs {
            cluster.keep_dirs();
        }
        for index in 0..size {
            cluster.spawn(index)?;
        }
        cluster.wait_until_all_ready().await?;
        Ok(cluster)
    }

    /// Stops all nodes and returns `result`, plus an error for each node that has panicked.
    ///
    /// After a failure, it prints the end of each log and keeps the nodes' directories.
    pub fn finish(mut self, result: anyhow::Result<()>) -> anyhow::Result<()> {
        let mut errors: Vec<String> = result.err().into_iter().map(|error| format!("{error:#}")).collect();
        for node in &mut self.nodes {
            errors.extend(node.process.kill_if_running().err().map(|error| error.to_string()));
        }
        if errors.is_empty() {
            return Ok(());
        }
        for node in &self.nodes {
            node.process.print_log_tail();
        }
        self.keep_dirs();
        fail_on_violations(&errors)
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
        self.nodes.iter().map(|node| node.process.spec.mqtt_port).collect()
    }

    /// Returns the HTTP ports by node index, including the spare node's.
    pub fn http_ports(&self) -> Arc<[u16]> {
        (0..self.nodes.len()).map(|index| self.http_port(index)).collect()
    }

    /// Returns the network between the nodes, if it supports fault injection.
    pub fn net(&self) -> Option<&FaultyNetwork> {
        self.net.as_ref()
    }

    /// Returns a node's disk, if it supports fault injection.
    pub fn faulty_disk(&self, index: usize) -> Option<&FaultyDisk> {
        self.nodes[index].faulty_disk.as_ref()
    }

    pub fn data_dir(&self, index: usize) -> &Path {
        &self.nodes[index].process.spec.data_dir
    }

    /// Returns whether a node exits by itself within `timeout`.
    pub async fn exits_within(&mut self, index: usize, timeout: Duration) -> bool {
        self.nodes[index].process.wait_for_exit(timeout).await.is_ok()
    }

    /// Returns a node's wall clock, if it is adjustable.
    pub fn clock(&self, index: usize) -> Option<&SkewedClock> {
        self.nodes[index].clock.as_ref()
    }

    /// Keeps the nodes' directories and logs after this program exits.
    fn keep_dirs(&mut self) {
        if let Some(dir) = self.dir.take() {
            println!("chaos: the nodes' directories are kept in {}", dir.keep().display());
            if !self.disks.is_empty() {
                println!("chaos: their disks use memory until they are unmounted");
            }
            self.disks.drain(..).for_each(SmallDisk::keep);
        }
    }

    /// Starts or restarts a node without waiting for it.
    pub fn spawn(&mut self, index: usize) -> anyhow::Result<()> {
        let pid = self.nodes[index].process.spawn()?;
        if let Some(net) = &self.net {
            net.register_process(index, pid);
        }
        Ok(())
    }

    /// Kills a node with SIGKILL. With simulated power cuts, its unsynced changes are then discarded.
    pub fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        self.nodes[index].process.kill()?;
        if let Some(power) = &self.nodes[index].power {
            self.discarded_changes.add(power.cut());
        }
        Ok(())
    }

    /// Returns how many unsynced changes the simulated power cuts have discarded.
    pub fn discarded_changes(&self) -> DiscardedChanges {
        self.discarded_changes
    }

    /// Sends SIGTERM to a node and waits until it has drained and exited.
    ///
    /// # Errors
    /// Fails if the node does not exit in time, or exits with an error.
    pub async fn drain(&mut self, index: usize) -> anyhow::Result<()> {
        self.signal(index, Signal::TERM)?;
        self.wait_for_clean_exit(index, DRAIN_TIMEOUT).await
    }

    /// Waits until a node that is shutting down has exited.
    ///
    /// # Errors
    /// Fails if the node does not exit in time, or exits with an error.
    pub async fn wait_for_clean_exit(&mut self, index: usize, timeout: Duration) -> anyhow::Result<()> {
        let status = self.nodes[index].process.wait_for_exit(timeout).await?;
        ensure!(status.success(), "node-{index} exited with {status}");
        Ok(())
    }

    /// Sends SIGSTOP to a node.
    pub fn pause(&self, index: usize) -> anyhow::Result<()> {
        self.signal(index, Signal::STOP)
    }

    /// Sends SIGCONT to a node.
    pub fn resume(&self, index: usize) -> anyhow::Result<()> {
        self.signal(index, Signal::CONT)
    }

    fn signal(&self, index: usize, signal: Signal) -> anyhow::Result<()> {
        Ok(self.nodes[index].process.signal(signal)?)
    }

    pub async fn wait_until_all_ready(&mut self) -> anyhow::Result<()> {
        for index in 0..self.size() {
            self.wait_until_ready(index).await?;
        }
        Ok(())
    }

    pub async fn wait_until_ready(&mut self, index: usize) -> anyhow::Result<()> {
        Ok(self.nodes[index].process.wait_until_ready().await?)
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

    /// Fails if a node has exited unexpectedly.
    pub fn ensure_running(&mut self, index: usize) -> anyhow::Result<()> {
        Ok(self.nodes[index].process.ensure_running()?)
    }

    /// Sends a GET for `/api/v1/{path}` to a node, and returns the JSON response.
    pub async fn get(&self, index: usize, path: &str) -> anyhow::Result<Value> {
        let url = format!("http://127.0.0.1:{}/api/v1/{path}", self.http_port(index));
        let response = self.http.get(url).send().await?.error_for_status()?;
        Ok(response.json().await?)
    }

    /// Returns the index of the roster's leader, according to the first node.
    pub async fn leader(&self) -> anyhow::Result<Option<usize>> {
        let view = self.get(0, "cluster").await?;
        let groups = view["groups"].as_array().with_context(|| format!("no groups in {view}"))?;
        let roster = groups.iter().find(|group| group["group"] == "roster");
        let name = roster.and_then(|group| group["leader"].as_str()).and_then(|name| name.strip_prefix("node-"));
        Ok(name.and_then(|number| number.parse().ok()))
    }

    /// Returns an unlabelled counter from a node's `/metrics`, or 0 if the counter is not exported yet.
    pub async fn fetch_counter(&self, index: usize, name: &str) -> anyhow::Result<u64> {
        let url = format!("http://127.0.0.1:{}/metrics", self.http_port(index));
        let text = self.http.get(url).send().await?.error_for_status()?.text().await?;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.map_or(Ok(0), |value| value.parse().with_context(|| format!("invalid value {value:?} of {name}")))
    }

    /// Returns how often `text` occurs in the logs of all nodes, including those of their earlier starts.
    pub fn count_in_logs(&self, text: &str) -> usize {
        // The spare node has no log unless it has joined.
        let logs = self.nodes.iter().filter_map(|node| std::fs::read(&node.process.spec.log).ok());
        logs.map(|log| String::from_utf8_lossy(&log).matches(text).count()).sum()
    }

    /// Returns the total CPU time of all running node processes.
    pub fn cpu_time(&self) -> anyhow::Result<Duration> {
        self.nodes.iter().filter_map(|node| node.process.pid()).map(process_stats::cpu_time).sum()
    }

    /// Returns the resident memory of each running node, in MiB.
    ///
    /// # Errors
    /// Fails if a node has exited.
    pub fn resident_memory_mib(&self) -> anyhow::Result<Vec<u64>> {
        self.nodes.iter().filter_map(|node| node.process.pid()).map(process_stats::resident_memory_mib).collect()
    }

    /// Sends a POST without a body for `/api/v1/{path}` to a node.
    ///
    /// # Errors
    /// Fails unless the response has a success status.
    pub async fn post(&self, index: usize, path: &str) -> anyhow::Result<()> {
        let url = format!("http://127.0.0.1:{}/api/v1/{path}", self.http_port(index));
        self.http.post(url).send().await?.error_for_status()?;
        Ok(())
    }

    /// Sends a PUT with a JSON body for `/api/v1/{path}` to a node.
    pub async fn put(&self, index: usize, path: &str, body: &Value) -> anyhow::Result<()> {
        let url = format!("http://127.0.0.1:{}/api/v1/{path}", self.http_port(index));
        self.http.put(url).json(body).send().await?.error_for_status()?;
        Ok(())
    }

    /// Sends a DELETE for `/api/v1/{path}` to a node.
    pub async fn delete(&self, index: usize, path: &str) -> anyhow::Result<()> {
        let url = format!("http://127.0.0.1:{}/api/v1/{path}", self.http_port(index));
        let response = self.http.delete(url).send().await?;
        let status = response.status();
        ensure!(
            status.is_success(),
            "DELETE {path} failed with {status}: {}",
            response.text().await.unwrap_or_default()
        );
        Ok(())
    }

    fn http_port(&self, index: usize) -> u16 {
        self.nodes[index].process.spec.http_port
    }
}

impl ChaosNode {
    /// Adds the run's settings to `spec`, and preloads the libraries that inject disk and clock faults.
    fn new(mut spec: NodeSpec, setup: &ClusterSetup<'_>) -> Self {
        let (power, faulty_disk, env) = match setup.disks {
            DiskMode::Reliable => (None, None, Vec::new()),
            DiskMode::LosePower | DiskMode::NeverSync => {
                let power = PowerCut::for_data_dir(&spec.data_dir);
                let env = if setup.disks == DiskMode::NeverSync { power.env_ignoring_syncs() } else { power.env() };
                (Some(power), None, env)
            }
            DiskMode::MayFail => {
                let faulty_disk = FaultyDisk::for_data_dir(&spec.data_dir);
                let env = faulty_disk.env();
                (None, Some(faulty_disk), env)
            }
        };
        let clock = setup.clocks.then(|| SkewedClock::for_data_dir(&spec.data_dir));
        if let Some(clock) = &clock {
            clock.set_offset(INITIAL_CLOCK_OFFSET_SECS);
        }
        spec.env = merge_env(env, clock.as_ref().map(SkewedClock::env).unwrap_or_default());
        spec.program = Some(setup.rollcall.to_owned());
        spec.settings.extend_from_slice(setup.settings);
        Self { process: NodeProcess::new(spec), power, faulty_disk, clock }
    }
}

/// Merges two environments. Values of the same variable are joined with `:`, because both may set `LD_PRELOAD`.
fn merge_env(mut env: Vec<(String, String)>, other: Vec<(String, String)>) -> Vec<(String, String)> {
    for (name, value) in other {
        match env.iter_mut().find(|(known, _)| *known == name) {
            Some((_, known)) => *known = format!("{known}:{value}"),
            None => env.push((name, value)),
        }
    }
    env
}
