//! The quotas of tenants.

use std::time::{Duration, Instant};

use rollcall_proto::packet::{Packet, PacketId, Publish, QoS, Subscribe, SubscribeOptions};
use rollcall_proto::properties::SubscribeProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::connack_reason;
use rollcall_testkit::client::{HANG_TIMEOUT, RawClient, Received, new_publish};
use serde_json::json;

use super::{connect, options, save, start, subscriber};

/// Publishes through each client in turn until all are refused, and returns how many messages were accepted.
async fn publish_until_refused(clients: &mut [RawClient], message: impl Fn(usize) -> Publish) -> usize {
    let mut accepted = 0;
    loop {
        let before = accepted;
        for client in &mut *clients {
            let code = client.publish_with(message(accepted)).await;
            assert!(!code.is_error() || code == ReasonCode::QuotaExceeded, "{code:?}");
            accepted += usize::from(!code.is_error());
        }
        assert!(accepted < 1_000, "nothing is refused");
        if accepted == before {
            return accepted;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_and_sessions_are_exact_and_the_refusal_names_the_quota() {
    let cluster = start(3, &[]).await;
    save(&cluster, "tenants/*", json!({ "max_sessions": 3 })).await;
    save(&cluster, "tenants/acme", json!({ "max_connections": 2 })).await;
    let reason_for = async |client_id| {
        let (_, connack) = RawClient::try_connect(cluster.nodes[2].mqtt(), &options("acme", client_id)).await.unwrap();
        assert_eq!(connack.reason, ReasonCode::QuotaExceeded);
        connack.properties.reason_string.unwrap()
    };
    connect(&cluster, 2, &options("acme", "asleep").persistent()).await.disconnect().await;
    let _first = connect(&cluster, 2, &options("acme", "first")).await;
    let _second = connect(&cluster, 1, &options("acme", "second")).await;
    assert_eq!(reason_for("asleep").await, "the tenant acme has reached its quota max_connections");
    let _replacement = connect(&cluster, 0, &options("acme", "second")).await;
    assert!(!connack_reason(&cluster, 2, &options("globex", "third")).await.is_error());
    save(&cluster, "tenants/acme", json!({})).await;
    assert_eq!(reason_for("third").await, "the tenant acme has reached its quota max_sessions");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_storage_refuses_within_an_eighth_and_keeps_what_was_acknowledged() {
    let cluster = start(3, &[]).await;
    save(&cluster, "tenants/*", json!({ "max_retained_messages": 64, "max_queued_bytes": 100_000 })).await;
    let sleeper = options("acme", "sleeper").persistent();
    subscriber(&cluster, 0, &sleeper, "orders").await.disconnect().await;
    let mut clients = Vec::new();
    for node in 0..3 {
        clients.push(connect(&cluster, node, &options("acme", &format!("publisher-{node}"))).await);
    }
    let retained = |number| Publish { retain: true, ..new_publish(format!("state/{number}"), "x", QoS::AtLeastOnce) };
    let retained_count = publish_until_refused(&mut clients, retained).await;
    assert!((56..=72).contains(&retained_count), "{retained_count}");
    assert!(!clients[0].publish_with(retained(0)).await.is_error(), "a message may replace another");
    let order = |number: usize| new_publish("orders", format!("{number:1000}"), QoS::AtLeastOnce);
    let queued_count = publish_until_refused(&mut clients, order).await;
    assert!((82..=112).contains(&queued_count), "{queued_count}");
    connect(&cluster, 0, &options("globex", "publisher-0")).await.retain("state/new", b"x").await;

    let mut sleeper = connect(&cluster, 1, &sleeper).await;
    for number in 0..queued_count {
        assert_eq!(sleeper.next_message(HANG_TIMEOUT).await.payload, order(number).payload);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rate_throttles_a_connected_client_and_loses_nothing() {
    let cluster = start(3, &[]).await;
    let mut client = connect(&cluster, 0, &options("acme", "pump")).await;
    client.publish("readings", b"", QoS::AtLeastOnce).await;
    save(&cluster, "tenants/acme", json!({ "publish_rate": 100 })).await;
    let started_at = Instant::now();
    client.publish_all((0..400).map(|_| new_publish("readings", "", QoS::AtLeastOnce))).await;
    assert!(started_at.elapsed() > Duration::from_secs(2), "{:?}", started_at.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscriptions_beyond_the_quota_are_refused_and_counted() {
    let cluster = start(1, &[]).await;
    save(&cluster, "tenants/acme", json!({ "max_subscription_bytes": 2_000 })).await;
    let mut client = subscriber(&cluster, 0, &options("acme", "pump"), "short").await;
    let started_at = tokio::time::Instant::now();
    assert_eq!(client.subscribe(&"long".repeat(500), QoS::AtMostOnce).await, ReasonCode::QuotaExceeded);
    assert!(started_at.elapsed() >= Duration::from_millis(20), "a client could retry without a pause");
    let api = cluster.nodes[0].api();
    let refusals = r#"rollcall_tenant_refusals_total{tenant="acme",quota="max_subscription_bytes"}"#;
    assert_eq!(api.metric(refusals).await, 1.0);
    assert_eq!(api.metric(r#"rollcall_tenant_usage{tenant="acme",quota="max_connections"}"#).await, 1.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_connection_waits_for_the_rate_until_that_is_removed() {
    let cluster = start(1, &[]).await;
    save(&cluster, "tenants/acme", json!({ "publish_byte_rate": 100 })).await;
    connect(&cluster, 0, &options("acme", "first")).await.publish("a", &[0; 100_000], QoS::AtLeastOnce).await;
    let mut client = connect(&cluster, 0, &options("acme", "second")).await;
    client.publish_without_waiting("a", b"waits").await;
    assert!(matches!(client.receive(Duration::from_millis(300)).await, Received::TimedOut));
    save(&cluster, "tenants/acme", json!({})).await;
    assert!(matches!(client.receive(HANG_TIMEOUT).await, Received::Packet(Packet::PubAck(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_messages_count_when_they_are_queued_and_a_refused_one_is_not_retained() {
    let cluster = start(1, &[]).await;
    save(&cluster, "tenants/acme", json!({ "max_queued_bytes": 50_000 })).await;
    let mut publisher = connect(&cluster, 0, &options("acme", "publisher")).await;
    for number in 0..20 {
        publisher.retain(&format!("state/{number}"), &[0; 10_000]).await;
    }
    let mut reader = subscriber(&cluster, 0, &options("acme", "reader").persistent(), "state/#").await;
    for _ in 0..4 {
        reader.next_message_without_ack().await;
    }
    assert!(matches!(reader.receive(Duration::from_millis(300)).await, Received::TimedOut));
    let refused = Publish { retain: true, ..new_publish("state/new", [0; 20_000], QoS::AtLeastOnce) };
    assert_eq!(publisher.publish_with(refused).await, ReasonCode::QuotaExceeded);
    let retained = cluster.nodes[0].api().get("retained?filter=$tenant/acme/state/new").await.unwrap();
    assert_eq!(retained["items"], json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenant_that_fills_a_group_of_the_platform_is_refused_alone() {
    let cluster = start(1, &[]).await;
    // At QoS 2, the publisher's node decides instead of the queue's shard.
    for (topic, qos) in [("jobs", QoS::AtLeastOnce), ("payments", QoS::ExactlyOnce)] {
        let group = json!({ "filter": format!("$tenant/+/{topic}"), "max_messages": 16, "overflow": "reject" });
        save(&cluster, &format!("shared-groups/{topic}"), group).await;
        let job = |_| new_publish(topic, "", qos);
        let mut noisy = [connect(&cluster, 0, &options("acme", topic).persistent()).await];
        assert_eq!(publish_until_refused(&mut noisy, job).await, 14);
        assert!(
            !connect(&cluster, 0, &options("globex", topic).persistent()).await.publish_with(job(0)).await.is_error()
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenant_that_floods_a_clean_session_of_the_platform_displaces_no_other() {
    let cluster = start(1, &["inbox.max_messages=32"]).await;
    // It acknowledges nothing until it reads, so all but the first message wait in its queue.
    let mut packet = options("root", "backend").to_packet();
    packet.properties.receive_maximum = Some(1);
    let mut backend = RawClient::connect(cluster.nodes[0].mqtt(), packet).await;
    backend.subscribe("$tenant/+/t", QoS::AtLeastOnce).await;
    let mut noisy = connect(&cluster, 0, &options("acme", "device")).await;
    let mut quiet = connect(&cluster, 0, &options("globex", "device")).await;
    for payload in ["first", "second", "last"] {
        for _ in 0..50 {
            noisy.publish("t", b"noise", QoS::AtLeastOnce).await;
        }
        quiet.publish("t", payload.as_bytes(), QoS::AtLeastOnce).await;
    }
    let mut payloads = Vec::new();
    while payloads.last().is_none_or(|payload| payload != "last") {
        payloads.push(backend.next_message(HANG_TIMEOUT).await.payload);
    }
    payloads.retain(|payload| payload != "noise");
    assert_eq!(payloads, ["first", "second", "last"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_message_after_a_flood_displaces_only_the_flood() {
    let cluster = start(1, &["inbox.max_bytes=1MiB"]).await;
    let backend = options("root", "backend").persistent();
    subscriber(&cluster, 0, &backend, "$tenant/+/t").await.disconnect().await;
    save(&cluster, "users/initech", json!({ "password_hash": super::BCRYPT_HASH, "tenant": "initech" })).await;
    for (tenant, count, len) in [("globex", 5, 1), ("acme", 40, 30_000), ("initech", 1, 250_000)] {
        let mut device = connect(&cluster, 0, &options(tenant, "device")).await;
        for _ in 0..count {
            device.publish("t", &vec![0; len], QoS::AtLeastOnce).await;
        }
    }
    let mut backend = connect(&cluster, 0, &backend).await;
    let mut lens = Vec::new();
    while lens.last() != Some(&250_000) {
        lens.push(backend.next_message(HANG_TIMEOUT).await.payload.len());
    }
    assert_eq!(lens[..6], [1, 1, 1, 1, 1, 30_000]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenant_that_has_used_up_its_share_of_the_event_log_is_refused_alone() {
    let cluster = start(1, &["events.max_stored=8000"]).await;
    let filters: Vec<String> = (0..700).map(|number| format!("f/{number}")).collect();
    let mut refusals = Vec::new();
    for (tenant, client_id) in [("acme", "first"), ("acme", "second"), ("globex", "first")] {
        let mut client = connect(&cluster, 0, &options(tenant, client_id)).await;
        let filters = filters.iter().map(|filter| (filter.as_str().into(), SubscribeOptions::default())).collect();
        let subscribe = Subscribe { packet_id: PacketId::MIN, filters, properties: SubscribeProperties::default() };
        client.send(&Packet::Subscribe(Box::new(subscribe))).await.unwrap();
        let Received::Packet(Packet::SubAck(suback)) = client.receive(HANG_TIMEOUT).await else { panic!("no SUBACK") };
        refusals.push(suback.reasons[0] == ReasonCode::QuotaExceeded);
    }
    assert_eq!(refusals, [false, true, false]);
}
