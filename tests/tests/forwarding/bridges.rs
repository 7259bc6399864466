//! Bridges between clusters, and to Mosquitto.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rollcall_proto::packet::{Publish, QoS};
use rollcall_tests::authority::Authority;
use rollcall_tests::bench::Broker;
use rollcall_tests::client::{Options, RawClient, SOON, publication};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::forwarding::{kill_node_of_sink, set_sink, sink_when};
use rollcall_tests::ports;
use serde_json::{Value, json};

use crate::{ctl, publish, test_delivery, with};

/// A message that goes round would come again within this time.
const QUIET: Duration = Duration::from_millis(500);

fn bridge(to: SocketAddr, topics: &[&str]) -> Value {
    json!({ "type": "bridge", "url": format!("mqtt://{to}"), "topics": topics })
}

async fn subscriber(broker: SocketAddr, filter: &str) -> RawClient {
    let mut client = RawClient::connect(broker, &Options::v5(format!("reads {filter}"))).await;
    client.subscribe(filter, QoS::ExactlyOnce).await;
    client
}

/// Publishes at each broker with each QoS, and expects all of it at each broker, once.
async fn arrives_everywhere_once(brokers: &[SocketAddr], level: &str) {
    let filter = format!("{level}/#");
    let mut clients = join_all(brokers.iter().map(|broker| subscriber(*broker, &filter))).await;
    // Retained messages also cross a bridge that connects later. Once they are everywhere, all bridges are up.
    for (place, client) in clients.iter_mut().enumerate() {
        client.retain(&format!("{level}/{place}"), b"ready").await;
    }
    for client in &mut clients {
        let mut ready = BTreeSet::new();
        while ready.len() < brokers.len() {
            ready.insert(client.message(3 * SOON).await.topic.to_string());
        }
    }
    let mut expected = Vec::new();
    for (place, client) in clients.iter_mut().enumerate() {
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            expected.push((format!("{level}/{place}"), qos));
            client.publish_with(publication(format!("{level}/{place}"), "same", qos)).await;
        }
    }
    for (place, client) in clients.iter_mut().enumerate() {
        let mut got = Vec::new();
        let mut repeated = 0;
        while got.len() <= expected.len()
            && let Some(message) = client.message_within(if got.len() < expected.len() { SOON } else { QUIET }).await
        {
            // What is retained just while a bridge subscribes can reach it both as a new and as a retained message.
            if message.payload == "ready" {
                repeated += 1;
                assert!(repeated <= brokers.len(), "a retained message goes round at broker {place}");
            } else {
                got.push((message.topic.to_string(), message.qos));
            }
        }
        got.sort();
        assert_eq!(got, expected, "at broker {place}");
    }
}

#[tokio::test]
async fn in_a_ring_of_two_clusters_and_a_mosquitto_a_publish_arrives_everywhere_exactly_once() {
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
    let mosquitto = Broker::mosquitto(&own_bridge).await;
    let m = mosquitto.node(0);
    let named = json!({ "remote_name": "edge" });
    // `ours` goes round by our bridges alone; for `theirs`, Mosquitto's own bridge closes the ring.
    set_sink(
        &first,
        "second",
        bridge(b, &["ours/# out 2", "theirs/# out 2", "push/# out 2", "pull/# in 2", "both/# both 2"]),
    )
    .await;
    set_sink(&second, "edge", with(&bridge(m, &["ours/# out 2", "theirs/# out 2"]), named.clone())).await;
    set_sink(&first, "edge", with(&bridge(m, &["ours/# in 2"]), named)).await;
    set_sink(&second, "first", bridge(a, &["push/# out 2", "pull/# in 2"])).await;
    let ring = [a, b, m];
    let shapes =
        [("ours", &ring[..]), ("theirs", &ring), ("push", &ring[..2]), ("pull", &ring[..2]), ("both", &ring[..2])];
    join_all(shapes.map(|(level, brokers)| arrives_everywhere_once(brokers, level))).await;
}

#[tokio::test]
async fn a_configured_bridge_speaks_mqtt_3_with_a_client_certificate_and_keeps_retained_messages() {
    let folder = tempfile::tempdir().expect("a folder");
    let port = ports::consecutive(1);
    let authority = Authority::new(folder.path(), "ca");
    let server = authority.issue("server");
    let client = authority.issue("client");
    let [ca, cert, key, own_cert, own_key] =
        [authority.file("ca"), server.cert, server.key, client.cert, client.key].map(|path| path.display().to_string());
    let listener = format!(
        "user root\nlistener {port} 127.0.0.1\ncafile {ca}\ncertfile {cert}\nkeyfile {key}\nrequire_certificate true"
    );
    let mosquitto = Broker::mosquitto(&[&listener]).await;
    let mut there = subscriber(mosquitto.node(0), "site/up").await;
    there.retain("site/down", b"from there").await;

    let mut cluster = TestCluster::start(1).await;
    RawClient::connect(cluster.nodes[0].mqtt(), &Options::v5("lamp")).await.retain("home/up", b"from here").await;
    cluster.nodes[0].kill();
    let settings = format!(
        "url=mqtts://127.0.0.1:{port};version=3.1.1;topics=# both 2 home/ site/,same/# both 2;tls.ca={ca};tls.cert={own_cert};tls.key={own_key}"
    );
    cluster.nodes[0].spec.settings.extend(settings.split(';').map(|setting| format!("bridges.site.{setting}")));
    cluster.nodes[0].spawn();
    cluster.ready(0).await;
    there.message(3 * SOON).await;
    let shown = sink_when(&cluster, "site", |sink| sink["position"]["received"].as_u64() > Some(0)).await;
    assert_eq!(shown["cert_key"], "…");
    for (broker, topic, payload) in
        [(mosquitto.node(0), "site/up", "from here"), (cluster.nodes[0].mqtt(), "home/down", "from there")]
    {
        let message = subscriber(broker, topic).await.message(SOON).await;
        assert_eq!((message.retain, &*message.payload), (true, payload.as_bytes()));
    }
    assert_eq!(test_delivery(&cluster, "site").await, Ok(()));
    arrives_everywhere_once(&[cluster.nodes[0].mqtt(), mosquitto.node(0)], "same").await;
}

#[tokio::test]
async fn what_the_other_broker_refuses_is_a_dead_letter_and_the_rest_goes_on() {
    let (here, there) =
        tokio::join!(TestCluster::start(1), TestCluster::start_with(1, &["listeners.tcp.max_packet=2KiB"]));
    let mut reader = subscriber(there.nodes[0].mqtt(), "a").await;
    set_sink(&here, "up", bridge(here.nodes[0].mqtt(), &["a", "b out 1 \"\" $SYS/"])).await;
    publish(&here, &[("a", b"1"), ("a", &[0; 4_096]), ("b", b"not allowed"), ("a", b"2"), ("a", b"end")]).await;
    sink_when(&here, "up", |sink| sink["last_error"].to_string().contains("this cluster itself")).await;
    set_sink(&here, "up", bridge(there.nodes[0].mqtt(), &["a", "b out 1 \"\" $SYS/"])).await;
    let payloads: Vec<_> = reader.messages_before(b"end").await.into_iter().map(|message| message.payload).collect();
    assert_eq!(payloads, ["1", "2"]);
    sink_when(&here, "up", |sink| sink["dead_letters"] == 2 && sink["position"]["failing_since"].is_null()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn qos_2_arrives_once_in_both_directions_while_both_ends_are_killed() {
    const COUNT: usize = 300;
    // With a small window, the messages are on their way for long enough.
    let (mut here, mut there) =
        tokio::join!(TestCluster::start(3), TestCluster::start_with(1, &["session.receive_maximum=2"]));
    let ends = [(here.nodes[0].mqtt(), "down", "up"), (there.nodes[0].mqtt(), "up", "down")];
    let user = Options::v5("user").persistent();
    set_sink(&here, "far", bridge(ends[1].0, &["up out 2", "down in 2", "ready/# both 2"])).await;
    arrives_everywhere_once(&ends.map(|end| end.0), "ready").await;
    ctl(&here, &["pause", "far"], "").await;
    let mut clients = join_all(ends.map(|end| RawClient::connect(end.0, &user))).await;
    for (client, (_, reads, _)) in clients.iter_mut().zip(ends) {
        client.subscribe(reads, QoS::ExactlyOnce).await;
    }
    join_all(clients.into_iter().map(RawClient::disconnect)).await;
    join_all(ends.map(async |(broker, _, writes)| {
        let mut client = RawClient::connect(broker, &Options::v5("writer")).await;
        for number in 0..=COUNT {
            client.publish_with(publication(writes, number.to_string(), QoS::ExactlyOnce)).await;
        }
    }))
    .await;

    // Its session is stored, so it also sees what crosses the bridge before it has reconnected.
    let watcher_options = Options::v5("watcher").persistent();
    let mut watcher = RawClient::connect(ends[1].0, &watcher_options).await;
    watcher.subscribe("up", QoS::AtLeastOnce).await;
    ctl(&here, &["resume", "far"], "").await;
    watcher.message(SOON).await;
    there.nodes[0].kill();
    there.nodes[0].spawn();
    there.ready(0).await;
    let mut watcher = RawClient::connect(ends[1].0, &watcher_options).await;
    watcher.messages_before((COUNT / 3).to_string().as_bytes()).await;
    let killed_at = Instant::now();
    kill_node_of_sink(&mut here, "far").await;
    for (broker, ..) in ends {
        let mut client = RawClient::connect(broker, &user).await;
        let messages: Vec<Publish> = client.messages_before(COUNT.to_string().as_bytes()).await;
        let got: Vec<String> = messages.iter().map(|message| message.payload.escape_ascii().to_string()).collect();
        assert_eq!(got, (0..COUNT).map(|number| number.to_string()).collect::<Vec<_>>());
        assert_eq!(client.message_within(QUIET).await, None);
    }
    println!("all had arrived {:.1?} after the node of the bridge was killed", killed_at.elapsed());
}
