//! Lifecycle events that are given to a webhook which fails in every way, while the nodes that give them die: each has to arrive, those
//! of a client in order.

mod receiver;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::gather;
use crate::load::visit::clean;
use crate::mqtt::link::{Link, Lost};
use crate::mqtt::wire::{self, Packet, Version};
use crate::options::Options;
use receiver::{FaultyReceiver, ReceiverMode};

/// The schedule of attempts, a hundred times as fast; and nothing is given up for being late.
const SETTINGS: [&str; 5] = [
    "sinks.retry=100ms,300ms,600ms,3s,6s",
    "sinks.timeout=1s",
    "sinks.attempts=1000000",
    "events.retention=10000000",
    "cluster.snapshot_after=1GiB",
];
const CLIENTS: u64 = 48;
/// Filters of one SUBSCRIBE, each of which is an event.
const FILTERS: u16 = 500;
/// Until nothing waits any more after the last fault.
const PATIENCE: Duration = Duration::from_secs(300);
const TELL: Duration = Duration::from_secs(5);
/// Long enough for another node to be elected.
const AWAY: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    options: Options,
    /// Connects and disconnects, together.
    #[arg(long, default_value_t = 50_000)]
    transitions: u64,
    /// How often the node that gives is killed meanwhile.
    #[arg(long, default_value_t = 3)]
    kills: u32,
    /// Instead: so many events that have gathered while nobody listened.
    #[arg(long, default_value_t = 0, value_name = "EVENTS")]
    backlog: u64,
    /// Chooses how the webhook fails.
    #[arg(long)]
    seed: Option<u64>,
}

/// # Errors
/// An event is missing, or came before an earlier one of its client.
pub async fn run(arguments: &Arguments) -> Result<(), String> {
    let settings = arguments.options.settings(&SETTINGS);
    let mut cluster = Cluster::start(&arguments.options.setup(&settings)).await?;
    let outcome = if arguments.backlog > 0 {
        catch_up(&cluster, arguments.backlog).await
    } else {
        fail(&mut cluster, arguments).await
    };
    cluster.finish(outcome)
}

async fn enter(cluster: &Cluster, receiver: &FaultyReceiver, mode: &str) -> Result<u64, String> {
    let after = cluster.get(0, "cluster").await?["seq"].as_u64().ok_or("the cluster has no position")?;
    let url = format!("http://127.0.0.1:{}/", receiver.port());
    cluster.put(0, "sinks/hook", &json!({ "type": "webhook", "url": url, "mode": mode, "after": after })).await?;
    Ok(after)
}

async fn fail(cluster: &mut Cluster, arguments: &Arguments) -> Result<(), String> {
    let seed = arguments.seed.unwrap_or_else(rand::random);
    println!("sinks: seed {seed}, {} transitions, {} kills", arguments.transitions, arguments.kills);
    let mut receiver = FaultyReceiver::start(ReceiverMode::Accept).await;
    let mut rng = SmallRng::seed_from_u64(seed);
    let after = enter(cluster, &receiver, "structured").await?;
    let done = Arc::new(AtomicU64::new(0));
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        let each = arguments.transitions / 2 / CLIENTS + 1;
        clients.spawn(come_and_go(number, cluster.mqtt_ports(), each, Arc::clone(&done)));
    }
    let began = Instant::now();
    let mut told = Instant::now();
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
        let part = done.load(Ordering::Relaxed) * 2;
        if told.elapsed() > TELL {
            eprintln!(
                "sinks: {part} of {} transitions, {} events came",
                arguments.transitions,
                receiver.deliveries.lock().total
            );
            told = Instant::now();
        }
        if killed < arguments.kills
            && part * u64::from(arguments.kills + 1) > arguments.transitions * u64::from(killed + 1)
        {
            killed += 1;
            kill_the_giver(cluster).await?;
        }
        while let Some(finished) = clients.try_join_next() {
            finished.map_err(|error| error.to_string())?;
        }
    }
    receiver.set_mode(ReceiverMode::Accept).await;
    // What was just answered 400 is not among the dead letters yet.
    until_none(cluster, &["lag", "waiting"]).await?;
    let dead = dead_letters(cluster).await?;
    cluster.post(0, "sinks/hook/dead-letters/retry").await?;
    until_none(cluster, &["waiting", "dead_letters"]).await?;
    judge(cluster, &receiver, after, &dead, began).await
}

async fn kill_the_giver(cluster: &mut Cluster) -> Result<(), String> {
    let Some(leader) = cluster.leader().await? else { return Ok(()) };
    eprintln!("sinks: node-{leader} gives, and is killed");
    cluster.kill(leader)?;
    tokio::time::sleep(AWAY).await;
    cluster.spawn(leader)?;
    cluster.ready(leader).await
}

/// Whatever is refused or lost is tried again, at the next node.
async fn come_and_go(number: u64, ports: Arc<[u16]>, times: u64, done: Arc<AtomicU64>) {
    let connect = clean(format!("device-{number}"), Version::V5);
    let mut ports = ports.iter().cycle().skip(number as usize);
    for _ in 0..times {
        for port in ports.by_ref() {
            let visit = async {
                let (stream, _) = Link::dial(*port).await?;
                let (mut link, _) = Link::open(stream, &connect).await?;
                wire::disconnect(link.output());
                link.flush().await?;
                // Closing first could overtake the DISCONNECT.
                while link.receive().await.is_ok() {}
                Ok::<(), Lost>(())
            };
            if visit.await.is_ok() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        done.fetch_add(1, Ordering::Relaxed);
    }
}

/// Those that were answered 400: they come when they are sent again, behind what came meanwhile.
async fn dead_letters(cluster: &Cluster) -> Result<Vec<u64>, String> {
    let mut all = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = cluster.get(0, &format!("sinks/hook/dead-letters?limit=1000{cursor}")).await?;
        all.extend(page["items"].as_array().into_iter().flatten().filter_map(|item| item["seq"].as_u64()));
        let Some(next) = page["next"].as_str() else { return Ok(all) };
        cursor = format!("&cursor={next}");
    }
}

/// Waits until the sink has none of these.
async fn until_none(cluster: &Cluster, figures: &[&str]) -> Result<(), String> {
    let began = Instant::now();
    loop {
        let sink = cluster.get(0, "sinks/hook").await?;
        if figures.iter().all(|what| sink[*what] == 0) {
            return Ok(());
        }
        if began.elapsed() > PATIENCE {
            return Err(format!("{PATIENCE:?} after the last fault there is still something to give: {sink}"));
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

async fn judge(
    cluster: &Cluster,
    receiver: &FaultyReceiver,
    after: u64,
    dead: &[u64],
    began: Instant,
) -> Result<(), String> {
    let log = gather::events_after(cluster, 0, after).await?;
    let deliveries = receiver.deliveries.lock();
    let seqs = log.iter().filter_map(|event: &Value| event["seq"].as_u64());
    let missing: Vec<u64> = seqs.filter(|seq| !deliveries.seen.contains(seq)).collect();
    let late: Vec<_> = deliveries.late.iter().filter(|(_, seq)| !dead.contains(seq)).collect();
    println!(
        "{} events in {:.0} s: {} came, {} of them again; {} were refused for good and sent again; {} missing, {} out of order",
        log.len(),
        began.elapsed().as_secs_f64(),
        deliveries.total,
        deliveries.total - deliveries.seen.len() as u64,
        dead.len(),
        missing.len(),
        late.len()
    );
    match (missing.first(), late.first()) {
        (None, None) => Ok(()),
        (missing, late) => Err(format!("missing: {missing:?} and others; out of order: {late:?} and others")),
    }
}

async fn catch_up(cluster: &Cluster, events: u64) -> Result<(), String> {
    let mut receiver = FaultyReceiver::start(ReceiverMode::Offline).await;
    let after = enter(cluster, &receiver, "batch").await?;
    let began = Instant::now();
    let (stream, _) = Link::dial(cluster.mqtt_ports()[0]).await.map_err(|lost| format!("{lost:?}"))?;
    let opened = Link::open(stream, &clean("busy".into(), Version::V5)).await;
    let (mut link, _) = opened.map_err(|lost| format!("{lost:?}"))?;
    let filters: Vec<String> = (0..FILTERS).map(|number| format!("busy/{number}")).collect();
    for round in 0..events / u64::from(FILTERS) {
        // Another QoS makes it another subscription, and an event.
        wire::subscribe_all(link.output(), Version::V5, 1, &filters, (round % 2) as u8);
        link.flush().await.map_err(|lost| format!("{lost:?}"))?;
        match link.receive().await {
            Ok(Packet::SubAck { .. }) => {}
            other => return Err(format!("{other:?} instead of the SUBACK")),
        }
        if round % 400 == 0 {
            eprintln!("sinks: {} of {events} events", round * u64::from(FILTERS));
        }
    }
    let gathered = cluster.memory()?;
    println!(
        "{events} events in {:.0} s while nobody listened; the nodes have {gathered:?} MiB",
        began.elapsed().as_secs_f64()
    );
    receiver.set_mode(ReceiverMode::Accept).await;
    let began = Instant::now();
    tokio::select! {
        given = until_none(cluster, &["lag", "waiting", "dead_letters"]) => given?,
        failed = watch_memory(cluster) => return Err(failed),
    }
    let now = cluster.memory()?;
    println!("given in {:.0} s; the nodes have {now:?} MiB now", began.elapsed().as_secs_f64());
    judge(cluster, &receiver, after, &[], began).await
}

async fn watch_memory(cluster: &Cluster) -> String {
    loop {
        tokio::time::sleep(TELL).await;
        match cluster.memory() {
            Ok(memory) => eprintln!("sinks: the nodes have {memory:?} MiB"),
            Err(error) => return error,
        }
    }
}
