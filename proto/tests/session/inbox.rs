//! Tests of persistent sessions, whose packet ids and QoS 2 state are kept by the caller's inbox.

use std::num::NonZeroU16;
use std::sync::Arc;

use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::{Packet, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_proto::session::{DeliveryOutcome, DropReason, SessionAction, SessionConfig};

use crate::harness::*;

/// Returns a resumed persistent session that awaits the PUBREL for these packet ids.
fn resumed_session(config: SessionConfig, awaiting_pubrel: &[u16]) -> SessionHarness {
    let mut harness = SessionHarness::new(config);
    harness.claim(connect_packet(Version::V5, "c"));
    harness.session.accept_connection_with_inbox(true, harness.now);
    harness.session.restore_inbound_qos2(awaiting_pubrel.iter().copied().map(id));
    assert!(expect_connack(&harness.actions()).session_present);
    harness
}

fn deliver(harness: &mut SessionHarness, qos: QoS, packet_id: u16) -> Vec<SessionAction> {
    assert_eq!(harness.session.deliver_with_id(delivery("m", qos), id(packet_id), harness.now), DeliveryOutcome::Sent);
    let actions = harness.actions();
    assert_eq!(outgoing_publishes(&actions)[0].packet_id, Some(id(packet_id)));
    actions
}

#[test]
fn inbox_message_keeps_its_packet_id_and_is_settled_by_puback() {
    let mut harness = resumed_session(test_config(), &[]);
    deliver(&mut harness, QoS::AtLeastOnce, 77);
    assert_eq!(harness.session.in_flight(), 1);
    assert_eq!(harness.handle(Packet::PubAck(success_ack(77))), [SessionAction::Settled(id(77))]);
    assert_eq!(harness.session.in_flight(), 0);
    assert_eq!(harness.handle(Packet::PubAck(success_ack(77))), [], "a duplicate PUBACK is ignored");
}

#[test]
fn pubrel_is_sent_only_after_pubrec_is_committed() {
    let mut harness = resumed_session(test_config(), &[]);
    deliver(&mut harness, QoS::ExactlyOnce, 5);
    assert_eq!(harness.handle(Packet::PubRec(success_ack(5))), [SessionAction::CommitPubRec(id(5))]);
    assert_eq!(harness.handle(Packet::PubRec(success_ack(5))), [], "the commit is requested only once");
    harness.session.send_pubrel(id(5));
    assert_eq!(harness.actions(), [SessionAction::Send(Packet::PubRel(success_ack(5)))]);
    harness.session.send_pubrel(id(5));
    assert_eq!(harness.actions(), []);
    assert_eq!(
        harness.handle(Packet::PubRec(success_ack(5))),
        [SessionAction::Send(Packet::PubRel(success_ack(5)))],
        "a lost PUBREL is resent"
    );
    assert_eq!(harness.handle(Packet::PubComp(success_ack(5))), [SessionAction::Settled(id(5))]);
}

#[test]
fn pubrec_with_error_settles_the_message() {
    let mut harness = resumed_session(test_config(), &[]);
    deliver(&mut harness, QoS::ExactlyOnce, 5);
    assert_eq!(
        harness.handle(Packet::PubRec(ack(5, ReasonCode::QuotaExceeded))),
        [SessionAction::Refused(id(5), ReasonCode::QuotaExceeded)]
    );
}

#[test]
fn message_received_on_earlier_connection_gets_only_pubrel() {
    let mut harness = resumed_session(test_config(), &[]);
    harness.session.resend_pubrel(id(9));
    assert_eq!(harness.actions(), [SessionAction::Send(Packet::PubRel(success_ack(9)))]);
    assert_eq!(harness.handle(Packet::PubComp(success_ack(9))), [SessionAction::Settled(id(9))]);
}

#[test]
fn pubcomp_before_pubrel_is_a_protocol_error() {
    let mut harness = resumed_session(test_config(), &[]);
    deliver(&mut harness, QoS::ExactlyOnce, 5);
    harness.handle(Packet::PubRec(success_ack(5)));
    let actions = harness.handle(Packet::PubComp(success_ack(5)));
    assert_eq!(disconnect_code(&actions), Some(ReasonCode::ProtocolError));
}

#[test]
fn available_window_tracks_in_flight_and_congestion() {
    let mut harness =
        resumed_session(SessionConfig { max_outbound_in_flight: NonZeroU16::new(2), ..test_config() }, &[]);
    assert_eq!(harness.session.available_window(), 2);
    deliver(&mut harness, QoS::AtLeastOnce, 1);
    assert_eq!(harness.session.deliver(delivery("live", QoS::AtMostOnce), at_ms(0)), DeliveryOutcome::Sent);
    harness.actions();
    assert_eq!(harness.session.available_window(), 1, "QoS 0 does not occupy the window");
    deliver(&mut harness, QoS::ExactlyOnce, 65_535);
    assert_eq!(harness.session.available_window(), 0);
    harness.handle(Packet::PubAck(success_ack(1)));
    assert_eq!(harness.session.available_window(), 1);
    harness.session.set_congested(true, at_ms(0));
    assert_eq!(harness.session.available_window(), 0);
}

#[test]
fn oversized_inbox_message_is_dropped_for_the_caller_to_settle() {
    let mut small = connect_packet(Version::V5, "c");
    small.properties.maximum_packet_size = Some(16);
    let mut harness = SessionHarness::new(test_config());
    harness.claim(small);
    harness.session.accept_connection_with_inbox(false, at_ms(0));
    harness.actions();
    let large = delivery("much too large for it", QoS::AtLeastOnce);
    assert_eq!(harness.session.deliver_with_id(large, id(1), at_ms(0)), DeliveryOutcome::Dropped(DropReason::TooLarge));
    assert_eq!((harness.session.in_flight(), harness.actions()), (0, vec![]));
}

#[test]
fn redelivered_message_does_not_expire() {
    // [MQTT-4.3.3-7]
    for (dup, outcome) in [(false, DeliveryOutcome::Dropped(DropReason::Expired)), (true, DeliveryOutcome::Sent)] {
        let mut harness = resumed_session(test_config(), &[]);
        let message = Arc::new(Message { expires_at: Some(at_ms(10)), ..message("m") });
        let again = Delivery { message, dup, ..delivery("m", QoS::ExactlyOnce) };
        assert_eq!(harness.session.deliver_with_id(again, id(1), at_ms(10)), outcome);
    }
}

#[test]
fn resumed_qos_2_duplicate_is_acknowledged_but_not_republished() {
    let mut harness = resumed_session(test_config(), &[4, 8]);
    assert_eq!(
        harness.handle(publish_packet("t", QoS::ExactlyOnce, 8)),
        [SessionAction::Send(Packet::PubRec(success_ack(8)))]
    );
    assert!(matches!(harness.handle(publish_packet("t", QoS::ExactlyOnce, 6))[..], [SessionAction::Publish { .. }]));
}

#[test]
fn possibly_completed_packet_id_is_reused_only_by_a_publish_without_dup() {
    let config = SessionConfig { receive_maximum: 2.try_into().unwrap(), ..test_config() };
    let mut harness = resumed_session(config, &[4, 8, 9]);
    for packet_id in [4, 8] {
        harness.session.mark_publish_possibly_completed(id(packet_id));
    }
    let actions = harness.handle(publish_packet("t", QoS::ExactlyOnce, 9));
    assert_eq!(actions, [SessionAction::Send(Packet::PubRec(success_ack(9)))]);
    let Packet::Publish(mut repeated) = publish_packet("t", QoS::ExactlyOnce, 8) else { unreachable!() };
    repeated.dup = true;
    assert_eq!(harness.handle(Packet::Publish(repeated)), [SessionAction::Send(Packet::PubRec(success_ack(8)))]);
    let actions = harness.handle(publish_packet("t", QoS::ExactlyOnce, 4));
    assert!(matches!(actions[..], [SessionAction::CommitPubRel(_), SessionAction::Publish { .. }]), "{actions:?}");
    harness.session.send_pubcomp(id(4));
    assert_eq!(harness.actions(), []);
}

#[test]
fn pubcomp_is_sent_only_after_pubrel_is_committed() {
    let mut harness = resumed_session(test_config(), &[4]);
    assert_eq!(harness.handle(Packet::PubRel(success_ack(4))), [SessionAction::CommitPubRel(id(4))]);
    for packet in [Packet::PubRel(success_ack(4)), publish_packet("t", QoS::ExactlyOnce, 4)] {
        assert!(!harness.session.can_pipeline(&packet), "{packet:?} must wait for the PUBCOMP");
    }

    let mut harness = resumed_session(test_config(), &[4]);
    harness.handle(Packet::PubRel(success_ack(4)));
    harness.session.send_pubcomp(id(4));
    assert_eq!(harness.actions(), [SessionAction::Send(Packet::PubComp(success_ack(4)))]);
    assert!(matches!(harness.handle(publish_packet("t", QoS::ExactlyOnce, 4))[..], [SessionAction::Publish { .. }]));
    harness.session.send_pubcomp(id(4));
    assert_eq!(harness.actions(), [], "no commit is pending");
}
