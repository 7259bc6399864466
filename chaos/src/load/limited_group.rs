//! Clients that compete for the few connections of a presence group with `max_connections`, for P15.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::load::LoadContext;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::mqtt::wire::MqttVersion;
use crate::presence::LIMITED_PREFIX;

const CONNECTION_MS: std::ops::Range<u64> = 200..1_500;
const TAKEOVER_PROBABILITY: f64 = 0.3;
/// How long a superseded connection is watched: longer than a fault and the fence that follows it.
const SUPERSEDED_WATCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs one member of the group until the workload stops.
pub async fn run(context: LoadContext, number: usize, mut rng: SmallRng) {
    let connect = clean_connect(format!("{LIMITED_PREFIX}{number}"), MqttVersion::V5);
    while context.is_running() {
        context.sleep_random(&mut rng, 100..800).await;
        let node = context.random_node(&mut rng);
        let Ok(mut connection) = RecordedConnection::open(&context, node, &connect).await else { continue };
        if connection.idle_for(Duration::from_millis(rng.random_range(CONNECTION_MS))).await.is_err() {
            continue;
        }
        // A takeover needs no free slot, and must not leak or free one.
        if rng.random_bool(TAKEOVER_PROBABILITY)
            && let Ok(newer) = RecordedConnection::open(&context, context.random_node(&mut rng), &connect).await
        {
            let superseded = std::mem::replace(&mut connection, newer);
            superseded.watch_after_takeover(connection.granted_at(), SUPERSEDED_WATCH_TIMEOUT).await;
        }
        if connection.ping().await.is_ok() && rng.random_bool(0.5) {
            connection.disconnect().await;
        }
    }
}
