//! The `$SYS` topics of Mosquitto and EMQX.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rollcall_proto::packet::QoS;
use rollcall_proto::topic;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::profile::SHORT_LEASES;
use serde_json::{Value, json};

use crate::PROFILE;

const SYSTEM_TOPIC_SETTINGS: [&str; 4] = [
    "system_topics.emqx=true",
    "system_topics.emqx_connected=true",
    "system_topics.emqx_disconnected=true",
    "system_topics.interval=1s",
];

async fn connect_subscriber(cluster: &TestCluster, node: usize, options: ClientOptions, filter: &str) -> RawClient {
    let mut client = RawClient::connect(cluster.nodes[node].mqtt(), &options).await;
    client.subscribe(filter, QoS::AtLeastOnce).await;
    client
}

/// Receives messages until these topics below `$SYS` have these values.
async fn wait_for_values(client: &mut RawClient, expected: &[(&str, &str)]) {
    let mut seen = BTreeMap::new();
    let started = Instant::now();
    while !expected.iter().all(|(topic, value)| seen.get(&format!("$SYS/{topic}")).is_some_and(|seen| seen == value)) {
        assert!(started.elapsed() < HANG_TIMEOUT, "{expected:?} is not in {seen:#?}");
        let message = client.next_message(HANG_TIMEOUT).await;
        seen.insert(message.topic.to_string(), String::from_utf8_lossy(&message.payload).into_owned());
    }
}

/// Asserts that the next message is a non-retained one below `$SYS/brokers` that matches `filter` and has these fields.
async fn expect_client_event(client: &mut RawClient, filter: &str, fields: Value) {
    let message = client.next_message(2 * HANG_TIMEOUT).await;
    assert!(topic::matches(&format!("$SYS/brokers/{filter}"), &message.topic) && !message.retain, "{message:?}");
    super::assert_has_fields(&serde_json::from_slice(&message.payload).expect("invalid JSON"), &fields);
}

#[apply(simulated!)]
async fn default_sys_topics_have_mosquitto_counters_and_no_client_events() {
    let cluster = PROFILE.start_with(1, &["system_topics.interval=1h"]).await;
    for name in ["first", "second"] {
        let mut client = connect_subscriber(&cluster, 0, ClientOptions::v311(name), "#").await;
        client.subscribe("$SYS/brokers/#", QoS::AtMostOnce).await;
        RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("passing")).await.disconnect().await;
        for (topic, part) in [("$SYS/broker/uptime", " seconds"), ("$SYS/broker/load/bytes/sent/15min", ".")] {
            client.subscribe(topic, QoS::AtLeastOnce).await;
            let message = client.next_message(HANG_TIMEOUT).await;
            assert_eq!((&*message.topic, message.retain), (topic, true));
            assert!(String::from_utf8_lossy(&message.payload).contains(part), "{message:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sys_topics_cover_whole_cluster_and_follow_node_failure() {
    let mut cluster = PROFILE.start_with(3, &[&SYSTEM_TOPIC_SETTINGS[..], &SHORT_LEASES].concat()).await;
    let victim = cluster.follower().await;
    let node = format!("node-{victim}");
    let others = cluster.others(victim);
    let exporter = ClientOptions::v311("exporter").persistent();
    connect_subscriber(&cluster, others[1], exporter.clone(), "$SYS/#").await.disconnect().await;
    let mut exporter = RawClient::connect(cluster.nodes[others[0]].mqtt(), &exporter).await;
    let mut script =
        connect_subscriber(&cluster, others[1], ClientOptions::v5("script"), "$SYS/brokers/+/clients/#").await;

    let refused =
        RawClient::try_connect(cluster.nodes[victim].mqtt(), &ClientOptions::v5("bad").will("$SYS/a", b"")).await;
    assert!(refused.expect("no CONNACK received").1.reason.is_error());
    let mut pump =
        RawClient::connect(cluster.nodes[victim].mqtt(), &ClientOptions::v311("pump#7").username("ann")).await;
    let fields = json!({ "clientid": "pump#7", "username": "ann", "ipaddress": "127.0.0.1", "proto_ver": 4 });
    expect_client_event(&mut script, &format!("{node}/clients/pump%237/connected"), fields).await;
    pump.retain("pump/state", b"running").await;
    let traffic = [("broker/publish/messages/received", "1"), ("broker/publish/bytes/received", "7")];
    let counts = [
        ("brokers", "node-0,node-1,node-2"),
        ("broker/clients/connected", "3"),
        ("broker/subscriptions/count", "2"),
        ("broker/retained messages/count", "1"),
        (&format!("brokers/{node}/stats/live_connections/count"), "1"),
        (&format!("brokers/{node}/metrics/client/connect"), "2"),
    ];
    wait_for_values(&mut exporter, &[&counts[..], &traffic].concat()).await;

    cluster.nodes[victim].kill();
    expect_client_event(&mut script, "+/clients/pump%237/disconnected", json!({ "username": "ann" })).await;
    wait_for_values(&mut exporter, &[("brokers", &format!("node-{},node-{}", others[0], others[1]))]).await;
    wait_for_values(&mut exporter, &[traffic[0], ("broker/clients/connected", "2")]).await;

    script.unsubscribe("$SYS/brokers/+/clients/#").await;
    assert_shared_group_gets_each_event_once(&cluster, &others).await;
    script.ping().await;
    assert_eq!(script.buffered_messages().count(), 0);
}

async fn assert_shared_group_gets_each_event_once(cluster: &TestCluster, nodes: &[usize]) {
    const CLIENTS: usize = 10;
    let filter = "$share/backend/$SYS/brokers/+/clients/+/disconnected";
    let mut members = Vec::new();
    for node in nodes {
        members.push((
            connect_subscriber(cluster, *node, ClientOptions::v5(format!("member-{node}")), filter).await,
            Vec::new(),
        ));
    }
    for number in 0..CLIENTS {
        RawClient::connect(cluster.nodes[nodes[0]].mqtt(), &ClientOptions::v5(format!("c{number}")))
            .await
            .disconnect()
            .await;
    }
    let started = Instant::now();
    while members.iter().map(|(_, received)| received.len()).sum::<usize>() < CLIENTS {
        assert!(started.elapsed() < HANG_TIMEOUT, "messages are missing");
        for (member, received) in &mut members {
            received.extend(member.try_next_message(Duration::from_millis(20)).await.map(|message| message.topic));
        }
    }
    let one = &members[0].1;
    let other = &members[1].1;
    assert!(
        !one.is_empty() && !other.is_empty() && one.iter().all(|topic| !other.contains(topic)),
        "{one:?} {other:?}"
    );
}
