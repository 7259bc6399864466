//! The `run` command: clients use a cluster while faults are injected, then the recorded history is checked against every
//! promise. A [`RunProfile`] selects the clients and the faults.

mod client_pool;
pub mod clients;
mod clocks;
mod disk_faults;
mod event_archive;
mod execute;
mod inject;
mod link_faults;
mod membership;
mod presence_script;
mod profile;
mod recovery;
pub mod report;
mod scenario;
pub mod schedule;
mod svg;
mod timeline;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum, value_parser};
use rand::SeedableRng;
use rand::rngs::SmallRng;

pub use execute::execute;
pub use profile::RunProfile;
pub use recovery::format_percentiles;
pub use scenario::{BASE_SETTINGS, LARGE_INBOX_SETTINGS, Scenario, StreamLoad};

use crate::check;
use crate::cluster::{ClusterSetup, DiskMode, ProcessCluster};
use crate::durable::workload::DurableWorkload;
use crate::history::{RunHistory, RunRecorder};
use crate::options::ClusterArgs;
use crate::run::clients::ClientKind;
use crate::run::schedule::{FaultKind, FaultSchedule};

/// No fault lasts longer than the run's duration divided by this.
const MAX_FAULT_SHARE_DIVISOR: u32 = 4;
/// What a node logs when it has copied the presence history from a peer.
const COPY_LOG_MESSAGE: &str = "copied the presence history";

#[derive(Debug, Args)]
#[command(mut_arg("nodes", |nodes| nodes.value_parser(value_parser!(u16).range(1..=9))))]
pub struct RunArgs {
    #[command(flatten)]
    options: ClusterArgs,
    /// Selects the defaults for the clients, the faults and the load.
    #[arg(long, value_enum, default_value_t = RunProfile::Full)]
    profile: RunProfile,
    /// For how long faults are injected; fractions are allowed [full: 3, durable: 0.75]
    #[arg(long)]
    minutes: Option<f64>,
    /// Random seed for the faults and the clients' actions. Timing still varies between runs.
    #[arg(long)]
    seed: Option<u64>,
    /// Only these kinds of faults.
    #[arg(long, value_enum, value_delimiter = ',')]
    faults: Vec<FaultKind>,
    /// How many times all nodes are killed at once, in addition to the other faults.
    #[arg(long = "all-at-once", default_value_t = 0, value_name = "TIMES")]
    kill_all_count: u32,
    /// Killed nodes lose what they had not synced. Needs a C compiler.
    #[arg(long)]
    power_cuts: bool,
    /// Killed nodes lose all they wrote, as on disks that ignore syncs. This shows that a run can fail.
    ///
    /// A single node that has lost its identity does not come back, so use it with `--faults pause --all-at-once 1`.
    #[arg(long, conflicts_with = "power_cuts")]
    ignore_syncs: bool,
    /// Only these kinds of clients.
    #[arg(long, value_enum, value_delimiter = ',')]
    clients: Vec<ClientKind>,
    /// Divides the number of clients by this, and lets them pause between their rounds.
    ///
    /// At 1, the clients use all CPU time of a small machine. A promised time limit can then be missed for that reason alone.
    #[arg(long, default_value_t = 1, value_name = "FACTOR", value_parser = value_parser!(u8).range(1..=10))]
    load_divisor: u8,
    /// MiB of each node's disk, where clients fill it.
    #[arg(long, default_value_t = 400, value_name = "MIB")]
    disk: u32,
    /// Seconds by which a revocation or a delayed message may be late: the nodes and all clients share this machine.
    #[arg(long, default_value_t = 1.0, value_name = "SECONDS")]
    slack: f64,
    /// Nodes keep only this many events, so that new and repaired nodes must copy the presence history from a peer.
    ///
    /// It must cover about two minutes of the run, or watchers lose events during faults.
    #[arg(long, value_name = "EVENTS", value_parser = value_parser!(u64).range(1_000..=100_000_000))]
    max_stored_events: Option<u64>,
    /// Where to write the timeline: throughput, latency and faults, as SVG.
    #[arg(long, value_name = "FILE.svg")]
    out: Option<PathBuf>,
    /// Runs only the streams, without faults, against brokers that already listen on these MQTT ports of 127.0.0.1.
    ///
    /// The sessions stay in those brokers.
    #[arg(long, value_delimiter = ',')]
    #[arg(conflicts_with_all = ["faults", "clients", "kill_all_count", "power_cuts", "ignore_syncs", "settings", "keep"])]
    ports: Vec<u16>,
    #[command(flatten)]
    streams: profile::StreamArguments,
}

/// Runs the `run` command.
///
/// # Errors
/// Fails if a promise is violated, a node panics, or too little happens to prove anything.
pub async fn run(arguments: &RunArgs) -> anyhow::Result<()> {
    let scenario = Scenario::new(arguments)?;
    let seed = arguments.seed.unwrap_or_else(rand::random);
    let duration = scenario.duration;
    if !arguments.ports.is_empty() {
        println!("chaos: seed {seed}, {:.0} s without faults", duration.as_secs_f64());
        return run_on_external_brokers(arguments, &scenario, seed).await;
    }
    println!("chaos: seed {seed}, {:.0} s of faults, {} nodes", duration.as_secs_f64(), scenario.nodes);

    let mut layout = scenario.layout();
    layout.settings.extend(arguments.options.settings(&[]));
    let setup = ClusterSetup {
        layout,
        disks: scenario.disks,
        disk_mib: scenario.clients.contains(&ClientKind::Fillers).then_some(arguments.disk),
        net: scenario.faults.iter().any(|fault| fault.needs_relay()),
        ..arguments.options.setup(&[])
    };
    let mut cluster = ProcessCluster::start(&setup).await?;
    let schedule = FaultSchedule::new(seed, &scenario.faults, scenario.nodes, duration / MAX_FAULT_SHARE_DIVISOR);
    let schedule = schedule.with_kills_of_all(arguments.kill_all_count, duration);
    print_omitted_faults(arguments.profile, &scenario, &schedule);
    let recorder = Arc::new(RunRecorder::default());
    let result = execute(&mut cluster, &scenario, schedule, seed, &recorder).await;
    println!("chaos: nodes copied the presence history from a peer {} times", cluster.count_in_logs(COPY_LOG_MESSAGE));
    if matches!(scenario.disks, DiskMode::LosePower | DiskMode::NeverSync) {
        let discarded = cluster.discarded_changes();
        println!(
            "chaos: power cuts discarded {} writes and {} directory changes",
            discarded.writes, discarded.dir_changes
        );
    }
    let verdict = match result {
        Ok(history) => check_and_report(arguments, &scenario, &history)
            .and_then(|()| report::ensure_enough_activity(&history, duration)),
        Err(error) => {
            // The findings so far may explain the error.
            let history = recorder.take();
            history.findings.iter().for_each(|finding| println!("chaos: {finding}"));
            Err(error)
        }
    };
    cluster.finish(verdict).with_context(|| format!("seed {seed}"))
}

async fn run_on_external_brokers(arguments: &RunArgs, scenario: &Scenario, seed: u64) -> anyhow::Result<()> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut plan = scenario.streams.plan.clone();
    // The sessions of earlier runs are still there.
    plan.root = format!("{}-{:08x}", plan.root, rand::random::<u32>());
    let recorder = RunRecorder::default();
    let mut workload = DurableWorkload::new(plan, Arc::from(arguments.ports.as_slice()), &mut rng);
    workload.subscribe_all().await?;
    workload.start(scenario.streams.rate.into(), scenario.streams.max_in_flight.into(), &mut rng);
    tokio::time::sleep(scenario.duration).await;
    workload.finish(&recorder).await?;
    check_and_report(arguments, scenario, &recorder.take())
}

/// Prints the faults that the profile or `--faults` includes, but that this run does not inject.
fn print_omitted_faults(profile: RunProfile, scenario: &Scenario, schedule: &FaultSchedule) {
    let expected = |fault: &&FaultKind| scenario.faults.contains(fault) || profile.faults().contains(fault);
    let omitted = FaultKind::value_variants().iter().filter(expected).filter(|fault| !schedule.kinds().contains(fault));
    let names: Vec<&str> = omitted.map(|fault| fault.name()).collect();
    if !names.is_empty() {
        println!("chaos: left out here: {}", names.join(", "));
    }
}

fn check_and_report(arguments: &RunArgs, scenario: &Scenario, history: &RunHistory) -> anyhow::Result<()> {
    let verdicts = check::check_all(history);
    print!("{}", report::render(history, &verdicts));
    if let Some(path) = &arguments.out {
        std::fs::write(path, timeline::draw(history)).with_context(|| format!("failed to write {}", path.display()))?;
        println!("chaos: the timeline is in {}", path.display());
    }
    let violations: u64 = verdicts.iter().map(|verdict| verdict.violations).sum();
    // The examples belong in the error, which is printed after the nodes' logs: CI systems keep only the end of the output.
    let examples: Vec<String> = verdicts
        .iter()
        .flat_map(|verdict| verdict.examples.iter().map(|example| format!("{}: {example}", verdict.promise)))
        .collect();
    ensure!(violations == 0, "{violations} violations:\n{}", examples.join("\n"));
    let unchecked = scenario.unchecked_promises(&verdicts);
    // Other brokers have no event log, so only their streams are checked.
    ensure!(unchecked.is_empty() || !arguments.ports.is_empty(), "nothing was compared for {}", unchecked.join(", "));
    report::ensure_enough_acknowledged(history, scenario.min_acknowledged)
}
