//! Runs many seeds, each in its own process, because the nodes and their libraries have process-wide state.

use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use clap::ValueEnum;
use parking_lot::Mutex;

use crate::seed::SeedSummary;

/// Starts the line on which a subprocess reports its summary.
const SUMMARY_PREFIX: &str = "simulated: ";
const PROGRESS_INTERVAL_SEEDS: usize = 100;

/// What happens to a seed's cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RunKind {
    /// The clients and faults of `rollcall-chaos run`.
    Faults,
    /// [Accidents](crate::accidents) with its files.
    Accidents,
    /// An operator's [procedures](crate::procedures).
    Procedures,
    /// Like `Faults`, while [shards split and replicas change](crate::splits).
    Splits,
    /// Only [delayed messages](crate::delayed), with faults, a split and clock jumps.
    Delayed,
}

pub fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|error| panic!("invalid {name}: {error}")))
}

pub fn print_summary(summary: &SeedSummary) {
    println!("{SUMMARY_PREFIX}{}", serde_json::json!([summary.digest, summary.counts]));
}

/// Simulates one seed. The error has the output, and the command that replays it.
pub fn run_in_subprocess(kind: RunKind, seed: u64) -> anyhow::Result<SeedSummary> {
    run_command(Command::new(std::env::current_exe()?), kind, seed)
}

/// Like [`run_in_subprocess`], but follows these procedures, separated by commas.
pub fn run_procedures(script: &str, seed: u64) -> anyhow::Result<SeedSummary> {
    let mut command = Command::new(std::env::current_exe()?);
    command.env("ROLLCALL_PROCEDURES", script);
    run_command(command, RunKind::Procedures, seed).with_context(|| format!("with ROLLCALL_PROCEDURES={script}"))
}

fn run_command(mut command: Command, kind: RunKind, seed: u64) -> anyhow::Result<SeedSummary> {
    let kind = format!("{kind:?}").to_lowercase();
    command.env("ROLLCALL_SEED", seed.to_string()).env("ROLLCALL_KIND", &kind);
    let output = command.args(["one_seed", "--nocapture"]).output()?;
    ensure!(
        output.status.success(),
        "seed {seed} has failed:\n{}replay it with: ROLLCALL_SEED={seed} ROLLCALL_KIND={kind} \
         cargo test --test simulation -- one_seed --nocapture",
        String::from_utf8_lossy(&output.stderr)
    );
    let stdout = String::from_utf8_lossy(&output.stdout);
    let (_, line) = stdout.lines().find_map(|line| line.split_once(SUMMARY_PREFIX)).context("there is no summary")?;
    let (digest, counts) = serde_json::from_str(line)?;
    Ok(SeedSummary { digest, counts })
}

/// Runs seeds on all cores, and prints and returns the sums of their counts. Panics if any seed fails.
pub fn run_seeds(kind: RunKind, seeds: &[u64]) -> Vec<(String, u64)> {
    let started = Instant::now();
    let next = AtomicUsize::new(0);
    let summaries = Mutex::new(Vec::new());
    let failed_seeds = Mutex::new(Vec::new());
    let work = || {
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(&seed) = seeds.get(index) else { return };
            if index > 0 && index.is_multiple_of(PROGRESS_INTERVAL_SEEDS) {
                println!("{index} of {} seeds, {} failed", seeds.len(), failed_seeds.lock().len());
            }
            match run_in_subprocess(kind, seed) {
                Ok(summary) => summaries.lock().push(summary),
                Err(error) => {
                    eprintln!("{error:#}\n");
                    failed_seeds.lock().push(seed);
                }
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    let failed_seeds = failed_seeds.into_inner();
    println!("{} seeds in {:.0?}, {} failed", seeds.len(), started.elapsed(), failed_seeds.len());
    let totals = print_totals(&summaries.into_inner());
    assert!(failed_seeds.is_empty(), "these seeds have failed: {failed_seeds:?}");
    totals
}

fn print_totals(summaries: &[SeedSummary]) -> Vec<(String, u64)> {
    let Some(first) = summaries.first() else { return Vec::new() };
    println!("{:<36} {:>12} {:>8}", "", "total", "seeds");
    let print_row = |(row, (name, _)): (usize, &(String, u64))| {
        let counts = || summaries.iter().map(|summary| summary.counts[row].1);
        let total = counts().sum();
        println!("{name:<36} {total:>12} {:>8}", counts().filter(|count| *count > 0).count());
        (name.clone(), total)
    };
    first.counts.iter().enumerate().map(print_row).collect()
}
