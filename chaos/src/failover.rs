//! The `failover` command: repeatedly measures how soon a client can connect to another node after the leader is
//! killed, and how soon a partitioned node serves again.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::net::LinkCondition;
use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use rollcall_harness::statistics::percentile;

use crate::cluster::{ClusterLayout, ClusterSetup, DiskMode, ProcessCluster};
use crate::load::recorded::clean_connect;
use crate::mqtt::link::MqttConnection;
use crate::mqtt::wire::MqttVersion;
use crate::run::format_percentiles;

/// The delay before a refused client tries again.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// How long the leader stays partitioned: long enough to be declared down.
const PARTITION_DURATION: Duration = Duration::from_secs(12);
/// The run fails if no node accepts the client within this time.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub struct FailoverArgs {
    /// The broker binary.
    #[arg(long, env = "ROLLCALL_BIN", default_value = "target/debug/rollcall")]
    rollcall: PathBuf,
    /// How many times the leader is killed.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..))]
    times: u16,
    /// How many times the leader is partitioned until it is declared down.
    #[arg(long, default_value_t = 5)]
    partitions: u16,
    /// Seconds within which 99 % of the clients must have reconnected.
    #[arg(long, default_value_t = 2.0)]
    max_reconnect_secs: f64,
}

/// Runs the `failover` command.
///
/// # Errors
/// Fails if the cluster recovers too slowly or not at all.
pub async fn run(arguments: &FailoverArgs) -> anyhow::Result<()> {
    let setup = ClusterSetup {
        rollcall: &arguments.rollcall,
        layout: ClusterLayout { size: 3, ..ClusterLayout::default() },
        disks: DiskMode::Reliable,
        disk_mib: None,
        net: true,
        is_cloud: false,
        keep_dirs: false,
    };
    let mut cluster = ProcessCluster::start(&setup).await?;
    let result = measure(&mut cluster, arguments).await;
    cluster.finish(result)
}

async fn measure(cluster: &mut ProcessCluster, arguments: &FailoverArgs) -> anyhow::Result<()> {
    let mut reconnect_times = Vec::new();
    for round in 0..arguments.times {
        reconnect_times.push(kill_leader(cluster, round).await?);
        eprintln!("failover: {} of {}: {:.2?}", round + 1, arguments.times, reconnect_times[usize::from(round)]);
    }
    let mut recovery_times = Vec::new();
    for round in 0..arguments.partitions {
        recovery_times.push(partition_leader(cluster).await?);
        eprintln!(
            "failover: partition {} of {}: {:.2?}",
            round + 1,
            arguments.partitions,
            recovery_times[usize::from(round)]
        );
    }
    print_percentiles("reconnect to another node after the leader is killed", &reconnect_times);
    print_percentiles("readiness after a partition heals", &recovery_times);
    match percentile(&reconnect_times, 0.99) {
        Some(p99) if p99.as_secs_f64() > arguments.max_reconnect_secs => {
            Err(anyhow!("99 % of the clients must reconnect within {} s", arguments.max_reconnect_secs))
        }
        Some(_) | None => Ok(()),
    }
}

fn print_percentiles(label: &str, values: &[Duration]) {
    let [p50, p99, max] = format_percentiles(values);
    println!("{label}, {} times: p50 {p50}, p99 {p99}, longest {max}", values.len());
}

async fn require_leader(cluster: &ProcessCluster) -> anyhow::Result<usize> {
    cluster.leader().await?.context("the cluster has no leader")
}

/// Kills the leader, and returns how long one of its clients needs to connect to another node.
async fn kill_leader(cluster: &mut ProcessCluster, round: u16) -> anyhow::Result<Duration> {
    let victim = require_leader(cluster).await?;
    let ports = cluster.mqtt_ports();
    let connect = clean_connect(format!("device-{round}"), MqttVersion::V5);
    let client = MqttConnection::connect(ports[victim], &connect).await.context("failed to connect to the leader")?;
    let others: Vec<u16> = (0..cluster.size()).filter(|node| *node != victim).map(|node| ports[node]).collect();
    cluster.kill(&[victim]).await?;
    let killed_at = Instant::now();
    drop(client);
    let mut attempt = usize::from(round);
    let reconnected = loop {
        match MqttConnection::connect(others[attempt % others.len()], &connect).await {
            Ok(client) => break client,
            Err(error) if killed_at.elapsed() > FAILOVER_TIMEOUT => {
                bail!("no node accepts the client: {error}");
            }
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
        attempt += 1;
    };
    let elapsed = killed_at.elapsed();
    reconnected.disconnect().await;
    cluster.spawn(victim)?;
    cluster.wait_until_all_ready().await?;
    Ok(elapsed)
}

/// Partitions the leader, and returns how long all nodes need to be ready after the partition heals.
async fn partition_leader(cluster: &mut ProcessCluster) -> anyhow::Result<Duration> {
    let victim = require_leader(cluster).await?;
    cluster.set_all_links_of(victim, LinkCondition::CUT)?;
    tokio::time::sleep(PARTITION_DURATION).await;
    cluster.heal_network()?;
    let healed_at = Instant::now();
    cluster.wait_until_all_ready().await?;
    Ok(healed_at.elapsed())
}
