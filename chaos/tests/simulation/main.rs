//! Deterministic simulation of whole clusters.
//!
//! The nodes are those of `rollcall serve`, and the clients, faults and checkers are those of `rollcall-chaos run`. All
//! run on one thread in virtual time, and everything follows from a seed. `docs/design/testing.md` says what is real.

// The simulator needs Linux.
#![cfg(target_os = "linux")]
#![cfg(test)]

mod access;
mod accidents;
mod delayed;
mod hosts;
mod logs;
mod plan;
mod procedures;
mod seed;
mod seeds;
mod splits;
mod tools;

use clap::ValueEnum as _;
use seeds::{RunKind, env_number, run_in_subprocess, run_procedures, run_seeds};

/// How many seeds of each kind `cargo test --test simulation` runs.
const DEFAULT_SEED_COUNT: u64 = 2;
/// A range of at least this many seeds must make every kind of comparison. With fewer, that is left to chance.
const SEEDS_FOR_ALL_COMPARISONS: usize = 10;
/// A range of at least this many seeds must follow every procedure.
const SEEDS_FOR_ALL_PROCEDURES: usize = 200;
/// A range of at least this many seeds must aim a fault at every step of a split, and make a replica skip one.
const SEEDS_FOR_ALL_SPLIT_STEPS: usize = 32;
/// Each interrupts its splits at random steps, and only the early ones leave a child that no disk has.
const RECOVERED_SPLIT_SEEDS: u64 = 4;

/// Returns `ROLLCALL_SEEDS` seeds, starting at `ROLLCALL_FIRST_SEED`.
fn selected_seeds() -> Vec<u64> {
    let first = env_number("ROLLCALL_FIRST_SEED").unwrap_or(0);
    (first..first + env_number("ROLLCALL_SEEDS").unwrap_or(DEFAULT_SEED_COUNT)).collect()
}

/// Returns the first `ROLLCALL_MAX_PROCEDURE_SEEDS` of the selected seeds, for the kinds of which CI runs fewer.
fn capped_seeds() -> Vec<u64> {
    let mut seeds = selected_seeds();
    if let Some(max_count) = env_number("ROLLCALL_MAX_PROCEDURE_SEEDS") {
        seeds.truncate(max_count as usize);
    }
    seeds
}

#[test]
fn every_seed_keeps_every_promise() {
    let seeds = selected_seeds();
    let totals = run_seeds(RunKind::Faults, &seeds);
    let never: Vec<_> = totals.iter().filter(|(_, count)| *count == 0).collect();
    assert!(
        seeds.len() < SEEDS_FOR_ALL_COMPARISONS || never.is_empty(),
        "these seeds are too few, because they leave out {never:?}"
    );
}

#[test]
fn every_seed_survives_or_reports_its_accidents() {
    let seeds = selected_seeds();
    let totals = run_seeds(RunKind::Accidents, &seeds);
    let comparisons = totals.iter().filter(|(name, _)| name.ends_with("compared") || name.ends_with("checked"));
    let (made, never): (Vec<_>, Vec<_>) = comparisons.partition(|(_, count)| *count > 0);
    assert!(!made.is_empty(), "these seeds have compared nothing");
    assert!(seeds.len() < SEEDS_FOR_ALL_COMPARISONS || never.is_empty(), "these seeds leave out {never:?}");
}

#[test]
fn every_seed_survives_its_procedures() {
    let seeds = capped_seeds();
    let totals = run_seeds(RunKind::Procedures, &seeds);
    let is_required =
        |name: &str| name.ends_with("compared") || name.ends_with("checked") || seeds.len() >= SEEDS_FOR_ALL_PROCEDURES;
    let never: Vec<_> = totals.iter().filter(|(name, count)| is_required(name) && *count == 0).collect();
    assert!(never.is_empty(), "these seeds leave out {never:?}");
}

#[test]
fn every_seed_keeps_every_promise_while_shards_change() {
    let seeds = selected_seeds();
    let totals = run_seeds(RunKind::Splits, &seeds);
    let steps = totals.iter().filter(|(name, _)| name.starts_with("at "));
    let (hit, never): (Vec<_>, Vec<_>) = steps.partition(|(_, count)| *count > 0);
    assert!(!hit.is_empty(), "no fault has hit a change of the shards");
    let is_of_splits = |name: &str| {
        let is_step = |step: &&str| name.strip_prefix("at ") == Some(step);
        splits::SPLIT_STEPS.iter().chain(&[splits::RECEIPTS_STEP]).any(is_step)
            || name.ends_with("checked")
            || name == splits::SKIPPED_SPLITS
    };
    let left_out: Vec<_> = totals.iter().filter(|(name, count)| is_of_splits(name) && *count == 0).collect();
    assert!(seeds.len() < SEEDS_FOR_ALL_SPLIT_STEPS || left_out.is_empty(), "these seeds leave out {left_out:?}");
    assert!(seeds.len() < SEEDS_FOR_ALL_PROCEDURES || never.is_empty(), "these seeds leave out {never:?}");
}

#[test]
fn every_seed_delivers_its_delayed_messages() {
    let seeds = capped_seeds();
    let totals = run_seeds(RunKind::Delayed, &seeds);
    let never: Vec<_> = totals.iter().filter(|(name, count)| name.ends_with("checked") && *count == 0).collect();
    assert!(seeds.len() < SEEDS_FOR_ALL_COMPARISONS || never.is_empty(), "these seeds leave out {never:?}");
}

#[test]
fn splits_survive_a_recovery_and_a_restore() {
    run_procedures("recover-during-split,grow-to-five,split,change-replicas,back-up-during-split", 0).unwrap();
}

#[test]
fn six_full_disks_take_their_backup_back() {
    run_procedures("grow-to-six,restore-with-full-disks", 0).unwrap();
}

#[test]
fn recovery_completes_a_split_from_any_step() {
    for seed in 0..RECOVERED_SPLIT_SEEDS {
        run_procedures("recover-during-split,recover-during-split", seed).unwrap();
    }
}

#[test]
fn shards_return_to_the_first_node_without_loss() {
    run_procedures("grow-to-five,shrink-with-starved-first-node", 0).unwrap();
}

#[test]
fn nodes_with_swapped_addresses_find_each_other() {
    run_procedures("grow,swap-addresses,swap-addresses", 1).unwrap();
}

#[test]
fn cluster_with_tls_is_upgraded_after_a_rollback() {
    run_procedures("grow,roll-back,replace-certificates,enlarge-full-disks,upgrade", 2).unwrap();
}

#[test]
fn upgrade_of_all_nodes_is_rolled_back_and_then_finalized() {
    run_procedures("grow,roll-back,rolling-restart,upgrade", 1).unwrap();
}

#[test]
fn slow_copies_drills_and_two_lost_disks_lose_nothing() {
    let script =
        "test-backup,grow-with-slow-copies,change-subscriptions,grow-to-five,restart-with-slow-copies,lose-two-disks";
    run_procedures(script, 2).unwrap();
}

#[test]
fn one_almost_full_disk_stops_no_publisher() {
    run_procedures("grow-to-five,fill-one-disk,shrink-with-starved-first-node,fill-one-disk", 0).unwrap();
}

#[test]
fn nodes_without_memory_hold_clients_back_and_recover() {
    run_procedures("exhaust-memory,grow-to-five,exhaust-memory", 0).unwrap();
}

#[test]
fn same_seed_gives_same_history() {
    assert_eq!(run_in_subprocess(RunKind::Faults, 1).unwrap(), run_in_subprocess(RunKind::Faults, 1).unwrap());
}

/// Runs the seed `ROLLCALL_SEED` in this process, as the kind of run that `ROLLCALL_KIND` names. The other tests call it in
/// subprocesses.
#[test]
fn one_seed() {
    let seed = env_number("ROLLCALL_SEED").unwrap_or(0);
    let kind = std::env::var("ROLLCALL_KIND").map_or(RunKind::Faults, |name| RunKind::from_str(&name, true).unwrap());
    let simulate = match kind {
        RunKind::Faults => seed::simulate,
        RunKind::Accidents => seed::simulate_accidents,
        RunKind::Procedures => seed::simulate_procedures,
        RunKind::Splits => seed::simulate_splits,
        RunKind::Delayed => seed::simulate_delayed,
    };
    let summary = simulate(seed).unwrap_or_else(|error| panic!("{error:#}"));
    seeds::print_summary(&summary);
}
