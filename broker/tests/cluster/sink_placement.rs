//! Sinks are spread over the nodes, and move when a node drains or fails.

use std::collections::{BTreeMap, BTreeSet};

use axum::http::StatusCode;
use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::forwarding::{SINK_TIMEOUT, set_sink, wait_for_sink};
use rollcall_testkit::receiver::WebhookReceiver;
use rollcall_testkit::wait::until;
use serde_json::json;

const SINK_NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// Waits until the API shows these `(node, sink count)` pairs. Then publishes a message, and checks which nodes write
/// it to their files.
async fn expect_sinks_per_node(cluster: &TestCluster, round: &str, expected: &[(usize, usize)]) {
    let expected: BTreeMap<_, _> =
        expected.iter().map(|(node, load)| (cluster.nodes[*node].spec.name.clone(), *load)).collect();
    until("the sinks are spread evenly", SINK_TIMEOUT, || async {
        let mut loads = BTreeMap::new();
        for sink in cluster.nodes[0].api().get("sinks").await?["items"].as_array().into_iter().flatten() {
            *loads.entry(sink["node"].as_str().unwrap_or_default().to_owned()).or_insert(0) += 1;
        }
        (loads == expected).then_some(()).ok_or(format!("{loads:?}"))
    })
    .await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump")).await;
    client.publish("m", round.as_bytes(), QoS::AtLeastOnce).await;
    until("each sink has the message once", SINK_TIMEOUT, || async {
        let mut loads = BTreeMap::new();
        let mut served = BTreeSet::new();
        for node in &cluster.nodes {
            for sink in SINK_NAMES {
                let file = node.spec.data_dir.join(format!("sinks/{sink}.ndjson"));
                if std::fs::read_to_string(file).is_ok_and(|text| text.contains(round)) {
                    *loads.entry(node.spec.name.clone()).or_insert(0) += 1;
                    served.insert(sink);
                }
            }
        }
        (loads == expected && served.len() == SINK_NAMES.len()).then_some(()).ok_or(format!("{loads:?}"))
    })
    .await;
}

#[apply(simulated!)]
async fn sinks_are_spread_over_nodes_and_move_on_failure_or_drain() {
    let mut cluster = TestCluster::start(3).await;
    for name in SINK_NAMES {
        set_sink(&cluster, name, json!({ "type": "file", "mode": "json", "messages": ["m"] })).await;
    }
    expect_sinks_per_node(&cluster, "at first", &[(0, 2), (1, 2), (2, 2)]).await;
    cluster.nodes[2].kill();
    expect_sinks_per_node(&cluster, "after a crash", &[(0, 3), (1, 3)]).await;
    cluster.nodes[2].spawn();
    cluster.wait_until_ready(2).await;
    expect_sinks_per_node(&cluster, "after its return", &[(0, 2), (1, 2), (2, 2)]).await;
    cluster.nodes[1].terminate();
    cluster.nodes[1].wait_for_exit(SINK_TIMEOUT).await;
    expect_sinks_per_node(&cluster, "after a drain", &[(0, 3), (2, 3)]).await;
}

#[tokio::test]
async fn sink_blocked_by_full_dead_letters_reports_error() {
    let cluster = TestCluster::start_with(1, &["sinks.max_dead_letters=0"]).await;
    let receiver = WebhookReceiver::start_responding(|_| StatusCode::BAD_REQUEST).await;
    set_sink(&cluster, "full", json!({ "type": "webhook", "url": receiver.url, "messages": ["m"] })).await;
    RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump"))
        .await
        .publish("m", b"bad", QoS::AtLeastOnce)
        .await;
    wait_for_sink(&cluster, "full", |sink| sink["position"]["error"].to_string().contains("sinks.max_dead_letters"))
        .await;
    assert_eq!(cluster.nodes[0].api().metric("rollcall_sink_failing{sink=\"full\"}").await, 1.0);
}
