//! Helpers for tests of sinks: calls of their API, Kafka and PostgreSQL servers, a faulty proxy, and numbered messages that reveal loss, duplicates
//! and reordering.

mod kafka;
mod numbered;
mod postgres;
mod proxy;

use std::time::Duration;

use reqwest::Method;
use serde_json::Value;

use crate::cluster::TestCluster;
use crate::http::{ApiError, ensure_success};
use crate::wait::until;
pub use kafka::TestKafka;
pub use numbered::{MessagesMissing, NumberedLoad, PUBLISHER_COUNT};
pub use postgres::TestPostgres;
pub use proxy::{FaultProxy, ProxyMode};

/// How long to wait for a sink or its target system: longer than a sink needs to recover from an outage.
pub const SINK_TIMEOUT: Duration = Duration::from_secs(120);

/// Sends a request to `/api/v1/sinks/{path}` on the first node. An error contains the node's response.
pub async fn call_sink_api(cluster: &TestCluster, method: Method, path: &str, body: Value) -> Result<(), ApiError> {
    let response = cluster.nodes[0].api().request(method, &format!("/api/v1/sinks/{path}"), Some(&body)).await?;
    ensure_success(response).await.map(drop)
}

/// Creates or replaces a sink. Panics if the node rejects it.
pub async fn set_sink(cluster: &TestCluster, name: &str, sink: Value) {
    call_sink_api(cluster, Method::PUT, name, sink).await.expect("failed to set the sink");
}

/// Checks the connection of a sink definition without saving it, and returns `ok` and `detail`.
pub async fn check_sink(cluster: &TestCluster, name: &str, sink: &Value) -> (bool, String) {
    let api = cluster.nodes[0].api();
    let response = api.request(Method::POST, &format!("/api/v1/sinks/{name}/check"), Some(sink)).await;
    let response = ensure_success(response.expect("HTTP request failed")).await.expect("the definition is invalid");
    let result: Value = response.json().await.expect("invalid JSON");
    (result["ok"] == true, result["detail"].as_str().expect("no detail").to_owned())
}

/// Waits until the sink's status satisfies `predicate`, and returns it.
pub async fn wait_for_sink(cluster: &TestCluster, name: &str, predicate: impl Fn(&Value) -> bool) -> Value {
    let api = cluster.nodes[0].api();
    until(&format!("the sink {name} is as expected"), SINK_TIMEOUT, || async {
        let sink = api.get(&format!("sinks/{name}")).await?;
        if predicate(&sink) { Ok(sink) } else { Err(sink.to_string()) }
    })
    .await
}

/// Kills the node that serves a sink, and starts it again when another one has taken over.
pub async fn kill_node_of_sink(cluster: &mut TestCluster, name: &str) {
    let dead = wait_for_sink(cluster, name, |sink| sink["node"].is_string()).await["node"].clone();
    let index =
        cluster.nodes.iter().position(|node| dead == node.spec.name).expect("the sink's node is not in this cluster");
    cluster.nodes[index].kill();
    let other = cluster.nodes[cluster.others(index)[0]].api();
    until("another node serves the sink", SINK_TIMEOUT, || async {
        let node = other.get(&format!("sinks/{name}")).await?["node"].take();
        (node != dead).then_some(()).ok_or(node.to_string())
    })
    .await;
    cluster.nodes[index].spawn();
    cluster.wait_until_ready(index).await;
}
