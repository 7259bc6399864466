//! Simulates one seed in this process, and checks its history.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use anyhow::ensure;
use clap::ValueEnum as _;
use rollcall_chaos::cluster::{ChaosCluster, ClusterLayout};
use rollcall_chaos::history::{RunHistory, RunRecorder};
use rollcall_chaos::load::delayed::NODE_SETTING;
use rollcall_chaos::run::schedule::FaultKind;
use rollcall_chaos::{check, run};
use rollcall_simulator::network::NETWORK;
use rollcall_simulator::{clock, machines};

use crate::accidents::AccidentRun;
use crate::hosts::SimulatedHosts;
use crate::logs;
use crate::plan::SeedPlan;
use crate::procedures::{self, Procedure, ProcedureRun};
use crate::{delayed, splits};

/// Metrics that show whether the small limits have had an effect, with their names in the summary.
const REPORTED_METRICS: [(&str, &str); 2] = [
    ("rollcall_inbox_spilled_total", "messages spilled"),
    ("rollcall_publishes_held_total", "publishes held by a full queue"),
];

/// A part of the message with which a node stops because it differs. None of the usual faults may cause that.
const DIVERGENCE_MESSAGE: &str = "differs from";
const FAULTS_THAT_DAMAGE_DATA: [FaultKind; 3] = [FaultKind::FlippedBit, FaultKind::TruncatedLog, FaultKind::RolledBack];

/// The shares of lost, repeated and delayed batches, which the seeds take in turn.
const FAULTY_PROPOSAL_PERCENTS: [u32; 5] = [2, 0, 5, 1, 0];

type SimulatedCluster = ChaosCluster<SimulatedHosts>;

/// The result of a seed that has kept every promise.
#[derive(Debug, PartialEq, Eq)]
pub struct SeedSummary {
    /// A hash of the whole history, including its times.
    pub digest: u64,
    /// The number of comparisons for each promise, followed by figures about the run.
    pub counts: Vec<(String, u64)>,
}

/// Runs the simulation. A process can do that only once.
pub fn simulate(seed: u64) -> anyhow::Result<SeedSummary> {
    simulate_plan(SeedPlan::for_faults(seed))
}

/// Like [`simulate`], but each fault hits a [change of the shards](splits).
pub fn simulate_splits(seed: u64) -> anyhow::Result<SeedSummary> {
    let mut summary = simulate_plan(SeedPlan::for_splits(seed))?;
    summary.counts.extend(splits::hit_counts());
    Ok(summary)
}

fn simulate_plan(plan: SeedPlan) -> anyhow::Result<SeedSummary> {
    logs::init();
    let plan = Arc::new(plan);
    let history = run_cluster(plan.clone(), plan.layout.size, run_clients)?;
    ensure!(logs::count(DIVERGENCE_MESSAGE) == 0, "P14: a node has found that it differs from the others");
    let disk_faults = history.spans.iter().filter(|span| FAULTS_THAT_DAMAGE_DATA.contains(&span.fault));
    let damaged = disk_faults.flat_map(|span| span.nodes.iter().copied()).collect();
    logs::check_that_only_damaged_nodes_repair(&damaged, plan.layout.size)?;

    let verdicts = check::check_all(&history);
    print!("{}", run::report::render(&history, &verdicts));
    let describe = |verdict: &check::Verdict| format!("{}: {:#?}", verdict.promise, verdict.examples);
    let broken: Vec<String> = verdicts.iter().filter(|verdict| verdict.violations > 0).map(describe).collect();
    ensure!(broken.is_empty(), "{}", broken.join("\n"));
    let unchecked = plan.scenario.unchecked_promises(&verdicts);
    ensure!(unchecked.is_empty(), "nothing was compared for {}", unchecked.join(", "));

    let mut counts: Vec<_> = verdicts.iter().map(|verdict| (verdict.promise.to_owned(), verdict.checked)).collect();
    counts.push(("faults".into(), history.spans.len() as u64));
    if !plan.changes_shards {
        let link_faults = history.spans.iter().filter(|span| span.fault.is_link_fault());
        counts.push(("faults of a leader's links".into(), link_faults.count() as u64));
    }
    counts.push(("simulated seconds".into(), clock::step_time().as_secs()));
    counts.push(("snapshots installed".into(), logs::count("installed snapshot from leader")));
    let page = machines::render_all_metrics();
    counts.extend(REPORTED_METRICS.map(|(metric, name)| (name.to_owned(), sum_of_series(&page, metric))));
    let mut hasher = DefaultHasher::new();
    format!("{history:?}").hash(&mut hasher);
    Ok(SeedSummary { digest: hasher.finish(), counts })
}

/// Like [`simulate`], but with [accidents](crate::accidents) instead of the usual clients and faults.
pub fn simulate_accidents(seed: u64) -> anyhow::Result<SeedSummary> {
    logs::init();
    let run = async |_, mut cluster: SimulatedCluster| AccidentRun::execute(&mut cluster).await;
    let plan = Arc::new(SeedPlan::for_accidents(seed));
    let counts = run_cluster(plan.clone(), plan.layout.size, run)?;
    Ok(SeedSummary { digest: clock::step_time().as_millis() as u64, counts })
}

/// Like [`simulate`], but with only [delayed] messages and their own faults.
pub fn simulate_delayed(seed: u64) -> anyhow::Result<SeedSummary> {
    logs::init();
    let run = async |_, mut cluster: SimulatedCluster| delayed::execute(&mut cluster).await;
    let plan = Arc::new(SeedPlan::for_delayed(seed));
    let counts = run_cluster(plan.clone(), plan.layout.size, run)?;
    Ok(SeedSummary { digest: clock::step_time().as_millis() as u64, counts })
}

/// Like [`simulate`], but with an operator's [procedures] instead of the usual clients and faults.
pub fn simulate_procedures(seed: u64) -> anyhow::Result<SeedSummary> {
    logs::init();
    let mut plan = SeedPlan::for_accidents(seed);
    plan.layout.size = procedures::MAX_NODES;
    plan.disk_reserve_bytes = procedures::DISK_RESERVE_BYTES;
    // With few shards, none would ever leave the first node and return.
    plan.layout.settings.push(format!("cluster.shards={}", 2 + seed % 3));
    plan.layout.settings.push(NODE_SETTING.to_owned());
    let names = std::env::var("ROLLCALL_PROCEDURES").unwrap_or_default();
    let script = names.split_terminator(',').map(|name| Procedure::from_str(name, true).map_err(anyhow::Error::msg));
    let script = script.collect::<anyhow::Result<Vec<_>>>()?;
    let run = async move |_, mut cluster: SimulatedCluster| ProcedureRun::execute(&mut cluster, &script).await;
    let mut counts = run_cluster(Arc::new(plan), 0, run)?;
    counts.push(("simulated seconds".into(), clock::step_time().as_secs()));
    Ok(SeedSummary { digest: clock::step_time().as_millis() as u64, counts })
}

/// Starts the first `started_nodes` of the plan's cluster, and runs `clients` against it.
fn run_cluster<T: Send + 'static>(
    plan: Arc<SeedPlan>,
    started_nodes: usize,
    clients: impl AsyncFnOnce(Arc<SeedPlan>, SimulatedCluster) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let dir = rollcall_simulator::ram_disk_dir()?;
    let root = dir.path().to_owned();
    eprintln!("{plan}");
    NETWORK.lock().socket_buffer_bytes = Some(plan.socket_buffer_bytes);
    NETWORK.lock().faulty_proposal_percent =
        FAULTY_PROPOSAL_PERCENTS[plan.seed as usize % FAULTY_PROPOSAL_PERCENTS.len()];
    rollcall_simulator::simulate(plan.seed, async move || {
        let specs = plan.node_specs(&root);
        let layout = ClusterLayout { size: started_nodes, ..plan.layout.clone() };
        let hosts = SimulatedHosts { plan: plan.clone(), specs: specs.clone() };
        let cluster = ChaosCluster::start_on(hosts, &layout, &root, specs).await?;
        clients(plan, cluster).await
    })?
}

async fn run_clients(plan: Arc<SeedPlan>, mut cluster: SimulatedCluster) -> anyhow::Result<RunHistory> {
    let recorder = Arc::new(RunRecorder::default());
    eprintln!("the times of the history count from {:.3?} in the nodes' logs", clock::now());
    if plan.changes_shards {
        splits::start(&cluster, &recorder);
    }
    let history = run::execute(&mut cluster, &plan.scenario, plan.schedule(), plan.seed, &recorder).await?;
    if plan.changes_shards {
        splits::wait_until_complete(&cluster.api, 0, cluster.size()).await?;
    }
    Ok(history)
}

/// Adds up all series of a counter on a page of metrics.
fn sum_of_series(page: &str, metric: &str) -> u64 {
    let series = page.lines().filter(|line| line.starts_with(metric));
    series.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}
