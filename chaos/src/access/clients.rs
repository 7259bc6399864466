//! The clients whose connects and messages are measured.

use std::time::{Duration, Instant};

use clap::Args;
use tokio::task::JoinSet;

use crate::access::registry::{client, topic};
use crate::cluster::Cluster;
use crate::mqtt::link::{Link, Lost};
use crate::mqtt::wire::{self, Packet, Publish, Version};
use crate::run::percentile;

/// What is measured in one round; CPU time is that of all nodes together.
pub const FIGURES: [&str; 6] = [
    "connect, anonymous: CPU, µs",
    "connect, anonymous: p99, ms",
    "publish, anonymous: CPU, µs",
    "connect, logged in: CPU, µs",
    "connect, logged in: p99, ms",
    "publish, logged in: CPU, µs",
];
pub type Figures = [f64; FIGURES.len()];

/// Clients at once of each kind.
const CLIENTS: u32 = 24;
/// The first of them: those before are named by policies with wildcards.
const FIRST: u32 = 100;
/// Messages that a client sends before it waits for them to come back.
const BATCH: u32 = 50;

#[derive(Debug, Clone, Copy, Args)]
pub struct Load {
    /// Connects of each kind in a round.
    #[arg(long, default_value_t = 9_000)]
    connects: u32,
    /// Messages of each kind in a round, at QoS 0.
    #[arg(long, default_value_t = 1_500_000)]
    publishes: u32,
}

impl Load {
    /// # Errors
    /// A client was refused or lost.
    pub async fn measure(&self, cluster: &Cluster) -> Result<Figures, String> {
        let mut figures = Vec::new();
        for logged_in in [false, true] {
            let (cpu, took) = self.connects(cluster, logged_in).await?;
            figures.extend([cpu, percentile(&took, 0.99).unwrap_or_default().as_secs_f64() * 1e3]);
            figures.push(self.publishes(cluster, logged_in).await?);
        }
        figures.try_into().map_err(|figures| format!("{figures:?} are not {} figures", FIGURES.len()))
    }

    async fn connects(&self, cluster: &Cluster, logged_in: bool) -> Result<(f64, Vec<Duration>), String> {
        let each = self.connects / CLIENTS;
        let before = cluster.cpu()?;
        let took = together(cluster, logged_in, move |number, ports| come_and_go(number, ports, each)).await?;
        let took = took.concat();
        Ok((per_operation(cluster.cpu()? - before, took.len() as u32), took))
    }

    async fn publishes(&self, cluster: &Cluster, logged_in: bool) -> Result<f64, String> {
        let batches = self.publishes / CLIENTS / BATCH;
        let links = together(cluster, logged_in, subscriber).await?;
        let before = cluster.cpu()?;
        let mut talking = JoinSet::new();
        for (number, link) in links {
            talking.spawn(talk(number, link, batches));
        }
        while let Some(talked) = talking.join_next().await {
            talked.map_err(|error| error.to_string())?.map_err(|lost| format!("a publisher: {lost:?}"))?;
        }
        Ok(per_operation(cluster.cpu()? - before, batches * BATCH * CLIENTS))
    }
}

fn per_operation(cpu: Duration, operations: u32) -> f64 {
    cpu.as_secs_f64() * 1e6 / f64::from(operations)
}

/// What all clients of a kind come to.
async fn together<T: Send + 'static, F: Future<Output = Result<T, Lost>> + Send + 'static>(
    cluster: &Cluster,
    logged_in: bool,
    each: impl Fn(u32, Vec<u16>) -> F,
) -> Result<Vec<T>, String> {
    let ports = cluster.mqtt_ports();
    let mut working = JoinSet::new();
    for place in 0..CLIENTS {
        working.spawn(each(FIRST + 2 * place + u32::from(!logged_in), ports.to_vec()));
    }
    let mut all = Vec::new();
    while let Some(done) = working.join_next().await {
        all.push(done.map_err(|error| error.to_string())?.map_err(|lost| format!("a client: {lost:?}"))?);
    }
    Ok(all)
}

/// Node after node; how long each connect took.
async fn come_and_go(number: u32, ports: Vec<u16>, times: u32) -> Result<Vec<Duration>, Lost> {
    let connect = client(number);
    let mut took = Vec::new();
    for port in ports.iter().cycle().take(times as usize) {
        let asked = Instant::now();
        let (stream, _) = Link::dial(*port).await?;
        let (mut link, _) = Link::open(stream, &connect).await?;
        took.push(asked.elapsed());
        wire::disconnect(link.output());
        link.flush().await?;
        // Closing first could overtake the DISCONNECT.
        while link.receive().await.is_ok() {}
    }
    Ok(took)
}

async fn subscriber(number: u32, ports: Vec<u16>) -> Result<(u32, Link), Lost> {
    let (stream, _) = Link::dial(ports[number as usize / 2 % ports.len()]).await?;
    let (mut link, _) = Link::open(stream, &client(number)).await?;
    wire::subscribe(link.output(), Version::V5, 1, &topic(number), 0);
    link.flush().await?;
    match link.receive().await? {
        Packet::SubAck { codes } if codes == [0] => Ok((number, link)),
        other => Err(Lost::Malformed(format!("{other:?} instead of the SUBACK"))),
    }
}

/// Publishes to itself.
async fn talk(number: u32, mut link: Link, batches: u32) -> Result<(), Lost> {
    let payload = vec![b'x'; 64];
    let message = Publish { qos: 0, duplicate: false, retain: false, packet_id: 0, topic: topic(number), payload };
    for _ in 0..batches {
        (0..BATCH).for_each(|_| wire::publish(link.output(), Version::V5, &message));
        link.flush().await?;
        for _ in 0..BATCH {
            link.receive().await?;
        }
    }
    link.leave().await;
    Ok(())
}
