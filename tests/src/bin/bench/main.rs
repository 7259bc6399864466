//! Compares the cost of connects, messages and takeovers in Rollcall, on one node and on three, with other brokers.
//!
//! The brokers run one at a time on this machine under the same load (`rollcall bench`). CPU time and memory are
//! measured for the broker's processes only.
//!
//! `cargo xtask benchmarks/brokers --long` installs the other brokers and runs it.

mod contestants;
mod disk;
mod plot;
mod report;
mod workloads;

use std::path::PathBuf;

use clap::Parser;

use contestants::{CONTESTANTS, Contestant};
use report::ComparisonReport;
use workloads::{WORKLOADS, Workload};

#[derive(Debug, Parser)]
#[command(about = "What connects, messages and storms cost, beside other brokers.")]
struct ComparisonArgs {
    /// Each result is the median of this many rounds.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Run only the brokers whose names start with one of these.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Run only the workloads whose names contain one of these.
    #[arg(long, value_delimiter = ',')]
    work: Vec<String>,
    /// Rewrite the part of this document between `<!-- measured -->` and `<!-- end -->`, and write the plot next to it.
    #[arg(long)]
    write: Option<PathBuf>,
}

impl ComparisonArgs {
    fn selects_broker(&self, contestant: &Contestant) -> bool {
        let is_named = self.only.iter().any(|name| contestant.name.starts_with(name.as_str()));
        is_named || self.only.is_empty() && contestant.is_installed()
    }

    fn selects_workload(&self, workload: &Workload) -> bool {
        self.work.is_empty() || self.work.iter().any(|name| workload.name.contains(name.as_str()))
    }
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    let arguments = ComparisonArgs::parse();
    let mut report = ComparisonReport::new(disk::median_sync_time());
    for contestant in CONTESTANTS.iter().filter(|contestant| arguments.selects_broker(contestant)) {
        let mut broker = contestant.start().await;
        for workload in WORKLOADS.iter().filter(|workload| {
            arguments.selects_workload(workload) && workload.name.contains(contestant.workload_filter)
        }) {
            for round in 1..=arguments.rounds {
                eprintln!("{}: {}, {round} of {}", contestant.name, workload.name, arguments.rounds);
                // Restart the broker, because it keeps memory that earlier workloads have used.
                if workload.measures_memory() {
                    drop(broker);
                    broker = contestant.start().await;
                }
                let Some(metrics) = workload.measure(&broker).await else { break };
                metrics.into_iter().for_each(|(metric, value)| report.add(contestant.name, workload, metric, value));
            }
        }
        // Write after each broker, so that a later failure does not lose the earlier results.
        if let Some(document) = &arguments.write {
            report.write(document);
        }
    }
    println!("{report}");
}
