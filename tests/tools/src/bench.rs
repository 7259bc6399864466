//! Compares the cost of connects, messages and takeovers in Rollcall, on one node and on three, with other brokers.
//!
//! All brokers get the same load (`rollcall bench`) on this machine. The machine's speed drifts, so they take turns in
//! every round of every workload. Each measurement starts a new broker, and counts the CPU time and memory of its
//! processes only.
//!
//! `cargo xtask benchmarks/brokers --long` installs the other brokers and runs it.

pub mod contestants;
pub mod disk;
mod manual;
pub mod measurement;
pub mod report;
pub mod workloads;

use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args;
use futures_util::future::join_all;
use rollcall_testkit::bench::{PeerDirectory, raise_open_file_limit};
use rollcall_testkit::binary::rollcall_binary;

use contestants::{CONTESTANTS, Contestant};
use measurement::WorkloadRun;
use report::ComparisonReport;
use workloads::{Workload, WorkloadMetric, all_workloads};

/// Which brokers are measured, how often, and with which load generator.
#[derive(Debug, Args)]
pub struct BrokerSelection {
    /// Each result is the median of this many rounds.
    #[arg(long, default_value_t = 3)]
    pub rounds: usize,
    /// Run only the brokers whose names start with one of these.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Use NATS and RabbitMQ from a directory that `tests/peers/install-queues.sh` has filled, not Debian's.
    #[arg(long, value_name = "DIRECTORY")]
    pub peers: Option<PeerDirectory>,
    /// Also measure this build of Rollcall, such as the last release, in the columns `Baseline`.
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// The `rollcall` program that generates the load, if it is not the one that is measured (`ROLLCALL_BIN`).
    #[arg(long, value_name = "FILE")]
    generator: Option<PathBuf>,
}

impl BrokerSelection {
    pub fn contestants(&self) -> Vec<&'static Contestant> {
        let is_selected = |contestant: &&Contestant| {
            let is_named = self.only.iter().any(|name| contestant.name.starts_with(name.as_str()));
            is_named || self.only.is_empty() && contestant.is_installed(self)
        };
        CONTESTANTS.iter().filter(is_selected).collect()
    }

    pub fn generator(&self) -> &Path {
        self.generator.as_deref().unwrap_or_else(|| rollcall_binary())
    }
}

/// What connects, messages and storms cost, beside other brokers.
#[derive(Debug, Args)]
pub struct ComparisonArgs {
    #[command(flatten)]
    selection: BrokerSelection,
    /// Run only the workloads whose names contain one of these.
    #[arg(long, value_delimiter = ',')]
    work: Vec<String>,
    /// Measure the brokers and workloads of the manual's page on performance, and rewrite its tables in this file.
    #[arg(long, conflicts_with_all = ["only", "work"])]
    write: Option<PathBuf>,
}

impl ComparisonArgs {
    fn contestants(&self) -> Vec<&'static Contestant> {
        let selected = self.selection.contestants();
        if self.write.is_none() {
            return selected;
        }
        let named = |name: &&str| selected.iter().copied().find(|contestant| contestant.name == *name);
        manual::BROKERS.iter().filter_map(named).collect()
    }

    fn selects_workload(&self, workload: &Workload) -> bool {
        if self.write.is_some() {
            return manual::shows(workload.name);
        }
        self.work.is_empty() || self.work.iter().any(|name| workload.name.contains(name.as_str()))
    }

    /// Runs one round of `workload` on each of `contestants`, and adds the results to `report`.
    async fn run_round(&self, workload: &Workload, contestants: &[&Contestant], report: &mut ComparisonReport) {
        let mut idle_runs = Vec::new();
        for contestant in contestants.iter().filter(|contestant| contestant.runs(workload)) {
            let started = Instant::now();
            let broker = contestant.start(workload, &self.selection).await;
            let run = WorkloadRun::start(self.selection.generator(), workload, broker).await;
            eprintln!("  {}: {:.1?}", contestant.name, started.elapsed());
            let Some(run) = run else {
                report.add_note(contestant.name, workload, "the run failed or timed out");
                continue;
            };
            if let Some(errors) = run.delivery_errors() {
                report.add_note(contestant.name, workload, &errors);
            }
            for &metric in workload.metrics {
                if let Some(value) = run.value(metric) {
                    report.add(contestant.name, workload, metric, value);
                }
            }
            if workload.metrics.contains(&WorkloadMetric::Idle) {
                idle_runs.push((contestant.name, run));
            }
        }
        // Idle brokers do not compete for the CPU, so they are measured at the same time.
        let percentages = join_all(idle_runs.iter().map(|(_, run)| run.idle_cpu_percent())).await;
        for ((name, _), percent) in idle_runs.iter().zip(percentages) {
            report.add(name, workload, WorkloadMetric::Idle, percent);
        }
    }
}

#[tokio::main(worker_threads = 2)]
pub async fn run(arguments: ComparisonArgs) {
    raise_open_file_limit();
    let contestants = arguments.contestants();
    let names = contestants.iter().map(|contestant| contestant.name).collect();
    let mut report = ComparisonReport::new(names, disk::median_sync_time());
    let needs_scaled_down = contestants.iter().any(|contestant| contestant.needs_scaled_down_workloads());
    for workload in all_workloads().filter(|workload| arguments.selects_workload(workload)) {
        if workload.is_scaled_down && !needs_scaled_down {
            continue;
        }
        for round in 1..=arguments.selection.rounds {
            eprintln!("{}, {round} of {}", workload.name, arguments.selection.rounds);
            arguments.run_round(workload, &contestants, &mut report).await;
        }
    }
    println!("{report}");
    if let Some(document) = &arguments.write {
        manual::write(&report, document);
    }
}
