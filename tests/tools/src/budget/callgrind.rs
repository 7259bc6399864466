//! Runs a node under valgrind's callgrind, and reads its instruction and allocation counts.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use rollcall_tests::binary::rollcall_binary;
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::external::{command, run_successfully};
use tempfile::TempDir;

/// The cost of some work, in instructions and allocations.
#[derive(Debug, Clone, Copy, Default)]
pub struct CostCounts {
    pub instructions: f64,
    /// The number of calls to the allocator.
    pub allocations: f64,
}

impl CostCounts {
    pub fn divided_by(self, divisor: f64) -> Self {
        self.multiplied_by(1.0 / divisor)
    }

    pub fn multiplied_by(self, factor: f64) -> Self {
        CostCounts { instructions: self.instructions * factor, allocations: self.allocations * factor }
    }

    pub fn minus(self, other: &CostCounts) -> Self {
        CostCounts {
            instructions: self.instructions - other.instructions,
            allocations: self.allocations - other.allocations,
        }
    }

    /// Returns the median of each count.
    pub fn median(runs: &[CostCounts]) -> Self {
        let median_of = |count: fn(&CostCounts) -> f64| {
            let mut values: Vec<f64> = runs.iter().map(count).collect();
            values.sort_by(f64::total_cmp);
            values[values.len() / 2]
        };
        CostCounts { instructions: median_of(|run| run.instructions), allocations: median_of(|run| run.allocations) }
    }

    /// Extracts the totals from a callgrind output file.
    fn parse(text: &str) -> Self {
        let mut names = HashMap::new();
        let mut counts = CostCounts::default();
        let mut caller = "";
        let mut callee = "";
        for line in text.lines() {
            match line.split_once(['=', ':']) {
                Some(("fn", name)) => caller = resolve(&mut names, name),
                Some(("cfn", name)) => callee = resolve(&mut names, name),
                Some(("calls", rest)) if is_allocation(caller, callee) => {
                    let times = rest.split(' ').next().and_then(|times| times.parse::<f64>().ok());
                    counts.allocations += times.expect("invalid call count");
                }
                Some(("totals", total)) => {
                    counts.instructions = total.trim().parse().expect("invalid instruction count")
                }
                _ => {}
            }
        }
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

/// Returns whether a call enters one of the allocator's allocation functions from outside the allocator.
fn is_allocation(caller: &str, callee: &str) -> bool {
    let is_allocator_function = |name: &str| name.trim_start_matches('_').starts_with("mi_");
    is_allocator_function(callee) && callee.contains("alloc") && !is_allocator_function(caller)
}

/// A single-node cluster that runs under callgrind.
pub struct CallgrindNode {
    cluster: TestCluster,
    dir: TempDir,
}

impl CallgrindNode {
    pub async fn start() -> Self {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        let program = dir.path().join("rollcall");
        let counts = dir.path().join("counts");
        // With several worker threads, the count would depend on which of them happens to find work.
        let script = format!(
            "#!/bin/sh\nTOKIO_WORKER_THREADS=1 exec valgrind --tool=callgrind --callgrind-out-file={} {} \"$@\"\n",
            counts.display(),
            rollcall_binary().display()
        );
        std::fs::write(&program, script).expect("failed to write the wrapper script");
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755))
            .expect("failed to make the wrapper script executable");
        let cluster = TestCluster::start_customized(1, &[], |spec| spec.program = Some(program.clone())).await;
        CallgrindNode { cluster, dir }
    }

    pub fn mqtt(&self) -> SocketAddr {
        self.cluster.nodes[0].mqtt()
    }

    async fn send_monitor_command(&self, monitor_command: &str) {
        run_successfully(command("vgdb", &[&format!("--pid={}", self.cluster.nodes[0].pid()), monitor_command])).await;
    }

    /// Resets the counts to zero.
    pub async fn reset(&self) {
        self.send_monitor_command("zero").await;
    }

    /// Returns the counts since the last reset. If `profile` is given, the per-function profile is saved there.
    pub async fn dump_counts(&self, profile: Option<PathBuf>) -> CostCounts {
        self.send_monitor_command("dump").await;
        let files = std::fs::read_dir(self.dir.path()).expect("failed to list the dumps");
        let files: Vec<PathBuf> = files.map(|file| file.expect("failed to list the dumps").path()).collect();
        let written = files
            .iter()
            .find(|file| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("counts.")));
        let written = written.expect("valgrind wrote no dump");
        let text = std::fs::read_to_string(written).expect("failed to read the dump");
        std::fs::remove_file(written).expect("failed to remove the dump");
        if let Some(profile) = profile {
            std::fs::create_dir_all(profile.parent().expect("the profile has no parent directory"))
                .expect("failed to create the profile directory");
            std::fs::write(profile, &text).expect("failed to write the profile");
        }
        CostCounts::parse(&text)
    }
}
