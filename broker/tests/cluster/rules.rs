//! Sinks with conditions and transforms, and topic sinks that republish messages.

mod retained_state;

use std::pin::pin;
use std::time::Duration;

use reqwest::Method;
use rollcall_proto::packet::{Ack, Packet, Publish, QoS};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::put;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::forwarding::{call_sink_api, kill_node_of_sink, set_sink, wait_for_sink};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::PROFILE;

fn alarm_rule() -> Value {
    json!({
        "type": "topic",
        "messages": ["plant/+/temperature"],
        "condition": "payload.celsius > 80",
        "transform": r#"{"pump": levels[1], "celsius": payload.celsius}"#,
        "topic": "alarms/${Topic.2}",
    })
}

async fn connect(cluster: &TestCluster, node: usize, client_id: &str) -> RawClient {
    RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5(client_id)).await
}

async fn subscribe(cluster: &TestCluster, filter: &str) -> RawClient {
    let mut client = connect(cluster, 0, "subscriber").await;
    client.subscribe(filter, QoS::AtLeastOnce).await;
    client
}

async fn report(pump: &mut RawClient, celsius: f64, qos: QoS) {
    pump.publish("plant/7/temperature", json!({ "celsius": celsius }).to_string().as_bytes(), qos).await;
}

/// Returns the next message as `TOPIC PAYLOAD`.
async fn next_line(client: &mut RawClient) -> String {
    let message = client.next_message(HANG_TIMEOUT).await;
    format!("{} {}", message.topic, String::from_utf8_lossy(&message.payload))
}

async fn control(cluster: &TestCluster, path: &str) {
    call_sink_api(cluster, Method::POST, path, json!({})).await.expect("the request failed");
}

#[apply(simulated!)]
async fn only_matching_messages_are_queued_and_republished_from_any_node() {
    let cluster = PROFILE.start(3).await;
    set_sink(&cluster, "hot", alarm_rule()).await;
    let mut alarms = subscribe(&cluster, "alarms/#").await;
    for node in 0..3 {
        let mut pump = connect(&cluster, node, "pump").await;
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
            report(&mut pump, 80.0, qos).await;
            pump.publish("plant/7/temperature", b"unplugged", qos).await;
            report(&mut pump, 80.5, qos).await;
            assert_eq!(next_line(&mut alarms).await, r#"alarms/7 {"celsius":80.5,"pump":"7"}"#);
        }
    }
    let is_counted = |sink: &Value| sink["matches"]["matched"] == 6 && sink["position"]["delivered"] == 6;
    let sink = wait_for_sink(&cluster, "hot", is_counted).await;
    assert_eq!(sink["position"]["inbox"]["after"], 3, "only matches at QoS 1 are committed");
    assert_eq!(sink["matches"]["errors"], 6);
    assert!(sink["matches"]["last_error"].to_string().contains("the payload is not JSON"), "{sink}");
}

#[apply(simulated!)]
async fn declined_message_still_reaches_a_persistent_subscriber() {
    let cluster = PROFILE.start(3).await;
    set_sink(&cluster, "hot", alarm_rule()).await;
    let mut pump = connect(&cluster, 0, "pump").await;
    let mut archive = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("archive").persistent()).await;
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
        archive.subscribe("plant/#", qos).await;
        report(&mut pump, 20.5, qos).await;
        assert_eq!(next_line(&mut archive).await, r#"plant/7/temperature {"celsius":20.5}"#);
    }
}

#[apply(simulated!)]
async fn queued_match_survives_a_new_condition_and_the_death_of_its_node() {
    let mut cluster = PROFILE.start(3).await;
    let mut rule = alarm_rule();
    rule["retain"] = true.into();
    set_sink(&cluster, "hot", rule.clone()).await;
    control(&cluster, "hot/pause").await;
    let mut pump = connect(&cluster, 1, "pump").await;
    report(&mut pump, 85.0, QoS::AtLeastOnce).await;
    rule["condition"] = "payload.celsius > 90".into();
    set_sink(&cluster, "hot", rule).await;
    report(&mut pump, 86.0, QoS::AtLeastOnce).await;
    control(&cluster, "hot/resume").await;
    kill_node_of_sink(&mut cluster, "hot").await;
    wait_for_sink(&cluster, "hot", |sink| sink["position"]["delivered"] == 1).await;
    assert_eq!(next_line(&mut subscribe(&cluster, "alarms/#").await).await, r#"alarms/7 {"celsius":85,"pump":"7"}"#);
}

#[apply(simulated!)]
async fn failed_transform_makes_a_dead_letter_that_a_corrected_rule_delivers() {
    let cluster = PROFILE.start(1).await;
    let rule = |transform| json!({ "type": "topic", "messages": ["in"], "transform": transform, "topic": "out" });
    set_sink(&cluster, "double", rule("payload * 2")).await;
    let mut client = subscribe(&cluster, "out").await;
    for payload in ["1", r#""2""#, "3"] {
        client.publish("in", payload.as_bytes(), QoS::AtLeastOnce).await;
    }
    assert_eq!([next_line(&mut client).await, next_line(&mut client).await], ["out 2", "out 6"]);
    let sink = wait_for_sink(&cluster, "double", |sink| sink["dead_letters"] == 1).await;
    assert!(sink["last_error"].to_string().contains("transform: "), "{sink}");
    set_sink(&cluster, "double", rule("int(payload) * 2")).await;
    control(&cluster, "double/dead-letters/retry").await;
    assert_eq!(next_line(&mut client).await, "out 4");
}

#[apply(simulated!)]
async fn full_dead_letters_neither_stop_a_rule_nor_lose_a_message() {
    let cluster = PROFILE.start_with(1, &["sinks.max_dead_letters=1"]).await;
    let rule = |transform| json!({ "type": "topic", "messages": ["in"], "transform": transform, "topic": "out" });
    set_sink(&cluster, "double", rule("payload * 2")).await;
    let mut client = subscribe(&cluster, "out").await;
    for payload in [r#""1""#, r#""2""#, "3"] {
        client.publish("in", payload.as_bytes(), QoS::AtLeastOnce).await;
    }
    assert_eq!(next_line(&mut client).await, "out 6");
    wait_for_sink(&cluster, "double", |sink| sink["last_error"].to_string().contains("no more dead letters")).await;
    set_sink(&cluster, "double", rule("int(payload) * 2")).await;
    assert_eq!(next_line(&mut client).await, "out 4");
}

#[apply(simulated!)]
async fn message_that_a_full_group_refuses_is_a_dead_letter_and_repeats_no_other() {
    let cluster = PROFILE.start(1).await;
    let group = json!({ "filter": "out/jobs", "max_messages": 1, "overflow": "reject" });
    assert!(put(&cluster, "shared-groups/workers", group).await.is_success());
    set_sink(&cluster, "move", json!({ "type": "topic", "messages": ["in/+"], "topic": "out/${Topic.2}" })).await;
    control(&cluster, "move/pause").await;
    let mut client = subscribe(&cluster, "out/door").await;
    for (topic, payload) in [("in/jobs", "1"), ("in/door", "open"), ("in/jobs", "2"), ("in/door", "close")] {
        client.publish(topic, payload.as_bytes(), QoS::AtLeastOnce).await;
    }
    control(&cluster, "move/resume").await;
    wait_for_sink(&cluster, "move", |sink| sink["position"]["delivered"] == 3 && sink["dead_letters"] == 1).await;
    client.publish("in/door", b"end", QoS::AtLeastOnce).await;
    assert_eq!(client.messages_before(b"end").await.len(), 2);
}

#[apply(simulated!)]
async fn job_that_fails_again_after_a_rule_has_requeued_it_is_a_dead_letter_of_the_sink() {
    let cluster = PROFILE.start(1).await;
    assert!(
        put(&cluster, "shared-groups/workers", json!({ "filter": "jobs", "on_error_ack": "dead_letter" }))
            .await
            .is_success()
    );
    set_sink(&cluster, "again", json!({ "type": "topic", "messages": ["$dead-letter/#"], "topic": "jobs" })).await;
    let mut worker = subscribe(&cluster, "$share/workers/jobs").await;
    worker.publish("jobs", b"poison", QoS::AtLeastOnce).await;
    for _ in 0..2 {
        let id = worker.next_message_without_ack().await.packet_id.expect("no packet id");
        worker.send(&Packet::PubAck(Ack::new(id, ReasonCode::UnspecifiedError))).await.expect("failed to send PUBACK");
    }
    wait_for_sink(&cluster, "again", |sink| sink["dead_letters"] == 1).await;
}

#[apply(simulated!)]
async fn rules_that_feed_each_other_republish_a_message_once_each() {
    let cluster = PROFILE.start(3).await;
    for (from, to) in [("a", "b"), ("b", "a")] {
        let rule = json!({ "type": "topic", "messages": [from], "transform": "payload + 1", "topic": to });
        set_sink(&cluster, from, rule).await;
    }
    let mut client = subscribe(&cluster, "+").await;
    client.publish("a", b"0", QoS::AtLeastOnce).await;
    wait_for_sink(&cluster, "a", |sink| sink["position"]["looped"] == 1).await;
    client.publish("c", b"end", QoS::AtLeastOnce).await;
    let mut payloads: Vec<_> =
        client.messages_before(b"end").await.into_iter().map(|message| message.payload).collect();
    // They have different publishers, so they may arrive in any order.
    payloads.sort();
    assert_eq!(payloads, ["0", "1", "2"]);
}

#[apply(simulated!)]
async fn username_is_the_proved_name_also_in_a_will() {
    let cluster = PROFILE.start_with(3, &["access.anonymous=true"]).await;
    assert!(put(&cluster, "users/ann", json!({ "password": "secret" })).await.is_success());
    let rule = json!({
        "type": "topic", "messages": ["in"], "condition": "payload != 'skip'",
        "transform": "[username, payload]", "topic": "out/${{ client_id }}",
    });
    set_sink(&cluster, "who", rule).await;
    let mut output = subscribe(&cluster, "out/+").await;
    let mut stranger = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("a/b").username("bob")).await;
    stranger.publish("in", b"hello", QoS::AtLeastOnce).await;
    assert_eq!(next_line(&mut output).await, r#"out/a%2Fb [null,"hello"]"#);
    for will in ["skip", "gone"] {
        let options = ClientOptions::v5("pump").credentials("ann", "secret").will("in", will.as_bytes());
        let mut pump = RawClient::connect(cluster.nodes[2].mqtt(), &options).await;
        pump.publish("in", b"hello", QoS::AtLeastOnce).await;
        assert_eq!(next_line(&mut output).await, r#"out/pump ["ann","hello"]"#);
    }
    assert_eq!(next_line(&mut output).await, r#"out/pump ["ann","gone"]"#);
}

#[apply(simulated!)]
async fn transform_of_an_event_becomes_its_data() {
    let cluster = PROFILE.start(1).await;
    let rule = json!({
        "type": "topic", "condition": "event.event == 'client.disconnected'",
        "transform": "{'why': event.reason}", "topic": "left/${{ event.clientid }}",
    });
    set_sink(&cluster, "left", rule).await;
    let mut output = subscribe(&cluster, "left/pump").await;
    connect(&cluster, 0, "pump").await.disconnect().await;
    let event: Value = serde_json::from_slice(&output.next_message(HANG_TIMEOUT).await.payload).expect("invalid JSON");
    assert_eq!(event["data"], json!({ "why": "normal" }));
    wait_for_sink(&cluster, "left", |sink| sink["matches"] == json!({ "matched": 1, "errors": 0 })).await;
}

#[apply(simulated!)]
async fn invalid_rule_is_refused_with_its_field_and_position() {
    let cluster = PROFILE.start(1).await;
    for (field, value, expected) in [
        ("condition", "qos > 0 && paylod.a", "condition: line 1, column 12: unknown variable paylod"),
        ("transform", "{'a': }", "transform: line 1, column 7"),
        ("topic", "a/${{ event }}", "topic: line 1, column 1: unknown variable event"),
        ("topic", "$events/${Topic}", "only the cluster itself"),
    ] {
        let mut rule = alarm_rule();
        rule[field] = value.into();
        let error = call_sink_api(&cluster, Method::PUT, "hot", rule).await.expect_err(value).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[apply(simulated!)]
async fn each_item_of_a_list_is_a_message_and_a_bad_list_sends_none() {
    let cluster = PROFILE.start(1).await;
    let rule = json!({
        "type": "topic", "messages": ["in/#"], "for_each": "payload",
        "transform": "item.v", "topic": "out/${Topic.2..}/${{ item.n }}",
    });
    set_sink(&cluster, "split", rule).await;
    let mut client = subscribe(&cluster, "out/#").await;
    let item = |name: &str, value: u32| json!({ "n": name, "v": value });
    for payload in
        [json!([]), json!([item("a", 0), {}]), json!(vec![item("a", 0); 1_001]), json!([item("a", 1), item("b", 2)])]
    {
        client.publish("in/x/y", payload.to_string().as_bytes(), QoS::AtLeastOnce).await;
    }
    assert_eq!([next_line(&mut client).await, next_line(&mut client).await], ["out/x/y/a 1", "out/x/y/b 2"]);
    let sink = wait_for_sink(&cluster, "split", |sink| sink["dead_letters"] == 2).await;
    assert!(sink["last_error"].to_string().contains("more than 1000 items"), "{sink}");
}

#[apply(simulated!)]
async fn conditions_beyond_the_work_limit_of_a_message_still_decide() {
    const RULE_COUNT: usize = 12;
    let cluster = PROFILE.start(1).await;
    for number in 0..RULE_COUNT {
        let condition = format!("payload.all(n, n == {})", number % 2);
        let rule = json!({ "type": "topic", "messages": ["in"], "condition": condition, "transform": "payload[0]", "topic": format!("out/{}", number % 2) });
        set_sink(&cluster, &format!("rule-{number}"), rule).await;
    }
    let mut client = subscribe(&cluster, "out/+").await;
    for (value, qos) in [(0, QoS::AtMostOnce), (1, QoS::AtLeastOnce), (0, QoS::AtLeastOnce)] {
        client.publish("in", json!(vec![value; 3_000]).to_string().as_bytes(), qos).await;
        for _ in 0..RULE_COUNT / 2 {
            assert_eq!(next_line(&mut client).await, format!("out/{value} {value}"));
        }
    }
}

#[apply(simulated!)]
async fn qos_0_messages_during_an_edit_are_delivered_or_counted() {
    let cluster = PROFILE.start(1).await;
    let rule = |topic| json!({ "type": "topic", "messages": ["in"], "topic": topic });
    set_sink(&cluster, "copy", rule("old")).await;
    let mut pump = connect(&cluster, 0, "pump").await;
    let mut edit = pin!(set_sink(&cluster, "copy", rule("new")));
    let mut sent = 0;
    while timeout(Duration::from_millis(2), &mut edit).await.is_err() {
        pump.publish("in", b"1", QoS::AtMostOnce).await;
        sent += 1;
    }
    let total = |sink: &Value| Some(sink["position"]["delivered"].as_u64()? + sink["position"]["missed"].as_u64()?);
    let sink = wait_for_sink(&cluster, "copy", |sink| total(sink) == Some(sent)).await;
    assert_ne!(sink["position"]["missed"], 0);
}

#[apply(simulated!)]
async fn response_that_copies_payload_and_properties_is_no_loop() {
    let cluster = PROFILE.start(1).await;
    set_sink(&cluster, "mirror", json!({ "type": "topic", "messages": ["home/#"], "topic": "site/${Topic}" })).await;
    let mut lamp = subscribe(&cluster, "site/#").await;
    lamp.publish("home/lamp/set", b"ON", QoS::AtLeastOnce).await;
    let command = lamp.next_message(HANG_TIMEOUT).await;
    lamp.publish_with(Publish { topic: "home/state/set".into(), ..command }).await;
    assert_eq!(next_line(&mut lamp).await, "site/home/state/set ON");
}

#[apply(simulated!)]
async fn rule_is_failing_until_its_condition_has_a_result() {
    let cluster = PROFILE.start(3).await;
    set_sink(&cluster, "hot", alarm_rule()).await;
    connect(&cluster, 1, "old").await.publish("plant/6/temperature", b"{}", QoS::AtLeastOnce).await;
    let sink = wait_for_sink(&cluster, "hot", |sink| sink["position"]["failing_since"].is_u64()).await;
    assert!(sink["last_error"].to_string().contains("fails for every message"), "{sink}");
    report(&mut connect(&cluster, 2, "pump").await, 20.0, QoS::AtLeastOnce).await;
    wait_for_sink(&cluster, "hot", |sink| sink["position"]["failing_since"].is_null()).await;
}

#[apply(simulated!)]
async fn rule_that_becomes_a_sink_of_events_warns_and_replays_none() {
    let cluster = PROFILE.start(1).await;
    set_sink(&cluster, "hot", alarm_rule()).await;
    let mut alarms = subscribe(&cluster, "alarms/#").await;
    let events = json!({ "type": "topic", "topic": "alarms/${ClientId}" });
    let response =
        cluster.nodes[0].api().request(Method::PUT, "/api/v1/sinks/hot", Some(&events)).await.expect("request failed");
    assert!(response.headers().contains_key("rollcall-warning"));
    let _pump = connect(&cluster, 0, "pump").await;
    assert_eq!(alarms.next_message(HANG_TIMEOUT).await.topic, "alarms/pump");
}

#[apply(simulated!)]
async fn webhook_with_a_template_in_its_url_or_headers_is_refused() {
    let cluster = PROFILE.start(1).await;
    for (path, header) in [("${ClientId}", "plain"), ("plain", "${{ topic }}")] {
        let hook = json!({ "type": "webhook", "url": format!("http://127.0.0.1:1/{path}"), "headers": { "x-device": header } });
        let error = call_sink_api(&cluster, Method::PUT, "hook", hook).await.expect_err(path).to_string();
        assert!(error.contains("does not fill in"), "{error}");
    }
}
