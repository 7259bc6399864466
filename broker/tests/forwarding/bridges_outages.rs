//! Bridges to a Mosquitto that rejects messages, loses its state, or is unreachable for a while.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use rollcall_proto::packet::{Publish, QoS};
use rollcall_testkit::bench::BenchBroker;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::forwarding::{FaultProxy, ProxyMode, SINK_TIMEOUT, set_sink, wait_for_sink};
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::{merge_json, publish};

fn bridge_sink(to: SocketAddr, version: &str, topics: &[&str]) -> Value {
    json!({ "type": "bridge", "url": format!("mqtt://{to}"), "version": version, "topics": topics })
}

async fn connect_client(broker: SocketAddr) -> RawClient {
    RawClient::connect(broker, &ClientOptions::v5(format!("client-{:08x}", rand::random::<u32>()))).await
}

async fn publish_retained(broker: SocketAddr, topic: &str, payload: &str, qos: QoS) {
    let mut client = connect_client(broker).await;
    client.publish_with(Publish { retain: true, ..new_publish(topic, payload, qos) }).await;
    // This PUBACK shows that an earlier message at QoS 0 has been handled.
    client.publish("done", b"", QoS::AtLeastOnce).await;
}

/// Waits until exactly these messages are retained below the filter.
async fn wait_for_retained(broker: SocketAddr, filter: &str, expected: &[(&str, &str)]) {
    let expected: BTreeMap<_, _> =
        expected.iter().map(|(topic, payload)| (topic.to_string(), payload.to_string())).collect();
    until(&format!("{broker} retains {expected:?}"), SINK_TIMEOUT, || async {
        let mut client = connect_client(broker).await;
        client.subscribe(filter, QoS::AtLeastOnce).await;
        let mut found = BTreeMap::new();
        while let Some(message) = client.try_next_message(HANG_TIMEOUT / 50).await {
            found.extend(
                message.retain.then(|| (message.topic.to_string(), message.payload.escape_ascii().to_string())),
            );
        }
        (found == expected).then_some(()).ok_or(format!("{found:?}"))
    })
    .await;
}

/// Makes the proxy refuse connections, and waits until the bridge `far` reports an error.
async fn cut_bridge(cluster: &TestCluster, proxy: &FaultProxy) {
    proxy.set(ProxyMode::Refuse);
    wait_for_sink(cluster, "far", |sink| sink["position"]["error"].is_string()).await;
}

#[tokio::test]
async fn message_rejected_by_reason_code_or_disconnect_is_dead_lettered() {
    for (version, limit) in [("5.0", "message_size_limit 1000"), ("3.1.1", "max_packet_size 1000")] {
        let lines = [limit];
        let (cluster, mosquitto) = tokio::join!(TestCluster::start(1), BenchBroker::mosquitto(&lines));
        let mut remote = connect_client(mosquitto.node(0)).await;
        remote.subscribe("a", QoS::AtLeastOnce).await;
        set_sink(&cluster, "far", bridge_sink(mosquitto.node(0), version, &["a out 1"])).await;
        publish(&cluster, &[("a", b"first"), ("a", &[b'x'; 5_000]), ("a", b"last")]).await;
        let sink =
            wait_for_sink(&cluster, "far", |sink| sink["dead_letters"] == 1 && sink["position"]["delivered"] == 2)
                .await;
        assert!(remote.messages_before(b"last").await.iter().all(|message| message.payload == "first"), "{sink}");
    }
}

#[tokio::test]
async fn bridge_can_clear_retain_flag() {
    let (cluster, mosquitto) = tokio::join!(TestCluster::start(1), BenchBroker::mosquitto(&["retain_available false"]));
    let mut remote = connect_client(mosquitto.node(0)).await;
    remote.subscribe("a", QoS::AtLeastOnce).await;
    let sink = merge_json(&bridge_sink(mosquitto.node(0), "3.1.1", &["a out 1"]), json!({ "outgoing_retain": false }));
    set_sink(&cluster, "far", sink).await;
    publish_retained(cluster.nodes[0].mqtt(), "a", "on", QoS::AtLeastOnce).await;
    assert_eq!(remote.next_message(HANG_TIMEOUT).await.payload, "on");
}

#[tokio::test]
async fn empty_remote_broker_gets_retained_messages_again_except_newer_ones() {
    let (cluster, first, empty) =
        tokio::join!(TestCluster::start(1), BenchBroker::mosquitto(&[]), BenchBroker::mosquitto(&[]));
    let here = cluster.nodes[0].mqtt();
    let sink =
        |to| merge_json(&bridge_sink(to, "5.0", &["s/out out 1", "s/both/# both 1"]), json!({ "remote_name": "far" }));
    publish_retained(first.node(0), "s/both/theirs", "1", QoS::AtLeastOnce).await;
    set_sink(&cluster, "far", sink(first.node(0))).await;
    for topic in ["s/out", "s/both/ours"] {
        publish_retained(here, topic, "1", QoS::AtLeastOnce).await;
    }
    for broker in [here, first.node(0)] {
        wait_for_retained(broker, "s/#", &[("s/out", "1"), ("s/both/ours", "1"), ("s/both/theirs", "1")]).await;
    }
    publish_retained(empty.node(0), "s/both/ours", "2", QoS::AtLeastOnce).await;
    set_sink(&cluster, "far", sink(empty.node(0))).await;
    for broker in [empty.node(0), here] {
        wait_for_retained(broker, "s/#", &[("s/out", "1"), ("s/both/ours", "2"), ("s/both/theirs", "1")]).await;
    }
}

#[tokio::test]
async fn retained_messages_changed_on_either_side_converge_after_outage() {
    for (version, qos) in
        [("5.0", QoS::AtMostOnce), ("5.0", QoS::AtLeastOnce), ("3.1.1", QoS::AtMostOnce), ("3.1.1", QoS::AtLeastOnce)]
    {
        let (cluster, mosquitto) = tokio::join!(TestCluster::start(1), BenchBroker::mosquitto(&[]));
        let here = cluster.nodes[0].mqtt();
        let remote = mosquitto.node(0);
        let proxy = FaultProxy::start(remote).await;
        let topics = ["s/here", "s/there", "s/deleted", "s/conflict"];
        for topic in topics {
            publish_retained(remote, topic, "old", qos).await;
        }
        set_sink(&cluster, "far", bridge_sink(proxy.address, version, &["s/# both 1"])).await;
        wait_for_retained(here, "s/#", &topics.map(|topic| (topic, "old"))).await;

        cut_bridge(&cluster, &proxy).await;
        for (broker, topic, payload) in [
            (here, "s/here", "new"),
            (remote, "s/there", "new"),
            (here, "s/deleted", ""),
            (remote, "s/conflict", "theirs"),
            (here, "s/conflict", "ours"),
        ] {
            publish_retained(broker, topic, payload, qos).await;
        }
        proxy.set(ProxyMode::Forward);
        for broker in [remote, here] {
            wait_for_retained(broker, "s/#", &[("s/here", "new"), ("s/there", "new"), ("s/conflict", "ours")]).await;
        }
    }
}

#[tokio::test]
async fn bridge_forwards_system_topics_and_publishes_state_at_both_ends() {
    const STATE_TOPIC: &str = "$SYS/broker/connection/edge/state";
    let (cluster, mosquitto) = tokio::join!(TestCluster::start(1), BenchBroker::mosquitto(&["sys_interval 1"]));
    let here = cluster.nodes[0].mqtt();
    let remote = mosquitto.node(0);
    let proxy = FaultProxy::start(remote).await;
    let topics = ["$SYS/broker/clients/connected out 0 \"\" edge/", "version in 0 $SYS/far/ $SYS/broker/"];
    let sink = merge_json(
        &bridge_sink(proxy.address, "3.1.1", &topics),
        json!({ "client_id": "edge", "notifications": true }),
    );
    set_sink(&cluster, "far", sink).await;
    for (broker, topic) in [(remote, "edge/$SYS/broker/clients/connected"), (here, "$SYS/far/version")] {
        let mut client = connect_client(broker).await;
        client.subscribe(topic, QoS::AtMostOnce).await;
        assert!(!client.next_message(SINK_TIMEOUT).await.payload.is_empty(), "{topic}");
    }
    for (mode, state) in [(ProxyMode::Forward, "1"), (ProxyMode::Refuse, "0"), (ProxyMode::Forward, "1")] {
        proxy.set(mode);
        for broker in [here, remote] {
            wait_for_retained(broker, STATE_TOPIC, &[(STATE_TOPIC, state)]).await;
        }
    }
}

#[tokio::test]
async fn retried_dead_letter_puts_no_older_value_back_at_the_other_broker() {
    let (cluster, mosquitto) = tokio::join!(TestCluster::start(1), BenchBroker::mosquitto(&[]));
    let mut bridge = bridge_sink(mosquitto.node(0), "5.0", &["state/# out 1"]);
    bridge["transform"] = "payload + 0".into();
    set_sink(&cluster, "far", bridge.clone()).await;
    let inputs = [("state/a", "old"), ("state/a", "1"), ("state/b", "old"), ("state/b", ""), ("state/c", "only")];
    for (topic, payload) in inputs {
        publish_retained(cluster.nodes[0].mqtt(), topic, payload, QoS::AtMostOnce).await;
    }
    wait_for_sink(&cluster, "far", |sink| sink["dead_letters"] == 3).await;
    bridge["transform"] = "payload".into();
    set_sink(&cluster, "far", bridge).await;
    assert!(cluster.ctl(0, &["sinks", "retry", "far"], "").await.status.success());
    wait_for_retained(mosquitto.node(0), "state/#", &[("state/a", "1"), ("state/c", "only")]).await;
}
