//! Runs nodes under valgrind's callgrind, and reads how many instructions and calls they have executed.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use futures_util::future::join_all;
use rollcall_testkit::binary::rollcall_binary;
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::external::{command, run_successfully};
use rollcall_testkit::node::NodeSpec;
use rollcall_testkit::statistics::median;
use tempfile::TempDir;

/// The cost of some work.
#[derive(Debug, Clone, Copy, Default)]
pub struct CostCounts {
    pub instructions: f64,
    /// The number of calls to the allocator.
    pub allocations: f64,
    /// The number of gRPC messages that were sent.
    pub frames: f64,
    pub socket_writes: f64,
    pub syncs: f64,
}

impl CostCounts {
    /// Builds counts field by field. `value` is given a function that reads the field, and returns its new value.
    fn from_fn(value: impl Fn(fn(&CostCounts) -> f64) -> f64) -> Self {
        CostCounts {
            instructions: value(|counts| counts.instructions),
            allocations: value(|counts| counts.allocations),
            frames: value(|counts| counts.frames),
            socket_writes: value(|counts| counts.socket_writes),
            syncs: value(|counts| counts.syncs),
        }
    }

    pub fn divided_by(self, divisor: f64) -> Self {
        self.multiplied_by(1.0 / divisor)
    }

    pub fn multiplied_by(self, factor: f64) -> Self {
        Self::from_fn(|count| count(&self) * factor)
    }

    pub fn minus(self, other: &CostCounts) -> Self {
        Self::from_fn(|count| count(&self) - count(other))
    }

    /// Returns the median of each count.
    pub fn median(runs: &[CostCounts]) -> Self {
        Self::from_fn(|count| median(runs.iter().map(count)))
    }

    /// Returns the count that a call adds to, if any.
    fn count_of_call(&mut self, callee: &str) -> Option<&mut f64> {
        match callee {
            "tonic::codec::encode::finish_encoding" => Some(&mut self.frames),
            "send" | "writev" => Some(&mut self.socket_writes),
            "fdatasync" => Some(&mut self.syncs),
            _ => None,
        }
    }

    /// Extracts the totals from a callgrind output file.
    ///
    /// Callgrind counts calls even within [`PERIODIC_FUNCTIONS`]. So allocations are counted as the executions of the
    /// first instruction of each allocation function.
    fn parse(text: &str) -> Self {
        let mut names = HashMap::new();
        let mut counts = CostCounts::default();
        let mut allocator_entries = HashSet::new();
        let mut allocator_instructions = Vec::new();
        let mut caller = "";
        let mut callee = "";
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            match line.split_once(['=', ':']) {
                Some(("fn", name)) => caller = resolve(&mut names, name),
                Some(("cfn", name)) => callee = resolve(&mut names, name),
                Some(("calls", rest)) => {
                    let (times, address) = rest.trim().split_once(' ').expect("a call has no target");
                    if let Some(count) = counts.count_of_call(callee) {
                        *count += times.parse::<f64>().expect("invalid call count");
                    } else if is_allocation(caller, callee) {
                        allocator_entries.insert(address);
                    }
                    // The next line has the cost of the callee, not of an instruction.
                    lines.next();
                }
                Some(("totals", total)) => {
                    counts.instructions = total.trim().parse().expect("invalid instruction count")
                }
                None if is_allocator_function(caller) => allocator_instructions.extend(line.split_once(' ')),
                _ => {}
            }
        }
        let entered = allocator_instructions.into_iter().filter(|(address, _)| allocator_entries.contains(address));
        counts.allocations = entered.map(|(_, times)| times.trim().parse::<f64>().expect("invalid count")).sum();
        assert!(counts.instructions > 0.0 && !names.is_empty(), "valgrind has counted nothing");
        counts
    }
}

/// Expands callgrind's name compression: a name is written once with a number, and only as that number afterwards.
fn resolve<'a>(names: &mut HashMap<&'a str, &'a str>, written: &'a str) -> &'a str {
    match written.split_once(' ') {
        Some((number, name)) => {
            names.insert(number, name);
            name
        }
        None => names.get(written).copied().unwrap_or_default(),
    }
}

fn is_allocator_function(name: &str) -> bool {
    name.trim_start_matches('_').starts_with("mi_")
}

/// Returns whether a call enters one of the allocator's allocation functions from outside the allocator.
fn is_allocation(caller: &str, callee: &str) -> bool {
    is_allocator_function(callee) && callee.contains("alloc") && !is_allocator_function(caller)
}

/// Heartbeats and lease renewals are rare, so that they hardly count, and slow nodes cause no elections.
const CLUSTER_SETTINGS: &[&str] = &[
    "presence.precision=1h",
    "cluster.heartbeat_interval=2500ms",
    "cluster.election_timeout=10s",
    "cluster.rpc_timeout=10s",
    "cluster.route_lease=40s",
    "cluster.lease=80s",
    "cluster.node_timeout=120s",
];

/// Functions that are not counted. They run on timers, and cost more in a busy node than in an idle one, so a slow
/// machine would charge more of them to each operation. None of them may call another: that would turn counting on again.
const PERIODIC_FUNCTIONS: [&str; 4] = [
    "rollcall_cluster::membership::maintenance::MaintenanceTask::run::{{closure}}",
    "rollcall_cluster::replica::presence_history::PresenceHistory::catch_up_durably",
    "rollcall_cluster::replica::ticker::AdaptiveTicker::tick::{{closure}}",
    "rollcall_core::monitoring::NodeMonitoring::run_accounting::{{closure}}",
];

/// A cluster whose nodes run under callgrind.
pub struct CallgrindCluster {
    cluster: TestCluster,
    dir: TempDir,
}

impl CallgrindCluster {
    pub async fn start(node_count: u16) -> Self {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        let program = dir.path().join("rollcall");
        let counts = dir.path().join("counts-%p");
        // Callgrind switches counting off on entering each of these, provided that `--collect-atstart` comes last.
        let exclusions = PERIODIC_FUNCTIONS.map(|function| format!("'--toggle-collect={function}'")).join(" ");
        // With several worker threads, the count would depend on which of them happens to find work.
        let script = format!(
            "#!/bin/sh\nTOKIO_WORKER_THREADS=1 exec valgrind --tool=callgrind {exclusions} --collect-atstart=yes \
             --dump-instr=yes --dump-line=no --compress-pos=no --callgrind-out-file={} {} \"$@\"\n",
            counts.display(),
            rollcall_binary().display()
        );
        std::fs::write(&program, script).expect("failed to write the wrapper script");
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755))
            .expect("failed to make the wrapper script executable");
        // A single node needs only the first setting.
        let settings = if node_count == 1 { &CLUSTER_SETTINGS[..1] } else { CLUSTER_SETTINGS };
        let customize = |spec: &mut NodeSpec| spec.program = Some(program.clone());
        CallgrindCluster { cluster: TestCluster::start_customized(node_count, settings, customize).await, dir }
    }

    pub fn mqtt_addresses(&self) -> Vec<SocketAddr> {
        self.cluster.nodes.iter().map(|node| node.mqtt()).collect()
    }

    async fn send_monitor_command(&self, monitor_command: &str) {
        let pids = self.cluster.nodes.iter().map(|node| format!("--pid={}", node.pid()));
        join_all(pids.map(|pid| run_successfully(command("vgdb", &[&pid, monitor_command])))).await;
    }

    /// Resets the counts to zero.
    pub async fn reset(&self) {
        self.send_monitor_command("zero").await;
    }

    /// Returns the sums of all nodes since the last reset. If `profile` is given, the per-function profile of one node is
    /// saved there.
    pub async fn dump_counts(&self, profile: Option<PathBuf>) -> CostCounts {
        self.send_monitor_command("dump").await;
        let files = std::fs::read_dir(self.dir.path()).expect("failed to list the dumps");
        let files = files.map(|file| file.expect("failed to list the dumps").path());
        // The name of a dump ends in its number.
        let dumps: Vec<PathBuf> = files.filter(|file| file.extension().is_some()).collect();
        assert_eq!(dumps.len(), self.cluster.nodes.len(), "valgrind wrote no dump");
        if let Some(profile) = profile {
            std::fs::create_dir_all(profile.parent().expect("the profile has no parent directory"))
                .expect("failed to create the profile directory");
            std::fs::copy(&dumps[0], profile).expect("failed to write the profile");
        }
        let take_counts = |dump: &PathBuf| {
            let text = std::fs::read_to_string(dump).expect("failed to read the dump");
            std::fs::remove_file(dump).expect("failed to remove the dump");
            CostCounts::parse(&text)
        };
        let nodes: Vec<_> = dumps.iter().map(take_counts).collect();
        CostCounts::from_fn(|count| nodes.iter().map(count).sum())
    }
}
