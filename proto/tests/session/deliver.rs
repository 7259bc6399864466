//! Tests of delivery to the client: the send window, the queue, expiry and acknowledgements.

use rollcall_proto::session::FIRST_GROUP_PACKET_ID;
use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::codec::Decoder;
use rollcall_proto::message::{Delivery, Message, SubscriptionIds};
use rollcall_proto::packet::{Packet, QoS, Version};
use rollcall_proto::properties::PublishProperties;
use rollcall_proto::reason::{DisconnectReason, ReasonCode};
use rollcall_proto::session::{DeliveryOutcome, DropReason, OverflowPolicy, SessionAction, SessionConfig};
use rollcall_proto::topic::TopicNameBuf;

use crate::harness::*;

const PAYLOADS: [&str; 6] = ["0", "1", "2", "3", "4", "5"];

fn config_with_window(size: u16) -> SessionConfig {
    SessionConfig { max_outbound_in_flight: size.try_into().ok(), ..test_config() }
}

/// Delivers each of `PAYLOADS` at QoS 1 and returns the outcomes.
fn deliver_all(harness: &mut SessionHarness) -> Vec<DeliveryOutcome> {
    PAYLOADS.iter().map(|name| harness.session.deliver(delivery(name, QoS::AtLeastOnce), harness.now)).collect()
}

fn delivered_payloads(actions: &[SessionAction]) -> Vec<Bytes> {
    outgoing_publishes(actions).iter().map(|out| out.delivery.message.payload.clone()).collect()
}

fn session_with_max_packet(bytes: u32) -> SessionHarness {
    let mut small = connect_packet(Version::V5, "c");
    small.properties.maximum_packet_size = Some(bytes);
    SessionHarness::online_as(small, test_config())
}

fn delivery_expiring_at(millis: u64, qos: QoS) -> Delivery {
    Delivery {
        message: Arc::new(Message { expires_at: Some(at_ms(millis)), ..message("late") }),
        ..delivery("late", qos)
    }
}

#[test]
fn delivery_is_encoded_directly_from_the_message() {
    let mut harness = SessionHarness::online(Version::V5, test_config());
    let properties = PublishProperties { content_type: Some("x".into()), ..PublishProperties::default() };
    let message = Message { properties: Some(Box::new(properties)), ..message("hello") };
    let given = Delivery {
        message: Arc::new(message),
        retain: true,
        subscription_ids: SubscriptionIds::from(&[3, 500][..]),
        ..delivery("", QoS::AtLeastOnce)
    };
    assert_eq!(harness.session.deliver(given, at_ms(0)), DeliveryOutcome::Sent);
    let mut bytes = encode_outgoing(&outgoing_publishes(&harness.actions())[0], Version::V5);
    let packet = Decoder::with_version(Version::V5, 1000).decode(&mut bytes);
    let Ok(Some(Packet::Publish(publish))) = packet else { panic!("{packet:?}") };
    assert_eq!((publish.topic.as_ref() as &str, &publish.payload[..]), ("t", &b"hello"[..]));
    assert_eq!((publish.qos, publish.retain, publish.packet_id), (QoS::AtLeastOnce, true, Some(id(1))));
    let properties = publish.properties.unwrap();
    assert_eq!((properties.subscription_ids, properties.content_type), (vec![3, 500], Some("x".into())));
}

/// Keeps the queue filled while the client acknowledges `ids`, one every `pause_ms`. Returns the number of messages in
/// flight afterwards.
fn in_flight_after(harness: &mut SessionHarness, ids: std::ops::RangeInclusive<u16>, pause_ms: u64) -> usize {
    for packet_id in ids {
        while harness.session.queued() < 2 {
            harness.session.deliver(delivery("m", QoS::AtLeastOnce), harness.now);
        }
        harness.advance(pause_ms);
        harness.handle(Packet::PubAck(success_ack(packet_id)));
    }
    harness.session.in_flight()
}

#[test]
fn window_grows_and_shrinks_with_the_ack_rate() {
    let mut harness = SessionHarness::online(Version::V311, test_config());
    assert_eq!(in_flight_after(&mut harness, 1..=500, 100), 100);
    assert_eq!(in_flight_after(&mut harness, 501..=1_500, 4), 250);
    assert_eq!(in_flight_after(&mut harness, 1_501..=4_000, 0), 1_000);
    assert_eq!(in_flight_after(&mut harness, 4_001..=5_000, 100), 100);
}

#[test]
fn configured_or_announced_window_is_filled_for_a_slow_client() {
    assert_eq!(in_flight_after(&mut SessionHarness::online(Version::V311, config_with_window(700)), 1..=9, 900), 700);
    let mut packet = connect_packet(Version::V5, "c");
    packet.properties.receive_maximum = Some(300);
    assert_eq!(in_flight_after(&mut SessionHarness::online_as(packet, test_config()), 1..=9, 900), 300);
}

#[test]
fn window_never_exceeds_client_receive_maximum() {
    let mut packet = connect_packet(Version::V5, "c");
    packet.properties.receive_maximum = Some(300);
    assert_eq!(in_flight_after(&mut SessionHarness::online_as(packet, test_config()), 1..=2_000, 0), 300);
}

#[test]
fn client_receive_maximum_limits_messages_in_flight() {
    // [MQTT-3.3.4-9]
    let mut packet = connect_packet(Version::V5, "c");
    packet.properties.receive_maximum = Some(2);
    let mut harness = SessionHarness::online_as(packet, test_config());
    let outcomes = deliver_all(&mut harness);
    assert_eq!(outcomes[..3], [DeliveryOutcome::Sent, DeliveryOutcome::Sent, DeliveryOutcome::Queued]);
    assert_eq!(
        harness.session.deliver(delivery("now", QoS::AtMostOnce), at_ms(0)),
        DeliveryOutcome::Sent,
        "QoS 0 does not count"
    );
    assert_eq!(delivered_payloads(&harness.actions()), ["0", "1", "now"]);
    let actions = harness.handle(Packet::PubAck(success_ack(2)));
    assert_eq!(delivered_payloads(&actions), ["2"]);
    assert_eq!(outgoing_publishes(&actions)[0].packet_id, Some(id(3)));
    assert_eq!((harness.session.in_flight(), harness.session.queued()), (2, 3));
}

#[test]
fn qos_2_delivery_occupies_the_window_until_pubcomp() {
    // [MQTT-4.3.3-1], [MQTT-4.3.3-2], [MQTT-4.3.3-4]
    let mut harness = SessionHarness::online(Version::V5, config_with_window(1));
    harness.session.deliver(delivery("two", QoS::ExactlyOnce), at_ms(0));
    harness.session.deliver(delivery("next", QoS::AtLeastOnce), at_ms(0));
    harness.actions();
    assert_eq!(harness.handle(Packet::PubRec(success_ack(1))), [SessionAction::Send(Packet::PubRel(success_ack(1)))]);
    assert_eq!(
        harness.handle(Packet::PubRec(success_ack(1))),
        [SessionAction::Send(Packet::PubRel(success_ack(1)))],
        "PUBREL got lost"
    );
    assert_eq!(delivered_payloads(&harness.handle(Packet::PubComp(success_ack(1)))), ["next"]);
}

#[test]
fn pubrec_with_error_ends_the_delivery() {
    // [MQTT-4.3.3-4]: no PUBREL follows, and the window slot is freed [MQTT 5.0 §4.9].
    let mut harness = SessionHarness::online(Version::V5, config_with_window(1));
    harness.session.deliver(delivery("two", QoS::ExactlyOnce), at_ms(0));
    harness.session.deliver(delivery("next", QoS::AtLeastOnce), at_ms(0));
    harness.actions();
    let actions = harness.handle(Packet::PubRec(ack(1, ReasonCode::QuotaExceeded)));
    assert_eq!((sent_packets(&actions), delivered_payloads(&actions)), (vec![], vec![Bytes::from_static(b"next")]));
}

#[test]
fn acks_for_unknown_packet_ids_are_tolerated() {
    let mut harness = SessionHarness::online(Version::V5, test_config());
    assert_eq!(harness.handle(Packet::PubAck(success_ack(5))), []);
    assert_eq!(harness.handle(Packet::PubComp(success_ack(5))), []);
    let unknown = Packet::PubRel(ack(5, ReasonCode::PacketIdentifierNotFound));
    assert_eq!(harness.handle(Packet::PubRec(success_ack(5))), [SessionAction::Send(unknown)]);
    assert_eq!(harness.handle(Packet::PubRec(ack(5, ReasonCode::UnspecifiedError))), []);
}

#[test]
fn ack_of_mismatched_type_is_a_protocol_error() {
    for (qos, mismatched) in [
        (QoS::AtLeastOnce, Packet::PubRec(success_ack(1))),
        (QoS::AtLeastOnce, Packet::PubComp(success_ack(1))),
        (QoS::ExactlyOnce, Packet::PubAck(success_ack(1))),
        (QoS::ExactlyOnce, Packet::PubComp(success_ack(1))),
    ] {
        let mut harness = SessionHarness::online(Version::V5, test_config());
        harness.session.deliver(delivery("x", qos), at_ms(0));
        harness.actions();
        assert_eq!(disconnect_code(&harness.handle(mismatched)), Some(ReasonCode::ProtocolError));
    }
}

#[test]
fn packet_ids_wrap_around_without_reusing_one_in_flight() {
    let mut harness = SessionHarness::online(Version::V311, config_with_window(3));
    harness.session.deliver(delivery("slow", QoS::AtLeastOnce), at_ms(0));
    harness.actions();
    let mut last = 1;
    for round in 2..140_000_u32 {
        let outcome = harness.session.deliver(delivery("x", QoS::AtLeastOnce), at_ms(0));
        let [SessionAction::Deliver(out)] = &harness.actions()[..] else {
            // The ids have wrapped around to the unacknowledged one, so the message is queued.
            assert_eq!((outcome, round), (DeliveryOutcome::Queued, u32::from(FIRST_GROUP_PACKET_ID)));
            break;
        };
        last = out.packet_id.unwrap().get();
        assert_ne!(last, 1);
        harness.session.handle_packet(Packet::PubAck(success_ack(last)), at_ms(0));
    }
    assert_eq!(last, FIRST_GROUP_PACKET_ID - 1);
    let actions = harness.handle(Packet::PubAck(success_ack(1)));
    assert_eq!(outgoing_publishes(&actions)[0].packet_id, Some(id(1)), "the oldest packet id is reused");
}

#[test]
fn full_queue_follows_the_overflow_policy() {
    let full = |overflow| SessionConfig { max_queued_messages: 2, overflow, ..config_with_window(1) };
    let dropped = DeliveryOutcome::Dropped(DropReason::QueueFull);

    let mut harness = SessionHarness::online(Version::V5, full(OverflowPolicy::DropNewest));
    assert_eq!(deliver_all(&mut harness)[2..], [DeliveryOutcome::Queued, dropped, dropped, dropped]);

    let mut harness = SessionHarness::online(Version::V5, full(OverflowPolicy::DropOldest));
    assert_eq!(deliver_all(&mut harness)[2..], [DeliveryOutcome::Queued; 4]);
    let gone = harness.actions().iter().filter(|a| matches!(a, SessionAction::Dropped { .. })).count();
    assert_eq!(gone, 3);
    assert_eq!(delivered_payloads(&harness.handle(Packet::PubAck(success_ack(1)))), ["4"]);

    let mut harness = SessionHarness::online(Version::V5, full(OverflowPolicy::EndSession));
    assert_eq!(deliver_all(&mut harness)[3], dropped);
    let actions = harness.actions();
    assert_eq!(disconnect_code(&actions), Some(ReasonCode::QuotaExceeded));
    assert_eq!(expect_close(&actions).reason, DisconnectReason::TooManyConnections);
}

#[test]
fn tenant_that_floods_a_queue_of_the_platform_loses_only_its_own_messages() {
    for (overflow, is_divided) in
        [(OverflowPolicy::DropOldest, true), (OverflowPolicy::DropNewest, true), (OverflowPolicy::DropOldest, false)]
    {
        let config = SessionConfig { max_queued_messages: 32, overflow, ..config_with_window(1) };
        let mut harness = SessionHarness::online(Version::V5, config);
        if is_divided {
            harness.session.divide_queue_among_tenants();
        }
        for name in ["quiet"].into_iter().chain(["noisy"; 50]).cycle().take(3 * 51) {
            let topic = TopicNameBuf::from_validated(format!("$tenant/{name}/t"));
            let message = Arc::new(Message { topic, ..message(name) });
            harness.session.deliver(Delivery { message, ..delivery(name, QoS::AtLeastOnce) }, at_ms(0));
        }
        let mut actions = harness.actions();
        for packet_id in 1..=33 {
            actions.extend(harness.handle(Packet::PubAck(success_ack(packet_id))));
        }
        let quiet_count = delivered_payloads(&actions).iter().filter(|payload| **payload == "quiet").count();
        assert_eq!(quiet_count, if is_divided { 3 } else { 1 }, "{overflow:?}");
    }
}

#[test]
fn queue_is_bounded_in_bytes() {
    let message_bytes = message(PAYLOADS[0]).memory_bytes();
    for overflow in [OverflowPolicy::DropOldest, OverflowPolicy::DropNewest] {
        let mut harness = SessionHarness::online(
            Version::V5,
            SessionConfig { max_queued_bytes: message_bytes * 2, overflow, ..config_with_window(1) },
        );
        deliver_all(&mut harness);
        assert_eq!(harness.session.queued(), 2);
        let mut harness = SessionHarness::online(
            Version::V5,
            SessionConfig { max_queued_bytes: message_bytes - 1, overflow, ..config_with_window(1) },
        );
        assert_eq!(deliver_all(&mut harness)[1], DeliveryOutcome::Queued, "an empty queue takes any one message");
        assert_eq!(harness.session.queued(), 1);
    }
}

#[test]
fn congestion_drops_qos_0_and_queues_qos_1() {
    let mut harness = SessionHarness::online(Version::V311, test_config());
    harness.session.set_congested(true, at_ms(0));
    let zero = harness.session.deliver(delivery("zero", QoS::AtMostOnce), at_ms(0));
    assert_eq!(zero, DeliveryOutcome::Dropped(DropReason::Congested));
    assert_eq!(harness.session.deliver(delivery("one", QoS::AtLeastOnce), at_ms(0)), DeliveryOutcome::Queued);
    assert_eq!(harness.actions(), []);
    harness.session.set_congested(false, at_ms(0));
    assert_eq!(delivered_payloads(&harness.actions()), ["one"]);
}

#[test]
fn message_over_client_maximum_packet_size_is_dropped() {
    // [MQTT-3.1.2-24], [MQTT-3.1.2-25]
    const LARGE_PAYLOAD: &str = "larger than any other packet of such a client's connection";
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
        let mut harness = SessionHarness::online(Version::V5, test_config());
        harness.session.deliver(delivery(LARGE_PAYLOAD, qos), at_ms(0));
        let size = encode_outgoing(&outgoing_publishes(&harness.actions())[0], Version::V5).len() as u32;
        assert_eq!(
            session_with_max_packet(size).session.deliver(delivery(LARGE_PAYLOAD, qos), at_ms(0)),
            DeliveryOutcome::Sent
        );
        let outcome = session_with_max_packet(size - 1).session.deliver(delivery(LARGE_PAYLOAD, qos), at_ms(0));
        assert_eq!(outcome, DeliveryOutcome::Dropped(DropReason::TooLarge));
    }
}

#[test]
fn expired_message_is_dropped_and_others_carry_remaining_expiry() {
    // [MQTT-3.3.2-5], [MQTT-3.3.2-6]
    let mut harness = SessionHarness::online(Version::V5, config_with_window(1));
    harness.now = at_ms(1_000);
    let outcome = harness.session.deliver(delivery_expiring_at(1_000, QoS::AtMostOnce), at_ms(1_000));
    assert_eq!(outcome, DeliveryOutcome::Dropped(DropReason::Expired));
    harness.session.deliver(delivery("first", QoS::AtLeastOnce), at_ms(1_000));
    harness.session.deliver(delivery_expiring_at(2_000, QoS::AtLeastOnce), at_ms(1_000));
    harness.session.deliver(delivery_expiring_at(9_500, QoS::AtLeastOnce), at_ms(1_000));
    harness.actions();
    harness.now = at_ms(3_000);
    let actions = harness.handle(Packet::PubAck(success_ack(1)));
    assert!(matches!(actions[0], SessionAction::Dropped { reason: DropReason::Expired, .. }));
    let out = &outgoing_publishes(&actions)[0];
    assert_eq!(out.parts().properties.and_then(|p| p.message_expiry), Some(7), "6.5 s, rounded up");
    assert_eq!(out.packet_id, Some(id(2)), "an expired message uses no packet id");
}

#[test]
fn trim_loses_no_queued_messages() {
    let mut harness = SessionHarness::online(Version::V311, config_with_window(1));
    deliver_all(&mut harness);
    harness.actions();
    harness.session.trim();
    assert_eq!(harness.session.queued(), PAYLOADS.len() - 1);
    let mut got = Vec::new();
    for next in 1.. {
        harness.session.trim();
        let actions = harness.handle(Packet::PubAck(success_ack(next)));
        let Some(payload) = delivered_payloads(&actions).pop() else { break };
        got.push(payload);
    }
    assert_eq!(got, PAYLOADS[1..]);
}

#[test]
fn take_shared_returns_unacked_qos_1_and_unsent_qos_2() {
    // [MQTT-4.8.2-4], [MQTT-4.8.2-5]
    let mut harness = SessionHarness::online(Version::V311, config_with_window(4));
    let shared = |name, qos| Delivery { share: Some("$share/g/t".into()), ..delivery(name, qos) };
    harness.session.deliver(shared("0", QoS::AtLeastOnce), at_ms(0));
    harness.session.deliver(shared("1", QoS::AtLeastOnce), at_ms(0));
    harness.session.deliver(shared("2", QoS::ExactlyOnce), at_ms(0));
    harness.session.deliver(delivery("own", QoS::AtLeastOnce), at_ms(0));
    harness.handle(Packet::PubAck(success_ack(1)));
    for name in ["3", "4"] {
        harness.session.deliver(shared(name, QoS::ExactlyOnce), at_ms(0));
    }
    harness.session.handle_closed();
    let left = harness.session.take_shared();
    let names: Vec<&[u8]> = left.iter().map(|delivery| &delivery.message.payload[..]).collect();
    assert_eq!(names, [b"1", b"4"], "the first was acknowledged, 2 and 3 are in flight at QoS 2");
    assert!(harness.session.take_shared().is_empty());
}
