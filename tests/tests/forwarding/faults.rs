//! Every type of sink gets a seeded mix of good, oversized and malformed messages while its other end stalls, refuses and
//! restarts. `SEED` selects another run.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::http::StatusCode;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use rollcall_proto::packet::QoS;
use rollcall_tests::client::{Options, RawClient, SOON};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::forwarding::{FaultProxy, PATIENCE, Postgres, ProxyMode, set_sink, sink_when};
use rollcall_tests::patience::until;
use rollcall_tests::receiver::Receiver;
use serde_json::{Value, json};

use crate::kafka_faults::{TOPIC, start_mock};
use crate::{size, text_of, with};

const MESSAGES_PER_PHASE: u64 = 25;
const MAX_BYTES: usize = 2_048;
const MALFORMED: &str = "malformed";
/// Longer than `sinks.timeout`.
const FAULT_DURATION: Duration = Duration::from_millis(1_500);
const SETTINGS: [&str; 3] = ["sinks.timeout=1s", "sinks.retry=200ms", "sinks.attempts=40"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Healthy,
    Stall,
    Refuse,
    Restart,
}

impl Phase {
    fn proxy_mode(self) -> ProxyMode {
        match self {
            Phase::Healthy | Phase::Restart => ProxyMode::Forward,
            Phase::Stall => ProxyMode::Stall,
            Phase::Refuse => ProxyMode::Refuse,
        }
    }
}

/// The numbers in all tags such as `tag_17_`.
fn numbers_in(text: &str) -> BTreeSet<u64> {
    text.split("tag_").skip(1).filter_map(|rest| rest.split('_').next()?.parse().ok()).collect()
}

/// Publishes through all phases, and checks that each message ends up delivered or as a dead letter.
///
/// `enter` puts the other end into a phase, and `delivered` returns all that it has, as one text.
async fn run(
    sink: Value,
    mut enter: impl AsyncFnMut(&TestCluster, Phase),
    delivered: impl AsyncFn(&TestCluster) -> String,
) {
    let seed = size("SEED", 1);
    let mut random = StdRng::seed_from_u64(seed);
    let cluster = TestCluster::start_with(1, &SETTINGS).await;
    set_sink(&cluster, "mixed", sink).await;
    let mut faults = [Phase::Stall, Phase::Refuse, Phase::Restart];
    faults.rotate_left(random.random_range(0..3));
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &Options::v5("pump")).await;
    let mut count = 0;
    let mut good = BTreeSet::new();
    for phase in faults.into_iter().flat_map(|fault| [Phase::Healthy, fault]).chain([Phase::Healthy]) {
        enter(&cluster, phase).await;
        for left in (0..MESSAGES_PER_PHASE).rev() {
            count += 1;
            // A phase ends with a good message, because only a success shows that an earlier one was at fault.
            let (topic, rest) = match random.random_range(0..40) {
                0 if left > 0 => ("m/t", "x".repeat(MAX_BYTES)),
                1 if left > 0 => ("m", format!("..{MALFORMED}")),
                _ => {
                    good.insert(count);
                    ("m/t", String::new())
                }
            };
            client.publish(topic, format!("tag_{count}_{rest}").as_bytes(), QoS::AtLeastOnce).await;
        }
        if phase != Phase::Healthy {
            tokio::time::sleep(FAULT_DURATION).await;
        }
    }
    let dead = until(&format!("each message is delivered or a dead letter (SEED={seed})"), PATIENCE, || async {
        let letters = cluster.nodes[0].api().get("sinks/mixed/dead-letters?limit=1000").await?;
        let payloads = letters["items"].as_array().into_iter().flatten().map(|letter| {
            let encoded = letter["event"]["data_base64"].as_str().unwrap_or_default();
            BASE64_STANDARD.decode(encoded).expect("base64").escape_ascii().to_string()
        });
        let dead = numbers_in(&payloads.collect::<String>());
        let delivered = numbers_in(&delivered(&cluster).await);
        let missing: Vec<_> =
            (1..=count).filter(|number| !delivered.contains(number) && !dead.contains(number)).collect();
        if missing.is_empty() { Ok(dead) } else { Err(format!("missing: {missing:?}")) }
    })
    .await;
    assert!(dead.is_disjoint(&good), "good messages were given up: {dead:?} (SEED={seed})");
    sink_when(&cluster, "mixed", |sink| sink["lag"] == 0 && sink["waiting"] == 0).await;
    println!("{count} messages, {} of them bad, {} dead letters", count - good.len() as u64, dead.len());
}

fn messages(sink: Value) -> Value {
    with(&sink, json!({ "messages": ["m/#"] }))
}

#[tokio::test]
async fn webhook() {
    let receiver = Receiver::answering(|call| match String::from_utf8_lossy(&call.body) {
        body if body.len() > MAX_BYTES => StatusCode::PAYLOAD_TOO_LARGE,
        body if body.contains(MALFORMED) => StatusCode::INTERNAL_SERVER_ERROR,
        _ => StatusCode::OK,
    })
    .await;
    let target = receiver.url.trim_start_matches("http://").trim_end_matches("/events").parse().expect("an address");
    let proxy = FaultProxy::start(target).await;
    let sink = json!({ "type": "webhook", "url": format!("http://{}/", proxy.address), "mode": "raw" });
    // To its client, a webhook that restarts is one that closes its connections.
    let enter = async |_: &TestCluster, phase: Phase| {
        proxy.set(if phase == Phase::Restart { ProxyMode::Refuse } else { phase.proxy_mode() })
    };
    let delivered = async |_: &TestCluster| {
        let accepted = receiver.calls().into_iter().filter(|call| call.status.is_success());
        accepted.map(|call| call.body.escape_ascii().to_string()).collect()
    };
    run(messages(sink), enter, delivered).await;
}

#[tokio::test]
async fn file() {
    let path = |cluster: &TestCluster, name: &str| cluster.nodes[0].spec.data_dir.join("sinks").join(name);
    // A directory in the place of the file makes every write fail.
    let enter = async |cluster: &TestCluster, phase| {
        let file = path(cluster, "mixed.ndjson");
        if phase == Phase::Healthy {
            let _ = std::fs::remove_dir(&file);
        }
        while phase != Phase::Healthy && std::fs::create_dir_all(&file).is_err() {
            std::fs::rename(&file, path(cluster, &format!("{:08x}", rand::random::<u32>()))).expect("it is moved");
        }
    };
    let delivered = async |cluster: &TestCluster| {
        std::fs::read_dir(path(cluster, "")).into_iter().flatten().flatten().map(|file| text_of(file.path())).collect()
    };
    run(messages(json!({ "type": "file", "mode": "json" })), enter, delivered).await;
}

#[tokio::test]
async fn postgres() {
    let postgres = tokio::sync::Mutex::new(Postgres::start().await);
    let schema = "CREATE EXTENSION ltree; CREATE TABLE t (payload ltree)";
    postgres.lock().await.sql(schema).await;
    let proxy = FaultProxy::start(postgres.lock().await.address()).await;
    let url = format!("postgres://mqtt@{}/postgres", proxy.address);
    let sink = json!({ "type": "postgres", "url": url, "secret": Postgres::PASSWORD, "table": "t" });
    let mut is_stopped = false;
    let enter = async |_: &TestCluster, phase: Phase| {
        proxy.set(phase.proxy_mode());
        match (std::mem::replace(&mut is_stopped, phase == Phase::Restart), phase) {
            (_, Phase::Restart) => postgres.lock().await.stop().await,
            (true, _) => postgres.lock().await.start_again().await,
            (false, _) => {}
        }
    };
    run(messages(sink), enter, async |_| postgres.lock().await.sql("SELECT payload FROM t").await.concat()).await;
}

/// This broker accepts records of any size. Malformed messages have no value for the topic.
#[tokio::test]
async fn kafka() {
    let (mock, kafka) = start_mock();
    let sink = json!({ "type": "kafka", "url": kafka.url(), "topic": "${Topic.2}", "mode": "raw" });
    let enter = async |_: &TestCluster, phase: Phase| {
        mock.clear_request_errors(RDKafkaApiKey::Produce);
        let delay = if phase == Phase::Stall { FAULT_DURATION } else { Duration::ZERO };
        mock.broker_round_trip_time(1, delay).expect("a delay");
        if phase == Phase::Restart { mock.broker_down(1) } else { mock.broker_up(1) }.expect("a broker");
        if phase == Phase::Refuse {
            let errors = [
                RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS,
                RDKafkaRespErr::RD_KAFKA_RESP_ERR_POLICY_VIOLATION,
            ];
            mock.request_errors(RDKafkaApiKey::Produce, &errors.repeat(20));
        }
    };
    run(messages(sink), enter, async |_| kafka.read(TOPIC, &[]).await.concat()).await;
}

/// The other broker is Rollcall. It closes the connection for an oversized message of MQTT 3.1.1.
async fn bridge(version: &str, topics: &[&str]) {
    let far = TestCluster::start_with(1, &[&format!("listeners.tcp.max_packet={MAX_BYTES}B")]).await;
    let address = far.nodes[0].mqtt();
    let far = tokio::sync::Mutex::new(far);
    let reader = Options::v5("reader").persistent();
    let mut client = RawClient::connect(address, &reader).await;
    client.subscribe("m/#", QoS::AtLeastOnce).await;
    client.disconnect().await;
    let proxy = FaultProxy::start(address).await;
    let sink =
        json!({ "type": "bridge", "url": format!("mqtt://{}", proxy.address), "version": version, "topics": topics });
    let enter = async |_: &TestCluster, phase: Phase| {
        proxy.set(phase.proxy_mode());
        let mut far = far.lock().await;
        if phase == Phase::Restart {
            far.nodes[0].kill();
        } else if !far.nodes[0].is_running() {
            far.nodes[0].spawn();
            far.ready(0).await;
        }
    };
    let received = tokio::sync::Mutex::new(String::new());
    let delivered = async |_: &TestCluster| {
        let mut client = RawClient::connect(address, &reader).await;
        let mut received = received.lock().await;
        while let Some(message) = client.message_within(SOON / 20).await {
            received.extend(message.payload.escape_ascii().map(char::from));
        }
        received.clone()
    };
    run(sink, enter, delivered).await;
}

#[tokio::test]
async fn bridge_with_mqtt_5() {
    // Malformed messages go to a topic that the other broker does not allow.
    bridge("5.0", &["m/t out 1", "m out 1 \"\" $SYS/"]).await;
}

#[tokio::test]
async fn bridge_with_mqtt_3() {
    bridge("3.1.1", &["m/# out 1"]).await;
}
