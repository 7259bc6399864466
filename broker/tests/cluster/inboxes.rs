//! Messages queued for a persistent session survive disconnects, node failures and interrupted QoS handshakes (P4).

use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use rollcall_proto::packet::{Ack, Packet, PacketId, Publish, QoS, Version};
use rollcall_proto::properties::PublishProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::profile::EIGHT_SHARDS;
use rollcall_testkit::wait::until;
use serde_json::json;

use crate::PROFILE;

/// How long to check that no further message arrives.
const QUIET_PERIOD: Duration = Duration::from_millis(500);

fn success_ack(packet_id: PacketId) -> Ack {
    Ack { packet_id, reason: ReasonCode::Success, properties: None }
}

fn persistent_options(version: Version, client_id: &str) -> ClientOptions {
    ClientOptions::new(version, client_id).persistent()
}

/// Receives the next PUBLISH without acknowledging it.
async fn receive_unacknowledged(client: &mut RawClient) -> Publish {
    client
        .wait_for("PUBLISH", HANG_TIMEOUT, |packet| match packet {
            Packet::Publish(publish) => Some(publish.clone()),
            _ => None,
        })
        .await
}

async fn wait_for_ack(client: &mut RawClient, select_packet_id: fn(&Packet) -> Option<PacketId>) -> PacketId {
    client.wait_for("an acknowledgement", HANG_TIMEOUT, select_packet_id).await
}

fn pubrec_id(packet: &Packet) -> Option<PacketId> {
    if let Packet::PubRec(ack) = packet { Some(ack.packet_id) } else { None }
}

fn pubrel_id(packet: &Packet) -> Option<PacketId> {
    if let Packet::PubRel(ack) = packet { Some(ack.packet_id) } else { None }
}

fn pubcomp_id(packet: &Packet) -> Option<PacketId> {
    if let Packet::PubComp(ack) = packet { Some(ack.packet_id) } else { None }
}

/// Queues a marker for the client, and panics unless it is the next packet that the client gets.
async fn assert_drained(cluster: &TestCluster, client: &mut RawClient) {
    let node = cluster.nodes.iter().find(|node| node.is_running()).expect("no node is running");
    let marker = json!({ "topic": "marker", "payload": "", "client_id": client.client_id(), "qos": 1 });
    let response =
        node.api().request(Method::POST, "/api/v1/publish", Some(&marker)).await.expect("HTTP request failed");
    assert_eq!(response.status(), 200);
    assert_eq!(client.try_next_message(HANG_TIMEOUT).await.expect("marker did not arrive").topic, "marker");
}

/// Creates an offline session that is subscribed to `filter`.
async fn create_offline_session(cluster: &TestCluster, node: usize, options: &ClientOptions, filter: &str, qos: QoS) {
    let mut client = RawClient::connect(cluster.nodes[node].mqtt(), options).await;
    client.subscribe(filter, qos).await;
    client.disconnect().await;
}

async fn resume_session(cluster: &TestCluster, node: usize, options: &ClientOptions) -> RawClient {
    let (client, ack) = RawClient::try_connect(cluster.nodes[node].mqtt(), options).await.expect("no CONNACK received");
    // 3.1 has no such flag.
    let present = ack.session_present || options.version == Version::V31;
    assert_eq!((ack.reason, present), (ReasonCode::Success, true), "{}", options.client_id);
    client
}

#[apply(simulated!)]
async fn queued_messages_arrive_on_any_node_in_order_with_their_qos() {
    const MESSAGES: u32 = PROFILE.size(16, 50);
    let cluster = PROFILE.start(3).await;
    for (round, version) in [Version::V31, Version::V311, Version::V5].into_iter().enumerate() {
        let away = persistent_options(version, &format!("away-{round}"));
        create_offline_session(&cluster, round, &away, "meanwhile/#", QoS::ExactlyOnce).await;
        let publisher = ClientOptions::v5(format!("publisher-{round}"));
        let mut publisher = RawClient::connect(cluster.nodes[(round + 1) % 3].mqtt(), &publisher).await;
        for number in 0..MESSAGES {
            let qos = if number % 2 == 0 { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
            publisher.publish("meanwhile/x", &number.to_be_bytes(), qos).await;
            publisher.publish("meanwhile/x", b"not kept", QoS::AtMostOnce).await;
        }
        let mut client = resume_session(&cluster, (round + 2) % 3, &away).await;
        for number in 0..MESSAGES {
            let message = client.next_message(HANG_TIMEOUT).await;
            assert_eq!(message.payload, number.to_be_bytes()[..], "{version:?}");
            assert_eq!(message.qos, if number % 2 == 0 { QoS::AtLeastOnce } else { QoS::ExactlyOnce });
            assert!(!message.dup, "a first delivery has no DUP flag");
        }
        publisher.publish("meanwhile/x", b"and live", QoS::AtMostOnce).await;
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "and live");
        assert_drained(&cluster, &mut client).await;
        client.disconnect().await;
        assert_drained(&cluster, &mut resume_session(&cluster, round, &away).await).await;
    }
}

#[apply(simulated!)]
async fn unacknowledged_message_is_resent_on_another_node_with_dup_and_same_packet_id() {
    let cluster = PROFILE.start(3).await;
    let options = persistent_options(Version::V5, "forgetful");
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    client.subscribe("again", QoS::ExactlyOnce).await;
    let mut publisher = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher.publish("again", b"one", QoS::AtLeastOnce).await;
    publisher.publish("again", b"two", QoS::ExactlyOnce).await;
    let first = [receive_unacknowledged(&mut client).await, receive_unacknowledged(&mut client).await];
    assert!(first.iter().all(|publish| !publish.dup));
    drop(client);
    // Resume twice, on different nodes, without acknowledging anything.
    for node in [1, 2] {
        let mut client = resume_session(&cluster, node, &options).await;
        for before in &first {
            let again = receive_unacknowledged(&mut client).await;
            assert_eq!((again.packet_id, &again.payload), (before.packet_id, &before.payload));
            assert!(again.dup, "[MQTT-3.3.1-1]");
        }
    }
    let mut client = resume_session(&cluster, 0, &options).await;
    assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "one");
    assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "two");
    client.disconnect().await;
    assert_drained(&cluster, &mut resume_session(&cluster, 1, &options).await).await;
}

#[apply(simulated!)]
async fn only_pubrel_is_resent_after_pubrec() {
    let cluster = PROFILE.start(3).await;
    let options = persistent_options(Version::V311, "halfway");
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    client.subscribe("halfway", QoS::ExactlyOnce).await;
    let mut publisher = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher.publish("halfway", b"once", QoS::ExactlyOnce).await;
    let id = receive_unacknowledged(&mut client).await.packet_id.expect("missing packet id");
    client.send(&Packet::PubRec(success_ack(id))).await.expect("failed to send PUBREC");
    assert_eq!(wait_for_ack(&mut client, pubrel_id).await, id);
    drop(client);
    let mut client = resume_session(&cluster, 2, &options).await;
    assert_eq!(wait_for_ack(&mut client, pubrel_id).await, id);
    client.send(&Packet::PubComp(success_ack(id))).await.expect("failed to send PUBCOMP");
    assert_drained(&cluster, &mut client).await;
    client.disconnect().await;
    assert_drained(&cluster, &mut resume_session(&cluster, 1, &options).await).await;
}

#[apply(simulated!)]
async fn resent_qos_2_publish_of_persistent_session_is_delivered_once() {
    let mut cluster = PROFILE.start_with(3, &[EIGHT_SHARDS]).await;
    let options = persistent_options(Version::V5, "insistent");
    let mut live = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("live")).await;
    live.subscribe("once", QoS::ExactlyOnce).await;
    for shard in 0..6 {
        let kept = persistent_options(Version::V5, &format!("kept-{shard}"));
        create_offline_session(&cluster, 1, &kept, "once", QoS::ExactlyOnce).await;
    }
    let id = PacketId::new(7).expect("value is not zero");
    let publish = |dup| {
        Packet::Publish(Publish {
            dup,
            qos: QoS::ExactlyOnce,
            retain: false,
            topic: "once".into(),
            packet_id: Some(id),
            properties: None,
            payload: Bytes::from_static(b"once"),
        })
    };
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    publisher.send(&publish(false)).await.expect("failed to send PUBLISH");
    assert_eq!(wait_for_ack(&mut publisher, pubrec_id).await, id);
    assert_eq!(live.next_message(HANG_TIMEOUT).await.payload, "once");
    // Kill the publisher's node in the middle of the QoS 2 handshake.
    cluster.nodes[0].kill();
    let mut publisher = resume_session(&cluster, 2, &options).await;
    publisher.send(&publish(true)).await.expect("failed to resend PUBLISH");
    assert_eq!(wait_for_ack(&mut publisher, pubrec_id).await, id);
    publisher.send(&Packet::PubRel(success_ack(id))).await.expect("failed to send PUBREL");
    assert_eq!(wait_for_ack(&mut publisher, pubcomp_id).await, id);
    // After PUBCOMP, the same packet id starts a new message.
    publisher.send(&publish(false)).await.expect("failed to send PUBLISH");
    assert_eq!(wait_for_ack(&mut publisher, pubrec_id).await, id);
    for shard in 0..6 {
        let mut kept = resume_session(&cluster, 1, &persistent_options(Version::V5, &format!("kept-{shard}"))).await;
        assert_eq!(kept.next_message(HANG_TIMEOUT).await.payload, "once");
        assert_eq!(kept.next_message(HANG_TIMEOUT).await.payload, "once");
        assert_drained(&cluster, &mut kept).await;
    }
}

#[apply(simulated!)]
async fn inboxes_survive_failure_of_one_node_and_of_all() {
    const MESSAGES: u32 = 100;
    let mut cluster = PROFILE.start(3).await;
    let sessions: Vec<ClientOptions> =
        (0..10).map(|n| persistent_options(Version::V5, &format!("asleep-{n}"))).collect();
    for (n, options) in sessions.iter().enumerate() {
        create_offline_session(&cluster, n % 3, options, "while/asleep", QoS::AtLeastOnce).await;
    }
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher
        .publish_all((0..MESSAGES).map(|number| new_publish("while/asleep", number.to_be_bytes(), QoS::AtLeastOnce)))
        .await;
    cluster.nodes[0].kill();
    let mut client = resume_session(&cluster, 1, &sessions[0]).await;
    for number in 0..MESSAGES {
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, number.to_be_bytes()[..], "after one node failed");
    }
    client.disconnect().await;
    cluster.kill_all();
    cluster.nodes.iter_mut().for_each(|node| node.spawn());
    cluster.wait_until_all_ready().await;
    for (n, options) in sessions.iter().enumerate().skip(1) {
        let mut client = resume_session(&cluster, n % 3, options).await;
        for number in 0..MESSAGES {
            assert_eq!(
                client.next_message(HANG_TIMEOUT).await.payload,
                number.to_be_bytes()[..],
                "after all nodes failed"
            );
        }
        assert_drained(&cluster, &mut client).await;
    }
    assert_drained(&cluster, &mut resume_session(&cluster, 2, &sessions[0]).await).await;
}

#[apply(simulated!)]
async fn full_inbox_drops_according_to_overflow_policy() {
    for (policy, expected) in [("drop_oldest", 15..20), ("drop_newest", 0..5)] {
        let overflow = format!("inbox.overflow={policy}");
        let cluster = PROFILE.start_with(3, &["inbox.max_messages=5", &overflow]).await;
        let options = persistent_options(Version::V5, "full");
        create_offline_session(&cluster, 0, &options, "full", QoS::AtLeastOnce).await;
        let mut publisher = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("publisher")).await;
        for number in 0..20_u32 {
            publisher.publish("full", &number.to_be_bytes(), QoS::AtLeastOnce).await;
        }
        let mut client = resume_session(&cluster, 2, &options).await;
        for number in expected {
            assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, u32::to_be_bytes(number)[..], "{policy}");
        }
        // A marker could be dropped, because the inbox is full until the acknowledgements are stored.
        assert_eq!(client.try_next_message(QUIET_PERIOD).await, None);
    }
}

#[apply(simulated!)]
async fn inbox_overflow_can_end_session() {
    let cluster = PROFILE.start_with(3, &["inbox.max_messages=5", "inbox.overflow=end_session"]).await;
    let full = persistent_options(Version::V5, "full");
    let spared = persistent_options(Version::V5, "spared");
    create_offline_session(&cluster, 0, &full, "full", QoS::AtLeastOnce).await;
    create_offline_session(&cluster, 1, &spared, "other", QoS::AtLeastOnce).await;
    let mut publisher = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("publisher")).await;
    for _ in 0..6 {
        publisher.publish("full", b"x", QoS::AtLeastOnce).await;
    }
    let api = cluster.nodes[2].api();
    until("the session has ended", HANG_TIMEOUT, || {
        let api = api.clone();
        async move { if api.session("full").await.is_none() { Ok(()) } else { Err("the session still exists".to_owned()) } }
    })
    .await;
    let (_, ack) = RawClient::try_connect(cluster.nodes[2].mqtt(), &full).await.expect("no CONNACK received");
    assert!(!ack.session_present);
    drop(resume_session(&cluster, 2, &spared).await);
}

#[apply(simulated!)]
async fn queued_message_expires_by_log_time() {
    let mut cluster = PROFILE.start(3).await;
    let options = persistent_options(Version::V5, "late");
    create_offline_session(&cluster, 0, &options, "late", QoS::AtLeastOnce).await;
    let mut publisher = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("publisher")).await;
    for (id, (seconds, payload)) in [(2, "gone"), (3600, "there")].into_iter().enumerate() {
        let properties = PublishProperties { message_expiry: Some(seconds), ..PublishProperties::default() };
        let publish = Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: false,
            topic: "late".into(),
            packet_id: PacketId::new(id as u16 + 1),
            properties: Some(Box::new(properties)),
            payload: Bytes::from_static(payload.as_bytes()),
        };
        publisher.send(&Packet::Publish(publish)).await.expect("failed to send PUBLISH");
    }
    for _ in 0..2 {
        let puback = |packet: &Packet| if let Packet::PubAck(ack) = packet { Some(ack.packet_id) } else { None };
        wait_for_ack(&mut publisher, puback).await;
    }
    cluster.kill_all();
    // The downtime is longer than the first message lives.
    tokio::time::sleep(Duration::from_millis(2_100)).await;
    cluster.nodes.iter_mut().for_each(|node| node.spawn());
    cluster.wait_until_all_ready().await;
    // The leader consults the other nodes before it advances log time.
    until("log time has advanced", HANG_TIMEOUT, || async {
        let is_reported =
            cluster.nodes.iter().any(|node| !node.log_lines("advancing log time after cluster downtime").is_empty());
        if is_reported { Ok(()) } else { Err("log time has not advanced".to_owned()) }
    })
    .await;
    let mut client = resume_session(&cluster, 2, &options).await;
    let message = client.next_message(HANG_TIMEOUT).await;
    assert_eq!(message.payload, "there");
    let left = message.properties.and_then(|properties| properties.message_expiry).expect("missing message expiry");
    assert!((3_400..3_599).contains(&left), "{left} s are left");
    assert_drained(&cluster, &mut client).await;
}

#[apply(simulated!)]
async fn clean_start_discards_previous_inbox() {
    let cluster = PROFILE.start(3).await;
    let options = persistent_options(Version::V5, "fresh");
    create_offline_session(&cluster, 0, &options, "fresh", QoS::AtLeastOnce).await;
    let mut publisher = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher.publish("fresh", b"old", QoS::AtLeastOnce).await;
    let clean = ClientOptions { clean_start: true, ..options.clone() };
    let (mut client, ack) = RawClient::try_connect(cluster.nodes[2].mqtt(), &clean).await.expect("no CONNACK received");
    assert!(!ack.session_present);
    client.subscribe("fresh", QoS::AtLeastOnce).await;
    publisher.publish("fresh", b"new", QoS::AtLeastOnce).await;
    assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "new");
    assert_drained(&cluster, &mut client).await;
}

#[apply(simulated!)]
async fn clients_with_full_inboxes_publishing_to_each_other_do_not_deadlock() {
    const MESSAGES: u32 = PROFILE.size(100, 300);
    let cluster = PROFILE.start_with(3, &["inbox.max_messages=10"]).await;
    let mut pair = Vec::new();
    for (client_id, peer) in [("a", "b"), ("b", "a")] {
        let node = cluster.nodes[usize::from(client_id == "b")].mqtt();
        let mut client = RawClient::connect(node, &persistent_options(Version::V5, client_id)).await;
        client.subscribe(&format!("to/{client_id}"), QoS::AtLeastOnce).await;
        pair.push((client, format!("to/{peer}")));
    }
    // Neither client acknowledges its incoming messages while it publishes.
    let flood = |(mut client, topic): (RawClient, String)| async move {
        for number in 0..MESSAGES {
            client.publish(&topic, &number.to_be_bytes(), QoS::AtLeastOnce).await;
        }
    };
    let second = pair.pop().expect("there are two clients");
    let first = pair.pop().expect("there are two clients");
    let both = async { tokio::join!(flood(first), flood(second)) };
    tokio::time::timeout(4 * HANG_TIMEOUT, both).await.expect("publishers deadlocked");
}

#[apply(simulated!)]
async fn no_message_is_skipped_while_packet_ids_are_exhausted() {
    const PACKET_ID_COUNT: u32 = 32_767;
    const MESSAGES: u32 = PACKET_ID_COUNT + 200;
    let cluster = PROFILE.start_with(1, &["inbox.max_messages=100000", "inbox.max_bytes=64MiB"]).await;
    let away = persistent_options(Version::V311, "away");
    create_offline_session(&cluster, 0, &away, "many", QoS::AtLeastOnce).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v311("publisher")).await;
    for numbers in Vec::from_iter(0..MESSAGES).chunks(250) {
        for number in numbers {
            publisher.publish_without_waiting("many", &number.to_be_bytes()).await;
        }
        for _ in numbers {
            assert!(matches!(publisher.receive(HANG_TIMEOUT).await, Received::Packet(Packet::PubAck(_))));
        }
    }
    let mut client = resume_session(&cluster, 0, &away).await;
    let first = client.next_message_without_ack().await.packet_id.expect("missing packet id");
    for number in 1..MESSAGES {
        if number == PACKET_ID_COUNT {
            assert_eq!(client.try_next_message(QUIET_PERIOD).await, None, "all packet ids are in use");
            client.send(&Packet::PubAck(success_ack(first))).await.expect("failed to send");
        }
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, number.to_be_bytes()[..], "message {number}");
    }
}
