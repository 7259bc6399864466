//! The other ends of sinks, and numbered messages that show whether one was lost, repeated or overtaken.

mod kafka;
mod numbered;
mod postgres;
mod proxy;

use std::time::Duration;

use reqwest::Method;
use serde_json::Value;

use crate::cluster::TestCluster;
use crate::patience::until;
pub use kafka::Kafka;
pub use numbered::{Numbered, PUBLISHERS};
pub use postgres::Postgres;
pub use proxy::{FaultProxy, ProxyMode};

/// Longer than a sink needs to come back after an outage.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// A request about a sink. The error is what the node has answered.
pub async fn ask(cluster: &TestCluster, method: Method, path: &str, body: Value) -> Result<(), String> {
    let answer = cluster.nodes[0].api().request(method, &format!("/api/v1/sinks/{path}"), Some(&body)).await?;
    if answer.status().is_success() { Ok(()) } else { Err(answer.text().await.unwrap_or_default()) }
}

pub async fn set_sink(cluster: &TestCluster, name: &str, sink: Value) {
    ask(cluster, Method::PUT, name, sink).await.expect("the sink is entered");
}

/// Waits until the sink is as `is_wanted` says, and returns it.
pub async fn sink_when(cluster: &TestCluster, name: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
    let api = cluster.nodes[0].api();
    until(&format!("the sink {name} is as expected"), PATIENCE, || async {
        let sink = api.get(&format!("sinks/{name}")).await?;
        if is_wanted(&sink) { Ok(sink) } else { Err(sink.to_string()) }
    })
    .await
}

/// Kills the node that serves a sink, and starts it again when another one has taken over.
pub async fn kill_node_of_sink(cluster: &mut TestCluster, name: &str) {
    let dead = sink_when(cluster, name, |sink| sink["node"].is_string()).await["node"].clone();
    let index = cluster.nodes.iter().position(|node| dead == node.spec.name).expect("a node of this cluster");
    cluster.nodes[index].kill();
    let other = cluster.nodes[cluster.others(index)[0]].api();
    until("another node serves the sink", PATIENCE, || async {
        let node = other.get(&format!("sinks/{name}")).await?["node"].take();
        (node != dead).then_some(()).ok_or(node.to_string())
    })
    .await;
    cluster.nodes[index].spawn();
    cluster.ready(index).await;
}
