//! Runs the nodes as `rollcall` processes on loopback, with preloaded libraries and relays that inject faults.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use rollcall_harness::node::{NodeError, NodePorts, NodeProcess, NodeSpec, Signal};
use rollcall_harness::ports::PortBlock;
use rollcall_harness::process_stats;
use tempfile::TempDir;

use super::{ChaosCluster, ClusterLayout, DiskCondition, NodeExit, NodeHosts, cloud};
use crate::check::fail_on_violations;
use crate::clock::SkewedClock;
use crate::disk::{DiscardedChanges, DiskOperation, FaultyDisk, InjectedErrno, PowerCut, SmallDisk};
use crate::net::{FaultyNetwork, LinkCondition};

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

/// The configuration with which a [`ProcessCluster`] starts.
pub struct ClusterSetup<'a> {
    /// The path of the broker binary.
    pub rollcall: &'a Path,
    pub layout: ClusterLayout,
    pub disks: DiskMode,
    /// Mounts a separate disk of this size for each node.
    pub disk_mib: Option<u32>,
    /// Routes the traffic between nodes through a [`FaultyNetwork`].
    pub net: bool,
    /// Slows down all syncs and all links between nodes, and encrypts those.
    pub is_cloud: bool,
    /// Keeps the nodes' directories after a successful run too.
    pub keep_dirs: bool,
}

pub type ProcessCluster = ChaosCluster<ProcessHosts>;

/// The processes of a cluster, and their disks, clocks and network.
pub struct ProcessHosts {
    nodes: Vec<ChaosNode>,
    net: Option<FaultyNetwork>,
    discarded_changes: DiscardedChanges,
    /// Declared before `dir`, so that the disks are unmounted before their directory is removed.
    disks: Vec<SmallDisk>,
    /// The parent of the nodes' directories, which is removed when it is dropped. `None` once they are to be kept.
    dir: Option<TempDir>,
    _ports: PortBlock,
}

impl ProcessCluster {
    /// Starts the nodes, and waits until all are ready.
    pub async fn start(setup: &ClusterSetup<'_>) -> anyhow::Result<Self> {
        let dir =
            tempfile::Builder::new().prefix("rollcall-chaos-").tempdir().context("failed to create a temp dir")?;
        let root = dir.path().to_owned();
        let node_slots = setup.layout.node_slots() as u16;
        let mut ports = PortBlock::reserve();
        let node_ports = NodePorts::allocate(&mut ports, node_slots);
        let rpc_ports: Vec<u16> = node_ports.iter().map(|ports| ports.rpc).collect();
        let (net, advertised_ports) = if setup.net || setup.is_cloud {
            let relay_ports: Vec<u16> = (0..node_slots).map(|_| ports.take(1)).collect();
            let base_delay = if setup.is_cloud { cloud::LINK_DELAY } else { Duration::ZERO };
            let net = FaultyNetwork::start_with_delay(&relay_ports, &rpc_ports, base_delay).await;
            (Some(net.context("failed to start the relays")?), relay_ports)
        } else {
            (None, rpc_ports)
        };
        let mut specs = setup.layout.node_specs(&root, &node_ports, &advertised_ports);
        if setup.is_cloud {
            let tls_settings = cloud::create_tls_settings(&root).context("failed to create the nodes' certificates")?;
            specs.iter_mut().for_each(|spec| spec.settings.extend_from_slice(&tls_settings));
        }
        let mut disks = Vec::new();
        if let Some(mib) = setup.disk_mib {
            for spec in &specs {
                disks.push(SmallDisk::mount(&spec.data_dir, mib)?);
            }
        }
        let mut hosts = ProcessHosts {
            nodes: specs.iter().map(|spec| ChaosNode::new(spec.clone(), setup)).collect(),
            net,
            discarded_changes: DiscardedChanges::default(),
            disks,
            dir: Some(dir),
            _ports: ports,
        };
        if setup.keep_dirs {
            hosts.keep_dirs();
        }
        ChaosCluster::start_on(hosts, &setup.layout, &root, specs).await
    }

    /// Stops all nodes and returns `result`, plus an error for each node that has panicked.
    ///
    /// After a failure, it prints the end of each log and keeps the nodes' directories.
    pub fn finish(mut self, result: anyhow::Result<()>) -> anyhow::Result<()> {
        let mut errors: Vec<String> = result.err().into_iter().map(|error| format!("{error:#}")).collect();
        for node in &mut self.hosts.nodes {
            errors.extend(node.process.kill_if_running().err().map(|error| error.to_string()));
        }
        if errors.is_empty() {
            return Ok(());
        }
        for node in &self.hosts.nodes {
            node.process.print_log_tail();
        }
        self.hosts.keep_dirs();
        fail_on_violations(&errors)
    }

    /// Returns how many unsynced changes the simulated power cuts have discarded.
    pub fn discarded_changes(&self) -> DiscardedChanges {
        self.hosts.discarded_changes
    }

    /// Returns how often `text` occurs in the logs of all nodes, including those of their earlier starts.
    pub fn count_in_logs(&self, text: &str) -> usize {
        // The spare node has no log unless it has joined.
        let logs = self.hosts.nodes.iter().filter_map(|node| std::fs::read(&node.process.spec.log).ok());
        logs.map(|log| String::from_utf8_lossy(&log).matches(text).count()).sum()
    }

    /// Iterates over the process ids of the running nodes.
    pub fn pids(&self) -> impl Iterator<Item = u32> {
        self.hosts.nodes.iter().filter_map(|node| node.process.pid())
    }

    /// Returns the total CPU time of all running node processes.
    pub fn cpu_time(&self) -> anyhow::Result<Duration> {
        self.pids().map(|pid| Ok(process_stats::cpu_time(pid)?)).sum()
    }

    /// Returns the resident memory of each running node, in MiB.
    ///
    /// # Errors
    /// Fails if a node has exited.
    pub fn resident_memory_mib(&self) -> anyhow::Result<Vec<u64>> {
        self.pids().map(|pid| Ok(process_stats::resident_memory_bytes(pid)? >> 20)).collect()
    }
}

impl ProcessHosts {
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
}

impl NodeHosts for ProcessHosts {
    fn spawn(&mut self, node: usize) -> anyhow::Result<()> {
        let process = &mut self.nodes[node].process;
        process.spawn()?;
        if let (Some(net), Some(pid)) = (&self.net, process.pid()) {
            net.register_process(node, pid);
        }
        Ok(())
    }

    fn signal(&mut self, node: usize, signal: Signal) -> anyhow::Result<()> {
        let node = &mut self.nodes[node];
        if signal != Signal::KILL {
            return Ok(node.process.signal(signal)?);
        }
        node.process.kill()?;
        if let Some(power) = &node.power {
            self.discarded_changes.add(power.cut());
        }
        Ok(())
    }

    fn poll_exit(&mut self, node: usize) -> anyhow::Result<Option<NodeExit>> {
        match self.nodes[node].process.ensure_running() {
            Ok(()) => Ok(None),
            Err(NodeError::UnexpectedExit { status, .. }) if status.success() => Ok(Some(NodeExit::Clean)),
            Err(error @ NodeError::UnexpectedExit { .. }) => Ok(Some(NodeExit::Failed(error.to_string()))),
            Err(NodeError::NotRunning { .. }) => Ok(Some(NodeExit::Killed)),
            Err(error) => Err(error.into()),
        }
    }

    fn set_link(&self, from: usize, to: usize, condition: LinkCondition) -> anyhow::Result<()> {
        self.net.as_ref().context("the network does not support fault injection")?.set(from, to, condition);
        Ok(())
    }

    fn set_disk(&self, node: usize, condition: DiskCondition) -> anyhow::Result<()> {
        let disk = self.nodes[node].faulty_disk.as_ref().context("the disks do not support fault injection")?;
        match condition {
            DiskCondition::Healthy => disk.heal(),
            DiskCondition::Slow(delay) => disk.slow_down(delay),
            DiskCondition::Hanging => disk.hang(),
            DiskCondition::FailingSyncs => disk.inject_error(DiskOperation::Sync, InjectedErrno::Io),
            DiskCondition::FailingNextLogSync => anyhow::bail!("only a simulated disk can fail a single sync"),
            DiskCondition::Full => disk.inject_error(DiskOperation::Write, InjectedErrno::Full),
        }
        Ok(())
    }

    fn set_clock_offset(&self, node: usize, seconds: i64) -> anyhow::Result<()> {
        self.nodes[node].clock.as_ref().context("the clocks do not support fault injection")?.set_offset(seconds);
        Ok(())
    }
}

impl ChaosNode {
    /// Preloads the libraries that inject disk and clock faults.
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
        let clock = setup.layout.skewed_clocks.then(|| SkewedClock::for_data_dir(&spec.data_dir));
        let env = if setup.is_cloud { merge_env(cloud::slow_sync_env(), env) } else { env };
        spec.env = merge_env(env, clock.as_ref().map(SkewedClock::env).unwrap_or_default());
        spec.program = Some(setup.rollcall.to_owned());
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
