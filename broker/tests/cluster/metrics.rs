//! Nodes export exactly the metrics and labels in the metric table, whatever clients do.

use std::collections::{BTreeMap, BTreeSet};

use reqwest::StatusCode;
use rollcall_proto::packet::{QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_telemetry::{MetricKind, MetricSpec, table};
use rollcall_testkit::access::{BCRYPT_HASH, PASSWORD, connack_reason, put};
use rollcall_testkit::authority::TestCa;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::ports;
use rollcall_testkit::samples::{MetricSample, fetch_samples, sum_samples};
use rollcall_testkit::wait::until;
use serde_json::json;

use crate::PROFILE;

const TENANT_QUOTAS: [&str; 11] = [
    "max_connections",
    "max_sessions",
    "publish_rate",
    "publish_byte_rate",
    "max_subscription_bytes",
    "max_retained_messages",
    "max_retained_bytes",
    "max_queued_bytes",
    "lifecycle_events",
    "session_memory",
    "retained_memory",
];

fn all_metrics() -> impl Iterator<Item = &'static MetricSpec> {
    table::SECTIONS.iter().flat_map(|(_, metrics)| *metrics)
}

/// Returns the table entry of a sample, whose name may have a histogram suffix.
fn metric_spec_of(sample: &MetricSample) -> &'static MetricSpec {
    let matches_sample = |metric: &&MetricSpec| match metric.kind {
        MetricKind::Counter | MetricKind::Gauge => sample.name == metric.name,
        MetricKind::Histogram(_) => {
            let rest = sample.name.strip_prefix(metric.name);
            rest.is_some_and(|rest| ["_bucket", "_sum", "_count"].contains(&rest))
        }
    };
    all_metrics().find(matches_sample).unwrap_or_else(|| panic!("{} is not in the table", sample.name))
}

/// Asserts that a sample has the labels of its table entry, with allowed values.
///
/// `names` lists the allowed values of labels that depend on the cluster.
fn assert_labels_are_bounded(sample: &MetricSample, names: &BTreeMap<&str, Vec<&str>>) {
    let row = metric_spec_of(sample);
    let labels: Vec<&str> = sample.labels.keys().map(String::as_str).filter(|name| *name != "le").collect();
    let expected: BTreeSet<&str> = row.labels.iter().map(|label| label.name).collect();
    assert_eq!(labels, expected.into_iter().collect::<Vec<_>>(), "{sample:?}");
    for label in row.labels {
        let known = label.values.known().unwrap_or_else(|| names[label.name].clone());
        assert!(known.contains(&&*sample.labels[label.name]), "{sample:?}: one of {known:?}");
    }
}

async fn scrape_all_nodes(cluster: &TestCluster) -> Vec<Vec<MetricSample>> {
    let mut all = Vec::new();
    for node in &cluster.nodes {
        all.push(fetch_samples(&node.api()).await);
    }
    all
}

/// Runs clients with unique, oddly formed ids and topics, and connections that do not speak MQTT.
async fn run_unusual_clients(cluster: &TestCluster) {
    for number in 0..30 {
        let node = cluster.nodes[number % 3].mqtt();
        let name = format!("odd \"{number}\" {{}}\\ ü{}", "x".repeat(number));
        let version = [Version::V311, Version::V5][number % 2];
        let options = ClientOptions::new(version, name.clone()).username(&name).will(&format!("will/{name}"), b"gone");
        let mut client = RawClient::connect(node, &options).await;
        let topic = format!("odd/{name}/{number}");
        client.subscribe(&topic, QoS::AtLeastOnce).await;
        client.subscribe(&format!("$share/{number}/{topic}"), QoS::AtMostOnce).await;
        client.publish(&topic, name.as_bytes(), QoS::AtLeastOnce).await;
        client.next_message(HANG_TIMEOUT).await;
        match number % 4 {
            0 => client.disconnect().await,
            1 => client.disconnect_with(ReasonCode::DisconnectWithWill).await,
            2 => drop(client),
            _ => client.send_raw(&[0xF0, 0xFF, 0xFF, 0xFF, 0xFF]).await.expect("failed to send bytes"),
        }
        let mut stranger = RawClient::open_tcp(node, version).await.expect("failed to connect");
        stranger.send_raw(format!("GET /{number} HTTP/1.1\r\n\r\n").as_bytes()).await.expect("failed to send bytes");
        let too_long = ClientOptions::new(version, format!("{name}{}", "y".repeat(200)));
        assert!(RawClient::try_connect(node, &too_long).await.is_ok_and(|(_, ack)| ack.reason != ReasonCode::Success));
    }
}

/// Declares the tenant `acme`, and has one of its clients refused.
async fn exceed_a_tenant_quota(cluster: &TestCluster) {
    assert!(put(cluster, "tenants/acme", json!({ "max_connections": 1 })).await.is_success());
    assert!(put(cluster, "users/acme", json!({ "password_hash": BCRYPT_HASH, "tenant": "acme" })).await.is_success());
    let options = |client_id| ClientOptions::v5(client_id).credentials("acme", PASSWORD);
    let _first = RawClient::connect(cluster.nodes[0].mqtt(), &options("first")).await;
    assert_eq!(connack_reason(cluster, 0, &options("second")).await, ReasonCode::QuotaExceeded);
}

#[apply(simulated!)]
async fn nodes_export_exactly_the_metric_table_and_clients_add_no_series() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let identity = TestCa::new(dir.path(), "ca").issue("node");
    let cluster = PROFILE
        .start_customized(3, &["limits.max_connections=1000"], |spec| {
            let tls = [
                format!("type=tls\nbind=127.0.0.1:{}", ports::reserve_consecutive(1)),
                format!("tls.cert={}\ntls.key={}", identity.cert.display(), identity.key.display()),
            ];
            let settings = tls.iter().flat_map(|lines| lines.lines()).map(|line| format!("listeners.tls.{line}"));
            spec.settings.extend(settings);
        })
        .await;
    let version = rollcall::version();
    let names = BTreeMap::from([
        ("listener", vec!["tcp", "tls"]),
        ("cert", vec!["listeners.tls.tls"]),
        ("node", vec!["node-0", "node-1", "node-2"]),
        ("group", vec!["shard-1", "roster", "odd", "jobs"]),
        ("version", vec![version]),
        ("about", rollcall_admin::WarningKind::ALL.iter().map(|kind| kind.as_str()).collect()),
        ("sink", vec!["news"]),
        ("tenant", vec!["acme", ""]),
        ("quota", TENANT_QUOTAS.to_vec()),
    ]);
    exceed_a_tenant_quota(&cluster).await;
    let sink = json!({ "type": "topic", "topic": "news", "condition": "true" });
    assert_eq!(put(&cluster, "sinks/news", sink).await, StatusCode::CREATED);
    assert_eq!(put(&cluster, "presence-groups/odd", json!({"client_id": "odd*"})).await, StatusCode::NO_CONTENT);
    assert_eq!(put(&cluster, "shared-groups/jobs", json!({"filter": "jobs/#"})).await, StatusCode::NO_CONTENT);
    let before = until("every metric is exported by some node", HANG_TIMEOUT, || async {
        let samples = scrape_all_nodes(&cluster).await;
        let exported: BTreeSet<&str> = samples.iter().flatten().map(|sample| metric_spec_of(sample).name).collect();
        let missing: Vec<&str> =
            all_metrics().map(|metric| metric.name).filter(|name| !exported.contains(name)).collect();
        // A node omits a backlog that it cannot read in time, which must not look like a new series later.
        // Neither must the counters of a condition, which each node compiles on its own tick.
        let is_on_all_nodes = |name: &str| samples.iter().all(|node| node.iter().any(|sample| sample.name == name));
        let late = ["rollcall_shared_group_queued", "rollcall_sink_condition_errors_total"];
        if missing.is_empty() && late.into_iter().all(is_on_all_nodes) {
            Ok(samples)
        } else {
            Err(format!("missing: {missing:?}"))
        }
    })
    .await;
    before.iter().flatten().for_each(|sample| assert_labels_are_bounded(sample, &names));

    run_unusual_clients(&cluster).await;
    let after = scrape_all_nodes(&cluster).await;
    after.iter().flatten().for_each(|sample| assert_labels_are_bounded(sample, &names));
    for (before, after) in before.iter().zip(&after) {
        // Series about other nodes appear at the first request to them, or when this node becomes a group's leader.
        let of_this_node = |sample: &&MetricSample| !sample.labels.contains_key("node");
        let series = |samples: &[MetricSample]| -> BTreeSet<String> {
            samples.iter().filter(of_this_node).map(MetricSample::series).collect()
        };
        let new: Vec<String> = series(after).difference(&series(before)).cloned().collect();
        assert!(new.is_empty(), "{new:?}");
    }
}

#[apply(simulated!)]
async fn client_activity_is_counted_once() {
    const MESSAGES: usize = 300;
    let cluster = PROFILE.start(1).await;
    let node = cluster.nodes[0].mqtt();
    let api = cluster.nodes[0].api();
    let mut subscriber = RawClient::connect(node, &ClientOptions::v5("subscriber")).await;
    subscriber.subscribe("t", QoS::AtLeastOnce).await;
    let mut publisher = RawClient::connect(node, &ClientOptions::v5("publisher").persistent()).await;
    for _ in 0..MESSAGES {
        publisher.publish("t", b"12345", QoS::AtLeastOnce).await;
        subscriber.next_message(HANG_TIMEOUT).await;
    }
    // The same client again: taken over, and resumed.
    RawClient::connect(node, &ClientOptions::v5("publisher").persistent()).await.disconnect().await;
    publisher.wait_for_close(HANG_TIMEOUT).await;
    let expected = [
        ("rollcall_client_connected_total", &[][..], 3),
        ("rollcall_client_disconnected_total", &[("reason", "takeovered")], 1),
        ("rollcall_client_disconnected_total", &[("reason", "normal")], 1),
        ("rollcall_client_disconnected_total", &[], 2),
        ("rollcall_client_refused_total", &[], 0),
        ("rollcall_session_created_total", &[], 2),
        ("rollcall_session_resumed_total", &[], 1),
        ("rollcall_session_takenover_total", &[], 1),
        ("rollcall_live_connections", &[("listener", "tcp")], 1),
        ("rollcall_messages_received_total", &[("qos", "1")], MESSAGES),
        ("rollcall_messages_sent_total", &[("qos", "1")], MESSAGES),
        ("rollcall_messages_sent_total", &[], MESSAGES),
        ("rollcall_payload_received_bytes_total", &[("qos", "1")], 5 * MESSAGES),
        ("rollcall_payload_sent_bytes_total", &[], 5 * MESSAGES),
        ("rollcall_messages_dropped_total", &[], 0),
        ("rollcall_queued_messages", &[], 0),
        ("rollcall_connect_seconds_count", &[], 3),
        ("rollcall_subscribe_seconds_count", &[], 1),
    ];
    until("the metrics have the expected values", HANG_TIMEOUT, || async {
        let scraped = fetch_samples(&api).await;
        let differs = |(name, labels, value): &&(&str, &[(&str, &str)], usize)| {
            sum_samples(&scraped, name, labels) != *value as f64
        };
        let mismatches: Vec<_> = expected
            .iter()
            .filter(differs)
            .map(|(name, labels, _)| (name, sum_samples(&scraped, name, labels)))
            .collect();
        if mismatches.is_empty() { Ok(()) } else { Err(format!("{mismatches:?}")) }
    })
    .await;
    let scraped = fetch_samples(&api).await;
    let timed = sum_samples(&scraped, "rollcall_publish_deliver_seconds_count", &[("source", "client")]);
    assert!((2.0..20.0).contains(&timed), "one message in 64 of each thread: {timed}");
    assert!(sum_samples(&scraped, "rollcall_log_sync_seconds_count", &[]) > 0.0);
    assert!(sum_samples(&scraped, "rollcall_raft_commit_seconds_count", &[("log", "roster")]) > 3.0);
}
