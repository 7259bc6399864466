//! Changes the per-node connection limit through every node, for P11.
//!
//! The values are never reached. A rejected change must not take effect, unless the response says that it is undecided.

use rand::rngs::SmallRng;
use serde_json::json;

use crate::api::Method;
use crate::history::RejectedLimitChange;
use crate::load::LoadContext;

/// A connection limit far above any real number of connections. Each node's writer counts up from a different multiple
/// of it.
const UNREACHABLE_LIMIT: u64 = 1_000_000;
/// The range of a writer's pause after a rejected change: longer than most partitions last.
const PAUSE_AFTER_REJECTION_MS: std::ops::Range<u64> = 8_000..12_000;
/// Appears in an error response if the change may still take effect.
const UNDECIDED_MARKER: &str = "undecided";

/// Sets new limits through `node` and records the rejections, until the workload stops.
pub async fn run_writer(context: LoadContext, node: usize, mut rng: SmallRng) {
    let connections = context.recorder.read(|history| history.connection_limit);
    let mut limit = UNREACHABLE_LIMIT * (node as u64 + 1);
    while context.is_running() {
        limit += 1;
        let body = json!({ "max_connections": connections, "max_connections_per_node": limit });
        let response = context.api.send(node, Method::PUT, "limits", Some(&body)).await;
        // Without a response, the outcome is unknown.
        if let Ok((status, text)) = response
            && !status.is_success()
            && !text.contains(UNDECIDED_MARKER)
        {
            let rejection = RejectedLimitChange { node, responded_at: context.recorder.now(), limit };
            context.recorder.update(|history| history.rejected_limit_changes.push(rejection));
            // The next change would immediately hide whether this one takes effect.
            context.sleep_random(&mut rng, PAUSE_AFTER_REJECTION_MS).await;
        }
        context.sleep_random(&mut rng, 300..1_500).await;
    }
}

/// Records which limits are in force on `node`, until the workload stops.
pub async fn run_observer(context: LoadContext, node: usize, mut rng: SmallRng) {
    while context.is_running() {
        let limits = context.api.get(node, "limits").await.unwrap_or_default();
        if let Some(limit) = limits["max_connections_per_node"].as_u64() {
            let now = context.recorder.now();
            context.recorder.update(|history| {
                history.limits_seen.entry(limit).or_insert((now, node));
            });
        }
        context.sleep_random(&mut rng, 50..150).await;
        context.pause_between_rounds(&mut rng).await;
    }
}
