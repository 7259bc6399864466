//! A running broker under benchmark, with its addresses and resource usage.

use std::any::Any;
use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rollcall_harness::process_stats;
use rollcall_proto::reason::ReasonCode;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::TlsEndpoint;
use crate::client::{ClientOptions, RawClient};
use crate::cluster::TestCluster;
use crate::footprint::resident_memory_bytes;
use crate::http::ApiClient;
use crate::wait::until;

/// How long a node may take to accept a client. It allows for RabbitMQ, which is the slowest to form a cluster on two
/// busy cores.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// A broker is idle if it uses less than a tenth of a core for this long.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// After this many checks, a broker's current load is taken to be its idle load.
const MAX_IDLE_CHECKS: usize = 40;

/// The processes of one broker or cluster. They are killed when this is dropped.
pub struct BenchBroker {
    /// The display name, which includes the number of nodes for brokers that can form a cluster.
    pub name: String,
    pub nodes: u16,
    /// The MQTT address of each node.
    pub addresses: Vec<SocketAddr>,
    /// The address of each node for the broker's own protocol: AMQP for RabbitMQ, NATS for NATS. Empty for the others.
    pub native_addresses: Vec<SocketAddr>,
    /// The admin API of each Rollcall node. Empty for the others.
    pub apis: Vec<ApiClient>,
    pub tls: Option<TlsEndpoint>,
    pids: Vec<u32>,
    /// Processes and directories that must live as long as the broker. They are dropped in this order.
    resources: Vec<Box<dyn Any>>,
}

impl BenchBroker {
    /// Starts Rollcall with these `key=value` settings on each node. `tls` only works with a single node.
    pub async fn rollcall(nodes: u16, settings: &[&str], tls: Option<TlsEndpoint>) -> Self {
        Self::rollcall_from(None, nodes, settings, tls).await
    }

    /// Like [`Self::rollcall`], with `program` instead of the build under test if it is given.
    pub async fn rollcall_from(
        program: Option<&Path>,
        nodes: u16,
        settings: &[&str],
        tls: Option<TlsEndpoint>,
    ) -> Self {
        let mut settings: Vec<String> = settings.iter().map(ToString::to_string).collect();
        if let Some(TlsEndpoint { address, identity, .. }) = &tls {
            settings.push("listeners.secured.type=tls".into());
            settings.push(format!("listeners.secured.bind={address}"));
            settings.push(format!("listeners.secured.tls.cert={}", identity.cert.display()));
            settings.push(format!("listeners.secured.tls.key={}", identity.key.display()));
        }
        let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
        let cluster =
            TestCluster::start_customized(nodes, &settings, |spec| spec.program = program.map(Path::to_owned)).await;
        Self {
            name: display_name("rollcall", nodes),
            nodes,
            addresses: cluster.nodes.iter().map(|node| node.mqtt()).collect(),
            native_addresses: Vec::new(),
            apis: cluster.nodes.iter().map(|node| node.api()).collect(),
            tls,
            pids: cluster.nodes.iter().map(|node| node.pid()).collect(),
            resources: vec![Box::new(cluster)],
        }
    }

    /// Wraps nodes that `owner` has started, and stops when it is dropped.
    pub fn from_running_nodes(name: &str, addresses: Vec<SocketAddr>, pids: Vec<u32>, owner: impl Any) -> Self {
        let nodes = addresses.len() as u16;
        Self {
            name: display_name(name, nodes),
            nodes,
            addresses,
            native_addresses: Vec::new(),
            apis: Vec::new(),
            tls: None,
            pids,
            resources: vec![Box::new(owner)],
        }
    }

    /// Runs one command per node, and waits until every node accepts a client.
    ///
    /// Node *i* must listen for MQTT on `first_port` + *i*. Its output goes to a file in `dir`.
    pub(super) async fn start_third_party(name: String, first_port: u16, commands: Vec<Command>, dir: TempDir) -> Self {
        let mut broker = Self::spawn_third_party(name, commands, dir);
        broker.addresses = loopback_addresses(first_port, broker.nodes);
        for &address in &broker.addresses {
            until(&format!("{} accepts clients", broker.name), START_TIMEOUT, || async move {
                let attempt = RawClient::try_connect(address, &ClientOptions::v311("probe").keep_alive(60)).await;
                let (_, ack) = attempt.map_err(|error| error.to_string())?;
                if ack.reason == ReasonCode::Success { Ok(()) } else { Err(format!("{:?}", ack.reason)) }
            })
            .await;
        }
        broker
    }

    /// Runs one command per node, without waiting. The caller sets the addresses.
    pub(super) fn spawn_third_party(name: String, commands: Vec<Command>, dir: TempDir) -> Self {
        let nodes = commands.len() as u16;
        let start = |(index, mut command): (usize, Command)| {
            let log = File::create(dir.path().join(format!("log-{index}"))).expect("failed to create the log file");
            let errors = log.try_clone().expect("failed to duplicate the log file handle");
            let child = command.stdin(Stdio::null()).stdout(log).stderr(errors).spawn();
            child.unwrap_or_else(|error| panic!("{command:?} does not start ({error}): is its package installed?"))
        };
        let processes: Vec<Child> = commands.into_iter().enumerate().map(start).collect();
        Self {
            name,
            nodes,
            addresses: Vec::new(),
            native_addresses: Vec::new(),
            apis: Vec::new(),
            tls: None,
            pids: processes.iter().map(|process| process.id().expect("the broker has exited")).collect(),
            resources: vec![Box::new(processes), Box::new(dir)],
        }
    }

    /// Keeps a helper process running until the broker is dropped.
    pub(super) fn keep_helper_process(&mut self, helper: Child) {
        self.resources.push(Box::new(helper));
    }

    /// Returns the address for client `index`, in round-robin order.
    pub fn node(&self, index: usize) -> SocketAddr {
        self.addresses[index % self.addresses.len()]
    }

    /// Returns the process id of each node.
    pub fn pids(&self) -> &[u32] {
        &self.pids
    }

    /// Returns the resident memory of all its processes.
    pub fn resident_memory_bytes(&self) -> u64 {
        self.pids.iter().map(|&pid| resident_memory_bytes(pid)).sum()
    }

    /// Waits until the broker has finished the background work of the previous workload.
    pub async fn wait_until_idle(&self) {
        for _ in 0..MAX_IDLE_CHECKS {
            let before = self.cpu_time();
            sleep(IDLE_CHECK_INTERVAL).await;
            if self.cpu_time() - before <= IDLE_CHECK_INTERVAL / 10 {
                return;
            }
        }
    }

    /// Returns the user and system CPU time of all its processes so far.
    pub fn cpu_time(&self) -> Duration {
        self.pids.iter().map(|&pid| process_stats::cpu_time(pid).expect("failed to read the broker's CPU time")).sum()
    }
}

/// Raises the soft limit of open files to the hard limit, for this process and the brokers that it starts afterwards.
/// Each client needs a file descriptor.
pub fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })
        .expect("failed to raise the limit of open files");
}

pub(super) fn display_name(broker: &str, nodes: u16) -> String {
    if nodes == 1 { format!("{broker}, 1 node") } else { format!("{broker}, {nodes} nodes") }
}

/// Returns `count` addresses on 127.0.0.1 with consecutive ports.
pub(super) fn loopback_addresses(first_port: u16, count: u16) -> Vec<SocketAddr> {
    (0..count).map(|index| SocketAddr::from(([127, 0, 0, 1], first_port + index))).collect()
}
