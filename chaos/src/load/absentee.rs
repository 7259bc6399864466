//! Clients that stay offline for less than their grace, for about that long, or for longer, for P15.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::load::LoadContext;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::mqtt::wire::{ConnectPacket, MqttVersion};
use crate::presence::{ABSENTEE_PREFIX, DEFAULT_GRACE, LONG_GRACE, LONG_GRACE_PREFIX, SHORT_GRACE};

/// Client id prefixes, with the grace that applies to each.
const GRACE_BY_PREFIX: [(&str, Duration); 3] =
    [("ungrouped-", DEFAULT_GRACE), (ABSENTEE_PREFIX, SHORT_GRACE), (LONG_GRACE_PREFIX, LONG_GRACE)];
/// Sessions end with the connection, during the grace, or after it. None of that may affect the settled events.
const SESSION_EXPIRY_SECS: [u32; 3] = [0, 1, 30];
const CONNECTION_MS: std::ops::Range<u64> = 50..1_500;

/// Runs one client until the workload stops.
pub async fn run(context: LoadContext, number: usize, mut rng: SmallRng) {
    let (prefix, grace) = GRACE_BY_PREFIX[number % GRACE_BY_PREFIX.len()];
    let grace_ms = grace.as_millis() as u64;
    while context.is_running() {
        let connect = ConnectPacket {
            session_expiry_secs: SESSION_EXPIRY_SECS[rng.random_range(0..SESSION_EXPIRY_SECS.len())],
            ..clean_connect(format!("{prefix}{number}"), MqttVersion::V5)
        };
        let node = context.random_node(&mut rng);
        let Ok(mut connection) = RecordedConnection::open(&context, node, &connect).await else {
            context.sleep_random(&mut rng, 50..250).await;
            continue;
        };
        let online_time = Duration::from_millis(rng.random_range(CONNECTION_MS));
        let is_open = connection.idle_for(online_time).await.is_ok() && connection.ping().await.is_ok();
        if is_open && rng.random_bool(0.5) {
            connection.disconnect().await;
        } else {
            connection.abort();
        }
        let offline_ms = match rng.random_range(0..3) {
            0 => 0..grace_ms - 1_000,
            // The return races with the leader's periodic check.
            1 => grace_ms - 100..grace_ms + 300,
            _ => grace_ms + 1_000..grace_ms + 4_000,
        };
        context.sleep_random(&mut rng, offline_ms).await;
    }
}
