//! The `mass` command: kills thousands of clients at the same time, with and without their node.
//!
//! The surviving nodes must log each disconnect exactly once and in the same order. Only Raft groups that the dead node
//! led may hold an election, and connects on other nodes must not be delayed.

mod check;
pub mod clients;
mod probe;

use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use clap::{Args, ValueEnum};
use rollcall_harness::statistics::percentile;

use crate::check::fail_on_violations;
use crate::cluster::ProcessCluster;
use crate::gather;
use crate::mass::check::{
    ElectionSummary, EventSummary, GroupLeaders, check_disconnect_events, parse_group_leaders, summarize_elections,
};
use crate::mass::clients::ClientProcesses;
use crate::mass::probe::ConnectProbes;
use crate::options::ClusterArgs;
use crate::run::format_percentiles;
use crate::sockets;

/// Node settings that keep the event log from being trimmed during the run.
const NODE_SETTINGS: [&str; 1] = ["events.max_stored=100000000"];
/// The file descriptors that a node needs in addition to its client sockets.
const EXTRA_OPEN_FILES: u64 = 1_000;
/// How long the probes run before the crash and after its last event.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
/// How long all disconnects may take to be logged: longer than declaring a node dead and reaping its sessions.
const DISCONNECT_EVENTS_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PAGE_SIZE: usize = 1_000;

/// What is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum CrashScope {
    /// Only the clients.
    Clients,
    /// The clients and their node.
    Node,
}

impl CrashScope {
    /// Returns the reason that the disconnect events must give.
    fn disconnect_reason(self) -> &'static str {
        match self {
            Self::Clients => "tcp_closed",
            Self::Node => "server_internal_error",
        }
    }
}

#[derive(Debug, Args)]
pub struct MassArgs {
    #[command(flatten)]
    options: ClusterArgs,
    /// Number of clients to kill.
    #[arg(long, default_value_t = 18_000, value_parser = clap::value_parser!(u32).range(1..=200_000))]
    connections: u32,
    /// Number of processes that run these clients.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=50))]
    processes: u8,
    /// The scenarios to run, in order.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [CrashScope::Clients, CrashScope::Node])]
    deaths: Vec<CrashScope>,
    /// Maximum latency of a connect on another node meanwhile, in milliseconds.
    #[arg(long, default_value_t = 200)]
    max_connect_ms: u64,
}

/// Runs the `mass` command.
///
/// # Errors
/// Fails if an event is wrong or missing, a group holds an unnecessary election, or a connect is too slow.
pub async fn run(arguments: &MassArgs) -> anyhow::Result<()> {
    sockets::raise_open_file_limit(u64::from(arguments.connections) + EXTRA_OPEN_FILES)?;
    let settings = arguments.options.settings(&NODE_SETTINGS);
    let mut cluster = ProcessCluster::start(&arguments.options.setup(&settings)).await?;
    let mut violations = Vec::new();
    for &scope in &arguments.deaths {
        match crash_and_check(&mut cluster, arguments, scope).await {
            Ok(found) => violations.extend(found),
            Err(error) => violations.push(format!("{error:#}")),
        }
    }
    cluster.finish(fail_on_violations(&violations))
}

/// Connects the clients to one follower, kills them, and returns the violations.
async fn crash_and_check(
    cluster: &mut ProcessCluster,
    arguments: &MassArgs,
    scope: CrashScope,
) -> anyhow::Result<Vec<String>> {
    cluster.wait_until_all_ready().await?;
    let victim = find_follower(cluster).await?;
    let others: Vec<usize> = (0..cluster.size()).filter(|&node| node != victim).collect();
    let prefix = format!("{}-", scope.disconnect_reason());
    let witness = others[0];
    let started = Instant::now();
    let ports = cluster.mqtt_ports();
    let mut clients =
        ClientProcesses::start(ports[victim], arguments.connections, arguments.processes, &prefix).await?;
    println!(
        "\nmass: {} clients are connected to node-{victim} after {:.1?}",
        arguments.connections,
        started.elapsed()
    );
    let probes = ConnectProbes::start(others.iter().map(|&node| (node, ports[node])));
    tokio::time::sleep(QUIET_PERIOD).await;
    let view = cluster.api.get(witness, "cluster").await?;
    let before = parse_group_leaders(&view);
    let after = view["seq"].as_u64().context("the cluster status has no seq")?;
    let crashed_at = Instant::now();
    // Kill the node first, so that it sees no client disconnect.
    if scope == CrashScope::Node {
        cluster.kill(&[victim]).await?;
    }
    clients.kill()?;
    println!("mass: killed {}", if scope == CrashScope::Node { "node and clients" } else { "the clients" });
    let observed =
        wait_for_disconnect_events(cluster, witness, &prefix, after, crashed_at, arguments.connections as usize)
            .await?;
    tokio::time::sleep(QUIET_PERIOD).await;
    let probe_results = probes.finish().await?;
    let reporting_nodes = if scope == CrashScope::Node { others.clone() } else { vec![victim] };
    let addresses: Vec<String> = reporting_nodes.iter().map(|&node| format!("127.0.0.1:{}", ports[node])).collect();
    let mut violations = check_disconnect_events(
        &observed.events,
        &prefix,
        arguments.connections,
        scope.disconnect_reason(),
        &addresses,
    );
    violations.extend(compare_logs(cluster, &others, after, &observed.events).await?);
    print_event_delays(scope, &observed);
    violations.extend(check_elections(cluster, witness, &before, victim).await?);
    for (node, latencies) in &probe_results {
        violations.extend(check_probe_latency(*node, latencies, Duration::from_millis(arguments.max_connect_ms)));
    }
    if scope == CrashScope::Node {
        cluster.spawn(victim)?;
    }
    Ok(violations)
}

/// Returns a node that does not lead the roster.
async fn find_follower(cluster: &ProcessCluster) -> anyhow::Result<usize> {
    let leader = cluster.leader().await?.context("the roster has no leader")?;
    (0..cluster.size()).rev().find(|node| *node != leader).context("there is no follower")
}

/// The events after a crash, with the delays of the first and the last disconnect.
struct ObservedDisconnects {
    events: Vec<EventSummary>,
    first: Duration,
    last: Duration,
}

/// Reads the event log until it has `count` disconnects of the killed clients. The delays are measured from
/// `crashed_at`, as this reader observes them.
async fn wait_for_disconnect_events(
    cluster: &ProcessCluster,
    witness: usize,
    prefix: &str,
    mut after: u64,
    crashed_at: Instant,
    count: usize,
) -> anyhow::Result<ObservedDisconnects> {
    let mut events = Vec::new();
    let mut seen = 0;
    let mut first = None;
    while crashed_at.elapsed() < DISCONNECT_EVENTS_TIMEOUT {
        let page = cluster.api.get(witness, &format!("events?after={after}&limit={PAGE_SIZE}")).await?;
        let items = page["items"].as_array().with_context(|| format!("no items in {page}"))?;
        let now = crashed_at.elapsed();
        for item in items {
            let event = EventSummary::from_json(item)?;
            after = event.seq;
            if event.disconnected && event.client.starts_with(prefix) {
                seen += 1;
                first.get_or_insert(now);
            }
            events.push(event);
        }
        if seen >= count {
            return Ok(ObservedDisconnects { events, first: first.unwrap_or(now), last: now });
        }
        if items.len() < PAGE_SIZE {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Err(anyhow!("{seen} of {count} disconnects were logged {DISCONNECT_EVENTS_TIMEOUT:?} after the crash"))
}

/// Checks that the other surviving nodes report the same events, and describes the first difference.
async fn compare_logs(
    cluster: &ProcessCluster,
    others: &[usize],
    after: u64,
    events: &[EventSummary],
) -> anyhow::Result<Option<String>> {
    let mut differs = None;
    for &node in &others[1..] {
        let fetched = gather::fetch_events_after(cluster, node, after).await?;
        if fetched.len() < events.len() {
            return Ok(Some(format!("node-{node} reports {} of {} events", fetched.len(), events.len())));
        }
        for (item, expected) in fetched.iter().zip(events) {
            let event = EventSummary::from_json(item)?;
            if event != *expected {
                differs.get_or_insert_with(|| format!("node-{node} reports {event:?}, not {expected:?}"));
            }
        }
    }
    Ok(differs)
}

fn print_event_delays(scope: CrashScope, observed: &ObservedDisconnects) {
    let first = observed.first.as_secs_f64();
    let last = observed.last.as_secs_f64();
    println!(
        "disconnects logged as {}: the first {first:.2} s after the crash, the last {last:.2} s after it",
        scope.disconnect_reason()
    );
}

async fn check_elections(
    cluster: &ProcessCluster,
    witness: usize,
    before: &GroupLeaders,
    victim: usize,
) -> anyhow::Result<Vec<String>> {
    let now = parse_group_leaders(&cluster.api.get(witness, "cluster").await?);
    let ElectionSummary { orphaned, unnecessary } = summarize_elections(before, &now, &format!("node-{victim}"));
    println!(
        "groups: {}, of which {orphaned} were led by node-{victim}; elections of others: {}",
        now.len(),
        unnecessary.len()
    );
    Ok(unnecessary)
}

fn check_probe_latency(node: usize, latencies: &[Option<Duration>], max_latency: Duration) -> Option<String> {
    let successful: Vec<Duration> = latencies.iter().flatten().copied().collect();
    let failed = latencies.len() - successful.len();
    let count = latencies.len();
    let [p50, p99, max] = format_percentiles(&successful);
    println!("connects at node-{node}: {count}, p50 {p50}, p99 {p99}, longest {max}, {failed} failed");
    let late = percentile(&successful, 1.0).is_none_or(|max| max > max_latency);
    (failed > 0 || late)
        .then(|| format!("a connect at node-{node} took {max} ({failed} failed), {max_latency:?} are allowed"))
}
