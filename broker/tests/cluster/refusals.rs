//! A refused client gets a reason code where the protocol has one, and subscribers on other nodes get an event.
//!
//! An oversized publish closes the connection, or is dropped if the listener is configured to.

use rollcall_proto::packet::{Packet, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::{string_field, u64_field};
use serde_json::Value;

use crate::PROFILE;

const STRICT_VERSIONS: [Version; 2] = [Version::V311, Version::V5];
const CLEAN_FLAG: u8 = 0x02;
const WILL_FLAG: u8 = 0x04;

/// Encodes a CONNECT without validating it. `will` is the will topic.
fn connect_bytes(version: Version, flags: u8, client_id: &str, will: Option<&str>) -> Vec<u8> {
    let text = |text: &str| [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat();
    let no_properties: &[u8] = if version == Version::V5 { &[0] } else { &[] };
    let flags = if will.is_some() { flags | WILL_FLAG } else { flags };
    let mut body = [&text("MQTT"), &[version.level(), flags, 0, 0][..], no_properties, &text(client_id)].concat();
    if let Some(topic) = will {
        body = [&body, no_properties, &text(topic), &text("gone")].concat();
    }
    let length = match body.len() {
        short @ 0..128 => vec![short as u8],
        long => vec![(long % 128) as u8 | 0x80, (long / 128) as u8],
    };
    [&[0x10], &length[..], &body].concat()
}

async fn send_first_bytes(cluster: &TestCluster, version: Version, bytes: &[u8]) -> RawClient {
    let mut client = RawClient::open_tcp(cluster.nodes[1].mqtt(), version).await.expect("failed to connect");
    client.send_raw(bytes).await.expect("failed to send bytes");
    client
}

/// Waits for the connection to close, and returns the code of the CONNACK if there was one.
async fn refusal_code(mut client: RawClient) -> Option<ReasonCode> {
    let code = match client.receive(HANG_TIMEOUT).await {
        Received::Packet(Packet::ConnAck(ack)) => ack.reason,
        Received::Closed => return None,
        other => panic!("{other:?} instead of a refusal"),
    };
    assert!(matches!(client.receive(HANG_TIMEOUT).await, Received::Closed), "after {code:?}");
    Some(code)
}

async fn subscribe_to_disconnects(cluster: &TestCluster) -> RawClient {
    let mut watcher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("watcher")).await;
    watcher.subscribe("$events/client_disconnected", QoS::AtLeastOnce).await;
    watcher
}

/// Receives the next event, and asserts that it has this reason and names the refusing node.
async fn expect_disconnected_event(cluster: &TestCluster, watcher: &mut RawClient, reason: &str) -> Value {
    let event: Value = serde_json::from_slice(&watcher.next_message(HANG_TIMEOUT).await.payload).expect("invalid JSON");
    assert_eq!(string_field(&event, "reason"), reason, "{event}");
    assert_eq!(string_field(&event, "node"), cluster.nodes[1].event_name(), "{event}");
    event
}

#[apply(simulated!)]
async fn refused_client_gets_reason_code_and_event_is_published() {
    let cluster = PROFILE.start(2).await;
    let mut watcher = subscribe_to_disconnects(&cluster).await;
    let too_long = "x".repeat(129);
    let cases = [
        (CLEAN_FLAG, &*too_long, None, "client_id_too_long", [Some(ReasonCode::ClientIdentifierNotValid); 2]),
        (CLEAN_FLAG, "a\u{1}b", None, "client_id_invalid", [Some(ReasonCode::ClientIdentifierNotValid); 2]),
        (CLEAN_FLAG, "wild", Some("a/#"), "bad_will_message", [None, Some(ReasonCode::TopicNameInvalid)]),
        (
            CLEAN_FLAG,
            "forger",
            Some("$events/x"),
            "bad_will_message",
            [Some(ReasonCode::NotAuthorized), Some(ReasonCode::NotAuthorized)],
        ),
    ];
    for (flags, id, will, reason, codes) in cases {
        for (version, code) in STRICT_VERSIONS.into_iter().zip(codes) {
            let client = send_first_bytes(&cluster, version, &connect_bytes(version, flags, id, will)).await;
            assert_eq!(refusal_code(client).await, code, "{version:?} {reason}");
            let event = expect_disconnected_event(&cluster, &mut watcher, reason).await;
            assert_eq!((string_field(&event, "clientid"), u64_field(&event, "epoch")), (id, 0), "{event}");
            assert!(event["peername"].is_string() && event["sockname"].is_string(), "{event}");
        }
    }
    let max_length_id = ClientOptions::v5("ä".repeat(128));
    RawClient::connect(cluster.nodes[1].mqtt(), &max_length_id).await.disconnect().await;
    expect_disconnected_event(&cluster, &mut watcher, "normal").await;
}

#[apply(simulated!)]
async fn empty_client_id_is_refused_when_id_is_required() {
    let cluster = PROFILE.start_with(2, &["listeners.tcp.client_id_required=true"]).await;
    let mut watcher = subscribe_to_disconnects(&cluster).await;
    for version in STRICT_VERSIONS {
        let client = send_first_bytes(&cluster, version, &connect_bytes(version, CLEAN_FLAG, "", None)).await;
        assert_eq!(refusal_code(client).await, Some(ReasonCode::ClientIdentifierNotValid), "{version:?}");
        assert_eq!(
            string_field(&expect_disconnected_event(&cluster, &mut watcher, "client_id_required").await, "clientid"),
            ""
        );
    }
}

#[apply(simulated!)]
async fn persistent_3_1_1_session_needs_client_id() {
    let cluster = PROFILE.start(2).await;
    let mut watcher = subscribe_to_disconnects(&cluster).await;
    let client = send_first_bytes(&cluster, Version::V311, &connect_bytes(Version::V311, 0, "", None)).await;
    assert_eq!(refusal_code(client).await, Some(ReasonCode::ClientIdentifierNotValid));
    expect_disconnected_event(&cluster, &mut watcher, "client_id_required").await;
}

#[apply(simulated!)]
async fn invalid_first_packet_causes_event_but_silent_socket_does_not() {
    let cluster = PROFILE.start(2).await;
    let mut watcher = subscribe_to_disconnects(&cluster).await;
    drop(RawClient::open_tcp(cluster.nodes[1].mqtt(), Version::V5).await.expect("failed to connect"));
    for version in STRICT_VERSIONS {
        let client = send_first_bytes(&cluster, version, &[0xC0, 0x00]).await;
        assert_eq!(refusal_code(client).await, None);
        expect_disconnected_event(&cluster, &mut watcher, "ping_without_connect").await;
        let client = send_first_bytes(&cluster, version, b"GET / HTTP/1.1\r\n\r\n").await;
        assert_eq!(refusal_code(client).await, None);
        let event = expect_disconnected_event(&cluster, &mut watcher, "tcp_closed").await;
        assert!(!string_field(&event, "detail").is_empty(), "{event}");
    }
}

#[apply(simulated!)]
async fn anonymous_clients_are_refused_and_reported_when_disabled() {
    let cluster = PROFILE.start_with(2, &["access.anonymous=false"]).await;
    let api = cluster.nodes[0].api();
    for version in STRICT_VERSIONS {
        let client = send_first_bytes(&cluster, version, &connect_bytes(version, CLEAN_FLAG, "anybody", None)).await;
        assert_eq!(refusal_code(client).await, Some(ReasonCode::BadUserNameOrPassword), "{version:?}");
    }
    let refusals = rollcall_testkit::wait::until("both refusals have events", HANG_TIMEOUT, || async {
        let events = api.events_after(0).await;
        if events.len() == 2 { Ok(events) } else { Err(format!("{events:?}")) }
    })
    .await;
    assert!(refusals.iter().all(|event| string_field(event, "reason") == "not_authenticated"), "{refusals:?}");
}

#[apply(simulated!)]
async fn publish_to_events_topic_is_refused_or_disconnects() {
    const FORGED_TOPIC: &str = "$events/client_connected";
    let cluster = PROFILE.start(2).await;
    let mut watcher = subscribe_to_disconnects(&cluster).await;
    for (version, qos) in
        [(Version::V311, QoS::AtMostOnce), (Version::V311, QoS::AtLeastOnce), (Version::V5, QoS::AtMostOnce)]
    {
        let mut forger = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::new(version, "forger")).await;
        if qos == QoS::AtMostOnce {
            forger.publish(FORGED_TOPIC, b"{}", qos).await;
        } else {
            forger.publish_without_waiting(FORGED_TOPIC, b"{}").await;
        }
        let disconnect = forger.wait_for_close(HANG_TIMEOUT).await.map(|disconnect| disconnect.reason);
        assert_eq!(disconnect, (version == Version::V5).then_some(ReasonCode::NotAuthorized));
        assert_eq!(
            string_field(&expect_disconnected_event(&cluster, &mut watcher, "not_authorized").await, "clientid"),
            "forger"
        );
    }
    // A 5.0 PUBACK can carry the refusal, so the connection stays open.
    let mut forger = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("forger")).await;
    forger.publish_without_waiting(FORGED_TOPIC, b"{}").await;
    let code = forger.wait_for("PUBACK", HANG_TIMEOUT, |packet| match packet {
        Packet::PubAck(ack) => Some(ack.reason),
        _ => None,
    });
    assert_eq!(code.await, ReasonCode::NotAuthorized);
    forger.ping().await;
}

#[apply(simulated!)]
async fn protocol_error_after_connect_is_reported_with_detail() {
    let cluster = PROFILE.start(2).await;
    let mut watcher = subscribe_to_disconnects(&cluster).await;
    for version in STRICT_VERSIONS {
        let mut client = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::new(version, "clumsy")).await;
        client.send_raw(&[0x36, 0x07, 0, 1, b'a', 0, 1, 0, b'x']).await.expect("failed to send PUBLISH with QoS 3");
        let disconnect = client.wait_for_close(HANG_TIMEOUT).await.map(|disconnect| disconnect.reason);
        assert_eq!(disconnect, (version == Version::V5).then_some(ReasonCode::MalformedPacket));
        let event = expect_disconnected_event(&cluster, &mut watcher, "tcp_closed").await;
        assert!(!string_field(&event, "detail").is_empty() && u64_field(&event, "epoch") > 0, "{event}");
    }
}

#[apply(simulated!)]
async fn refusal_events_are_rate_limited() {
    let cluster = PROFILE.start_with(2, &["events.refusal_burst=20", "events.refusal_rate=1"]).await;
    for _ in 0..100 {
        assert_eq!(refusal_code(send_first_bytes(&cluster, Version::V5, &[0xC0, 0x00]).await).await, None);
    }
    let mut last = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("last")).await;
    last.ping().await;
    cluster.wait_for_same_seq().await;
    let events = cluster.nodes[0].api().events_after(0).await;
    let refusals = events.iter().filter(|event| event["reason"] == "ping_without_connect").count();
    assert!((1..=40).contains(&refusals), "{refusals} events");
}

#[apply(simulated!)]
async fn oversized_publish_closes_connection_or_is_dropped_if_configured() {
    let limit = "listeners.tcp.max_packet_size=4KiB";
    let large = vec![b'x'; 100 << 10];
    let cluster = PROFILE.start_with(1, &[limit]).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("client")).await;
    client.publish_without_waiting("t", &large).await;
    assert_eq!(
        client.wait_for_close(HANG_TIMEOUT).await.map(|disconnect| disconnect.reason),
        Some(ReasonCode::PacketTooLarge)
    );

    let cluster = PROFILE.start_with(1, &[limit, "listeners.tcp.oversize_action=drop"]).await;
    for version in STRICT_VERSIONS {
        let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::new(version, "client")).await;
        client.subscribe("t", QoS::ExactlyOnce).await;
        client.publish("t", &large, QoS::AtMostOnce).await;
        client.publish_without_waiting("t", &large).await;
        let puback_reason = client.wait_for("PUBACK", HANG_TIMEOUT, |packet| match packet {
            Packet::PubAck(ack) => Some(ack.reason),
            _ => None,
        });
        let expected = if version == Version::V5 { ReasonCode::QuotaExceeded } else { ReasonCode::Success };
        assert_eq!(puback_reason.await, expected, "{version:?}");
        client.publish("t", b"small", QoS::ExactlyOnce).await;
        assert_eq!(&client.next_message(HANG_TIMEOUT).await.payload[..], b"small", "nothing large came before it");
        client.send_raw(&[0x82, 0xFF, 0x7F]).await.expect("failed to send start of oversized SUBSCRIBE");
        client.wait_for_close(HANG_TIMEOUT).await;
    }
}

#[tokio::test]
async fn failed_logins_are_logged_within_a_limit_and_without_their_passwords() {
    const ATTEMPTS: usize = 400;
    let cluster = PROFILE.start_with(1, &["access.anonymous=false"]).await;
    let node = &cluster.nodes[0];
    let options = ClientOptions::v5("intruder").credentials("admin", "hunter2");
    let started_at = std::time::Instant::now();
    for _ in 0..ATTEMPTS {
        assert!(RawClient::try_connect(node.mqtt(), &options).await.unwrap().1.reason.is_error());
    }
    let lines = node.log_lines("refused connection");
    let max_lines = 100 + 2 * (started_at.elapsed().as_secs() as usize + 1);
    assert!((1..=max_lines).contains(&lines.len()), "{}", lines.len());
    assert!(
        ["intruder", "admin", "127.0.0.1:", "not_authenticated"].iter().all(|part| lines[0].contains(part)),
        "{}",
        lines[0]
    );
    assert!(!node.log_tail(usize::MAX).contains("hunter2"));
}
