//! The sink and the source for Kafka.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use reqwest::{Method, StatusCode};
use rollcall_harness::http_server::HttpServer;
use rollcall_proto::packet::QoS;
use rollcall_testkit::authority::TestCa;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::external::{RunningProgram, clients_dir, command, run_successfully};
use rollcall_testkit::forwarding::{
    NumberedLoad, SINK_TIMEOUT, TestKafka, check_sink, kill_node_of_sink, set_sink, wait_for_sink,
};
use rollcall_testkit::ports::PortBlock;
use rollcall_testkit::receiver::WebhookReceiver;
use rollcall_testkit::sockets::count_accepted_sockets;
use rollcall_testkit::tunnel::terminate_tls;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};

use crate::{ctl_sinks, env_or, merge_json, publish, read_or_empty, request_test_delivery};

#[tokio::test(flavor = "multi_thread")]
async fn node_kills_lose_no_message_and_keep_order_per_key() {
    let (mut cluster, kafka) = tokio::join!(TestCluster::start(3), TestKafka::start());
    let topic = kafka.create_topic("meters").await;
    ctl_sinks(
        &cluster,
        &["set", "kafka", "--kafka", &kafka.url(), "--topic", &topic, "--messages", "meters/#", "--mode", "raw"],
        "",
    )
    .await;
    let kills = env_or("KILLS", 1) as u32;
    let kill_interval = Duration::from_secs(env_or("KILL_SECONDS", 3));
    let load = NumberedLoad { messages: env_or("MESSAGES", 10_000), duration: kill_interval * (kills + 1) };
    let started = Instant::now();
    let publishing = load.publish(&cluster);
    for kill in 1..=kills {
        sleep_until(started + kill_interval * kill).await;
        kill_node_of_sink(&mut cluster, "kafka").await;
    }
    publishing.await.expect("publisher task failed");
    wait_for_sink(&cluster, "kafka", |sink| sink["position"]["inbox"]["after"].as_u64() >= Some(load.messages)).await;
    let all = || async { load.verify(&kafka.read(&topic, &["-f", "%k %s\n"]).await) };
    let duplicates = until("all have arrived", SINK_TIMEOUT, all).await;
    println!(
        "{} messages, {kills} kills in {:.0?}: none missing, in order, {duplicates} duplicates",
        load.messages,
        started.elapsed()
    );
    // In a short run, two batches of the sink plus the publishers' resends exceed one per cent.
    assert!(duplicates < (load.messages / 100).max(2_500));
}

#[tokio::test]
async fn records_have_expected_format_headers_and_partition_with_each_compression() {
    let (cluster, kafka) = tokio::join!(TestCluster::start(1), TestKafka::start());
    let mut topics = Vec::new();
    for (mode, compression) in [("raw", "gzip"), ("json", "snappy"), ("structured", "zstd"), ("binary", "none")] {
        let topic = kafka.create_topic(&format!("hall_1.{mode}")).await;
        let template = topic.replace("hall_1", "${Topic.2}");
        let sink =
            json!({ "type": "kafka", "url": kafka.url(), "topic": template, "mode": mode, "compression": compression });
        set_sink(&cluster, mode, merge_json(&sink, json!({ "messages": ["plant/#"] }))).await;
        topics.push(topic);
    }
    let events = kafka.create_topic("events").await;
    set_sink(
        &cluster,
        "events",
        json!({ "type": "kafka", "url": kafka.url(), "topic": events, "client_id_prefix": "pump" }),
    )
    .await;
    publish(&cluster, &[("plant", b"has no second level"), ("plant/hall 1", b"[1.10]")]).await;

    let payload = |record: &Value| {
        serde_json::from_str::<Value>(record["payload"].as_str().expect("expected a string")).expect("invalid JSON")
    };
    kafka.write(&topics[0], "pump:of another producer\n", &[]).await;
    let both = kafka.wait_for_records(&topics[0], 2).await;
    assert_eq!(both[0]["partition"], both[1]["partition"]);
    let raw = both.iter().find(|record| record["payload"] == "[1.10]").expect("no record with the raw payload");
    let headers = ["mqtt_topic", "mqtt_qos", "mqtt_client_id", "rollcall_position"].map(|name| &raw["headers"][name]);
    assert_eq!((&raw["key"], json!(headers)), (&json!("pump"), json!(["plant/hall 1", "1", "pump", "2"])));
    let json = payload(&kafka.wait_for_records(&topics[1], 1).await[0]);
    assert_eq!((&json["data"], &json["time"]), (&json!([1.1]), &raw["headers"]["mqtt_time"]));
    assert_eq!(payload(&kafka.wait_for_records(&topics[2], 1).await[0])["subject"], "plant/hall 1");
    assert_eq!(kafka.wait_for_records(&topics[3], 1).await[0]["headers"]["ce_type"], "MQTT.EventPublished");
    assert_eq!(
        payload(&kafka.wait_for_records(&events, 2).await[0])["type"],
        "Microsoft.EventGrid.MQTTClientSessionConnected"
    );
    wait_for_sink(&cluster, "raw", |sink| sink["dead_letters"] == 1).await;
}

#[tokio::test]
async fn source_publishes_every_record_across_node_failure_without_looping() {
    let (mut cluster, kafka) = tokio::join!(TestCluster::start(3), TestKafka::start());
    let topic = kafka.create_topic("commands").await;
    let device = ClientOptions::v5("device").persistent();
    kafka.write(&topic, "a:too early\n", &[]).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &device).await;
    client.subscribe("commands/+", QoS::AtLeastOnce).await;
    client.disconnect().await;
    set_sink(&cluster, "back", json!({ "type": "kafka", "url": kafka.url(), "topic": topic, "messages": ["#"] })).await;
    ctl_sinks(
        &cluster,
        &["set", "source", "--kafka-source", &kafka.url(), "--topics", &topic, "--topic", "commands/${Key}"],
        "",
    )
    .await;
    let offsets = |sink: &Value| -> Vec<u64> {
        sink["position"]["offsets"].as_object().into_iter().flatten().filter_map(|(_, next)| next.as_u64()).collect()
    };
    wait_for_sink(&cluster, "source", |sink| offsets(sink).len() == TestKafka::PARTITIONS as usize).await;

    let lines = |from| (from..from + 50).map(|n| format!("a:{n}\nb:{n}\nc:{n}\n")).collect::<String>();
    kafka.write(&topic, &(lines(0) + "#:no topic\n"), &["-z", "gzip", "-H", "unit=bar"]).await;
    kill_node_of_sink(&mut cluster, "source").await;
    kafka.write(&topic, &lines(50), &["-z", "lz4", "-H", "unit=bar"]).await;
    wait_for_sink(&cluster, "source", |sink| offsets(sink).iter().sum::<u64>() == 302 && sink["dead_letters"] == 1)
        .await;
    publish(&cluster, &[("commands/end", b"end")]).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &device).await;
    let messages = client.messages_before(b"end").await;
    let received: Vec<_> = messages.iter().map(|one| format!("{} {}", one.topic, one.payload.escape_ascii())).collect();
    NumberedLoad { messages: 300, duration: Duration::ZERO }
        .verify(&received)
        .expect("messages are missing or out of order");
    assert!(messages[0].properties.as_ref().expect("missing properties").user.get("unit") == Some("bar"));

    // Only the client's own message has gone to Kafka.
    let records = kafka.wait_for_records(&topic, 303).await;
    let early = records.iter().find(|record| record["payload"] == "too early").expect("record not found");
    ctl_sinks(&cluster, &["replay", "source", "--offset", &format!("{topic}/{}=0", early["partition"])], "").await;
    client.messages_before(b"too early").await;
}

/// Puts TLS and SASL in front of `kafka`, with a certificate of `authority`. Returns the proxy and its address.
async fn start_sign_in_proxy(kafka: &TestKafka, authority: &TestCa) -> (RunningProgram, String) {
    let issued = authority.issue("kafka");
    let mut proxy = command("python3", &[]);
    proxy.arg(clients_dir().join("kafka_sign_in.py")).arg(&kafka.address).args([&issued.cert, &issued.key]);
    let mut proxy = RunningProgram::start(proxy);
    let address = proxy.next_line(HANG_TIMEOUT).await;
    (proxy, address)
}

/// Returns the definition of a source that reads `topic` from its start through the sign-in proxy, and that proxy.
pub async fn source_behind_proxy(kafka: &TestKafka, topic: &str) -> (Value, RunningProgram) {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let authority = TestCa::new(dir.path(), "ca");
    let (proxy, address) = start_sign_in_proxy(kafka, &authority).await;
    let source = json!({
        "type": "kafka_source", "url": format!("kafkas://{address}"), "topics": [topic], "topic": "commands", "start": "earliest",
        "ca": read_or_empty(authority.ca_certificate_path("ca")), "sasl": "plain", "username": "ann", "secret": "right",
    });
    (source, proxy)
}

#[tokio::test]
async fn sink_trusts_an_intermediate_and_logs_out_before_its_token_expires() {
    let (cluster, kafka) = tokio::join!(TestCluster::start(1), TestKafka::start_builtin());
    let topic = kafka.create_topic("secure").await;
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let root = TestCa::new(dir.path(), "root");
    let (_proxy, address) = start_sign_in_proxy(&kafka, &root.issue_intermediate("issuing")).await;
    root.issue_intermediate("sibling");
    let provider = WebhookReceiver::start_responding(|_| r#"{"access_token":"right","expires_in":6}"#).await;
    let sink = |ca: &str| {
        json!({
            "type": "kafka", "url": format!("kafkas://{address}"), "topic": topic, "messages": ["a"],
            "ca": read_or_empty(root.ca_certificate_path(ca)),
            "sasl": "oauthbearer", "username": "ann", "secret": "x", "token_url": provider.url,
        })
    };
    let (ok, detail) = check_sink(&cluster, "secure", &sink("sibling")).await;
    assert!(!ok && detail.contains("certificate"), "{detail}");
    set_sink(&cluster, "secure", sink("issuing")).await;
    let port = address.parse::<SocketAddr>().expect("invalid address").port();
    for delivered in 1..=2 {
        publish(&cluster, &[("a", b"1")]).await;
        wait_for_sink(&cluster, "secure", |sink| sink["position"]["delivered"] == delivered).await;
        until("the idle sink has disconnected", SINK_TIMEOUT, || async {
            let open = count_accepted_sockets(port);
            (open == 0).then_some(()).ok_or(open)
        })
        .await;
    }
}

#[tokio::test]
async fn token_from_a_server_with_a_private_ca_stays_in_use_while_that_is_down() {
    let (cluster, kafka) = tokio::join!(TestCluster::start(1), TestKafka::start_builtin());
    let topic = kafka.create_topic("secure").await;
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let authority = TestCa::new(dir.path(), "ca");
    let (_proxy, address) = start_sign_in_proxy(&kafka, &authority).await;
    let mut provider = HttpServer::start(|_| std::future::ready(r#"{"access_token":"right","expires_in":40}"#)).await;
    let secured = terminate_tls(SocketAddr::from(([127, 0, 0, 1], provider.port())), &authority.issue("tokens")).await;
    let sink = json!({
        "type": "kafka", "url": format!("kafkas://{address}"), "topic": topic, "messages": ["a"],
        "ca": read_or_empty(authority.ca_certificate_path("ca")),
        "sasl": "oauthbearer", "username": "ann", "secret": "x", "token_url": format!("https://{secured}/"),
    });
    set_sink(&cluster, "secure", sink).await;
    let mut delivered = 0;
    let mut has_refresh_failed = false;
    while !has_refresh_failed {
        has_refresh_failed = !cluster.nodes[0].log_lines("failed to refresh Kafka token").is_empty();
        publish(&cluster, &[("a", b"1")]).await;
        delivered += 1;
        wait_for_sink(&cluster, "secure", |sink| sink["position"]["delivered"] == delivered).await;
        provider.go_offline().await;
    }
}

#[tokio::test]
async fn source_publishes_no_record_with_a_wrong_checksum() {
    let (cluster, kafka) = tokio::join!(TestCluster::start(1), TestKafka::start_builtin());
    let topic = kafka.create_topic("commands").await;
    kafka.write(&topic, "valve:intact\n", &[]).await;
    let (source, _proxy) = source_behind_proxy(&kafka, &topic).await;
    set_sink(&cluster, "source", source).await;
    let source = wait_for_sink(&cluster, "source", |sink| sink["last_error"].to_string().contains("checksum")).await;
    assert_eq!(json!([source["position"]["received"], source["position"]["delivered"]]), json!([0, 0]), "{source}");
}

#[tokio::test]
async fn sink_authenticates_with_each_sasl_mechanism_and_retries_wrong_password() {
    let (cluster, kafka) = tokio::join!(TestCluster::start(1), TestKafka::start_builtin());
    let topic = kafka.create_topic("secure").await;
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let authority = TestCa::new(dir.path(), "ca");
    let (_proxy, address) = start_sign_in_proxy(&kafka, &authority).await;
    // An independent client confirms that the authenticating proxy implements the protocol.
    let mut kcat = command(
        "kcat",
        &["-L", "-b", &address, &format!("-Xssl.ca.location={}", authority.ca_certificate_path("ca").display())],
    );
    kcat.args([
        "-Xsecurity.protocol=sasl_ssl",
        "-Xsasl.mechanism=SCRAM-SHA-512",
        "-Xsasl.username=ann",
        "-Xsasl.password=right",
    ]);
    run_successfully(kcat).await;

    let provider = WebhookReceiver::start_responding(|_| r#"{"access_token":"right"}"#).await;
    let sink = json!({ "type": "kafka", "url": format!("kafkas://{address}"), "topic": topic, "messages": ["a"] });
    let sink = merge_json(
        &sink,
        json!({ "ca": read_or_empty(authority.ca_certificate_path("ca")), "username": "ann", "secret": "right" }),
    );
    for change in [
        json!({ "sasl": "plain" }),
        json!({ "sasl": "scram-sha-256" }),
        json!({ "sasl": "scram-sha-512" }),
        json!({ "sasl": "oauthbearer", "username": null }),
        json!({ "sasl": "oauthbearer", "username": null, "secret": "pooled", "sasl_extensions": { "logicalCluster": "lkc-1" } }),
        json!({ "sasl": "oauthbearer", "secret": "x", "token_url": provider.url, "scope": "kafka" }),
    ] {
        let sink = merge_json(&sink, change.clone());
        let (ok, detail) = check_sink(&cluster, "secure", &sink).await;
        assert!(ok, "{change}: {detail}");
        set_sink(&cluster, "secure", sink).await;
        request_test_delivery(&cluster, "secure").await.unwrap_or_else(|error| panic!("{change}: {error}"));
    }
    let request = &provider.calls()[0];
    assert_eq!(
        (request.header("authorization"), &*request.body),
        ("Basic YW5uOng=", &b"grant_type=client_credentials&scope=kafka"[..])
    );

    let wrong_password = merge_json(&sink, json!({ "sasl": "plain", "secret": "hunter2" }));
    let (ok, detail) = check_sink(&cluster, "secure", &wrong_password).await;
    assert!(!ok && detail.contains("SASL authentication error") && !detail.contains("hunter2"), "{detail}");
    set_sink(&cluster, "secure", wrong_password).await;
    publish(&cluster, &[("a", b"waits")]).await;
    let failing =
        wait_for_sink(&cluster, "secure", |sink| sink["last_error"].to_string().contains("SASL authentication error"))
            .await;
    assert!(!failing.to_string().contains("hunter2") && cluster.nodes[0].log_lines("hunter2").is_empty());
    set_sink(&cluster, "secure", merge_json(&sink, json!({ "sasl": "plain" }))).await;
    let keys: BTreeSet<_> =
        kafka.wait_for_records(&topic, 7).await.iter().map(|record| record["key"].to_string()).collect();
    assert_eq!(keys.len(), 2, "one key for the test deliveries, and one for the queued message");
}

#[tokio::test(flavor = "multi_thread")]
async fn check_reports_a_refused_connection_and_saves_nothing() {
    let cluster = TestCluster::start_with(1, &["sinks.timeout=5s"]).await;
    let mut ports = PortBlock::reserve();
    let sink = json!({ "type": "kafka", "url": format!("kafka://127.0.0.1:{}", ports.take(1)), "topic": "a" });
    let (ok, detail) = check_sink(&cluster, "checked", &sink).await;
    assert!(!ok && detail.contains("refused"), "{detail}");
    assert_eq!(cluster.nodes[0].api().get("sinks").await.expect("failed to list sinks")["items"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_in_the_token_url_are_redacted_in_all_outputs() {
    let server = WebhookReceiver::start_responding(|_| StatusCode::BAD_REQUEST).await;
    let url = format!("{}?key=HUSH", server.url.replace("//", "//ann:HUSH@"));
    let cluster = TestCluster::start_with(1, &[&format!("node.secrets_key={}", "k".repeat(32))]).await;
    let node = &cluster.nodes[0];
    let sink = json!({
        "type": "kafka", "url": "kafka://127.0.0.1:1", "topic": "t", "sasl": "oauthbearer", "username": "u", "secret": "s",
        "token_url": url,
    });
    set_sink(&cluster, "kafka", sink).await;
    RawClient::connect(node.mqtt(), &ClientOptions::v5("client")).await;
    wait_for_sink(&cluster, "kafka", |sink| sink["last_error"].is_string()).await;
    for path in ["sinks", "cluster", "nodes/node-0/configuration", "nodes/node-0/log", "backup"] {
        let response =
            node.api().request(Method::GET, &format!("/api/v1/{path}"), None).await.expect("HTTP request failed");
        assert_eq!(response.status(), StatusCode::OK, "{path}");
        assert!(!response.text().await.expect("failed to read response body").contains("HUSH"), "{path}");
    }
}
