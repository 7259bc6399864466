//! What connects, messages and storms cost: Rollcall on one node and on three, beside others, each broker in its turn on
//! this machine with the same load (`rollcall bench`). CPU time and memory are those of the broker's processes alone.
//!
//! `cargo xtask benchmarks/brokers --long` installs the others and runs it.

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
    /// Each figure is the median of so many.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// These brokers alone, by what their names begin with.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Such work alone, by a part of its name.
    #[arg(long, value_delimiter = ',')]
    work: Vec<String>,
    /// A document whose part between `<!-- measured -->` and `<!-- end -->` is written anew; the plot lies beside it.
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
        for workload in WORKLOADS.iter().filter(|workload| arguments.selects_workload(workload) && workload.name.contains(contestant.workload_filter)) {
            for round in 1..=arguments.rounds {
                eprintln!("{}: {}, {round} of {}", contestant.name, workload.name, arguments.rounds);
                // Later a broker has memory that it has used and kept.
                if workload.measures_memory() {
                    drop(broker);
                    broker = contestant.start().await;
                }
                let Some(metrics) = workload.measure(&broker).await else { break };
                metrics.into_iter().for_each(|(metric, value)| report.add(contestant.name, workload, metric, value));
            }
        }
        // After each: what one broker cannot do does not lose what others did.
        if let Some(document) = &arguments.write {
            report.write(document);
        }
    }
    println!("{report}");
}
