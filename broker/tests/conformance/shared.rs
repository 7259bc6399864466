//! Shared subscriptions.

use rollcall_proto::packet::{Ack, Packet, QoS, RetainHandling, SubscribeOptions, Version};
use rollcall_proto::properties::SubscribeProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{HANG_TIMEOUT, RawClient, ack, new_publish};

use crate::broker::{ALL_VERSIONS, Broker};
use crate::bytes::{length_prefixed, packet_bytes};
use crate::malformed::{MALFORMED_PACKET, assert_disconnects, no_properties};
use crate::sessions::resume_session;

crate::cases![
    invalid_shared_filter_disconnects,
    no_local_on_shared_filter_disconnects,
    shared_message_goes_to_one_member,
    shared_qos_2_resumes_with_same_member,
    shared_qos_2_is_not_redistributed,
    rejected_shared_message_is_dropped,
    shared_subscription_gets_no_retained,
];

/// Subscribes the client to `topic` as a member of this case's group.
async fn join_group(broker: &Broker, client: &mut RawClient, topic: &str, qos: QoS) {
    let granted = client.subscribe(&format!("$share/{}/{topic}", broker.client_id("group")), qos).await;
    assert_eq!(granted.byte(), qos as u8);
}

/// Asserts that the only connected member has no pending message, by sending it markers.
///
/// The second marker is on the group's `topic`, because the group's queue is not ordered with other subscriptions.
async fn assert_no_message(broker: &Broker, client: &mut RawClient, topic: &str) {
    let own = broker.topic("own/of/the/other");
    client.subscribe(&own, QoS::AtLeastOnce).await;
    let mut publisher = broker.connect(broker.clean_v5("ends")).await;
    for topic in [&*own, topic] {
        publisher.publish(topic, b"end", QoS::AtLeastOnce).await;
        assert_eq!(client.messages_before(b"end").await, []);
    }
}

/// A `$share` filter without a valid group name and topic filter is malformed.
///
/// [MQTT-4.8.2-1], [MQTT-4.8.2-2]
async fn invalid_shared_filter_disconnects(broker: Broker) {
    let invalid = ["$share/", "$share/g", "$share/g/", "$share//t", "$share/g+/t", "$share/#/t", "$share/+/t"];
    for (version, invalid) in ALL_VERSIONS.into_iter().cycle().zip(invalid) {
        let subscribe = packet_bytes(0x82, &[&[0, 1], no_properties(version), &length_prefixed(invalid), &[0]]);
        assert_disconnects(&broker, version, &subscribe, MALFORMED_PACKET).await;
    }
    for version in ALL_VERSIONS {
        let mut client = broker.connect(broker.clean_session(version, "client")).await;
        let topic = broker.topic(version.name());
        join_group(&broker, &mut client, &topic, QoS::AtMostOnce).await;
        broker.connect(broker.clean_v5("publisher")).await.publish(&topic, b"x", QoS::AtMostOnce).await;
        assert_eq!(client.next_message(HANG_TIMEOUT).await.topic, topic);
    }
}

/// No Local on a shared subscription is a protocol error.
///
/// [MQTT-3.8.3-4]
async fn no_local_on_shared_filter_disconnects(broker: Broker) {
    let shared = length_prefixed(format!("$share/group/{}", broker.topic("local")));
    for options in [0x04, 0x05, 0x06] {
        let bytes = packet_bytes(0x82, &[&[0, 1, 0], &shared, &[options]]);
        assert_disconnects(&broker, Version::V5, &bytes, &[ReasonCode::ProtocolError]).await;
    }
}

/// Each message reaches exactly one member of a shared subscription, at that member's granted QoS.
///
/// [MQTT-4.8.2-3]
async fn shared_message_goes_to_one_member(broker: Broker) {
    const MESSAGES: usize = 30;
    let topic = broker.topic("shared");
    let mut members = Vec::new();
    for (name, qos) in [("zero", QoS::AtMostOnce), ("one", QoS::AtLeastOnce), ("two", QoS::ExactlyOnce)] {
        let mut member = broker.connect(broker.clean_v5(name)).await;
        join_group(&broker, &mut member, &topic, qos).await;
        member.subscribe(&broker.topic("end"), QoS::AtMostOnce).await;
        members.push((qos, member));
    }
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    for number in 0..MESSAGES {
        publisher.publish(&topic, number.to_string().as_bytes(), QoS::ExactlyOnce).await;
    }
    publisher.publish(&broker.topic("end"), b"end", QoS::AtMostOnce).await;
    let mut received = Vec::new();
    for (qos, member) in &mut members {
        for message in member.messages_before(b"end").await {
            assert_eq!(message.qos, *qos);
            received.push(String::from_utf8_lossy(&message.payload).parse::<usize>().expect("expected a number"));
        }
    }
    received.sort_unstable();
    assert_eq!(received, (0..MESSAGES).collect::<Vec<_>>());
}

/// An unfinished QoS 2 delivery of a shared subscription continues when the same member reconnects.
///
/// [MQTT-4.8.2-4]
async fn shared_qos_2_resumes_with_same_member(broker: Broker) {
    let topic = broker.topic("begun");
    let persistent = broker.persistent_session(Version::V5, "member");
    let mut member = broker.connect(persistent.clone()).await;
    join_group(&broker, &mut member, &topic, QoS::ExactlyOnce).await;
    broker.connect(broker.clean_v5("publisher")).await.publish(&topic, b"begun", QoS::ExactlyOnce).await;
    let id = member.next_message_without_ack().await.packet_id.expect("missing packet id");
    let mut other = broker.connect(broker.clean_v5("other")).await;
    join_group(&broker, &mut other, &topic, QoS::ExactlyOnce).await;
    member.disconnect().await;
    assert_no_message(&broker, &mut other, &topic).await;
    let mut member = resume_session(&broker, &persistent).await;
    let again = member.next_message_without_ack().await;
    assert_eq!((again.packet_id, &again.payload[..]), (Some(id), &b"begun"[..]));
    member.send(&Packet::PubRec(ack(id))).await.expect("failed to send PUBREC");
    member.pubrel(id).await;
}

/// An unfinished QoS 2 delivery does not go to another member when the first one's session ends.
///
/// [MQTT-4.8.2-5]
async fn shared_qos_2_is_not_redistributed(broker: Broker) {
    let topic = broker.topic("ends");
    for is_persistent in [false, true] {
        let connect =
            if is_persistent { broker.persistent_session(Version::V5, "stays") } else { broker.clean_v5("clean") };
        let mut member = broker.connect(connect.clone()).await;
        join_group(&broker, &mut member, &topic, QoS::ExactlyOnce).await;
        broker.connect(broker.clean_v5("publisher")).await.publish(&topic, b"begun", QoS::ExactlyOnce).await;
        member.next_message_without_ack().await;
        let mut other = broker.connect(broker.clean_v5("other")).await;
        join_group(&broker, &mut other, &topic, QoS::ExactlyOnce).await;
        member.disconnect().await;
        if is_persistent {
            let clean = rollcall_proto::packet::Connect { clean_start: true, ..connect };
            broker.connect(clean).await.disconnect().await;
        }
        assert_no_message(&broker, &mut other, &topic).await;
        other.disconnect().await;
    }
}

/// A message that one member acknowledges with a failure code does not go to another member.
///
/// [MQTT-4.8.2-6]
async fn rejected_shared_message_is_dropped(broker: Broker) {
    let topic = broker.topic("refused");
    for connect in [broker.clean_v5("clean"), broker.persistent_session(Version::V5, "stays")] {
        let mut member = broker.connect(connect).await;
        join_group(&broker, &mut member, &topic, QoS::ExactlyOnce).await;
        let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            publisher.publish(&topic, b"unwanted", qos).await;
        }
        let messages = [member.next_message_without_ack().await, member.next_message_without_ack().await];
        let mut other = broker.connect(broker.clean_v5("other")).await;
        join_group(&broker, &mut other, &topic, QoS::ExactlyOnce).await;
        for message in messages {
            let packet_id = message.packet_id.expect("missing packet id");
            let refusal = Ack { packet_id, reason: ReasonCode::QuotaExceeded, properties: None };
            let refusal =
                if message.qos == QoS::ExactlyOnce { Packet::PubRec(refusal) } else { Packet::PubAck(refusal) };
            member.send(&refusal).await.expect("failed to send negative acknowledgement");
        }
        member.ping().await;
        member.disconnect().await;
        assert_no_message(&broker, &mut other, &topic).await;
        other.disconnect().await;
    }
}

/// A new shared subscription gets no retained messages.
async fn shared_subscription_gets_no_retained(broker: Broker) {
    let topic = broker.topic("retained");
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    let mut kept = new_publish(topic.clone(), "kept", QoS::AtLeastOnce);
    kept.retain = true;
    publisher.publish_with(kept).await;
    let mut member = broker.connect(broker.clean_v5("member")).await;
    join_group(&broker, &mut member, &topic, QoS::AtLeastOnce).await;
    // An ordinary subscription gets the retained message. A copy for the shared one would have arrived before it.
    let options =
        SubscribeOptions { qos: QoS::AtLeastOnce, retain_handling: RetainHandling::Send, ..Default::default() };
    member.subscribe_with(&[(&topic, options)], SubscribeProperties::default()).await;
    assert_eq!(member.next_message(HANG_TIMEOUT).await.payload, "kept");
    member.ping().await;
    assert_eq!(member.buffered_messages().count(), 0, "the retained message arrived twice");
}
