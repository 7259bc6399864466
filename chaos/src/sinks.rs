//! The `sinks` command: delivers lifecycle events to a webhook that fails in every way, while the delivering nodes are
//! killed. Every event must arrive, in order per client.

mod receiver;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::api::Method;
use crate::cluster::ProcessCluster;
use crate::gather;
use crate::load::recorded::clean_connect;
use crate::mqtt::link::{ConnectionError, MqttConnection};
use crate::mqtt::wire::{self, InboundPacket, MqttVersion};
use crate::options::ClusterArgs;
use receiver::{FaultyReceiver, ReceiverMode};

/// Makes the retries a hundred times faster than the defaults, and keeps the sink from giving up on an event.
const NODE_SETTINGS: [&str; 5] = [
    "sinks.retry_delays=100ms,300ms,600ms,3s,6s",
    "sinks.timeout=1s",
    "sinks.max_attempts=1000000",
    "events.max_stored=10000000",
    "cluster.snapshot_threshold=1GiB",
];
const CLIENT_COUNT: u64 = 48;
/// The number of filters in each SUBSCRIBE that builds up the backlog. Each filter produces one event.
const FILTERS_PER_SUBSCRIBE: u16 = 500;
/// How long the sink may take to deliver everything after the last fault.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(300);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// How long the killed leader stays down: long enough for another node to be elected.
const LEADER_DOWNTIME: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
pub struct SinksArgs {
    #[command(flatten)]
    options: ClusterArgs,
    /// Total number of connects and disconnects.
    #[arg(long, default_value_t = 50_000)]
    transitions: u64,
    /// How many times the delivering node is killed.
    #[arg(long, default_value_t = 3)]
    kills: u32,
    /// Instead of injecting faults, let this many events accumulate while the webhook is offline.
    #[arg(long, default_value_t = 0, value_name = "EVENTS")]
    backlog: u64,
    /// Random seed for the webhook's failures.
    #[arg(long)]
    seed: Option<u64>,
}

/// Runs the `sinks` command.
///
/// # Errors
/// Fails if an event is missing, or arrives before an earlier event of the same client.
pub async fn run(arguments: &SinksArgs) -> anyhow::Result<()> {
    let settings = arguments.options.settings(&NODE_SETTINGS);
    let mut cluster = ProcessCluster::start(&arguments.options.setup(&settings)).await?;
    let result = if arguments.backlog > 0 {
        run_with_backlog(&cluster, arguments.backlog).await
    } else {
        run_with_faults(&mut cluster, arguments).await
    };
    cluster.finish(result)
}

/// Creates the webhook sink, and returns the `seq` after which it starts.
async fn create_sink(cluster: &ProcessCluster, receiver: &FaultyReceiver, mode: &str) -> anyhow::Result<u64> {
    let after = cluster.api.get(0, "cluster").await?["seq"].as_u64().context("the cluster status has no seq")?;
    let url = format!("http://127.0.0.1:{}/", receiver.port());
    cluster.api.put(0, "sinks/hook", &json!({ "type": "webhook", "url": url, "mode": mode, "after": after })).await?;
    Ok(after)
}

async fn run_with_faults(cluster: &mut ProcessCluster, arguments: &SinksArgs) -> anyhow::Result<()> {
    let seed = arguments.seed.unwrap_or_else(rand::random);
    println!("sinks: seed {seed}, {} transitions, {} kills", arguments.transitions, arguments.kills);
    let mut receiver = FaultyReceiver::start(ReceiverMode::Accept).await;
    let mut rng = SmallRng::seed_from_u64(seed);
    let after = create_sink(cluster, &receiver, "structured").await?;
    let done = Arc::new(AtomicU64::new(0));
    let mut clients = JoinSet::new();
    for number in 0..CLIENT_COUNT {
        let connects_per_client = arguments.transitions / 2 / CLIENT_COUNT + 1;
        clients.spawn(connect_repeatedly(number, cluster.mqtt_ports(), connects_per_client, Arc::clone(&done)));
    }
    let started = Instant::now();
    let mut last_progress = Instant::now();
    let mut killed = 0;
    while !clients.is_empty() {
        let mode = match rng.random_range(0..9) {
            0 => ReceiverMode::Reject(500),
            1 => ReceiverMode::Reject(429),
            2 => ReceiverMode::Reject(400),
            3 => ReceiverMode::NeverRespond,
            4 => ReceiverMode::Offline,
            _ => ReceiverMode::Accept,
        };
        receiver.set_mode(mode).await;
        tokio::time::sleep(Duration::from_millis(rng.random_range(100..1_500))).await;
        let transitions_done = done.load(Ordering::Relaxed) * 2;
        if last_progress.elapsed() > PROGRESS_INTERVAL {
            eprintln!(
                "sinks: {transitions_done} of {} transitions, {} events delivered",
                arguments.transitions,
                receiver.deliveries.lock().total
            );
            last_progress = Instant::now();
        }
        if killed < arguments.kills
            && transitions_done * u64::from(arguments.kills + 1) > arguments.transitions * u64::from(killed + 1)
        {
            killed += 1;
            restart_leader(cluster).await?;
        }
        while let Some(finished) = clients.try_join_next() {
            finished?;
        }
    }
    receiver.set_mode(ReceiverMode::Accept).await;
    // Wait first, because an event that just got a 400 is not a dead letter yet.
    wait_until_zero(cluster, &["lag", "waiting"]).await?;
    let dead = fetch_dead_letters(cluster).await?;
    cluster.api.call(0, Method::POST, "sinks/hook/dead-letters/retry", None).await?;
    wait_until_zero(cluster, &["waiting", "dead_letters"]).await?;
    check_deliveries(cluster, &receiver, after, &dead, started).await
}

/// Kills the roster's leader, which delivers the events, and restarts it after another node has taken over.
async fn restart_leader(cluster: &mut ProcessCluster) -> anyhow::Result<()> {
    let Some(leader) = cluster.leader().await? else { return Ok(()) };
    eprintln!("sinks: killing node-{leader}, which delivers the events");
    cluster.kill(&[leader]).await?;
    tokio::time::sleep(LEADER_DOWNTIME).await;
    cluster.spawn(leader)?;
    cluster.wait_until_ready(leader).await
}

/// Connects and disconnects `times` times. A failed attempt is retried on the next node.
async fn connect_repeatedly(number: u64, ports: Arc<[u16]>, times: u64, done: Arc<AtomicU64>) {
    let connect = clean_connect(format!("device-{number}"), MqttVersion::V5);
    let mut ports = ports.iter().cycle().skip(number as usize);
    for _ in 0..times {
        for port in ports.by_ref() {
            let attempt = async {
                let (stream, _) = MqttConnection::dial(*port).await?;
                let (mut link, _) = MqttConnection::open(stream, &connect).await?;
                wire::disconnect(link.output());
                link.flush().await?;
                // Wait for the broker to close: closing first could overtake the DISCONNECT.
                while link.receive().await.is_ok() {}
                Ok::<(), ConnectionError>(())
            };
            if attempt.await.is_ok() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        done.fetch_add(1, Ordering::Relaxed);
    }
}

/// Returns the `seq` of the events that got a 400. When they are retried, they arrive after newer events.
async fn fetch_dead_letters(cluster: &ProcessCluster) -> anyhow::Result<Vec<u64>> {
    let mut all = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = cluster.api.get(0, &format!("sinks/hook/dead-letters?limit=1000{cursor}")).await?;
        all.extend(page["items"].as_array().into_iter().flatten().filter_map(|item| item["seq"].as_u64()));
        let Some(next) = page["next"].as_str() else { return Ok(all) };
        cursor = format!("&cursor={next}");
    }
}

/// Waits until all these `counters` in the sink's status are zero.
async fn wait_until_zero(cluster: &ProcessCluster, counters: &[&str]) -> anyhow::Result<()> {
    let started = Instant::now();
    loop {
        let sink = cluster.api.get(0, "sinks/hook").await?;
        if counters.iter().all(|counter| sink[*counter] == 0) {
            return Ok(());
        }
        if started.elapsed() > DELIVERY_TIMEOUT {
            bail!("events are still undelivered {DELIVERY_TIMEOUT:?} after the last fault: {sink}");
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

async fn check_deliveries(
    cluster: &ProcessCluster,
    receiver: &FaultyReceiver,
    after: u64,
    dead: &[u64],
    started: Instant,
) -> anyhow::Result<()> {
    let log = gather::fetch_events_after(cluster, 0, after).await?;
    let deliveries = receiver.deliveries.lock();
    let seqs = log.iter().filter_map(|event: &Value| event["seq"].as_u64());
    let missing: Vec<u64> = seqs.filter(|seq| !deliveries.seen.contains(seq)).collect();
    let late: Vec<_> = deliveries.late.iter().filter(|(_, seq)| !dead.contains(seq)).collect();
    println!(
        "{} events in {:.0} s: {} deliveries, {} of them duplicates; {} dead letters retried; {} missing, {} out of order",
        log.len(),
        started.elapsed().as_secs_f64(),
        deliveries.total,
        deliveries.total - deliveries.seen.len() as u64,
        dead.len(),
        missing.len(),
        late.len()
    );
    match (missing.first(), late.first()) {
        (None, None) => Ok(()),
        (missing, late) => Err(anyhow!("missing: {missing:?} and others; out of order: {late:?} and others")),
    }
}

/// Accumulates `events` events while the webhook is offline, then measures their delivery and the nodes' memory.
async fn run_with_backlog(cluster: &ProcessCluster, events: u64) -> anyhow::Result<()> {
    let mut receiver = FaultyReceiver::start(ReceiverMode::Offline).await;
    let after = create_sink(cluster, &receiver, "batch").await?;
    let started = Instant::now();
    let (stream, _) = MqttConnection::dial(cluster.mqtt_ports()[0]).await?;
    let opened = MqttConnection::open(stream, &clean_connect("busy".into(), MqttVersion::V5)).await;
    let (mut link, _) = opened?;
    let filters: Vec<String> = (0..FILTERS_PER_SUBSCRIBE).map(|number| format!("busy/{number}")).collect();
    for round in 0..events / u64::from(FILTERS_PER_SUBSCRIBE) {
        // Changing the QoS changes the subscriptions, so every round produces events.
        wire::subscribe_all(link.output(), MqttVersion::V5, 1, &filters, (round % 2) as u8);
        link.flush().await?;
        match link.receive().await {
            Ok(InboundPacket::SubAck { .. }) => {}
            other => bail!("{other:?} instead of the SUBACK"),
        }
        if round % 400 == 0 {
            eprintln!("sinks: {} of {events} events", round * u64::from(FILTERS_PER_SUBSCRIBE));
        }
    }
    let backlog_memory = cluster.resident_memory_mib()?;
    println!(
        "{events} events in {:.0} s while the webhook was offline; the nodes use {backlog_memory:?} MiB",
        started.elapsed().as_secs_f64()
    );
    receiver.set_mode(ReceiverMode::Accept).await;
    let started = Instant::now();
    tokio::select! {
        delivered = wait_until_zero(cluster, &["lag", "waiting", "dead_letters"]) => delivered?,
        error = print_memory_periodically(cluster) => return Err(error),
    }
    let now = cluster.resident_memory_mib()?;
    println!("delivered in {:.0} s; the nodes use {now:?} MiB now", started.elapsed().as_secs_f64());
    check_deliveries(cluster, &receiver, after, &[], started).await
}

/// Prints the memory of the nodes at regular intervals. Only returns if a node has exited.
async fn print_memory_periodically(cluster: &ProcessCluster) -> anyhow::Error {
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        match cluster.resident_memory_mib() {
            Ok(memory) => eprintln!("sinks: the nodes use {memory:?} MiB"),
            Err(error) => return error,
        }
    }
}
