//! Simulates devices with clean sessions, which connect to random nodes, subscribe, publish, and disconnect gracefully
//! or abruptly. In a reconnect storm, all drop their connections at the same time.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::load::LoadContext;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::MqttVersion;

/// The range of the lifetime of a short connection. Most connections are short.
const SHORT_CONNECTION_MS: std::ops::Range<u64> = 50..800;
const LONG_CONNECTION_MS: std::ops::Range<u64> = 2_000..20_000;

/// Runs one device until the workload stops.
pub async fn run(context: LoadContext, device: usize, mut rng: SmallRng) {
    let mut connection_count = 0u64;
    while context.is_running() {
        connection_count += 1;
        let storms = *context.storm_count.borrow();
        let node = context.random_node(&mut rng);
        let version = if rng.random_bool(0.7) { MqttVersion::V5 } else { MqttVersion::V311 };
        match RecordedConnection::open(&context, node, &clean_connect(format!("device-{device}"), version)).await {
            Err(_) => context.sleep_random(&mut rng, 50..250).await,
            Ok(mut connection) => {
                let result = stay_online(&mut connection, device, connection_count, &mut rng).await;
                // In a storm, connections are dropped without a DISCONNECT.
                if result.is_ok() && *context.storm_count.borrow() == storms && rng.random_bool(0.6) {
                    connection.disconnect().await;
                }
            }
        }
    }
}

async fn stay_online(
    connection: &mut RecordedConnection,
    device: usize,
    number: u64,
    rng: &mut SmallRng,
) -> Result<(), ConnectionError> {
    if rng.random_bool(0.3) {
        connection.subscribe(&format!("device/{device}/{number}"), 1).await?;
    }
    for _ in 0..rng.random_range(0..3) {
        connection.publish(&format!("telemetry/{device}"), "21.5", false).await?;
    }
    let range = if rng.random_bool(0.3) { LONG_CONNECTION_MS } else { SHORT_CONNECTION_MS };
    let hold_ms = rng.random_range(range);
    connection.idle_until_storm(Duration::from_millis(hold_ms)).await?;
    connection.ping().await
}
