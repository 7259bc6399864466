//! Bridges to Mosquitto when it refuses messages, forgets its state, or cannot be reached for a while.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use rollcall_proto::packet::{Publish, QoS};
use rollcall_tests::bench::Broker;
use rollcall_tests::client::{Options, RawClient, SOON, publication};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::forwarding::{FaultProxy, PATIENCE, ProxyMode, set_sink, sink_when};
use rollcall_tests::patience::until;
use serde_json::{Value, json};

use crate::{publish, with};

fn bridge(to: SocketAddr, version: &str, topics: &[&str]) -> Value {
    json!({ "type": "bridge", "url": format!("mqtt://{to}"), "version": version, "topics": topics })
}

async fn client(broker: SocketAddr) -> RawClient {
    RawClient::connect(broker, &Options::v5(format!("client-{:08x}", rand::random::<u32>()))).await
}

async fn set_state(broker: SocketAddr, topic: &str, payload: &str, qos: QoS) {
    let mut client = client(broker).await;
    client.publish_with(Publish { retain: true, ..publication(topic, payload, qos) }).await;
    // The answer shows that a message at QoS 0 has been handled.
    client.publish("done", b"", QoS::AtLeastOnce).await;
}

/// Waits until exactly these messages are retained below the filter.
async fn retained_becomes(broker: SocketAddr, filter: &str, expected: &[(&str, &str)]) {
    let expected: BTreeMap<_, _> =
        expected.iter().map(|(topic, payload)| (topic.to_string(), payload.to_string())).collect();
    until(&format!("{broker} retains {expected:?}"), PATIENCE, || async {
        let mut client = client(broker).await;
        client.subscribe(filter, QoS::AtLeastOnce).await;
        let mut found = BTreeMap::new();
        while let Some(message) = client.message_within(SOON / 50).await {
            found.extend(
                message.retain.then(|| (message.topic.to_string(), message.payload.escape_ascii().to_string())),
            );
        }
        (found == expected).then_some(()).ok_or(format!("{found:?}"))
    })
    .await;
}

async fn cut(cluster: &TestCluster, proxy: &FaultProxy) {
    proxy.set(ProxyMode::Refuse);
    sink_when(cluster, "far", |sink| sink["position"]["error"].is_string()).await;
}

#[tokio::test]
async fn a_message_that_is_refused_by_a_code_or_a_disconnect_becomes_a_dead_letter() {
    for (version, limit) in [("5.0", "message_size_limit 1000"), ("3.1.1", "max_packet_size 1000")] {
        let lines = [limit];
        let (cluster, mosquitto) = tokio::join!(TestCluster::start(1), Broker::mosquitto(&lines));
        let mut far = client(mosquitto.node(0)).await;
        far.subscribe("a", QoS::AtLeastOnce).await;
        set_sink(&cluster, "far", bridge(mosquitto.node(0), version, &["a out 1"])).await;
        publish(&cluster, &[("a", b"first"), ("a", &[b'x'; 5_000]), ("a", b"last")]).await;
        let sink =
            sink_when(&cluster, "far", |sink| sink["dead_letters"] == 1 && sink["position"]["delivered"] == 2).await;
        assert!(far.messages_before(b"last").await.iter().all(|message| message.payload == "first"), "{sink}");
    }
}

#[tokio::test]
async fn a_bridge_can_send_without_retain() {
    let (cluster, mosquitto) = tokio::join!(TestCluster::start(1), Broker::mosquitto(&["retain_available false"]));
    let mut far = client(mosquitto.node(0)).await;
    far.subscribe("a", QoS::AtLeastOnce).await;
    let sink = with(&bridge(mosquitto.node(0), "3.1.1", &["a out 1"]), json!({ "outgoing_retain": false }));
    set_sink(&cluster, "far", sink).await;
    set_state(cluster.nodes[0].mqtt(), "a", "on", QoS::AtLeastOnce).await;
    assert_eq!(far.message(SOON).await.payload, "on");
}

#[tokio::test]
async fn a_broker_that_comes_back_empty_gets_the_retained_messages_again_except_those_it_has_anew() {
    let (cluster, first, empty) = tokio::join!(TestCluster::start(1), Broker::mosquitto(&[]), Broker::mosquitto(&[]));
    let here = cluster.nodes[0].mqtt();
    let sink = |to| with(&bridge(to, "5.0", &["s/out out 1", "s/both/# both 1"]), json!({ "remote_name": "far" }));
    set_state(first.node(0), "s/both/theirs", "1", QoS::AtLeastOnce).await;
    set_sink(&cluster, "far", sink(first.node(0))).await;
    for topic in ["s/out", "s/both/ours"] {
        set_state(here, topic, "1", QoS::AtLeastOnce).await;
    }
    for broker in [here, first.node(0)] {
        retained_becomes(broker, "s/#", &[("s/out", "1"), ("s/both/ours", "1"), ("s/both/theirs", "1")]).await;
    }
    set_state(empty.node(0), "s/both/ours", "2", QoS::AtLeastOnce).await;
    set_sink(&cluster, "far", sink(empty.node(0))).await;
    for broker in [empty.node(0), here] {
        retained_becomes(broker, "s/#", &[("s/out", "1"), ("s/both/ours", "2"), ("s/both/theirs", "1")]).await;
    }
}

#[tokio::test]
async fn states_that_changed_on_either_side_during_an_outage_converge() {
    for (version, qos) in
        [("5.0", QoS::AtMostOnce), ("5.0", QoS::AtLeastOnce), ("3.1.1", QoS::AtMostOnce), ("3.1.1", QoS::AtLeastOnce)]
    {
        let (cluster, mosquitto) = tokio::join!(TestCluster::start(1), Broker::mosquitto(&[]));
        let here = cluster.nodes[0].mqtt();
        let far = mosquitto.node(0);
        let proxy = FaultProxy::start(far).await;
        let topics = ["s/here", "s/there", "s/deleted", "s/conflict"];
        for topic in topics {
            set_state(far, topic, "old", qos).await;
        }
        set_sink(&cluster, "far", bridge(proxy.address, version, &["s/# both 1"])).await;
        retained_becomes(here, "s/#", &topics.map(|topic| (topic, "old"))).await;

        cut(&cluster, &proxy).await;
        for (broker, topic, payload) in [
            (here, "s/here", "new"),
            (far, "s/there", "new"),
            (here, "s/deleted", ""),
            (far, "s/conflict", "theirs"),
            (here, "s/conflict", "ours"),
        ] {
            set_state(broker, topic, payload, qos).await;
        }
        proxy.set(ProxyMode::Forward);
        for broker in [far, here] {
            retained_becomes(broker, "s/#", &[("s/here", "new"), ("s/there", "new"), ("s/conflict", "ours")]).await;
        }
    }
}

#[tokio::test]
async fn a_bridge_carries_system_topics_and_announces_its_state_at_both_ends() {
    const STATE: &str = "$SYS/broker/connection/edge/state";
    let (cluster, mosquitto) = tokio::join!(TestCluster::start(1), Broker::mosquitto(&["sys_interval 1"]));
    let here = cluster.nodes[0].mqtt();
    let far = mosquitto.node(0);
    let proxy = FaultProxy::start(far).await;
    let topics = ["$SYS/broker/clients/connected out 0 \"\" edge/", "version in 0 $SYS/far/ $SYS/broker/"];
    let sink = with(&bridge(proxy.address, "3.1.1", &topics), json!({ "client_id": "edge", "notifications": true }));
    set_sink(&cluster, "far", sink).await;
    for (broker, topic) in [(far, "edge/$SYS/broker/clients/connected"), (here, "$SYS/far/version")] {
        let mut client = client(broker).await;
        client.subscribe(topic, QoS::AtMostOnce).await;
        assert!(!client.message(PATIENCE).await.payload.is_empty(), "{topic}");
    }
    for (mode, state) in [(ProxyMode::Forward, "1"), (ProxyMode::Refuse, "0"), (ProxyMode::Forward, "1")] {
        proxy.set(mode);
        for broker in [here, far] {
            retained_becomes(broker, STATE, &[(STATE, state)]).await;
        }
    }
}
