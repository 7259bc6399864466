//! The `run` command: clients use a cluster while faults are injected, then the recorded history is checked against every
//! promise. A [`Profile`] selects the clients and the faults.

pub mod clients;
mod clocks;
mod inject;
mod membership;
mod presence;
mod profile;
mod recovery;
mod report;
pub mod schedule;
mod sick_disks;
mod stage;
mod svg;
mod timeline;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use rand::SeedableRng;
use rand::rngs::SmallRng;

pub use profile::Profile;
pub use recovery::{percentile, shown};

use crate::cluster::{Cluster, Disks, Setup};
use crate::durable::crew::Crew;
use crate::history::{History, Recorder};
use crate::options::Options;
use crate::run::clients::Clients;
use crate::run::inject::Injector;
use crate::run::presence::Presence;
use crate::run::profile::Scenario;
use crate::run::schedule::{Fault, Schedule};
use crate::run::stage::Stage;
use crate::{check, gather};

/// Full inboxes may drop messages: those of the streams, half of which nobody reads until the end, have so much room that this
/// explains nothing.
pub const LARGE_INBOXES: [&str; 2] = ["inbox.max_messages=1000000", "inbox.max_bytes=1GiB"];
/// Nor do old events that may go, or wrong passwords for which right ones from the same address may be refused.
pub const SETTINGS: [&str; 5] = [
    "events.retention=100000000",
    "events.refusal_burst=1000000",
    "events.refusal_rate=1000000",
    "access.wrong_burst=1000000",
    "access.wrong_rate=1000000",
];
/// How soon a revocation has its effect, as promised.
const REVOKED: Duration = Duration::from_secs(1);
/// In a short run no fault takes more than this part of it.
const PARTS: u32 = 4;
const TELL: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(mut_arg("nodes", |nodes| nodes.value_parser(value_parser!(u16).range(1..=9))))]
pub struct Arguments {
    #[command(flatten)]
    options: Options,
    /// Selects the defaults for the clients, the faults and the load.
    #[arg(long, value_enum, default_value_t = Profile::Full)]
    profile: Profile,
    /// For how long faults are injected; fractions are allowed [full: 3, durable: 0.75]
    #[arg(long)]
    minutes: Option<f64>,
    /// Chooses the faults and what each client does; who is faster than whom stays open.
    #[arg(long)]
    seed: Option<u64>,
    /// Only these kinds of faults.
    #[arg(long, value_enum, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// How many times all nodes are killed at once, in addition to the other faults.
    #[arg(long, default_value_t = 0, value_name = "TIMES")]
    all_at_once: u32,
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
    clients: Vec<Clients>,
    /// MiB of each node's disk, where clients fill it.
    #[arg(long, default_value_t = 400, value_name = "MIB")]
    disk: u32,
    /// Seconds by which a revocation may be late: the nodes and all clients share this machine.
    #[arg(long, default_value_t = 1.0, value_name = "SECONDS")]
    slack: f64,
    /// Where to write the timeline: throughput, latency and faults, as SVG.
    #[arg(long, value_name = "FILE.svg")]
    out: Option<PathBuf>,
    /// Runs only the streams, without faults, against brokers that already listen on these MQTT ports of 127.0.0.1.
    ///
    /// The sessions stay in those brokers.
    #[arg(long, value_delimiter = ',')]
    #[arg(conflicts_with_all = ["faults", "clients", "all_at_once", "power_cuts", "ignore_syncs", "settings", "keep"])]
    ports: Vec<u16>,
    #[command(flatten)]
    streams: profile::StreamArguments,
}

/// # Errors
/// A promise was broken, a node panicked, or too little happened to prove anything.
pub async fn run(arguments: &Arguments) -> Result<(), String> {
    let scenario = Scenario::new(arguments).map_err(|error| error.to_string())?;
    let seed = arguments.seed.unwrap_or_else(rand::random);
    let time = scenario.duration;
    if !arguments.ports.is_empty() {
        println!("chaos: seed {seed}, {:.0} s without faults", time.as_secs_f64());
        return run_on_external_brokers(arguments, &scenario, seed).await;
    }
    println!("chaos: seed {seed}, {:.0} s of faults, {} nodes", time.as_secs_f64(), scenario.nodes);

    let mut own_settings = SETTINGS.to_vec();
    if scenario.clients.contains(&Clients::Streams) {
        own_settings.extend(LARGE_INBOXES);
    }
    let settings = arguments.options.settings(&own_settings);
    let setup = Setup {
        disks: scenario.disks,
        disk_mib: scenario.clients.contains(&Clients::Fillers).then_some(arguments.disk),
        net: scenario.faults.iter().any(|fault| fault.needs_relay()),
        clocks: scenario.faults.contains(&Fault::ClockJump),
        zones: scenario.faults.contains(&Fault::ZoneLoss),
        guest: scenario.faults.contains(&Fault::Join),
        ..arguments.options.setup(&settings)
    };
    let mut cluster = Cluster::start(&setup).await?;
    let schedule = Schedule::new(seed, &scenario.faults, scenario.nodes, time / PARTS);
    let schedule = schedule.with_kills_of_all(arguments.all_at_once, time);
    print_omitted_faults(arguments.profile, &scenario, &schedule);
    let recorder = Arc::new(Recorder::default());
    let outcome = attempt(&mut cluster, arguments, &scenario, schedule, seed, &recorder).await;
    if matches!(scenario.disks, Disks::LosePower | Disks::NeverSync) {
        let lost = cluster.lost();
        println!("chaos: power cuts discarded {} writes and {} directory changes", lost.writes, lost.names);
    }
    let verdict = match outcome {
        Ok(history) => judge(arguments, &scenario, &history).and_then(|()| report::says_something(&history, time)),
        Err(error) => {
            // What was seen so far may say why.
            let history = recorder.take();
            history.findings.iter().for_each(|finding| println!("chaos: {finding}"));
            Err(error)
        }
    };
    cluster.finish(verdict)
}

async fn run_on_external_brokers(arguments: &Arguments, scenario: &Scenario, seed: u64) -> Result<(), String> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut plan = scenario.streams.plan.clone();
    // The sessions of earlier runs are still there.
    plan.root = format!("{}-{:08x}", plan.root, rand::random::<u32>());
    let recorder = Recorder::default();
    let mut crew = Crew::new(plan, Arc::from(arguments.ports.as_slice()), &mut rng);
    crew.introduce().await?;
    crew.start(scenario.streams.rate.into(), scenario.streams.max_in_flight.into(), &mut rng);
    tokio::time::sleep(scenario.duration).await;
    crew.finish(&recorder).await?;
    judge(arguments, scenario, &recorder.take())
}

/// Names the faults that the profile or `--faults` includes, but that this run does not inject.
fn print_omitted_faults(profile: Profile, scenario: &Scenario, schedule: &Schedule) {
    let expected = |fault: &&Fault| scenario.faults.contains(fault) || profile.faults().contains(fault);
    let omitted = Fault::value_variants().iter().filter(expected).filter(|fault| !schedule.kinds().contains(fault));
    let names: Vec<&str> = omitted.map(|fault| fault.name()).collect();
    if !names.is_empty() {
        println!("chaos: left out here: {}", names.join(", "));
    }
}

async fn attempt(
    cluster: &mut Cluster,
    arguments: &Arguments,
    scenario: &Scenario,
    schedule: Schedule,
    seed: u64,
    recorder: &Arc<Recorder>,
) -> Result<History, String> {
    let limit = Stage::limit(scenario);
    cluster.put(0, "limits", &serde_json::json!({ "max_connections": limit })).await?;
    let slack = Duration::try_from_secs_f64(arguments.slack).map_err(|error| format!("--slack: {error}"))?;
    let revoked_within = REVOKED + slack;
    recorder.add(|history| (history.limit, history.revoked_within) = (limit, revoked_within));
    let stage = Stage::open(cluster, scenario, seed, recorder).await?;
    let presence = Presence::start(cluster)?;
    let injector = Injector::new(recorder, stage.storm(), stage.nodes());
    let time = scenario.duration;
    let hurt = {
        let progress = stage.tell(TELL, time, injector.current());
        tokio::select! {
            hurt = injector.inject(cluster, schedule, time) => hurt,
            () = progress => Ok(()),
        }
    };
    // A cluster that did not heal has lost already; its clients would wait in vain.
    hurt?;
    eprintln!("chaos: 100 %  the faults are over, clients finish");
    let watching = stage.finish().await?;
    gather::nobody_online(cluster).await?;
    if let Some(presence) = presence
        && let Err(finding) = presence.judge(cluster).await
    {
        recorder.add(|history| history.findings.push(format!("P6: {finding}")));
    }
    gather::nobody_online(cluster).await?;
    let (events, logs) = gather::logs(cluster).await?;
    let watches = watching.finish().await?;
    for node in 0..cluster.size() {
        let told = cluster.get(node, "limits").await?["max_connections"].to_string();
        let what = format!("the limit of connections at node-{node}");
        let promised = limit.to_string();
        recorder.add(|history| history.remembered.push(crate::history::Remembered { what, promised, told }));
    }
    gather::same_state_everywhere(cluster).await?;
    let mut history = recorder.take();
    history.watches.extend(watches);
    history.events = events;
    history.logs = logs;
    Ok(history)
}

fn judge(arguments: &Arguments, scenario: &Scenario, history: &History) -> Result<(), String> {
    let verdicts = check::all(history);
    print!("{}", report::table(history, &verdicts));
    if let Some(path) = &arguments.out {
        std::fs::write(path, timeline::draw(history)).map_err(|error| format!("{}: {error}", path.display()))?;
        println!("chaos: the timeline is in {}", path.display());
    }
    let broken: u64 = verdicts.iter().map(|verdict| verdict.broken).sum();
    for verdict in &verdicts {
        verdict.examples.iter().for_each(|example| println!("chaos: {}: {example}", verdict.promise));
    }
    match broken {
        0 => report::enough_acknowledged(history, scenario.min_acknowledged),
        _ => Err(format!("{broken} violations, told above")),
    }
}
