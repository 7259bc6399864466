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
use rollcall_tests::passage;
use tokio::time::sleep;

use callgrind::{Counted, Counts};
use paths::PATHS;

#[derive(Debug, Parser)]
#[command(about = "What a message and a connect cost, in instructions and allocations.")]
struct Arguments {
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
const IDLE: Duration = Duration::from_secs(2);
/// Runs differ by three hundredths, and processors by what they copy bytes with.
const TOLERANCE: f64 = 1.08;

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let node = Counted::start().await;
    node.reset().await;
    sleep(IDLE).await;
    let idle = node.counts(None).await.each(IDLE.as_secs_f64());
    let mut table = "| | instructions | allocations |\n|---|--:|--:|\n".to_owned();
    let mut is_kept = true;
    for (path, row) in PATHS.iter().zip(1..) {
        let profile = arguments.profiles.as_ref().map(|folder| folder.join(format!("row-{row}")));
        let mut clients = path.prepare(node.mqtt()).await;
        // One for warmth.
        path.walk(&mut clients, 1).await;
        node.reset().await;
        let started = Instant::now();
        let times = path.walk(&mut clients, path.times).await;
        let rest = idle.times(started.elapsed().as_secs_f64());
        let Counts { instructions, allocations } = node.counts(profile).await.without(&rest).each(times as f64);
        table += &format!("| {} | {instructions:.0} | {allocations:.1} |\n", path.name);
        let dearer = instructions > path.instructions * TOLERANCE || allocations > path.allocations * TOLERANCE;
        if arguments.check && dearer {
            eprintln!("{} may cost {} instructions and {} allocations", path.name, path.instructions, path.allocations);
            is_kept = false;
        }
    }
    println!("{table}");
    if let Some(document) = &arguments.write {
        passage::rewrite(document, "budget", &table);
    }
    if !is_kept {
        eprintln!(
            "Look at what has become dearer (--profiles); if it is worth it, its line in tests/src/bin/budget/paths.rs says what it may cost."
        );
    }
    if is_kept { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
