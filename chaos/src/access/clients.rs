//! The load of the `access` command: anonymous and authenticated clients that connect and publish.

use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use clap::Args;
use rollcall_harness::statistics::percentile;
use tokio::task::JoinSet;

use crate::access::registry::{connect_packet, topic};
use crate::cluster::ProcessCluster;
use crate::mqtt::link::{ConnectionError, MqttConnection};
use crate::mqtt::wire::{self, InboundPacket, MqttVersion, PublishPacket};

/// The labels of the metrics of one round. CPU time is the sum over all nodes.
pub const METRIC_NAMES: [&str; 6] = [
    "connect, anonymous: CPU, µs",
    "connect, anonymous: p99, ms",
    "publish, anonymous: CPU, µs",
    "connect, logged in: CPU, µs",
    "connect, logged in: p99, ms",
    "publish, logged in: CPU, µs",
];
/// The values of one round, in the order of [`METRIC_NAMES`].
pub type RoundMetrics = [f64; METRIC_NAMES.len()];

/// How many anonymous or authenticated clients run at the same time.
const CONCURRENT_CLIENTS: u32 = 24;
/// Client numbers start here, because the policies with lower numbers are the wildcard policies.
const FIRST_CLIENT_NUMBER: u32 = 100;
/// How many messages a client sends before it waits to receive them back.
const PUBLISH_BATCH_SIZE: u32 = 50;

#[derive(Debug, Clone, Copy, Args)]
pub struct AccessLoadArgs {
    /// Connects per round, for anonymous and for authenticated clients each.
    #[arg(long, default_value_t = 9_000)]
    connects: u32,
    /// QoS 0 messages per round, for anonymous and for authenticated clients each.
    #[arg(long, default_value_t = 1_500_000)]
    publishes: u32,
}

impl AccessLoadArgs {
    /// Runs one round against `cluster`.
    ///
    /// # Errors
    /// Fails if a client is refused or loses its connection.
    pub async fn measure(&self, cluster: &ProcessCluster) -> anyhow::Result<RoundMetrics> {
        let mut metrics = Vec::new();
        for logged_in in [false, true] {
            let (cpu, latencies) = self.measure_connects(cluster, logged_in).await?;
            metrics.extend([cpu, percentile(&latencies, 0.99).unwrap_or_default().as_secs_f64() * 1e3]);
            metrics.push(self.measure_publishes(cluster, logged_in).await?);
        }
        metrics.try_into().map_err(|metrics| anyhow!("expected {} metrics, got {metrics:?}", METRIC_NAMES.len()))
    }

    /// Returns the CPU time per connect in microseconds, and the latency of each connect.
    async fn measure_connects(
        &self,
        cluster: &ProcessCluster,
        logged_in: bool,
    ) -> anyhow::Result<(f64, Vec<Duration>)> {
        let connects_per_client = self.connects / CONCURRENT_CLIENTS;
        let before = cluster.cpu_time()?;
        let latencies = run_clients(cluster, logged_in, move |number, ports| {
            measure_connect_latencies(number, ports, connects_per_client)
        })
        .await?;
        let latencies = latencies.concat();
        Ok((cpu_us_per_operation(cluster.cpu_time()? - before, latencies.len() as u32), latencies))
    }

    /// Returns the CPU time per message in microseconds.
    async fn measure_publishes(&self, cluster: &ProcessCluster, logged_in: bool) -> anyhow::Result<f64> {
        let batches = self.publishes / CONCURRENT_CLIENTS / PUBLISH_BATCH_SIZE;
        let links = run_clients(cluster, logged_in, connect_and_subscribe).await?;
        let before = cluster.cpu_time()?;
        let mut publishers = JoinSet::new();
        for (number, link) in links {
            publishers.spawn(publish_to_self(number, link, batches));
        }
        while let Some(result) = publishers.join_next().await {
            result?.context("a publisher failed")?;
        }
        Ok(cpu_us_per_operation(cluster.cpu_time()? - before, batches * PUBLISH_BATCH_SIZE * CONCURRENT_CLIENTS))
    }
}

fn cpu_us_per_operation(cpu: Duration, operations: u32) -> f64 {
    cpu.as_secs_f64() * 1e6 / f64::from(operations)
}

/// Runs all anonymous or all authenticated clients concurrently, and collects their results.
async fn run_clients<T: Send + 'static, F: Future<Output = Result<T, ConnectionError>> + Send + 'static>(
    cluster: &ProcessCluster,
    logged_in: bool,
    run_client: impl Fn(u32, Vec<u16>) -> F,
) -> anyhow::Result<Vec<T>> {
    let ports = cluster.mqtt_ports();
    let mut tasks = JoinSet::new();
    for index in 0..CONCURRENT_CLIENTS {
        tasks.spawn(run_client(FIRST_CLIENT_NUMBER + 2 * index + u32::from(!logged_in), ports.to_vec()));
    }
    let mut results = Vec::new();
    while let Some(result) = tasks.join_next().await {
        results.push(result?.context("a client failed")?);
    }
    Ok(results)
}

/// Connects to the nodes in turn and disconnects again. Returns the latency of each connect.
async fn measure_connect_latencies(number: u32, ports: Vec<u16>, times: u32) -> Result<Vec<Duration>, ConnectionError> {
    let connect = connect_packet(number);
    let mut latencies = Vec::new();
    for port in ports.iter().cycle().take(times as usize) {
        let started = Instant::now();
        let (stream, _) = MqttConnection::dial(*port).await?;
        let (mut link, _) = MqttConnection::open(stream, &connect).await?;
        latencies.push(started.elapsed());
        wire::disconnect(link.output());
        link.flush().await?;
        // Wait for the broker to close: closing first could overtake the DISCONNECT.
        while link.receive().await.is_ok() {}
    }
    Ok(latencies)
}

async fn connect_and_subscribe(number: u32, ports: Vec<u16>) -> Result<(u32, MqttConnection), ConnectionError> {
    let (stream, _) = MqttConnection::dial(ports[number as usize / 2 % ports.len()]).await?;
    let (mut link, _) = MqttConnection::open(stream, &connect_packet(number)).await?;
    wire::subscribe(link.output(), MqttVersion::V5, 1, &topic(number), 0);
    link.flush().await?;
    match link.receive().await? {
        InboundPacket::SubAck { codes } if codes == [0] => Ok((number, link)),
        other => Err(ConnectionError::unexpected(other, "a successful SUBACK")),
    }
}

/// Publishes batches to the client's own topic, and waits for each batch to come back.
async fn publish_to_self(number: u32, mut link: MqttConnection, batches: u32) -> Result<(), ConnectionError> {
    let payload = vec![b'x'; 64];
    let message =
        PublishPacket { qos: 0, duplicate: false, retain: false, packet_id: 0, topic: topic(number), payload };
    for _ in 0..batches {
        (0..PUBLISH_BATCH_SIZE).for_each(|_| wire::publish(link.output(), MqttVersion::V5, &message));
        link.flush().await?;
        for _ in 0..PUBLISH_BATCH_SIZE {
            link.receive().await?;
        }
    }
    link.disconnect().await;
    Ok(())
}
