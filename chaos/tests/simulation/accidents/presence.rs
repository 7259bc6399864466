//! Keeps one client connected to each node until the accidents, and compares its socket with its presence history.

use std::time::Duration;

use anyhow::ensure;
use rollcall_chaos::api::AdminApi;
use rollcall_chaos::mqtt::link::MqttConnection;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::clients::connect_packet;

/// How much longer than its socket a connection may be in the history.
const MAX_EXCESS: Duration = Duration::from_secs(2);

/// Each task returns for how long its socket was open.
pub struct WatchedSockets(Vec<JoinHandle<Duration>>);

impl WatchedSockets {
    pub async fn connect(ports: &[u16]) -> anyhow::Result<Self> {
        let mut tasks = Vec::new();
        for (node, port) in ports.iter().enumerate() {
            let requested_at = Instant::now();
            let mut connection =
                MqttConnection::connect(*port, &connect_packet(format!("watched-{node}"), false)).await?;
            tasks.push(tokio::spawn(async move {
                while connection.receive().await.is_ok() {}
                requested_at.elapsed()
            }));
        }
        Ok(WatchedSockets(tasks))
    }

    /// Checks the ended connections on each node that knows them. Returns how many were compared.
    pub async fn compare_with_history(self, api: &AdminApi, nodes: &[usize]) -> anyhow::Result<u64> {
        let mut compared = 0;
        for (number, task) in self.0.into_iter().enumerate().filter(|(_, task)| task.is_finished()) {
            let open_for = task.await?;
            for node in nodes {
                let Ok(history) = api.get(*node, &format!("presence/watched-{number}/history")).await else { continue };
                let interval = &history["intervals"][0];
                let Some((start_ms, end_ms)) =
                    interval["connected_at"].as_u64().zip(interval["disconnected_at"].as_u64())
                else {
                    continue;
                };
                let is_right = Duration::from_millis(end_ms.saturating_sub(start_ms)) <= open_for + MAX_EXCESS;
                ensure!(is_right, "P15: a socket was open for {open_for:?}, but node-{node} has {interval}");
                compared += 1;
            }
        }
        Ok(compared)
    }
}
