//! Every type of sink gets a seeded mix of valid, oversized and malformed messages while its destination stalls,
//! refuses connections and restarts. `SEED` selects another run.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::http::StatusCode;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::forwarding::{FaultProxy, ProxyMode, SINK_TIMEOUT, TestPostgres, set_sink, wait_for_sink};
use rollcall_testkit::receiver::WebhookReceiver;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::kafka_faults::{KAFKA_TOPIC, start_mock_kafka};
use crate::{env_or, merge_json, read_or_empty};

const MESSAGES_PER_PHASE: u64 = 25;
const MAX_MESSAGE_BYTES: usize = 2_048;
const MALFORMED_MARKER: &str = "malformed";
/// How long each fault lasts. It exceeds `sinks.timeout`, so that stalled requests time out, but ends before a message
/// exhausts its retries (40 × 200 ms).
const FAULT_DURATION: Duration = Duration::from_millis(3_500);
/// The sink's request timeout and retry policy. The timeout must cover the PostgreSQL login, which is slow in a debug
/// build on a busy machine.
const SINK_SETTINGS: [&str; 3] = ["sinks.timeout=3s", "sinks.retry_delays=200ms", "sinks.max_attempts=40"];

/// The state of a sink's destination during one phase of a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FaultPhase {
    Healthy,
    Stall,
    Refuse,
    Restart,
}

impl FaultPhase {
    fn proxy_mode(self) -> ProxyMode {
        match self {
            FaultPhase::Healthy | FaultPhase::Restart => ProxyMode::Forward,
            FaultPhase::Stall => ProxyMode::Stall,
            FaultPhase::Refuse => ProxyMode::Refuse,
        }
    }
}

/// Returns the numbers in all tags such as `tag_17_`.
fn parse_tags(text: &str) -> BTreeSet<u64> {
    text.split("tag_").skip(1).filter_map(|rest| rest.split('_').next()?.parse().ok()).collect()
}

fn has_caught_up(sink: &Value) -> bool {
    sink["lag"] == 0 && sink["waiting"] == 0
}

/// Publishes while the destination goes through each [`FaultPhase`], and checks that each message ends up delivered or
/// as a dead letter.
///
/// `enter_phase` puts the destination into a phase, and `delivered` returns everything that it has received, as one
/// string.
async fn run_fault_phases(
    sink: Value,
    mut enter_phase: impl AsyncFnMut(&TestCluster, FaultPhase),
    delivered: impl AsyncFn(&TestCluster) -> String,
) {
    let seed = env_or("SEED", 1);
    let mut random = StdRng::seed_from_u64(seed);
    let cluster = TestCluster::start_with(1, &SINK_SETTINGS).await;
    set_sink(&cluster, "mixed", sink).await;
    let mut faults = [FaultPhase::Stall, FaultPhase::Refuse, FaultPhase::Restart];
    faults.rotate_left(random.random_range(0..3));
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump")).await;
    let mut count = 0;
    let mut good = BTreeSet::new();
    for phase in faults.into_iter().flat_map(|fault| [FaultPhase::Healthy, fault]).chain([FaultPhase::Healthy]) {
        enter_phase(&cluster, phase).await;
        if phase == FaultPhase::Healthy {
            // Otherwise the next fault can begin before the next retry, and a message's attempts add up over faults.
            wait_for_sink(&cluster, "mixed", has_caught_up).await;
        }
        for left in (0..MESSAGES_PER_PHASE).rev() {
            count += 1;
            // A phase ends with a valid message, because only a success shows that an earlier message was at fault.
            let (topic, rest) = match random.random_range(0..40) {
                0 if left > 0 => ("m/t", "x".repeat(MAX_MESSAGE_BYTES)),
                1 if left > 0 => ("m", format!("..{MALFORMED_MARKER}")),
                _ => {
                    good.insert(count);
                    ("m/t", String::new())
                }
            };
            client.publish(topic, format!("tag_{count}_{rest}").as_bytes(), QoS::AtLeastOnce).await;
        }
        if phase != FaultPhase::Healthy {
            tokio::time::sleep(FAULT_DURATION).await;
        }
    }
    let dead = until(&format!("each message is delivered or a dead letter (SEED={seed})"), SINK_TIMEOUT, || async {
        let letters = cluster.nodes[0].api().get("sinks/mixed/dead-letters?limit=1000").await?;
        let payloads = letters["items"].as_array().into_iter().flatten().map(|letter| {
            let encoded = letter["event"]["data_base64"].as_str().unwrap_or_default();
            BASE64_STANDARD.decode(encoded).expect("invalid base64").escape_ascii().to_string()
        });
        let dead = parse_tags(&payloads.collect::<String>());
        let delivered = parse_tags(&delivered(&cluster).await);
        let missing: Vec<_> =
            (1..=count).filter(|number| !delivered.contains(number) && !dead.contains(number)).collect();
        if missing.is_empty() { Ok(dead) } else { Err(format!("missing: {missing:?}")) }
    })
    .await;
    assert!(dead.is_disjoint(&good), "valid messages became dead letters: {dead:?} (SEED={seed})");
    wait_for_sink(&cluster, "mixed", has_caught_up).await;
    println!("{count} messages, {} of them bad, {} dead letters", count - good.len() as u64, dead.len());
}

fn with_message_filter(sink: Value) -> Value {
    merge_json(&sink, json!({ "messages": ["m/#"] }))
}

#[tokio::test]
async fn webhook_sink_loses_no_message_under_faults() {
    let receiver = WebhookReceiver::start_responding(|call| match String::from_utf8_lossy(&call.body) {
        body if body.len() > MAX_MESSAGE_BYTES => StatusCode::PAYLOAD_TOO_LARGE,
        body if body.contains(MALFORMED_MARKER) => StatusCode::INTERNAL_SERVER_ERROR,
        _ => StatusCode::OK,
    })
    .await;
    let target = receiver
        .url
        .trim_start_matches("http://")
        .trim_end_matches("/events")
        .parse()
        .expect("failed to parse address");
    let proxy = FaultProxy::start(target).await;
    let sink = json!({ "type": "webhook", "url": format!("http://{}/", proxy.address), "mode": "raw" });
    // To its client, a webhook that restarts is one that closes its connections.
    let enter_phase = async |_: &TestCluster, phase: FaultPhase| {
        proxy.set(if phase == FaultPhase::Restart { ProxyMode::Refuse } else { phase.proxy_mode() })
    };
    let delivered = async |_: &TestCluster| {
        let accepted = receiver.calls().into_iter().filter(|call| call.status.is_success());
        accepted.map(|call| call.body.escape_ascii().to_string()).collect()
    };
    run_fault_phases(with_message_filter(sink), enter_phase, delivered).await;
}

#[tokio::test]
async fn file_sink_loses_no_message_under_faults() {
    let path = |cluster: &TestCluster, name: &str| cluster.nodes[0].spec.data_dir.join("sinks").join(name);
    // A directory in the place of the file makes every write fail.
    let enter_phase = async |cluster: &TestCluster, phase| {
        let file = path(cluster, "mixed.ndjson");
        if phase == FaultPhase::Healthy {
            let _ = std::fs::remove_dir(&file);
        }
        while phase != FaultPhase::Healthy && std::fs::create_dir_all(&file).is_err() {
            std::fs::rename(&file, path(cluster, &format!("{:08x}", rand::random::<u32>())))
                .expect("failed to rename file");
        }
    };
    let delivered = async |cluster: &TestCluster| {
        std::fs::read_dir(path(cluster, ""))
            .into_iter()
            .flatten()
            .flatten()
            .map(|file| read_or_empty(file.path()))
            .collect()
    };
    run_fault_phases(with_message_filter(json!({ "type": "file", "mode": "json" })), enter_phase, delivered).await;
}

#[tokio::test]
async fn postgres_sink_loses_no_message_under_faults() {
    let postgres = tokio::sync::Mutex::new(TestPostgres::start().await);
    let schema = "CREATE EXTENSION ltree; CREATE TABLE t (payload ltree)";
    postgres.lock().await.sql(schema).await;
    let proxy = FaultProxy::start(postgres.lock().await.address()).await;
    let url = format!("postgres://mqtt@{}/postgres", proxy.address);
    let sink = json!({ "type": "postgres", "url": url, "secret": TestPostgres::PASSWORD, "table": "t" });
    let mut is_stopped = false;
    let enter_phase = async |_: &TestCluster, phase: FaultPhase| {
        proxy.set(phase.proxy_mode());
        match (std::mem::replace(&mut is_stopped, phase == FaultPhase::Restart), phase) {
            (_, FaultPhase::Restart) => postgres.lock().await.stop().await,
            (true, _) => postgres.lock().await.start_server().await,
            (false, _) => {}
        }
    };
    run_fault_phases(with_message_filter(sink), enter_phase, async |_| {
        postgres.lock().await.sql("SELECT payload FROM t").await.concat()
    })
    .await;
}

/// Runs the fault phases against a mock Kafka broker, which accepts records of any size. Malformed messages lack the
/// topic level that names their Kafka topic.
#[tokio::test]
async fn kafka_sink_loses_no_message_under_faults() {
    let (mock, kafka) = start_mock_kafka();
    let sink = json!({ "type": "kafka", "url": kafka.url(), "topic": "${Topic.2}", "mode": "raw" });
    let enter_phase = async |_: &TestCluster, phase: FaultPhase| {
        mock.clear_request_errors(RDKafkaApiKey::Produce);
        let delay = if phase == FaultPhase::Stall { FAULT_DURATION } else { Duration::ZERO };
        mock.broker_round_trip_time(1, delay).expect("failed to set round-trip time");
        if phase == FaultPhase::Restart { mock.broker_down(1) } else { mock.broker_up(1) }
            .expect("failed to control mock broker");
        if phase == FaultPhase::Refuse {
            let errors = [
                RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS,
                RDKafkaRespErr::RD_KAFKA_RESP_ERR_POLICY_VIOLATION,
            ];
            mock.request_errors(RDKafkaApiKey::Produce, &errors.repeat(20));
        }
    };
    run_fault_phases(with_message_filter(sink), enter_phase, async |_| kafka.read(KAFKA_TOPIC, &[]).await.concat())
        .await;
}

/// Runs the fault phases against a bridge to another Rollcall node, which closes the connection for an oversized
/// message of MQTT 3.1.1.
async fn run_bridge_faults(version: &str, topics: &[&str]) {
    let remote = TestCluster::start_with(1, &[&format!("listeners.tcp.max_packet_size={MAX_MESSAGE_BYTES}B")]).await;
    let address = remote.nodes[0].mqtt();
    let remote = tokio::sync::Mutex::new(remote);
    let reader = ClientOptions::v5("reader").persistent();
    let mut client = RawClient::connect(address, &reader).await;
    client.subscribe("m/#", QoS::AtLeastOnce).await;
    client.disconnect().await;
    let proxy = FaultProxy::start(address).await;
    let sink =
        json!({ "type": "bridge", "url": format!("mqtt://{}", proxy.address), "version": version, "topics": topics });
    let enter_phase = async |_: &TestCluster, phase: FaultPhase| {
        proxy.set(phase.proxy_mode());
        let mut remote = remote.lock().await;
        if phase == FaultPhase::Restart {
            remote.nodes[0].kill();
        } else if !remote.nodes[0].is_running() {
            remote.nodes[0].spawn();
            remote.wait_until_ready(0).await;
        }
    };
    let received = tokio::sync::Mutex::new(String::new());
    let delivered = async |_: &TestCluster| {
        let mut client = RawClient::connect(address, &reader).await;
        let mut received = received.lock().await;
        while let Some(message) = client.try_next_message(HANG_TIMEOUT / 20).await {
            received.extend(message.payload.escape_ascii().map(char::from));
        }
        received.clone()
    };
    run_fault_phases(sink, enter_phase, delivered).await;
}

#[tokio::test]
async fn mqtt_5_bridge_loses_no_message_under_faults() {
    // Malformed messages go to a topic that the other broker does not allow.
    run_bridge_faults("5.0", &["m/t out 1", "m out 1 \"\" $SYS/"]).await;
}

#[tokio::test]
async fn mqtt_3_bridge_loses_no_message_under_faults() {
    run_bridge_faults("3.1.1", &["m/# out 1"]).await;
}
