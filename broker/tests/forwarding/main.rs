//! Forwarding messages to and from Kafka, PostgreSQL and other brokers, while nodes and servers fail.
//! Logins against databases are here too, because they need such servers.
//!
//! `cargo xtask` also runs long forms of these tests, which it selects with environment variables.

#![allow(clippy::disallowed_methods, reason = "tests run outside the node")]

mod bridges;
mod bridges_outages;
mod control;
mod database_logins;
mod faults;
mod kafka;
mod kafka_faults;
mod manual;
mod outbound;
mod postgres;
mod postgres_faults;
mod rotation;

use std::path::Path;

use reqwest::Method;
use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::forwarding::call_sink_api;
use serde_json::{Value, json};

/// Returns the number in the environment variable, or the `default` of the short form.
fn env_or(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |value| value.parse().expect("expected a number"))
}

fn read_or_empty(file: impl AsRef<Path>) -> String {
    std::fs::read_to_string(file).unwrap_or_default()
}

/// Merges two JSON objects. Fields of `overrides` replace those of `base`.
fn merge_json(base: &Value, overrides: Value) -> Value {
    [base, &overrides]
        .into_iter()
        .flat_map(|fields| fields.as_object().expect("expected a JSON object").clone())
        .collect()
}

/// Makes the sink `name` deliver a test message to its destination, and returns the API's error if that fails.
async fn request_test_delivery(cluster: &TestCluster, name: &str) -> Result<(), rollcall_testkit::http::ApiError> {
    call_sink_api(cluster, Method::POST, &format!("{name}/test"), json!({})).await
}

/// Runs `rollcall ctl sinks`, and returns what it prints.
async fn ctl_sinks(cluster: &TestCluster, arguments: &[&str], input: &str) -> String {
    let output = cluster.ctl(0, &[&["sinks"], arguments].concat(), input).await;
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Publishes the messages at QoS 1, as the client `pump`.
async fn publish(cluster: &TestCluster, messages: &[(&str, &[u8])]) {
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump")).await;
    for (topic, payload) in messages {
        client.publish(topic, payload, QoS::AtLeastOnce).await;
    }
    client.disconnect().await;
}
