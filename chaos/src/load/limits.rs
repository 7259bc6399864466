//! For P11: an operator at each node who changes the limit of connections for each node, to values that are never reached. What was
//! answered with an error must not come into force, unless the answer says that it is not decided yet.

use std::time::Duration;

use rand::rngs::SmallRng;
use reqwest::Client;
use serde_json::{Value, json};

use crate::history::RejectedLimitChange;
use crate::load::LoadContext;

/// Longer than a node tries to decide.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Far above what any node ever holds; each node's operator counts from another one of them.
const UNREACHABLE_LIMIT: u64 = 1_000_000;
/// Milliseconds that an operator waits after a refusal: longer than most cuts go on.
const PAUSE_AFTER_REJECTION_MS: std::ops::Range<u64> = 8_000..12_000;
/// In an answer that leaves open what becomes of the change.
const UNDECIDED_MARKER: &str = "undecided";

pub async fn run_writer(context: LoadContext, node: usize, mut rng: SmallRng) {
    let Ok(http) = Client::builder().timeout(REQUEST_TIMEOUT).build() else { return };
    let connections = context.recorder.read(|history| history.connection_limit);
    let mut limit = UNREACHABLE_LIMIT * (node as u64 + 1);
    while context.is_running() {
        limit += 1;
        let body = json!({ "max_connections": connections, "max_connections_per_node": limit });
        let response = http.put(limits_url(&context, node)).json(&body).send().await;
        // Without an answer nobody knows.
        if let Ok(response) = response
            && !response.status().is_success()
            && response.text().await.is_ok_and(|text| !text.contains(UNDECIDED_MARKER))
        {
            let rejection = RejectedLimitChange { node, responded_at: context.recorder.now(), limit };
            context.recorder.update(|history| history.rejected_limit_changes.push(rejection));
            // Its next change would hide at once what becomes of this one.
            context.sleep_random(&mut rng, PAUSE_AFTER_REJECTION_MS).await;
        }
        context.sleep_random(&mut rng, 300..1_500).await;
    }
}

/// Writes down which limits are in force at that node.
pub async fn run_observer(context: LoadContext, node: usize, mut rng: SmallRng) {
    let Ok(http) = Client::builder().timeout(REQUEST_TIMEOUT).build() else { return };
    while context.is_running() {
        if let Some(limit) = fetch_node_limit(&http, &limits_url(&context, node)).await {
            let now = context.recorder.now();
            context.recorder.update(|history| {
                history.limits_seen.entry(limit).or_insert((now, node));
            });
        }
        context.sleep_random(&mut rng, 50..150).await;
    }
}

async fn fetch_node_limit(http: &Client, url: &str) -> Option<u64> {
    let response = http.get(url).send().await.ok()?.error_for_status().ok()?;
    response.json::<Value>().await.ok()?["max_connections_per_node"].as_u64()
}

fn limits_url(context: &LoadContext, node: usize) -> String {
    format!("http://127.0.0.1:{}/api/v1/limits", context.http_ports[node])
}
