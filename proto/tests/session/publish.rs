//! Tests of publishes from the client: acknowledgements, the Receive Maximum and topic aliases.

use rollcall_proto::packet::{Packet, PacketId, Publish, QoS, Version};
use rollcall_proto::properties::PublishProperties;
use rollcall_proto::reason::{DisconnectReason, ReasonCode};
use rollcall_proto::session::{SessionAction, SessionConfig};

use crate::harness::*;

fn config_with_receive_maximum_2() -> SessionConfig {
    SessionConfig { receive_maximum: 2.try_into().unwrap(), ..test_config() }
}

fn publish_with_properties(topic: &str, properties: PublishProperties) -> Packet {
    let Packet::Publish(publish) = publish_packet(topic, QoS::AtMostOnce, 0) else { panic!() };
    Packet::Publish(Publish { properties: Some(Box::new(properties)), ..publish })
}

fn publish_with_alias(topic: &str, alias: u16) -> Packet {
    publish_with_properties(topic, PublishProperties { topic_alias: Some(alias), ..PublishProperties::default() })
}

fn with_dup_flag(packet: Packet) -> Packet {
    let Packet::Publish(publish) = packet else { panic!() };
    Packet::Publish(Publish { dup: true, ..publish })
}

#[test]
fn qos_0_publish_has_no_token() {
    let mut harness = SessionHarness::online(Version::V311, test_config());
    let actions = harness.handle(publish_packet("a/b", QoS::AtMostOnce, 0));
    let [SessionAction::Publish { token: None, message, .. }] = &actions[..] else { panic!("{actions:?}") };
    assert_eq!((message.topic.as_ref() as &str, message.publisher.as_ref() as &str), ("a/b", "c"));
}

#[test]
fn qos_1_publish_is_acknowledged_when_the_caller_confirms() {
    // [MQTT-4.3.2-4]
    let mut harness = SessionHarness::online(Version::V5, test_config());
    let token = harness.publish(QoS::AtLeastOnce, 7);
    assert_eq!(harness.actions(), []);
    let actions = harness.acknowledge(token, ReasonCode::NoMatchingSubscribers);
    assert_eq!(sent_packets(&actions), [Packet::PubAck(ack(7, ReasonCode::NoMatchingSubscribers))]);
    assert_eq!(harness.acknowledge(token, ReasonCode::Success), [], "only once");
}

#[test]
fn v3_ack_carries_no_reason_code() {
    let mut harness = SessionHarness::online(Version::V311, test_config());
    for (id, code) in [(1, ReasonCode::NoMatchingSubscribers), (2, ReasonCode::NotAuthorized)] {
        let token = harness.publish(QoS::AtLeastOnce, id);
        assert_eq!(
            sent_packets(&harness.acknowledge(token, code)),
            [Packet::PubAck(success_ack(id))],
            "[MQTT-3.3.5-2/3.1.1]"
        );
    }
}

#[test]
fn failed_publish_is_never_acknowledged_in_v3() {
    // [MQTT-4.8.0-2/3.1.1]
    for (code, reason) in [
        (ReasonCode::QuotaExceeded, DisconnectReason::TooManyConnections),
        (ReasonCode::UnspecifiedError, DisconnectReason::ServerInternalError),
    ] {
        let mut harness = SessionHarness::online(Version::V311, test_config());
        let token = harness.publish(QoS::AtLeastOnce, 1);
        let actions = harness.acknowledge(token, code);
        assert_eq!(sent_packets(&actions), []);
        assert_eq!(expect_close(&actions).reason, reason);
    }
}

#[test]
fn acknowledgements_keep_the_order_of_the_publishes() {
    // [MQTT-4.6.0-2/3.1.1], [MQTT-4.6.0-3/3.1.1]
    let mut harness = SessionHarness::online(Version::V311, test_config());
    let first = harness.publish(QoS::AtLeastOnce, 9);
    let second = harness.publish(QoS::ExactlyOnce, 3);
    let third = harness.publish(QoS::AtLeastOnce, 5);
    assert_eq!(harness.acknowledge(third, ReasonCode::Success), []);
    assert_eq!(harness.acknowledge(second, ReasonCode::Success), []);
    let packets = sent_packets(&harness.acknowledge(first, ReasonCode::Success));
    assert_eq!(
        packets,
        [Packet::PubAck(success_ack(9)), Packet::PubRec(success_ack(3)), Packet::PubAck(success_ack(5))]
    );
}

#[test]
fn qos_2_flow_publishes_exactly_once() {
    // [MQTT-4.3.3-8], [MQTT-4.3.3-10], [MQTT-4.3.3-11]
    let mut harness = SessionHarness::online(Version::V5, test_config());
    let token = harness.publish(QoS::ExactlyOnce, 4);
    let repeated = with_dup_flag(publish_packet("t", QoS::ExactlyOnce, 4));
    assert!(!harness.session.can_pipeline(&repeated), "the PUBREC is still pending");
    assert_eq!(sent_packets(&harness.acknowledge(token, ReasonCode::Success)), [Packet::PubRec(success_ack(4))]);
    let again = harness.handle(publish_packet("t", QoS::ExactlyOnce, 4));
    assert_eq!(again, [SessionAction::Send(Packet::PubRec(success_ack(4)))]);
    assert_eq!(harness.handle(Packet::PubRel(success_ack(4))), [SessionAction::Send(Packet::PubComp(success_ack(4)))]);
    // The id is free again: this is a new message.
    harness.publish(QoS::ExactlyOnce, 4);
}

#[test]
fn refused_qos_2_publish_frees_its_packet_id() {
    // [MQTT-4.3.3-9]
    let mut harness = SessionHarness::online(Version::V5, test_config());
    let token = harness.publish(QoS::ExactlyOnce, 4);
    let actions = harness.acknowledge(token, ReasonCode::NotAuthorized);
    assert_eq!(sent_packets(&actions), [Packet::PubRec(ack(4, ReasonCode::NotAuthorized))]);
    harness.publish(QoS::ExactlyOnce, 4);
}

#[test]
fn pubrel_for_unknown_id_gets_not_found() {
    let mut harness = SessionHarness::online(Version::V5, test_config());
    let missing = Packet::PubComp(ack(8, ReasonCode::PacketIdentifierNotFound));
    assert_eq!(harness.handle(Packet::PubRel(success_ack(8))), [SessionAction::Send(missing)]);
}

#[test]
fn pubrel_waits_for_its_pubrec_and_pubcomp_for_earlier_acknowledgements() {
    let mut harness = SessionHarness::online(Version::V5, test_config());
    let pubrel = Packet::PubRel(success_ack(4));
    let first = harness.publish(QoS::ExactlyOnce, 4);
    assert!(!harness.session.can_pipeline(&pubrel));
    harness.acknowledge(first, ReasonCode::Success);
    let second = harness.publish(QoS::AtLeastOnce, 5);
    assert!(harness.session.can_pipeline(&pubrel));
    assert_eq!(harness.handle(pubrel), []);
    let acks = sent_packets(&harness.acknowledge(second, ReasonCode::Success));
    assert_eq!(acks, [Packet::PubAck(success_ack(5)), Packet::PubComp(success_ack(4))]);
}

#[test]
fn each_qos_1_publish_with_the_same_packet_id_is_published_and_acknowledged() {
    for version in [Version::V311, Version::V5] {
        let mut harness = SessionHarness::online(version, test_config());
        let first = harness.publish(QoS::AtLeastOnce, 1);
        assert!(harness.session.can_pipeline(&publish_packet("t", QoS::AtLeastOnce, 1)));
        let second = harness.publish(QoS::AtLeastOnce, 1);
        harness.acknowledge(second, ReasonCode::Success);
        let acks = sent_packets(&harness.acknowledge(first, ReasonCode::Success));
        assert_eq!(acks, [Packet::PubAck(success_ack(1)), Packet::PubAck(success_ack(1))]);
    }
}

#[test]
fn exceeding_receive_maximum_closes_a_v5_connection() {
    // [MQTT-3.3.4-7]
    let mut harness = SessionHarness::online(Version::V5, config_with_receive_maximum_2());
    for packet_id in [1, 2] {
        let token = harness.publish(QoS::ExactlyOnce, packet_id);
        harness.acknowledge(token, ReasonCode::Success);
    }
    assert_eq!(sent_packets(&harness.handle(publish_packet("t", QoS::AtMostOnce, 0))), [], "QoS 0 does not count");
    let actions = harness.handle(publish_packet("t", QoS::AtLeastOnce, 3));
    assert_eq!(disconnect_code(&actions), Some(ReasonCode::ReceiveMaximumExceeded), "PUBREC frees no quota");
}

#[test]
fn pubcomp_and_puback_replenish_the_receive_quota() {
    let mut harness = SessionHarness::online(Version::V5, config_with_receive_maximum_2());
    for round in 0..5 {
        let two = harness.publish(QoS::ExactlyOnce, 10 + round);
        let one = harness.publish(QoS::AtLeastOnce, 20 + round);
        harness.acknowledge(two, ReasonCode::Success);
        harness.acknowledge(one, ReasonCode::Success);
        harness.handle(Packet::PubRel(success_ack(10 + round)));
    }
    assert!(!harness.session.is_closed());
}

#[test]
fn v3_client_is_backpressured_at_receive_maximum() {
    let mut harness = SessionHarness::online(Version::V311, config_with_receive_maximum_2());
    let first = harness.publish(QoS::AtLeastOnce, 1);
    assert!(harness.session.accepts_packets());
    harness.publish(QoS::AtLeastOnce, 2);
    assert!(!harness.session.accepts_packets());
    harness.acknowledge(first, ReasonCode::Success);
    assert!(harness.session.accepts_packets());
}

#[test]
fn topic_alias_resolves_to_its_latest_topic() {
    let mut harness = SessionHarness::online(Version::V5, test_config());
    let mut topics = Vec::new();
    for packet in [
        publish_with_alias("one", 1),
        publish_with_alias("", 1),
        publish_with_alias("two", 1),
        publish_with_alias("", 1),
    ] {
        let actions = harness.handle(packet);
        let [SessionAction::Publish { message, .. }] = &actions[..] else { panic!("{actions:?}") };
        assert_eq!(message.properties, None, "an alias belongs to one connection");
        topics.push(message.topic.to_string());
    }
    assert_eq!(topics, ["one", "one", "two", "two"]);
}

#[test]
fn out_of_range_or_unknown_topic_alias_closes_the_connection() {
    let config = SessionConfig { topic_alias_maximum: 5, ..test_config() };
    let cases = [
        (publish_with_alias("t", 6), ReasonCode::TopicAliasInvalid), // [MQTT-3.3.2-9]
        (publish_with_alias("t", 0), ReasonCode::TopicAliasInvalid), // [MQTT-3.3.2-8]
        (publish_with_alias("", 5), ReasonCode::ProtocolError),
        (publish_packet("", QoS::AtMostOnce, 0), ReasonCode::ProtocolError),
    ];
    for (packet, code) in cases {
        let mut harness = SessionHarness::online(Version::V5, config.clone());
        assert_eq!(disconnect_code(&harness.handle(packet)), Some(code));
    }
}

#[test]
fn unsupported_qos_or_retain_closes_the_connection() {
    let config = SessionConfig { max_qos: QoS::AtLeastOnce, retain_available: false, ..test_config() };
    let mut harness = SessionHarness::online(Version::V5, config.clone());
    let actions = harness.handle(publish_packet("t", QoS::ExactlyOnce, 1));
    assert_eq!(disconnect_code(&actions), Some(ReasonCode::QoSNotSupported), "[MQTT-3.2.2-11]");

    let mut harness = SessionHarness::online(Version::V5, config);
    let Packet::Publish(plain) = publish_packet("t", QoS::AtMostOnce, 0) else { panic!() };
    let actions = harness.handle(Packet::Publish(Publish { retain: true, ..plain }));
    assert_eq!(disconnect_code(&actions), Some(ReasonCode::RetainNotSupported), "[MQTT-3.2.2-14]");
}

#[test]
fn subscription_identifier_in_client_publish_is_a_protocol_error() {
    // [MQTT-3.3.4-6]
    let mut harness = SessionHarness::online(Version::V5, test_config());
    let properties = PublishProperties { subscription_ids: vec![1], ..PublishProperties::default() };
    assert_eq!(
        disconnect_code(&harness.handle(publish_with_properties("t", properties))),
        Some(ReasonCode::ProtocolError)
    );
}

#[test]
fn events_cannot_be_published_to() {
    let topic = "$events/client_connected";
    let mut harness = SessionHarness::online(Version::V5, test_config());
    let refused = ReasonCode::NotAuthorized;
    assert_eq!(
        harness.handle(publish_packet(topic, QoS::AtLeastOnce, 1)),
        [SessionAction::DeniedReservedTopic(topic.into()), SessionAction::Send(Packet::PubAck(ack(1, refused)))]
    );
    assert_eq!(
        harness.handle(publish_packet(topic, QoS::ExactlyOnce, 1)),
        [SessionAction::DeniedReservedTopic(topic.into()), SessionAction::Send(Packet::PubRec(ack(1, refused)))]
    );
    let actions = harness.handle(publish_with_alias(topic, 1));
    assert_eq!(
        (disconnect_code(&actions), expect_close(&actions).reason),
        (Some(refused), DisconnectReason::NotAuthorized)
    );
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
        let mut harness = SessionHarness::online(Version::V311, test_config());
        assert_eq!(
            expect_close(&harness.handle(publish_packet(topic, qos, 1))).reason,
            DisconnectReason::NotAuthorized
        );
    }
}

#[test]
fn oversized_publish_is_acknowledged_in_order_and_dropped() {
    let mut harness = SessionHarness::online(Version::V5, test_config());
    let token = harness.publish(QoS::AtLeastOnce, 1);
    harness.session.handle_oversized(QoS::AtLeastOnce, PacketId::new(2), at_ms(0));
    harness.session.handle_oversized(QoS::AtMostOnce, None, at_ms(0));
    assert_eq!(harness.actions(), []);
    let actions = harness.acknowledge(token, ReasonCode::Success);
    let acks = sent_packets(&actions).into_iter().map(|packet| match packet {
        Packet::PubAck(ack) => (ack.packet_id.get(), ack.reason),
        other => panic!("{other:?} before a PUBACK"),
    });
    assert_eq!(acks.collect::<Vec<_>>(), [(1, ReasonCode::Success), (2, ReasonCode::QuotaExceeded)]);
    assert!(reason_string(&actions).unwrap().contains("max_packet"));

    let mut harness = SessionHarness::online(Version::V311, test_config());
    harness.session.handle_oversized(QoS::ExactlyOnce, PacketId::new(7), at_ms(0));
    assert_eq!(harness.actions(), [SessionAction::Send(Packet::PubRec(success_ack(7)))]);
    assert_eq!(harness.handle(Packet::PubRel(success_ack(7))), [SessionAction::Send(Packet::PubComp(success_ack(7)))]);
}

#[test]
fn message_expiry_interval_becomes_a_deadline() {
    let mut harness = SessionHarness::online(Version::V5, test_config());
    harness.now = at_ms(5_000);
    let properties = PublishProperties { message_expiry: Some(3), ..PublishProperties::default() };
    let actions = harness.handle(publish_with_properties("t", properties));
    let [SessionAction::Publish { message, .. }] = &actions[..] else { panic!("{actions:?}") };
    assert_eq!(message.expires_at, Some(at_ms(8_000)));
    assert_eq!(message.properties, None);
    assert!(!message.is_expired(at_ms(7_999)));
    assert!(message.is_expired(at_ms(8_000)));
}
