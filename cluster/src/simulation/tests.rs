//! Runs the simulation for a range of seeds: 4 by default, or `ROLLCALL_SEEDS`, starting at `ROLLCALL_FIRST_SEED`.
//!
//! Each seed runs in its own process, because the runtime derives its randomness from process-wide counters.
//!
//! To replay one seed, run `ROLLCALL_SEED=N cargo test -p rollcall-cluster one_seed -- --nocapture`. Set `RUST_LOG` to
//! see the nodes' logs.

use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

use parking_lot::Mutex;

use super::run::{SimulationReport, simulate};

const DEFAULT_SEED_COUNT: u64 = 4;
/// Progress is printed after this many seeds.
const PROGRESS_INTERVAL_SEEDS: u64 = 1_000;
/// The name of the test that each subprocess runs.
const SINGLE_SEED_TEST: &str = "simulation::tests::one_seed_keeps_every_promise";
/// Starts the line on which a subprocess reports its results.
const SUMMARY_PREFIX: &str = "simulated: ";

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

/// A seed's subprocess has failed, or has printed no summary.
#[derive(Debug, thiserror::Error)]
#[error("seed {seed}: {stdout}{stderr}")]
struct SeedFailure {
    seed: u64,
    stdout: String,
    stderr: String,
}

/// Simulates one seed in a subprocess. Returns the number of events, the number of acknowledged messages, the virtual
/// milliseconds and the history's digest.
fn run_in_subprocess(seed: u64) -> Result<[u64; 4], SeedFailure> {
    let test_binary = std::env::current_exe().unwrap();
    let mut command = Command::new(test_binary);
    let output = command
        .args([SINGLE_SEED_TEST, "--exact", "--nocapture"])
        .env("ROLLCALL_SEED", seed.to_string())
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let summary =
        stdout.lines().find_map(|line| line.split_once(SUMMARY_PREFIX)).map(|(_, summary)| summary.split_whitespace());
    let numbers: Option<Vec<u64>> = summary.and_then(|summary| summary.map(|word| word.parse().ok()).collect());
    match numbers.as_deref() {
        Some(&[events, acknowledged, ms, digest]) if output.status.success() => Ok([events, acknowledged, ms, digest]),
        _ => Err(SeedFailure {
            seed,
            stdout: stdout.into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }),
    }
}

fn violations(report: &SimulationReport) -> Vec<String> {
    let broken = report.verdicts.iter().filter(|verdict| verdict.violations > 0);
    broken.map(|verdict| format!("{}: {:?}", verdict.promise, verdict.examples)).collect()
}

#[test]
fn one_seed_keeps_every_promise() {
    let filter = tracing_subscriber::EnvFilter::from_default_env();
    // Another test in this process may already have set the subscriber.
    drop(tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).try_init());
    let seed = env_number("ROLLCALL_SEED").unwrap_or_default();
    // Use a new thread, because the simulation takes over its randomness and clock.
    let result = thread::spawn(move || simulate(seed)).join().unwrap();
    let report = result.unwrap_or_else(|error| panic!("{error}"));
    let SimulationReport { events, acknowledged, simulated_time, digest, .. } = &report;
    println!("{SUMMARY_PREFIX}{events} {acknowledged} {} {digest}", simulated_time.as_millis());
    let violations = violations(&report);
    assert!(violations.is_empty(), "seed {seed}, faults {:?}: {violations:#?}", report.faults);
    assert!(*events > 0 && *acknowledged > 0, "the simulation produced no events or messages");
}

#[test]
fn every_seed_keeps_every_promise() {
    let first = env_number("ROLLCALL_FIRST_SEED").unwrap_or(0);
    let seeds = env_number("ROLLCALL_SEEDS").unwrap_or(DEFAULT_SEED_COUNT);
    let next = AtomicU64::new(0);
    let failed_seeds = Mutex::new(Vec::new());
    let began = Instant::now();
    let sums = Mutex::new([0; 3]);
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                loop {
                    let done = next.fetch_add(1, Ordering::Relaxed);
                    if done >= seeds {
                        return;
                    }
                    if done > 0 && done.is_multiple_of(PROGRESS_INTERVAL_SEEDS) {
                        println!("{done} of {seeds} seeds, {} failed", failed_seeds.lock().len());
                    }
                    let seed = first + done;
                    match run_in_subprocess(seed) {
                        Ok(summary) => sums.lock().iter_mut().zip(summary).for_each(|(sum, summary)| *sum += summary),
                        Err(error) => {
                            eprintln!("{error}");
                            failed_seeds.lock().push(seed);
                        }
                    }
                }
            });
        }
    });
    let [events, acknowledged, ms] = sums.into_inner();
    let failed_seeds = failed_seeds.into_inner();
    println!(
        "{seeds} seeds in {:.1} s: {} s of clusters, {events} events, {acknowledged} messages acknowledged, {} failed",
        began.elapsed().as_secs_f64(),
        ms / 1_000,
        failed_seeds.len(),
    );
    assert!(failed_seeds.is_empty(), "seeds failed, see above; replay one with ROLLCALL_SEED=N: {failed_seeds:?}");
}

#[test]
fn same_seed_gives_same_history() {
    for seed in [7, 8, 9] {
        assert_eq!(run_in_subprocess(seed).unwrap(), run_in_subprocess(seed).unwrap(), "seed {seed}");
    }
}
