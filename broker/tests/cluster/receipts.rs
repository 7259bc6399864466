//! What became of a message: the queue of a session, cancellations and receipts.

mod clean_sessions;

use reqwest::{Method, StatusCode};
use rollcall_proto::packet::{Ack, Packet, Publish, QoS};
use rollcall_proto::properties::PublishProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{delete, may_publish, put};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::receiver::{WebhookCall, WebhookReceiver};
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;

async fn subscriber(cluster: &TestCluster, node: usize, client_id: &str, filter: &str) -> RawClient {
    let mut client = RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5(client_id).persistent()).await;
    assert!(!client.subscribe(filter, QoS::ExactlyOnce).await.is_error());
    client
}

/// Turns receipts on for all topics, and returns a client that reads them.
async fn start_backend(cluster: &TestCluster) -> RawClient {
    assert!(put(cluster, "receipts", json!({ "topics": ["#"] })).await.is_success());
    subscriber(cluster, 0, "backend", "$receipts/#").await
}

async fn expect_receipt(client: &mut RawClient, expected: Value) {
    let receipt: Value =
        serde_json::from_slice(&client.next_message(HANG_TIMEOUT).await.payload).expect("invalid JSON");
    for (field, value) in expected.as_object().expect("not an object") {
        assert_eq!(&receipt[field], value, "{receipt}");
    }
}

async fn get(cluster: &TestCluster, path: &str) -> Value {
    cluster.nodes[0].api().get(path).await.expect("HTTP request failed")
}

async fn cancel(cluster: &TestCluster, item: &Value) -> StatusCode {
    delete(cluster, &format!("sessions/pump/messages/{}", item["id"].as_str().expect("no id"))).await
}

#[apply(simulated!)]
async fn connected_client_on_any_node_never_gets_a_cancelled_message() {
    let cluster = PROFILE.start_with(5, &["session.max_inflight=1", "cluster.shards=1"]).await;
    let mut backend = start_backend(&cluster).await;
    for node in 0..5 {
        let mut pump = subscriber(&cluster, node, "pump", "cmd/+").await;
        for topic in ["cmd/1", "cmd/2", "cmd/3"] {
            backend.publish(topic, b"open", QoS::AtLeastOnce).await;
        }
        let first = pump.next_message_without_ack().await;
        let page = get(&cluster, "sessions/pump/messages?limit=2").await;
        let rest =
            get(&cluster, &format!("sessions/pump/messages?cursor={}", page["next"].as_str().expect("no cursor")))
                .await;
        assert_eq!(rest["items"][0]["topic"], "cmd/3");
        let items = &page["items"];
        assert_eq!([&items[0]["sent"], &items[1]["sent"]], [true, false]);
        assert_eq!(cancel(&cluster, &items[0]).await, StatusCode::CONFLICT);
        assert_eq!(cancel(&cluster, &items[1]).await, StatusCode::OK);
        assert_eq!(cancel(&cluster, &items[1]).await, StatusCode::NOT_FOUND);
        let refusal = Ack::new(first.packet_id.expect("QoS 0"), ReasonCode::QuotaExceeded);
        pump.send(&Packet::PubAck(refusal)).await.expect("failed to send");
        assert_eq!(pump.next_message(HANG_TIMEOUT).await.topic, "cmd/3");
        expect_receipt(&mut backend, json!({ "topic": "cmd/2", "outcome": "cancelled", "may_have_been_sent": false }))
            .await;
        expect_receipt(&mut backend, json!({ "topic": "cmd/1", "outcome": "refused", "reason_code": 0x97 })).await;
        expect_receipt(
            &mut backend,
            json!({ "outcome": "acknowledged", "clientid": "pump", "from_clientid": "backend" }),
        )
        .await;
        pump.disconnect().await;
    }
}

#[apply(simulated!)]
async fn lost_permission_clean_start_purge_and_expiry_are_counted() {
    let cluster = PROFILE.start(1).await;
    let node = &cluster.nodes[0];
    let mut backend = start_backend(&cluster).await;
    for (client_id, reason) in
        [("denied", "forbidden"), ("clean", "session_ended"), ("purged", "session_ended"), ("brief", "session_ended")]
    {
        let options = ClientOptions::v5(client_id);
        subscriber(&cluster, 0, client_id, client_id).await.disconnect().await;
        backend.publish(client_id, b"open", QoS::AtLeastOnce).await;
        match client_id {
            "denied" => {
                put(
                    &cluster,
                    "policies/no",
                    json!({ "effect": "deny", "actions": ["sub"], "resources": ["denied"], "client_id": "denied" }),
                )
                .await;
                RawClient::connect(node.mqtt(), &options.persistent()).await.ping().await;
            }
            "clean" => drop(RawClient::connect(node.mqtt(), &options).await),
            "purged" => assert!(delete(&cluster, "sessions/purged?purge=true").await.is_success()),
            _ => drop(
                RawClient::connect(node.mqtt(), &ClientOptions { session_expiry: Some(1), ..options.persistent() })
                    .await,
            ),
        }
        until("the drop is counted", 2 * HANG_TIMEOUT, || async {
            let drop = get(&cluster, &format!("sessions/{client_id}/drops")).await["drops"][0].clone();
            if drop["reason"] == reason && drop["count"] == 1 { Ok(()) } else { Err(drop.to_string()) }
        })
        .await;
        let field = if reason == "forbidden" { "cause" } else { "outcome" };
        expect_receipt(&mut backend, json!({ "clientid": client_id, field: reason })).await;
    }
    assert_eq!(node.api().metric("rollcall_messages_dropped_total{reason=\"session_ended\"}").await as u64, 3);
}

#[apply(simulated!)]
async fn receipts_that_a_rule_republishes_cause_no_receipts() {
    let cluster = PROFILE.start(1).await;
    let mut backend = start_backend(&cluster).await;
    assert!(
        put(&cluster, "sinks/copy", json!({ "type": "topic", "messages": ["$receipts/#"], "topic": "log" }))
            .await
            .is_success()
    );
    let mut reader = subscriber(&cluster, 0, "reader", "log").await;
    let mut member = subscriber(&cluster, 0, "member", "$share/all/$receipts/#").await;
    for (data, field, text) in [
        (&b"7"[..], "correlation_data", "7"),
        (&[0xFF], "correlation_data_base64", "/w=="),
        (b"8", "correlation_data", "8"),
    ] {
        let properties = PublishProperties {
            correlation_data: Some(data.into()),
            user: [("rollcall-receipt", "copied")].into(),
            ..PublishProperties::default()
        };
        let command = Publish { properties: Some(properties.into()), ..new_publish("cmd", "open", QoS::AtLeastOnce) };
        backend.publish("cmd", b"has no receipt", QoS::AtMostOnce).await;
        assert_eq!(backend.publish_with(command).await, ReasonCode::NoMatchingSubscribers);
        for client in [&mut backend, &mut reader, &mut member] {
            expect_receipt(client, json!({ "outcome": "not_queued", "clientid": null, field: text })).await;
        }
    }
}

#[apply(simulated!)]
async fn client_cannot_forge_receipts_or_read_those_of_forbidden_topics() {
    let cluster = PROFILE.start_with(1, &["shared.max_deliveries=1"]).await;
    let mut backend = start_backend(&cluster).await;
    let policy =
        |effect, resource| json!({ "effect": effect, "actions": ["sub"], "resources": [resource], "client_id": "eve" });
    assert!(put(&cluster, "policies/secret", policy("deny", "secret")).await.is_success());
    let mut eve = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("eve")).await;
    assert_eq!(eve.subscribe("$receipts/#", QoS::AtLeastOnce).await, ReasonCode::NotAuthorized);
    put(&cluster, "policies/letters", policy("allow", "$dead-letter/#")).await;
    put(&cluster, "policies/receipts", policy("allow", "$receipts/#")).await;
    let mut eve = subscriber(&cluster, 0, "eve", "$receipts/#").await;
    let mut workers = Vec::new();
    for topic in ["secret", "public"] {
        let filter = format!("$share/{topic}/$receipts/{topic}");
        workers.push((topic, subscriber(&cluster, 0, &format!("worker-{topic}"), &filter).await));
    }
    backend.publish("secret", b"open", QoS::AtLeastOnce).await;
    backend.publish("public", b"open", QoS::AtLeastOnce).await;
    expect_receipt(&mut eve, json!({ "topic": "public" })).await;
    eve.subscribe("$dead-letter/#", QoS::AtLeastOnce).await;
    let mut auditor = subscriber(&cluster, 0, "auditor", "$dead-letter/#").await;
    for (topic, mut worker) in workers {
        worker.next_message_without_ack().await;
        drop(worker);
        assert_eq!(auditor.next_message(HANG_TIMEOUT).await.topic, format!("$dead-letter/{topic}/$receipts/{topic}"));
    }
    assert_eq!(eve.next_message(HANG_TIMEOUT).await.topic, "$dead-letter/public/$receipts/public");
    assert!(!may_publish(&mut eve, "$dead-letter/public/public").await);
    assert!(!may_publish(&mut eve, "$receipts/public").await);
    assert!(put(&cluster, "receipts", json!({ "topics": ["$receipts/#"] })).await.is_client_error());
}

#[apply(simulated!)]
async fn viewer_sees_a_queue_without_its_content_and_cannot_cancel() {
    let cluster = PROFILE.start_with(1, &["http.token=adm1n", "http.viewer_token=v1ewer"]).await;
    let mut pump = subscriber(&cluster, 0, "pump", "secret").await;
    pump.publish("secret", b"secret", QoS::AtLeastOnce).await;
    let viewer = cluster.nodes[0].api().with_token("v1ewer");
    let page = viewer.get("sessions/pump/messages").await.expect("HTTP request failed");
    assert!(page["items"][0]["id"].is_string() && !page.to_string().contains("secret"), "{page}");
    let response = viewer.request(Method::DELETE, "/api/v1/sessions/pump/messages/1-1", None).await;
    assert_eq!(response.expect("HTTP request failed").status(), StatusCode::FORBIDDEN);
}

#[apply(simulated!)]
async fn retained_command_has_no_further_receipts_for_new_subscriptions() {
    let cluster = PROFILE.start(1).await;
    let mut backend = start_backend(&cluster).await;
    backend.retain("cmd/1", b"open").await;
    let mut pump = subscriber(&cluster, 0, "pump", "cmd/+").await;
    pump.next_message(HANG_TIMEOUT).await;
    backend.publish("cmd/2", b"open", QoS::AtLeastOnce).await;
    pump.next_message(HANG_TIMEOUT).await;
    expect_receipt(&mut backend, json!({ "topic": "cmd/1", "outcome": "not_queued" })).await;
    expect_receipt(&mut backend, json!({ "topic": "cmd/2", "outcome": "acknowledged" })).await;
}

#[apply(simulated!)]
async fn retained_command_may_have_been_sent_and_its_receipt_has_the_hash_of_its_payload() {
    let cluster = PROFILE.start(1).await;
    let mut backend = start_backend(&cluster).await;
    subscriber(&cluster, 0, "pump", "cmd").await.disconnect().await;
    backend.retain("cmd", b"abc").await;
    let mut pump = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump")).await;
    // The test vector of FIPS 180-2.
    let hash = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    expect_receipt(
        &mut backend,
        json!({ "outcome": "session_ended", "may_have_been_sent": true, "payload_sha256": hash }),
    )
    .await;
    pump.subscribe("cmd", QoS::AtLeastOnce).await;
    assert_eq!(pump.next_message(HANG_TIMEOUT).await.payload, "abc");
}

#[apply(simulated!)]
async fn command_that_expires_after_a_crash_is_not_delivered() {
    let mut cluster = PROFILE.start(1).await;
    let names: Vec<String> = (0..16).map(|number| format!("valve-{number}")).collect();
    let mut devices = Vec::new();
    for name in &names {
        devices.push(subscriber(&cluster, 0, name, "cmd").await);
    }
    crash_and_restart(&mut cluster).await;
    let mut backend = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("backend")).await;
    backend.publish_with(expiring("expired", QoS::AtLeastOnce, 1)).await;
    backend.publish("cmd", b"valid", QoS::AtLeastOnce).await;
    tokio::time::sleep(std::time::Duration::from_millis(1_100)).await;
    for name in &names {
        let mut device = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5(name).persistent()).await;
        assert_eq!(device.next_message(HANG_TIMEOUT).await.payload, "valid", "{name}");
    }
}

fn expiring(payload: &'static str, qos: QoS, expiry_secs: u32) -> Publish {
    let properties = PublishProperties { message_expiry: Some(expiry_secs), ..PublishProperties::default() };
    Publish { properties: Some(Box::new(properties)), ..new_publish("cmd", payload, qos) }
}

async fn crash_and_restart(cluster: &mut TestCluster) {
    cluster.nodes[0].kill();
    cluster.nodes[0].spawn();
    cluster.wait_until_all_ready().await;
}

#[apply(simulated!)]
async fn command_expires_after_a_crash_while_its_connected_device_is_slow() {
    let mut cluster = PROFILE.start_with(1, &["session.max_inflight=1"]).await;
    let _crashed = subscriber(&cluster, 0, "valve", "cmd").await;
    crash_and_restart(&mut cluster).await;
    let mut backend = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("backend")).await;
    for (payload, qos) in [("first", QoS::AtLeastOnce), ("expired", QoS::AtLeastOnce), ("expired", QoS::ExactlyOnce)] {
        backend.publish_with(expiring(payload, qos, 3)).await;
    }
    backend.publish("cmd", b"valid", QoS::AtLeastOnce).await;
    let mut valve = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("valve").persistent()).await;
    let first = valve.next_message_without_ack().await;
    assert_eq!(first.payload, "first");
    tokio::time::sleep(std::time::Duration::from_secs(4)).await;
    let ack = Ack::new(first.packet_id.expect("QoS 0"), ReasonCode::Success);
    valve.send(&Packet::PubAck(ack)).await.expect("failed to send");
    assert_eq!(valve.next_message(HANG_TIMEOUT).await.payload, "valid");
}

#[apply(simulated!)]
async fn expired_command_between_two_expiring_qos2_commands_is_not_delivered_after_a_crash() {
    let mut cluster = PROFILE.start_with(1, &["session.max_inflight=3"]).await;
    let options = ClientOptions::v5("valve").persistent();
    let mut crashed = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    crashed.subscribe("cmd", QoS::ExactlyOnce).await;
    crash_and_restart(&mut cluster).await;
    let mut backend = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("backend")).await;
    for _ in 0..3 {
        backend.publish("cmd", b"fills the window", QoS::AtLeastOnce).await;
    }
    let lasting = expiring("valid", QoS::ExactlyOnce, 3_600);
    for publish in [lasting.clone(), expiring("expired", QoS::AtLeastOnce, 1), lasting] {
        backend.publish_with(publish).await;
    }
    let mut valve = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    let mut acks = Vec::new();
    for _ in 0..3 {
        let packet_id = valve.next_message_without_ack().await.packet_id.expect("QoS 0");
        acks.push(Packet::PubAck(Ack::new(packet_id, ReasonCode::Success)));
    }
    tokio::time::sleep(std::time::Duration::from_millis(1_100)).await;
    for ack in &acks {
        valve.send(ack).await.expect("failed to send");
    }
    for _ in 0..2 {
        assert_eq!(valve.next_message_without_ack().await.payload, "valid");
    }
}

#[apply(simulated!)]
async fn qos2_command_that_was_sent_just_before_a_crash_does_not_expire() {
    // [MQTT-4.3.3-7]
    let mut cluster = PROFILE.start(1).await;
    let options = ClientOptions::v5("valve").persistent();
    let mut valve = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    valve.subscribe("cmd", QoS::ExactlyOnce).await;
    valve.disconnect().await;
    let mut backend = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("backend")).await;
    backend.publish_with(expiring("open", QoS::ExactlyOnce, 3)).await;
    let mut valve = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    let sent = valve.next_message_without_ack().await;
    crash_and_restart(&mut cluster).await;
    tokio::time::sleep(std::time::Duration::from_secs(30)).await;
    let mut valve = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    let resent = valve.next_message_without_ack().await;
    assert_eq!((resent.packet_id, resent.dup), (sent.packet_id, true));
}

#[apply(simulated!)]
async fn receipts_that_a_full_queue_of_a_consumer_drops_are_counted() {
    let cluster = PROFILE.start_with(1, &["inbox.max_messages=10", "session.max_inflight=1"]).await;
    start_backend(&cluster).await.disconnect().await;
    let mut stalled = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("stalled")).await;
    stalled.subscribe("$receipts/#", QoS::AtLeastOnce).await;
    for _ in 0..30 {
        may_publish(&mut stalled, "cmd").await;
    }
    until("the drops of both consumers are counted", HANG_TIMEOUT, || async {
        let dropped = cluster.nodes[0].api().metric("rollcall_receipts_dropped_total").await as u64;
        // The connected one also has one in flight.
        if dropped == 20 + 19 { Ok(()) } else { Err(dropped.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receipt_that_a_webhook_refuses_holds_up_only_its_own_device() {
    let cluster = PROFILE.start(1).await;
    let is_of_valve = |call: &WebhookCall| String::from_utf8_lossy(&call.body).contains("valve");
    let respond =
        move |call: &WebhookCall| if is_of_valve(call) { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::OK };
    let hook = WebhookReceiver::start_responding(respond).await;
    let mut backend = start_backend(&cluster).await;
    let sink = json!({ "type": "webhook", "url": hook.url, "messages": ["$receipts/#"], "mode": "raw" });
    assert!(put(&cluster, "sinks/receipts", sink).await.is_success());
    for name in ["valve", "pump"] {
        let mut device = subscriber(&cluster, 0, name, "cmd").await;
        backend.publish("cmd", b"open", QoS::AtLeastOnce).await;
        device.next_message(HANG_TIMEOUT).await;
        expect_receipt(&mut backend, json!({ "clientid": name })).await;
        device.unsubscribe("cmd").await;
    }
    let accepted = until("the other receipt arrives", HANG_TIMEOUT, || async {
        hook.calls().into_iter().find(|call| !is_of_valve(call)).ok_or_else(String::new)
    })
    .await;
    assert_eq!(accepted.header("content-type"), "application/json");
}
