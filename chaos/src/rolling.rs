//! The `rolling` command: restarts one node after another with SIGTERM while thousands of clients are connected (P9).
//!
//! Every client must be notified and reconnect quickly, and no acknowledged message may be lost.

mod device;
mod report;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use clap::Args;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cluster::ProcessCluster;
use crate::durable::plan::StreamPlan;
use crate::durable::workload::DurableWorkload;
use crate::history::{DrainRecord, RunHistory, RunRecorder};
use crate::load::LoadContext;
use crate::options::ClusterArgs;
use crate::rolling::device::{DeviceStats, ReconnectingDevice};
use crate::run::{BASE_SETTINGS, LARGE_INBOX_SETTINGS};
use crate::{gather, sockets};

/// The number of subscribers with persistent sessions. As in other runs, half of them are offline until the end.
const SUBSCRIBER_COUNT: usize = 80;
const PUBLISHER_COUNT: u16 = 4;
const TOPICS_PER_PUBLISHER: u16 = 4;
const MAX_IN_FLIGHT: usize = 16;
/// The file descriptors that a process needs in addition to its client sockets.
const EXTRA_OPEN_FILES: u64 = 1_000;
/// How many clients make their first connect at the same time. Reconnects are not limited.
const MAX_CONCURRENT_CONNECTS: usize = 200;
/// How long all clients may take to connect, initially and after each restart.
const CONNECT_ALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause before each restart and after the last one.
const RESTART_PAUSE: Duration = Duration::from_secs(3);
const DISCONNECT_ALL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub struct RollingArgs {
    #[command(flatten)]
    options: ClusterArgs,
    /// Number of permanently connected clients. Two in five have persistent sessions, and one in five uses MQTT 3.1.1.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    connections: u32,
    /// Messages per second for persistent sessions.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Seconds within which 99 % of the clients must have reconnected.
    #[arg(long, default_value_t = 2.0)]
    max_reconnect_secs: f64,
    /// Random seed for the publishers and subscribers with persistent sessions.
    #[arg(long)]
    seed: Option<u64>,
}

/// Runs the `rolling` command.
///
/// # Errors
/// Fails if a promise is violated or the clients reconnect too slowly.
pub async fn run(arguments: &RollingArgs) -> anyhow::Result<()> {
    sockets::raise_open_file_limit(u64::from(arguments.connections) + EXTRA_OPEN_FILES)?;
    let settings = arguments.options.settings(&[&BASE_SETTINGS[..], &LARGE_INBOX_SETTINGS].concat());
    let mut cluster = ProcessCluster::start(&arguments.options.setup(&settings)).await?;
    let result = match execute(&mut cluster, arguments).await {
        Ok((history, reconnect_times)) => {
            report::check_and_print(&history, &reconnect_times, arguments.max_reconnect_secs)
        }
        Err(error) => Err(error),
    };
    cluster.finish(result)
}

/// Runs the clients and the restarts. Returns the history and the time that each reconnect took.
async fn execute(cluster: &mut ProcessCluster, arguments: &RollingArgs) -> anyhow::Result<(RunHistory, Vec<Duration>)> {
    let seed = arguments.seed.unwrap_or_else(rand::random);
    println!("rolling: seed {seed}, {} nodes, {} clients", cluster.size(), arguments.connections);
    let recorder = Arc::new(RunRecorder::default());
    recorder.update(|history| history.connection_limit = u64::MAX);
    let stop = watch::channel(false).0;
    let storm = watch::channel(0).0;
    let context = LoadContext {
        mqtt_ports: cluster.mqtt_ports(),
        api: cluster.api.clone(),
        load_divisor: 1,
        active_nodes: Arc::new(AtomicUsize::new(cluster.size())),
        permanent_nodes: cluster.size(),
        recorder: Arc::clone(&recorder),
        stop: stop.subscribe(),
        storm_count: storm.subscribe(),
    };
    let stats = Arc::new(DeviceStats::new(MAX_CONCURRENT_CONNECTS));
    let mut devices = JoinSet::new();
    for number in 0..arguments.connections as usize {
        devices.spawn(ReconnectingDevice::new(number, &context, &stats).run());
    }
    let started = Instant::now();
    wait_until_all_connected(&stats, arguments).await?;
    eprintln!("rolling: {} clients are connected after {:.1?}", arguments.connections, started.elapsed());
    let mut rng = SmallRng::seed_from_u64(seed);
    let plan = StreamPlan {
        root: "queues".into(),
        publishers: PUBLISHER_COUNT,
        topics: TOPICS_PER_PUBLISHER,
        subscribers: SUBSCRIBER_COUNT,
    };
    let mut workload = DurableWorkload::new(plan, Arc::clone(&context.mqtt_ports), &mut rng);
    workload.subscribe_all().await?;
    workload.start(f64::from(arguments.rate), MAX_IN_FLIGHT, &mut rng);
    restart_all_nodes(cluster, arguments, &recorder, &stats).await?;
    workload.finish(&recorder).await?;
    stop.send_replace(true);
    let leaving = async { while devices.join_next().await.is_some() {} };
    tokio::time::timeout(DISCONNECT_ALL_TIMEOUT, leaving)
        .await
        .with_context(|| format!("the clients did not disconnect within {DISCONNECT_ALL_TIMEOUT:?}"))?;
    gather::wait_until_nobody_online(cluster).await?;
    let mut logs = gather::EventLogs::new(cluster.size());
    logs.catch_up(cluster).await?;
    gather::wait_for_identical_replicas(cluster).await?;
    let mut history = recorder.take();
    history.events = logs.events;
    history.logs = logs.digests;
    Ok((history, stats.reconnect_times()))
}

async fn restart_all_nodes(
    cluster: &mut ProcessCluster,
    arguments: &RollingArgs,
    recorder: &RunRecorder,
    stats: &DeviceStats,
) -> anyhow::Result<()> {
    for node in 0..cluster.size() {
        tokio::time::sleep(RESTART_PAUSE).await;
        let started_at = recorder.now();
        cluster.drain(node).await?;
        let drained = DrainRecord { node, started_at, exited_at: recorder.now() };
        let drain_time = drained.exited_at - drained.started_at;
        recorder.update(|history| history.drains.push(drained));
        cluster.spawn(node)?;
        cluster.wait_until_all_ready().await?;
        wait_until_all_connected(stats, arguments).await?;
        eprintln!(
            "rolling: node-{node} drained in {drain_time:.1?}, all are connected {:.1?} later",
            recorder.now() - started_at - drain_time
        );
    }
    tokio::time::sleep(RESTART_PAUSE).await;
    Ok(())
}

async fn wait_until_all_connected(stats: &DeviceStats, arguments: &RollingArgs) -> anyhow::Result<()> {
    let started = Instant::now();
    let total = arguments.connections as usize;
    while stats.connected.load(Ordering::Relaxed) < total {
        if started.elapsed() > CONNECT_ALL_TIMEOUT {
            let connected = stats.connected.load(Ordering::Relaxed);
            bail!("only {connected} of {total} clients connected within {CONNECT_ALL_TIMEOUT:?}");
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}
