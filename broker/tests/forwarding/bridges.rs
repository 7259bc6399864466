//! Bridges between clusters, and to Mosquitto.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rollcall_proto::packet::{Publish, QoS};
use rollcall_testkit::authority::TestCa;
use rollcall_testkit::bench::BenchBroker;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::forwarding::{kill_node_of_sink, set_sink, wait_for_sink};
use rollcall_testkit::ports;
use serde_json::{Value, json};

use crate::{ctl_sinks, merge_json, publish, request_test_delivery};

/// How long to check that no further message arrives. One that loops would arrive again within this time.
const QUIET_PERIOD: Duration = Duration::from_millis(500);

fn bridge_sink(to: SocketAddr, topics: &[&str]) -> Value {
    json!({ "type": "bridge", "url": format!("mqtt://{to}"), "topics": topics })
}

async fn connect_subscriber(broker: SocketAddr, filter: &str) -> RawClient {
    let mut client = RawClient::connect(broker, &ClientOptions::v5(format!("reads {filter}"))).await;
    client.subscribe(filter, QoS::ExactlyOnce).await;
    client
}

/// Publishes at each broker with each QoS, and asserts that each broker delivers every message exactly once.
async fn assert_delivered_once_at_each_broker(brokers: &[SocketAddr], level: &str) {
    let filter = format!("{level}/#");
    let mut clients = join_all(brokers.iter().map(|broker| connect_subscriber(*broker, &filter))).await;
    // Retained messages also cross a bridge that connects later. Once they are everywhere, all bridges are up.
    for (index, client) in clients.iter_mut().enumerate() {
        client.retain(&format!("{level}/{index}"), b"ready").await;
    }
    for client in &mut clients {
        let mut ready = BTreeSet::new();
        while ready.len() < brokers.len() {
            ready.insert(client.next_message(3 * HANG_TIMEOUT).await.topic.to_string());
        }
    }
    let mut expected = Vec::new();
    for (index, client) in clients.iter_mut().enumerate() {
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            expected.push((format!("{level}/{index}"), qos));
            client.publish_with(new_publish(format!("{level}/{index}"), "same", qos)).await;
        }
    }
    for (index, client) in clients.iter_mut().enumerate() {
        let mut received = Vec::new();
        let mut repeated = 0;
        while received.len() <= expected.len()
            && let Some(message) =
                client.try_next_message(if received.len() < expected.len() { HANG_TIMEOUT } else { QUIET_PERIOD }).await
        {
            // A message that is retained just while a bridge subscribes can reach it both live and as a retained
            // message.
            if message.payload == "ready" {
                repeated += 1;
                assert!(repeated <= brokers.len(), "a retained message loops at broker {index}");
            } else {
                received.push((message.topic.to_string(), message.qos));
            }
        }
        received.sort();
        assert_eq!(received, expected, "at broker {index}");
    }
}

#[tokio::test]
async fn ring_of_two_clusters_and_mosquitto_delivers_exactly_once() {
    let (first, second) = tokio::join!(TestCluster::start(3), TestCluster::start(3));
    let a = first.nodes[1].mqtt();
    let b = second.nodes[2].mqtt();
    let own_bridge = [
        "connection up",
        &format!("address {a}"),
        "bridge_protocol_version mqttv50",
        "remote_clientid edge",
        "topic theirs/# out 2",
    ];
    let mosquitto = BenchBroker::mosquitto(&own_bridge).await;
    let m = mosquitto.node(0);
    let named = json!({ "remote_name": "edge" });
    // `ours` uses only Rollcall's bridges. For `theirs`, Mosquitto's own bridge closes the ring.
    set_sink(
        &first,
        "second",
        bridge_sink(b, &["ours/# out 2", "theirs/# out 2", "push/# out 2", "pull/# in 2", "both/# both 2"]),
    )
    .await;
    set_sink(&second, "edge", merge_json(&bridge_sink(m, &["ours/# out 2", "theirs/# out 2"]), named.clone())).await;
    set_sink(&first, "edge", merge_json(&bridge_sink(m, &["ours/# in 2"]), named)).await;
    set_sink(&second, "first", bridge_sink(a, &["push/# out 2", "pull/# in 2"])).await;
    let ring = [a, b, m];
    let shapes =
        [("ours", &ring[..]), ("theirs", &ring), ("push", &ring[..2]), ("pull", &ring[..2]), ("both", &ring[..2])];
    join_all(shapes.map(|(level, brokers)| assert_delivered_once_at_each_broker(brokers, level))).await;
}

#[tokio::test]
async fn configured_bridge_uses_mqtt_3_with_client_certificate_and_keeps_retain() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let port = ports::reserve_consecutive(1);
    let authority = TestCa::new(dir.path(), "ca");
    let server = authority.issue("server");
    let client = authority.issue("client");
    let [ca, cert, key, own_cert, own_key] =
        [authority.ca_certificate_path("ca"), server.cert, server.key, client.cert, client.key]
            .map(|path| path.display().to_string());
    let listener = format!(
        "user root\nlistener {port} 127.0.0.1\ncafile {ca}\ncertfile {cert}\nkeyfile {key}\nrequire_certificate true"
    );
    let mosquitto = BenchBroker::mosquitto(&[&listener]).await;
    let mut there = connect_subscriber(mosquitto.node(0), "site/up").await;
    there.retain("site/down", b"from there").await;

    let mut cluster = TestCluster::start(1).await;
    RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("lamp")).await.retain("home/up", b"from here").await;
    cluster.nodes[0].kill();
    let settings = format!(
        "url=mqtts://127.0.0.1:{port};version=3.1.1;topics=# both 2 home/ site/,same/# both 2;tls.ca={ca};tls.cert={own_cert};tls.key={own_key}"
    );
    cluster.nodes[0].spec.settings.extend(settings.split(';').map(|setting| format!("bridges.site.{setting}")));
    cluster.nodes[0].spawn();
    cluster.wait_until_ready(0).await;
    there.next_message(3 * HANG_TIMEOUT).await;
    let details = wait_for_sink(&cluster, "site", |sink| sink["position"]["received"].as_u64() > Some(0)).await;
    assert_eq!(details["cert_key"], "…");
    for (broker, topic, payload) in
        [(mosquitto.node(0), "site/up", "from here"), (cluster.nodes[0].mqtt(), "home/down", "from there")]
    {
        let message = connect_subscriber(broker, topic).await.next_message(HANG_TIMEOUT).await;
        assert_eq!((message.retain, &*message.payload), (true, payload.as_bytes()));
    }
    request_test_delivery(&cluster, "site").await.expect("the test delivery failed");
    assert_delivered_once_at_each_broker(&[cluster.nodes[0].mqtt(), mosquitto.node(0)], "same").await;
}

#[tokio::test]
async fn message_rejected_by_remote_broker_is_dead_lettered_and_others_continue() {
    let (here, there) =
        tokio::join!(TestCluster::start(1), TestCluster::start_with(1, &["listeners.tcp.max_packet_size=2KiB"]));
    let mut reader = connect_subscriber(there.nodes[0].mqtt(), "a").await;
    set_sink(&here, "up", bridge_sink(here.nodes[0].mqtt(), &["a", "b out 1 \"\" $SYS/"])).await;
    publish(&here, &[("a", b"1"), ("a", &[0; 4_096]), ("b", b"not allowed"), ("a", b"2"), ("a", b"end")]).await;
    wait_for_sink(&here, "up", |sink| sink["last_error"].to_string().contains("this cluster itself")).await;
    set_sink(&here, "up", bridge_sink(there.nodes[0].mqtt(), &["a", "b out 1 \"\" $SYS/"])).await;
    let payloads: Vec<_> = reader.messages_before(b"end").await.into_iter().map(|message| message.payload).collect();
    assert_eq!(payloads, ["1", "2"]);
    wait_for_sink(&here, "up", |sink| sink["dead_letters"] == 2 && sink["position"]["failing_since"].is_null()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn qos_2_is_delivered_once_both_ways_while_both_ends_are_killed() {
    const MESSAGE_COUNT: usize = 300;
    // A small window keeps the messages in transit for long enough.
    let (mut here, mut there) =
        tokio::join!(TestCluster::start(3), TestCluster::start_with(1, &["session.receive_maximum=2"]));
    let ends = [(here.nodes[0].mqtt(), "down", "up"), (there.nodes[0].mqtt(), "up", "down")];
    let user = ClientOptions::v5("user").persistent();
    set_sink(&here, "far", bridge_sink(ends[1].0, &["up out 2", "down in 2", "ready/# both 2"])).await;
    assert_delivered_once_at_each_broker(&ends.map(|end| end.0), "ready").await;
    ctl_sinks(&here, &["pause", "far"], "").await;
    let mut clients = join_all(ends.map(|end| RawClient::connect(end.0, &user))).await;
    for (client, (_, reads, _)) in clients.iter_mut().zip(ends) {
        client.subscribe(reads, QoS::ExactlyOnce).await;
    }
    join_all(clients.into_iter().map(RawClient::disconnect)).await;
    join_all(ends.map(async |(broker, _, writes)| {
        let mut client = RawClient::connect(broker, &ClientOptions::v5("writer")).await;
        for number in 0..=MESSAGE_COUNT {
            client.publish_with(new_publish(writes, number.to_string(), QoS::ExactlyOnce)).await;
        }
    }))
    .await;

    // The watcher's session is persistent, so it also gets what crosses the bridge before it has reconnected.
    let watcher_options = ClientOptions::v5("watcher").persistent();
    let mut watcher = RawClient::connect(ends[1].0, &watcher_options).await;
    watcher.subscribe("up", QoS::AtLeastOnce).await;
    ctl_sinks(&here, &["resume", "far"], "").await;
    watcher.next_message(HANG_TIMEOUT).await;
    there.nodes[0].kill();
    there.nodes[0].spawn();
    there.wait_until_ready(0).await;
    let mut watcher = RawClient::connect(ends[1].0, &watcher_options).await;
    watcher.messages_before((MESSAGE_COUNT / 3).to_string().as_bytes()).await;
    let killed_at = Instant::now();
    kill_node_of_sink(&mut here, "far").await;
    for (broker, ..) in ends {
        let mut client = RawClient::connect(broker, &user).await;
        let messages: Vec<Publish> = client.messages_before(MESSAGE_COUNT.to_string().as_bytes()).await;
        let received: Vec<String> = messages.iter().map(|message| message.payload.escape_ascii().to_string()).collect();
        assert_eq!(received, (0..MESSAGE_COUNT).map(|number| number.to_string()).collect::<Vec<_>>());
        assert_eq!(client.try_next_message(QUIET_PERIOD).await, None);
    }
    println!("all had arrived {:.1?} after the node of the bridge was killed", killed_at.elapsed());
}
