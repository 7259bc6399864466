//! A rule with `retain` ends with the newest value of each topic.

use rollcall_proto::packet::{Publish, QoS};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::forwarding::{set_sink, wait_for_sink};
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use super::{connect, control, next_line, subscribe};
use crate::PROFILE;

fn rename_rule(transform: &str) -> Value {
    json!({ "type": "topic", "messages": ["in/+"], "transform": transform, "topic": "out/${Topic.2}", "retain": true })
}

/// Returns the retained outputs as `TOPIC PAYLOAD`, sorted.
async fn retained_outputs(cluster: &TestCluster) -> Vec<String> {
    let mut client = connect(cluster, 0, "reader").await;
    client.subscribe("out/+", QoS::AtLeastOnce).await;
    client.publish("out/end", b"end", QoS::AtLeastOnce).await;
    let messages = client.messages_before(b"end").await.into_iter();
    let mut lines: Vec<_> =
        messages.map(|message| format!("{} {}", message.topic, String::from_utf8_lossy(&message.payload))).collect();
    lines.sort();
    lines
}

#[apply(simulated!)]
async fn state_and_will_at_qos_0_wait_in_order_while_no_node_serves_the_rule() {
    let cluster = PROFILE.start(3).await;
    set_sink(&cluster, "rename", rename_rule("payload")).await;
    control(&cluster, "rename/pause").await;
    let mut output = subscribe(&cluster, "out/+").await;
    let mut packet = ClientOptions::v5("lamp").will("in/lamp", b"Offline").to_packet();
    packet.will.iter_mut().for_each(|will| will.qos = QoS::AtMostOnce);
    RawClient::connect(cluster.nodes[1].mqtt(), packet).await.retain("in/lamp", b"Starting").await;
    let mut lamp = connect(&cluster, 2, "lamp").await;
    lamp.publish("in/lamp", b"Online", QoS::AtMostOnce).await;
    lamp.retain("in/end", b"end").await;
    control(&cluster, "rename/resume").await;
    let payloads: Vec<_> = output.messages_before(b"end").await.into_iter().map(|message| message.payload).collect();
    assert_eq!(payloads, ["Starting", "Offline", "Online"]);
}

#[apply(simulated!)]
async fn worker_of_a_paused_node_overwrites_no_newer_value() {
    const TOPIC_COUNT: usize = 1_500;
    let mut cluster = PROFILE.start(3).await;
    set_sink(&cluster, "rename", rename_rule("payload")).await;
    let name = wait_for_sink(&cluster, "rename", |sink| sink["node"].is_string()).await["node"].take();
    let paused = cluster.nodes.iter().position(|node| name == node.spec.name).expect("unknown node");
    let mut gateway = connect(&cluster, cluster.others(paused)[0], "gateway").await;
    let values =
        |value| (0..TOPIC_COUNT).map(move |number| new_publish(format!("in/{number}"), value, QoS::AtLeastOnce));
    gateway.subscribe("out/last", QoS::AtLeastOnce).await;
    gateway.publish_all(values("old")).await;
    cluster.nodes[paused].pause();
    gateway.publish_all(values("new").chain([new_publish("in/last", "new", QoS::AtLeastOnce)])).await;
    gateway.next_message(HANG_TIMEOUT).await;
    cluster.nodes[paused].resume();
    cluster.wait_until_all_ready().await;
    wait_for_sink(&cluster, "rename", |sink| sink["lag"] == 0).await;
    let mut reader = subscribe(&cluster, "out/+").await;
    for _ in 0..=TOPIC_COUNT {
        assert_eq!(reader.next_message(HANG_TIMEOUT).await.payload, "new");
    }
}

#[apply(simulated!)]
async fn retried_dead_letter_is_retained_only_if_nothing_newer_has_passed() {
    for max_dead_letters in ["sinks.max_dead_letters=10", "sinks.max_dead_letters=1"] {
        let cluster = PROFILE.start_with(1, &[max_dead_letters]).await;
        set_sink(&cluster, "rename", rename_rule("payload + 0")).await;
        let mut device = connect(&cluster, 0, "device").await;
        let inputs = [
            ("only", "a"),
            ("replaced", "b"),
            ("replaced", "1"),
            ("last", "2"),
            ("last", "c"),
            ("deleted", "d"),
            ("deleted", ""),
        ];
        for (topic, payload) in inputs {
            device.retain(&format!("in/{topic}"), payload.as_bytes()).await;
        }
        wait_for_sink(&cluster, "rename", |sink| sink["position"]["delivered"] == 3).await;
        set_sink(&cluster, "rename", rename_rule("payload")).await;
        control(&cluster, "rename/dead-letters/retry").await;
        wait_for_sink(&cluster, "rename", |sink| sink["position"]["delivered"] == inputs.len()).await;
        assert_eq!(retained_outputs(&cluster).await, ["out/last c", "out/only a", "out/replaced 1"]);
    }
}

#[apply(simulated!)]
async fn retried_dead_letter_is_delivered_if_the_newer_input_went_to_another_topic() {
    let cluster = PROFILE.start(1).await;
    let mut rule = rename_rule("payload.value + 0");
    rule["topic"] = "out/${{ payload.name }}".into();
    set_sink(&cluster, "rename", rule.clone()).await;
    let mut client = subscribe(&cluster, "out/+").await;
    let mut gateway = connect(&cluster, 0, "gateway").await;
    gateway.retain("in/gateway", br#"{"name": "door", "value": "open"}"#).await;
    gateway.retain("in/gateway", br#"{"name": "lamp", "value": 1}"#).await;
    assert_eq!(next_line(&mut client).await, "out/lamp 1");
    wait_for_sink(&cluster, "rename", |sink| sink["position"]["delivered"] == 1 && sink["dead_letters"] == 1).await;
    rule["transform"] = "payload.value".into();
    set_sink(&cluster, "rename", rule).await;
    control(&cluster, "rename/dead-letters/retry").await;
    assert_eq!(next_line(&mut client).await, "out/door open");
    assert_eq!(retained_outputs(&cluster).await, ["out/lamp 1"]);
}

#[apply(simulated!)]
async fn retried_dead_letter_is_dropped_if_the_newer_output_was_cleared() {
    let cluster = PROFILE.start(1).await;
    set_sink(&cluster, "rename", rename_rule("payload + 0")).await;
    let mut device = connect(&cluster, 0, "device").await;
    device.retain("in/lamp", b"old").await;
    device.retain("in/lamp", b"1").await;
    wait_for_sink(&cluster, "rename", |sink| sink["position"]["delivered"] == 1 && sink["dead_letters"] == 1).await;
    device.retain("out/lamp", b"").await;
    let mut client = subscribe(&cluster, "out/+").await;
    set_sink(&cluster, "rename", rename_rule("payload")).await;
    control(&cluster, "rename/dead-letters/retry").await;
    wait_for_sink(&cluster, "rename", |sink| sink["position"]["delivered"] == 2).await;
    device.retain("in/end", b"end").await;
    assert_eq!(next_line(&mut client).await, "out/end end");
}

#[apply(simulated!)]
async fn deletion_passes_the_mode_json_and_a_condition_on_the_payload() {
    let cluster = PROFILE.start(1).await;
    let mut rule = rename_rule("payload.a");
    rule["mode"] = "json".into();
    rule["condition"] = "payload.a > 0".into();
    set_sink(&cluster, "rename", rule).await;
    let mut client = subscribe(&cluster, "out/+").await;
    client.retain("in/lamp", br#"{"a": 1}"#).await;
    client.retain("in/lamp", b"").await;
    assert!(next_line(&mut client).await.ends_with(r#""data":1}"#));
    assert_eq!(next_line(&mut client).await, "out/lamp ");
}

#[apply(simulated!)]
async fn full_retained_store_costs_only_the_messages_that_do_not_fit() {
    let cluster = PROFILE.start_with(1, &["retained.max_bytes=1MiB", "cluster.shards=1"]).await;
    set_sink(
        &cluster,
        "rename",
        json!({ "type": "topic", "messages": ["in/+"], "topic": "out/${Topic.2}", "retain": true }),
    )
    .await;
    let inputs = [("in/a", 600_000), ("in/b", 600_000), ("in/b", 0), ("in/a", 1)];
    let messages = inputs.map(|(topic, bytes)| new_publish(topic, "x".repeat(bytes), QoS::AtLeastOnce));
    connect(&cluster, 0, "device").await.publish_all(messages).await;
    wait_for_sink(&cluster, "rename", |sink| sink["position"]["delivered"] == 3 && sink["dead_letters"] == 1).await;
    control(&cluster, "rename/dead-letters/retry").await;
    wait_for_sink(&cluster, "rename", |sink| sink["position"]["delivered"] == 4).await;
    assert_eq!(retained_outputs(&cluster).await, ["out/a x"]);
}

#[apply(simulated!)]
async fn disallowed_character_is_encoded_by_a_rule_and_named_by_health() {
    let cluster = PROFILE.start(1).await;
    set_sink(&cluster, "rename", rename_rule("payload")).await;
    let mut client = subscribe(&cluster, "out/+").await;
    for (payload, is_named) in [("1", true), ("", false)] {
        client.publish_with(Publish { retain: true, ..new_publish("in/\u{ffff}", payload, QoS::AtLeastOnce) }).await;
        assert_eq!(next_line(&mut client).await, format!("out/%EF%BF%BF {payload}"));
        until("health is up to date", HANG_TIMEOUT, || async {
            let health = cluster.nodes[0].api().get("cluster").await?.to_string();
            (health.contains("in/%EF%BF%BF") == is_named).then_some(()).ok_or(health)
        })
        .await;
    }
}
