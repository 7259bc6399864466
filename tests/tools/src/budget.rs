//! Counts the instructions and allocations that a message and a connect cost one node, and what a commit costs three.
//!
//! The counts depend far less on how busy the machine is than timings do: those of a commit vary by about 8 %. Only one
//! operation is in flight at a time. That is the most expensive case, because under load many operations share the cost
//! of a wakeup.
//!
//! Only the gRPC messages, socket writes and syncs of a commit are the same in every build. The budgets of instructions
//! and allocations are for the release build: a dev build is so slow under valgrind that its timers distort them.
//!
//! It needs the Debian package valgrind.

mod callgrind;
mod commit;
mod paths;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use rollcall_testkit::doc_section;
use tokio::time::sleep;

use callgrind::{CallgrindCluster, CostCounts};
use paths::{BUDGETED_PATHS, BudgetedPath};

/// What a message, a connect and a commit cost. Fails if that exceeds a budget.
#[derive(Debug, Args)]
pub struct BudgetArgs {
    /// Only count the gRPC messages, socket writes and syncs of a commit, which works with any build.
    #[arg(long, conflicts_with = "write")]
    only_io: bool,
    /// Rewrite the part of this document between `<!-- budget -->` and `<!-- end -->`.
    #[arg(long)]
    write: Option<PathBuf>,
    /// Save a profile of each row in this directory, for `callgrind_annotate`.
    #[arg(long)]
    profiles: Option<PathBuf>,
}

/// How long the idle node is measured. Its cost per second is subtracted from every path.
const IDLE_MEASUREMENT_TIME: Duration = Duration::from_secs(2);
/// The factor by which a count may exceed its budget. Runs differ by about 3 %, and CPUs differ in the instructions
/// that they use to copy memory.
const BUDGET_TOLERANCE: f64 = 1.08;
/// How long the node gets to finish the background work that the setup of a path causes, such as indexing presence.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// How often each path is measured. The median ignores a run that included infrequent background work.
const RUN_COUNT: usize = 3;

/// Returns the cost of one operation of a path, given the cost of an idle second.
async fn measure(
    node: &CallgrindCluster,
    path: &BudgetedPath,
    idle: &CostCounts,
    profile: Option<PathBuf>,
) -> CostCounts {
    let mut clients = path.prepare(node.mqtt_addresses()[0]).await;
    // Warm up with one operation.
    path.run(&mut clients, 1).await;
    sleep(SETTLE_TIME).await;
    let mut runs = Vec::new();
    for _ in 0..RUN_COUNT {
        node.reset().await;
        let started = Instant::now();
        let times = path.run(&mut clients, path.repetitions).await;
        let idle_cost = idle.multiplied_by(started.elapsed().as_secs_f64());
        runs.push(node.dump_counts(profile.clone()).await.minus(&idle_cost).divided_by(times as f64));
    }
    CostCounts::median(&runs)
}

/// Measures each path on a single node, and adds it to `table`. Returns whether all are within their budgets.
async fn check_paths(profiles: Option<&Path>, table: &mut String) -> bool {
    let node = CallgrindCluster::start(1).await;
    sleep(SETTLE_TIME).await;
    node.reset().await;
    sleep(IDLE_MEASUREMENT_TIME).await;
    let idle = node.dump_counts(None).await.divided_by(IDLE_MEASUREMENT_TIME.as_secs_f64());
    let mut within_budget = true;
    for (path, row) in BUDGETED_PATHS.iter().zip(1..) {
        let profile = profiles.map(|dir| dir.join(format!("row-{row}")));
        let CostCounts { instructions, allocations, .. } = measure(&node, path, &idle, profile).await;
        *table += &format!("| {} | {instructions:.0} | {allocations:.1} |\n", path.name);
        within_budget &= is_within_budget(path.name, "instructions", instructions, path.max_instructions);
        within_budget &= is_within_budget(path.name, "allocations", allocations, path.max_allocations);
    }
    within_budget
}

/// Returns whether a count is within its budget, and prints it if not.
fn is_within_budget(operation: &str, unit: &str, count: f64, budget: f64) -> bool {
    assert!(count > budget / 2.0, "{operation} has only {count} {unit}: has a counted function been renamed?");
    let is_within = count <= budget * BUDGET_TOLERANCE;
    if !is_within {
        eprintln!("{operation} exceeds its budget of {budget:.1} {unit}");
    }
    is_within
}

#[tokio::main]
pub async fn run(arguments: BudgetArgs) -> ExitCode {
    let mut table = "| | instructions | allocations |\n|---|--:|--:|\n".to_owned();
    let mut within_budget = arguments.only_io || check_paths(arguments.profiles.as_deref(), &mut table).await;
    let counts = commit::measure(arguments.profiles.as_ref().map(|dir| dir.join("commit"))).await;
    let CostCounts { instructions, allocations, frames, socket_writes, syncs } = counts;
    let row = format!(
        "a commit on three nodes: {frames:.1} gRPC messages, {socket_writes:.1} socket writes, {syncs:.1} syncs"
    );
    within_budget &= commit::is_io_within_budget(&counts);
    if arguments.only_io {
        println!("{row}");
    } else {
        within_budget &= commit::is_cpu_within_budget(&counts);
        table += &format!("| {row} | {instructions:.0} | {allocations:.1} |\n");
        println!("{table}");
    }
    if let Some(document) = &arguments.write {
        doc_section::rewrite(document, "budget", &table);
    }
    if !within_budget {
        eprintln!(
            "Use --profiles to find what became more expensive. If it is worth the cost, raise the budget in tests/tools/src/budget/."
        );
    }
    if within_budget { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
