//! What a message and a connect cost one node, counted and not timed: instructions, and how often memory was asked for. A
//! busy machine changes neither. One is on its way at a time, which is the dearest way: under load many share what a turn
//! costs.
//!
//! `cargo run -p rollcall-tests --features tools --bin budget -- --check` fails where a build of the dev profile costs more than it may;
//! wants the Debian package valgrind.

mod callgrind;
mod paths;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use rollcall_tests::doc_section;
use tokio::time::sleep;

use callgrind::{CallgrindNode, CostCounts};
use paths::BUDGETED_PATHS;

#[derive(Debug, Parser)]
#[command(about = "What a message and a connect cost, in instructions and allocations.")]
struct BudgetArgs {
    /// Fails where something costs more than it may in a build of the dev profile.
    #[arg(long)]
    check: bool,
    /// A document whose part between `<!-- budget -->` and `<!-- end -->` is written anew.
    #[arg(long)]
    write: Option<PathBuf>,
    /// A folder that gets a profile of each row, for `callgrind_annotate`.
    #[arg(long)]
    profiles: Option<PathBuf>,
}

/// How long the nodes are watched while nobody is there.
const IDLE_MEASUREMENT_TIME: Duration = Duration::from_secs(2);
/// Runs differ by three hundredths, and processors by what they copy bytes with.
const BUDGET_TOLERANCE: f64 = 1.08;

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = BudgetArgs::parse();
    let node = CallgrindNode::start().await;
    node.reset().await;
    sleep(IDLE_MEASUREMENT_TIME).await;
    let idle = node.dump_counts(None).await.divided_by(IDLE_MEASUREMENT_TIME.as_secs_f64());
    let mut table = "| | instructions | allocations |\n|---|--:|--:|\n".to_owned();
    let mut within_budget = true;
    for (path, row) in BUDGETED_PATHS.iter().zip(1..) {
        let profile = arguments.profiles.as_ref().map(|dir| dir.join(format!("row-{row}")));
        let mut clients = path.prepare(node.mqtt()).await;
        // One for warmth.
        path.run(&mut clients, 1).await;
        node.reset().await;
        let started = Instant::now();
        let times = path.run(&mut clients, path.repetitions).await;
        let idle_cost = idle.multiplied_by(started.elapsed().as_secs_f64());
        let CostCounts { instructions, allocations } = node.dump_counts(profile).await.minus(&idle_cost).divided_by(times as f64);
        table += &format!("| {} | {instructions:.0} | {allocations:.1} |\n", path.name);
        let over_budget = instructions > path.max_instructions * BUDGET_TOLERANCE || allocations > path.max_allocations * BUDGET_TOLERANCE;
        if arguments.check && over_budget {
            eprintln!("{} may cost {} instructions and {} allocations", path.name, path.max_instructions, path.max_allocations);
            within_budget = false;
        }
    }
    println!("{table}");
    if let Some(document) = &arguments.write {
        doc_section::rewrite(document, "budget", &table);
    }
    if !within_budget {
        eprintln!(
            "Look at what has become dearer (--profiles); if it is worth it, its line in tests/src/bin/budget/paths.rs says what it may cost."
        );
    }
    if within_budget { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
