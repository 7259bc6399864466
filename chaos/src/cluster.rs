//! The cluster under test: its node processes, and the disks, clocks and network into which faults are injected.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rollcall_harness::node::{NodePorts, NodeProcess, NodeSpec, Signal};
use rollcall_harness::ports::PortBlock;
use serde_json::Value;
use tempfile::TempDir;

use crate::clock::Clock;
use crate::cpu;
use crate::disk::{Lost, PowerCut, SmallDisk, Trouble};
use crate::net::Net;

/// Longer than a drain may take by default.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(40);

/// Seconds by which clocks that can be made to jump are behind at first, as in gateways that ask the network for the time later.
const WITHOUT_BATTERY: i64 = -400 * 86_400;

/// How many zones there are, if the nodes have any.
pub const ZONES: usize = 3;

/// The nodes' disks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Disks {
    /// The machine outlives its processes: what a killed node wrote is there.
    #[default]
    Kept,
    /// A killed node loses what it had not synced.
    LosePower,
    /// A killed node loses all it had written since it was started: its disk has not synced, although it said so.
    NeverSync,
    /// Writes can be made to fail.
    MayFail,
}

struct Node {
    process: NodeProcess,
    power: Option<PowerCut>,
    trouble: Option<Trouble>,
    clock: Option<Clock>,
}

/// What a cluster is started as.
pub struct Setup<'a> {
    pub rollcall: &'a Path,
    pub size: usize,
    /// Settings for each node beside its own, as `key=value`.
    pub settings: &'a [String],
    pub disks: Disks,
    /// Each node has a disk of its own of so many MiB.
    pub disk_mib: Option<u32>,
    /// The nodes reach each other through this program, which can cut them off.
    pub net: bool,
    /// The nodes' wall clocks can be made to jump, and are wrong from the beginning.
    pub clocks: bool,
    /// There is an address for a node more than the cluster has, which joins and leaves.
    pub guest: bool,
    /// The nodes are put into [`ZONES`] zones in turn.
    pub zones: bool,
    /// The nodes' folders stay.
    pub keep: bool,
}

impl Setup<'_> {
    /// For how many nodes there are ports.
    fn places(&self) -> usize {
        self.size + usize::from(self.guest)
    }
}

pub struct Cluster {
    /// The last one may be the guest.
    nodes: Vec<Node>,
    size: usize,
    http: reqwest::Client,
    net: Option<Net>,
    lost: Lost,
    /// They are to go before the folder that they are in.
    disks: Vec<SmallDisk>,
    /// Removes itself when dropped, unless it is to be kept.
    folder: Option<TempDir>,
    _ports: PortBlock,
}

impl Cluster {
    /// Starts the nodes, and waits until all are ready.
    pub async fn start(setup: &Setup<'_>) -> Result<Self, String> {
        let size = setup.size;
        let folder = tempfile::Builder::new().prefix("rollcall-chaos-").tempdir().map_err(|error| error.to_string())?;
        let places = setup.places() as u16;
        let mut ports = PortBlock::reserve();
        let node_ports = NodePorts::allocate(&mut ports, places);
        let rpc_ports: Vec<u16> = node_ports.iter().map(|ports| ports.rpc).collect();
        let (net, advertised_ports) = if setup.net {
            let relay_ports: Vec<u16> = (0..places).map(|_| ports.take(1)).collect();
            (Some(Net::start(&relay_ports, &rpc_ports).await?), relay_ports)
        } else {
            (None, rpc_ports)
        };
        let mut disks = Vec::new();
        let mut nodes = Vec::new();
        for (index, ports) in node_ports.into_iter().enumerate() {
            let mut spec = NodeSpec::new(folder.path(), index, ports);
            spec.settings.push(format!("cluster.rpc_advertise=127.0.0.1:{}", advertised_ports[index]));
            // The guest lists itself and the permanent nodes. They do not list the guest.
            spec.set_peers(&advertised_ports[..size.max(index + 1)]);
            if setup.zones {
                spec.settings.push(format!("node.zone=zone-{}", index % ZONES));
            }
            if let Some(mib) = setup.disk_mib {
                disks.push(SmallDisk::mount(&spec.data_dir, mib)?);
            }
            nodes.push(Node::new(spec, setup));
        }
        let http = reqwest::Client::builder().timeout(Duration::from_secs(10)).build();
        let http = http.map_err(|error| error.to_string())?;
        let mut cluster =
            Self { nodes, size, http, net, lost: Lost::default(), disks, folder: Some(folder), _ports: ports };
        if setup.keep {
            cluster.keep_folder();
        }
        for index in 0..size {
            cluster.spawn(index)?;
        }
        cluster.all_ready().await?;
        Ok(cluster)
    }

    /// Stops all nodes and returns the run's result: `outcome`, plus an error for each node that has panicked.
    ///
    /// After a failure, it prints the end of each log and keeps the nodes' directories.
    pub fn finish(mut self, outcome: Result<(), String>) -> Result<(), String> {
        let mut errors: Vec<String> = outcome.err().into_iter().collect();
        for node in &mut self.nodes {
            errors.extend(node.process.stop().err().map(|error| error.to_string()));
        }
        if errors.is_empty() {
            return Ok(());
        }
        for node in &self.nodes {
            node.process.print_log_tail();
        }
        self.keep_folder();
        Err(errors.join("\n"))
    }

    /// How many nodes it has, the guest not counted.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Number of the node that is not always there.
    pub fn guest(&self) -> usize {
        self.size
    }

    /// Ports of all nodes, and last that of the guest, if there may be one.
    pub fn mqtt_ports(&self) -> Arc<[u16]> {
        self.nodes.iter().map(|node| node.process.spec.mqtt_port).collect()
    }

    /// In the same order.
    pub fn http_ports(&self) -> Arc<[u16]> {
        (0..self.nodes.len()).map(|index| self.http_port(index)).collect()
    }

    /// The network between the nodes, if it can be broken.
    pub fn net(&self) -> Option<&Net> {
        self.net.as_ref()
    }

    /// The disk of a node, if it can be made to fail.
    pub fn trouble(&self, index: usize) -> Option<&Trouble> {
        self.nodes[index].trouble.as_ref()
    }

    pub fn data_dir(&self, index: usize) -> &Path {
        &self.nodes[index].process.spec.data_dir
    }

    /// Whether a node exits by itself within that time.
    pub async fn exits_within(&mut self, index: usize, timeout: Duration) -> bool {
        self.nodes[index].process.wait_for_exit(timeout).await.is_ok()
    }

    /// The wall clock of a node, if it can be made to jump.
    pub fn clock(&self, index: usize) -> Option<&Clock> {
        self.nodes[index].clock.as_ref()
    }

    /// The nodes' folders and logs outlive this program.
    fn keep_folder(&mut self) {
        if let Some(folder) = self.folder.take() {
            println!("chaos: the nodes' folders stay in {}", folder.keep().display());
            if !self.disks.is_empty() {
                println!("chaos: their disks take memory until they are unmounted");
            }
            self.disks.drain(..).for_each(SmallDisk::keep);
        }
    }

    pub fn spawn(&mut self, index: usize) -> Result<(), String> {
        let pid = self.nodes[index].process.spawn().map_err(|error| error.to_string())?;
        if let Some(net) = &self.net {
            net.born(index, pid);
        }
        Ok(())
    }

    pub fn kill(&mut self, index: usize) -> Result<(), String> {
        self.nodes[index].process.kill().map_err(|error| error.to_string())?;
        if let Some(power) = &self.nodes[index].power {
            self.lost.add(power.cut());
        }
        Ok(())
    }

    /// What killed nodes had written and lost.
    pub fn lost(&self) -> Lost {
        self.lost
    }

    /// Asks a node to stop and waits until it has.
    ///
    /// # Errors
    /// It does not, or not with success.
    pub async fn drain(&mut self, index: usize) -> Result<(), String> {
        self.signal(index, Signal::TERM)?;
        self.ended(index, DRAIN_TIMEOUT).await
    }

    /// Waits until a node that was told to has ended.
    ///
    /// # Errors
    /// It does not, or not with success.
    pub async fn ended(&mut self, index: usize, timeout: Duration) -> Result<(), String> {
        let status = self.nodes[index].process.wait_for_exit(timeout).await.map_err(|error| error.to_string())?;
        if status.success() { Ok(()) } else { Err(format!("node-{index} exited with {status}")) }
    }

    pub fn pause(&self, index: usize) -> Result<(), String> {
        self.signal(index, Signal::STOP)
    }

    pub fn resume(&self, index: usize) -> Result<(), String> {
        self.signal(index, Signal::CONT)
    }

    fn signal(&self, index: usize, signal: Signal) -> Result<(), String> {
        self.nodes[index].process.signal(signal).map_err(|error| error.to_string())
    }

    pub async fn all_ready(&mut self) -> Result<(), String> {
        for index in 0..self.size() {
            self.ready(index).await?;
        }
        Ok(())
    }

    pub async fn ready(&mut self, index: usize) -> Result<(), String> {
        self.nodes[index].process.wait_until_ready().await.map_err(|error| error.to_string())
    }

    /// All that a node that is not running had on its disk is gone.
    pub fn wipe(&self, index: usize) -> Result<(), String> {
        // The folder itself may be where its disk is mounted.
        let entries = match std::fs::read_dir(&self.nodes[index].process.spec.data_dir) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            entries => entries.map_err(|error| error.to_string())?,
        };
        for entry in entries {
            let path = entry.map_err(|error| error.to_string())?.path();
            let removed = if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) };
            removed.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// A node that ended unasked is a finding of its own.
    pub fn still_runs(&mut self, index: usize) -> Result<(), String> {
        self.nodes[index].process.ensure_running().map_err(|error| error.to_string())
    }

    /// What a GET of `/api/v1/{path}` on one node answers.
    pub async fn get(&self, index: usize, path: &str) -> Result<Value, String> {
        let url = format!("http://127.0.0.1:{}/api/v1/{path}", self.http_port(index));
        let answer = self.http.get(url).send().await.and_then(reqwest::Response::error_for_status);
        answer.map_err(|error| error.to_string())?.json().await.map_err(|error| error.to_string())
    }

    /// Who leads the roster, as the first node knows it.
    pub async fn leader(&self) -> Result<Option<usize>, String> {
        let view = self.get(0, "cluster").await?;
        let groups = view["groups"].as_array().ok_or_else(|| format!("no groups in {view}"))?;
        let roster = groups.iter().find(|group| group["group"] == "roster");
        let name = roster.and_then(|group| group["leader"].as_str()).and_then(|name| name.strip_prefix("node-"));
        Ok(name.and_then(|number| number.parse().ok()))
    }

    /// A counter without labels in `/metrics` of one node; 0 as long as it has counted nothing.
    pub async fn counter(&self, index: usize, name: &str) -> Result<u64, String> {
        let url = format!("http://127.0.0.1:{}/metrics", self.http_port(index));
        let answer = self.http.get(url).send().await.and_then(reqwest::Response::error_for_status);
        let text = answer.map_err(|error| error.to_string())?.text().await.map_err(|error| error.to_string())?;
        let told = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        told.map_or(Ok(0), |value| value.parse().map_err(|error| format!("{name}: {value:?}: {error}")))
    }

    /// CPU time that all nodes have used since they were started.
    pub fn cpu(&self) -> Result<Duration, String> {
        self.nodes.iter().filter_map(|node| node.process.pid()).map(cpu::used).sum()
    }

    /// Resident, of each node, in MiB.
    ///
    /// # Errors
    /// One has ended.
    pub fn memory(&self) -> Result<Vec<u64>, String> {
        self.nodes.iter().filter_map(|node| node.process.pid()).map(cpu::memory).collect()
    }

    /// A POST of `/api/v1/{path}` on one node, without a body.
    ///
    /// # Errors
    /// It is refused.
    pub async fn post(&self, index: usize, path: &str) -> Result<(), String> {
        let url = format!("http://127.0.0.1:{}/api/v1/{path}", self.http_port(index));
        let answer = self.http.post(url).send().await.and_then(reqwest::Response::error_for_status);
        answer.map(drop).map_err(|error| error.to_string())
    }

    /// A PUT of `/api/v1/{path}` on one node.
    pub async fn put(&self, index: usize, path: &str, body: &Value) -> Result<(), String> {
        let url = format!("http://127.0.0.1:{}/api/v1/{path}", self.http_port(index));
        let answer = self.http.put(url).json(body).send().await.and_then(reqwest::Response::error_for_status);
        answer.map(drop).map_err(|error| error.to_string())
    }

    /// A DELETE of `/api/v1/{path}` on one node.
    pub async fn delete(&self, index: usize, path: &str) -> Result<(), String> {
        let url = format!("http://127.0.0.1:{}/api/v1/{path}", self.http_port(index));
        let answer = self.http.delete(url).send().await.map_err(|error| error.to_string())?;
        if answer.status().is_success() { Ok(()) } else { Err(answer.text().await.unwrap_or_default()) }
    }

    fn http_port(&self, index: usize) -> u16 {
        self.nodes[index].process.spec.http_port
    }
}

impl Node {
    /// Adds the run's settings to `spec`, and preloads the libraries that inject disk and clock faults.
    fn new(mut spec: NodeSpec, setup: &Setup<'_>) -> Self {
        let (power, trouble, env) = match setup.disks {
            Disks::Kept => (None, None, Vec::new()),
            Disks::LosePower | Disks::NeverSync => {
                let power = PowerCut::over(&spec.data_dir);
                let env = if setup.disks == Disks::NeverSync { power.env_ignoring_syncs() } else { power.env() };
                (Some(power), None, env)
            }
            Disks::MayFail => {
                let trouble = Trouble::over(&spec.data_dir);
                let env = trouble.env();
                (None, Some(trouble), env)
            }
        };
        let clock = setup.clocks.then(|| Clock::beside(&spec.data_dir));
        if let Some(clock) = &clock {
            clock.set(WITHOUT_BATTERY);
        }
        spec.env = together(env, clock.as_ref().map(Clock::env).unwrap_or_default());
        spec.program = Some(setup.rollcall.to_owned());
        spec.settings.extend_from_slice(setup.settings);
        Self { process: NodeProcess::new(spec), power, trouble, clock }
    }
}

/// Both preload a library of their own.
fn together(mut env: Vec<(String, String)>, other: Vec<(String, String)>) -> Vec<(String, String)> {
    for (name, value) in other {
        match env.iter_mut().find(|(known, _)| *known == name) {
            Some((_, known)) => *known = format!("{known}:{value}"),
            None => env.push((name, value)),
        }
    }
    env
}
