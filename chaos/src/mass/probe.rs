//! Measures the connect latency on the surviving nodes while the `mass` command runs.

use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::load::recorded::clean_connect;
use crate::mqtt::link::{ConnectionError, MqttConnection};
use crate::mqtt::wire::{self, MqttVersion};

/// The pause between connects: short, but leaving CPU time for the cluster.
const PROBE_INTERVAL: Duration = Duration::from_millis(5);

/// Background tasks that connect and disconnect in a loop, one per node.
pub struct ConnectProbes {
    stop: watch::Sender<bool>,
    probing: JoinSet<(usize, ConnectLatencies)>,
}

/// The latency of each connect, or `None` if it failed.
pub type ConnectLatencies = Vec<Option<Duration>>;

impl ConnectProbes {
    /// Starts a probe for each (node index, MQTT port).
    pub fn start(nodes: impl Iterator<Item = (usize, u16)>) -> Self {
        let stop = watch::channel(false).0;
        let mut probing = JoinSet::new();
        for (node, port) in nodes {
            probing.spawn(probe(node, port, stop.subscribe()));
        }
        Self { stop, probing }
    }

    /// Stops the probes and returns their latencies, sorted by node.
    pub async fn finish(mut self) -> anyhow::Result<Vec<(usize, ConnectLatencies)>> {
        self.stop.send_replace(true);
        let mut all = Vec::new();
        while let Some(latencies) = self.probing.join_next().await {
            all.push(latencies?);
        }
        all.sort_by_key(|(node, _)| *node);
        Ok(all)
    }
}

async fn probe(node: usize, port: u16, stop: watch::Receiver<bool>) -> (usize, ConnectLatencies) {
    let mut latencies = Vec::new();
    while !*stop.borrow() {
        let started = Instant::now();
        let link = connect(node, port).await;
        latencies.push(link.is_ok().then(|| started.elapsed()));
        if let Ok(mut link) = link {
            wire::disconnect(link.output());
            // Wait for the broker to close: closing first could overtake the DISCONNECT.
            let _ = link.flush().await;
            while link.receive().await.is_ok() {}
        }
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
    (node, latencies)
}

async fn connect(node: usize, port: u16) -> Result<MqttConnection, ConnectionError> {
    let (stream, _) = MqttConnection::dial(port).await?;
    Ok(MqttConnection::open(stream, &clean_connect(format!("probe-{node}"), MqttVersion::V5)).await?.0)
}
