//! Tests of the ways in which a session closes, and of their effect on the will.

use bytes::BytesMut;
use rollcall_proto::codec::{DecodeError, encode};
use rollcall_proto::packet::{Auth, Connect, Disconnect, Packet, QoS, Version};
use rollcall_proto::properties::{AuthProperties, DisconnectProperties};
use rollcall_proto::reason::{DisconnectReason, ReasonCode};
use rollcall_proto::session::{CloseStage, DeliveryOutcome, DropReason, SessionAction, SessionConfig};

use crate::harness::*;

fn connect_with_will(version: Version) -> Connect {
    Connect { will: Some(will("w")), ..connect_packet(version, "c") }
}

#[test]
fn normal_disconnect_discards_the_will() {
    // [MQTT-3.14.4-3]
    for version in [Version::V31, Version::V311, Version::V5] {
        let mut harness = SessionHarness::online_as(connect_with_will(version), test_config());
        let actions = harness.handle(disconnect_packet(ReasonCode::Success));
        assert_eq!(actions.len(), 1);
        let close = expect_close(&actions);
        assert_eq!((close.reason, close.stage, close.will), (DisconnectReason::Normal, CloseStage::Online, None));
    }
}

#[test]
fn disconnect_with_will_is_normal_and_publishes_the_will() {
    let mut harness = SessionHarness::online_as(connect_with_will(Version::V5), test_config());
    let close = expect_close(&harness.handle(disconnect_packet(ReasonCode::DisconnectWithWill)));
    assert_eq!(close.reason, DisconnectReason::Normal);
    assert!(close.will.is_some());
}

#[test]
fn disconnect_with_error_code_is_abnormal() {
    let mut harness = SessionHarness::online_as(connect_with_will(Version::V5), test_config());
    let actions = harness.handle(disconnect_packet(ReasonCode::UnspecifiedError));
    assert_eq!(disconnect_code(&actions), None, "the server sends no DISCONNECT in reply");
    assert_eq!(expect_close(&actions).reason, DisconnectReason::TcpClosed);
    assert!(expect_close(&actions).will.is_some());
}

#[test]
fn eof_publishes_the_will() {
    let mut harness = SessionHarness::online_as(connect_with_will(Version::V311), test_config());
    harness.session.handle_closed();
    let actions = harness.actions();
    let end = expect_close(&actions);
    assert_eq!((actions.len(), end.reason), (1, DisconnectReason::TcpClosed));
    assert!(end.will.is_some());
    harness.session.handle_closed();
    assert_eq!(harness.actions(), [], "a session closes only once");
}

#[test]
fn disconnect_may_change_session_expiry_unless_it_was_zero() {
    let leave = |expiry, requested: Option<u32>| {
        let mut online = connect_packet(Version::V5, "c");
        online.properties.session_expiry = requested;
        let mut harness =
            SessionHarness::online_as(online, SessionConfig { session_expiry_max_secs: 1000, ..test_config() });
        let properties = DisconnectProperties { session_expiry: Some(expiry), ..DisconnectProperties::default() };
        harness.handle(Packet::Disconnect(Box::new(Disconnect { reason: ReasonCode::Success, properties })))
    };
    assert_eq!(expect_close(&leave(0, Some(60))).session_expiry_secs, Some(0));
    assert_eq!(expect_close(&leave(5000, Some(60))).session_expiry_secs, Some(1000), "the new expiry is capped too");
    assert_eq!(expect_close(&leave(0, None)).reason, DisconnectReason::Normal);
    // [MQTT 5.0 §3.14.2.2.2]
    assert_eq!(disconnect_code(&leave(60, None)), Some(ReasonCode::ProtocolError));
}

#[test]
fn server_disconnect_sends_reason_code_only_in_v5() {
    let cases = [
        (DisconnectReason::TakenOver, ReasonCode::SessionTakenOver),
        (DisconnectReason::Kicked, ReasonCode::AdministrativeAction),
        (DisconnectReason::GoAway, ReasonCode::ServerShuttingDown),
        (DisconnectReason::NotAuthorized, ReasonCode::NotAuthorized),
    ];
    for (reason, code) in cases {
        let mut harness = SessionHarness::online_as(connect_with_will(Version::V5), test_config());
        harness.session.disconnect(reason, None);
        let actions = harness.actions();
        assert_eq!(disconnect_code(&actions), Some(code));
        assert_eq!(expect_close(&actions).reason, reason);
        assert!(expect_close(&actions).will.is_some(), "[MQTT-3.1.2-8]");

        let mut harness = SessionHarness::online(Version::V311, test_config());
        harness.session.disconnect(reason, None);
        let actions = harness.actions();
        assert_eq!((actions.len(), expect_close(&actions).reason), (1, reason));
    }
}

#[test]
fn server_reference_redirects_the_client() {
    let mut harness = SessionHarness::online(Version::V5, test_config());
    harness.session.disconnect(DisconnectReason::GoAway, Some("other:1883".into()));
    let packets = sent_packets(&harness.actions());
    let [Packet::Disconnect(disconnect)] = &packets[..] else { panic!("{packets:?}") };
    assert_eq!(disconnect.reason, ReasonCode::UseAnotherServer);
    assert_eq!(disconnect.properties.server_reference, Some("other:1883".into()));
}

#[test]
fn disconnect_during_claim_sends_a_refusing_connack() {
    for (reason, code) in [
        (DisconnectReason::GoAway, ReasonCode::ServerUnavailable),
        (DisconnectReason::TakenOver, ReasonCode::ServerUnavailable),
        (DisconnectReason::ServerInternalError, ReasonCode::ServerUnavailable),
        (DisconnectReason::Normal, ReasonCode::ServerUnavailable),
        (DisconnectReason::TooManyConnections, ReasonCode::QuotaExceeded),
    ] {
        let mut harness = SessionHarness::new(test_config());
        harness.claim(connect_with_will(Version::V5));
        harness.session.disconnect(reason, None);
        let actions = harness.actions();
        assert_eq!(expect_connack(&actions).reason, code);
        let mut wire = BytesMut::new();
        assert_eq!(encode(&Packet::ConnAck(Box::new(expect_connack(&actions))), Version::V5, &mut wire), Ok(()));
        assert_eq!((expect_close(&actions).stage, expect_close(&actions).will), (CloseStage::Claiming, None));
    }
}

#[test]
fn closed_session_ignores_all_calls() {
    let mut harness = SessionHarness::online(Version::V5, test_config());
    let token = harness.publish(QoS::AtLeastOnce, 1);
    harness.handle(subscribe_packet(2, &["a"]));
    harness.session.disconnect(DisconnectReason::TakenOver, None);
    harness.actions();
    assert_eq!(harness.acknowledge(token, ReasonCode::Success), []);
    harness.session.acknowledge_subscribe(id(2), &[ReasonCode::Success]);
    assert_eq!(harness.handle(publish_packet("t", QoS::AtMostOnce, 0)), []);
    let outcome = harness.session.deliver(delivery("x", QoS::AtMostOnce), at_ms(0));
    assert_eq!(outcome, DeliveryOutcome::Dropped(DropReason::Offline));
    assert_eq!(harness.advance(1_000_000), []);
    harness.session.disconnect(DisconnectReason::Kicked, None);
    assert_eq!(harness.actions(), []);
    assert!(harness.session.is_closed());
    assert!(!harness.session.accepts_packets());
}

#[test]
fn server_only_packets_and_unexpected_auth_are_protocol_errors() {
    let auth = Auth { reason: ReasonCode::ReAuthenticate, properties: AuthProperties::default() };
    for packet in [Packet::PingResp, Packet::Auth(Box::new(auth))] {
        let mut harness = SessionHarness::online(Version::V5, test_config());
        let actions = harness.handle(packet);
        assert_eq!(disconnect_code(&actions), Some(ReasonCode::ProtocolError));
        assert!(expect_close(&actions).detail.is_some());
    }
}

#[test]
fn malformed_packet_disconnects_with_code_and_publishes_the_will() {
    let mut harness = SessionHarness::online_as(connect_with_will(Version::V5), test_config());
    harness.session.handle_decode_error(&DecodeError::InvalidQoS, Some(Version::V5));
    let actions = harness.actions();
    assert_eq!(disconnect_code(&actions), Some(ReasonCode::MalformedPacket), "[MQTT-4.13.1-1]");
    assert_eq!(expect_close(&actions).reason, DisconnectReason::TcpClosed);
    assert!(expect_close(&actions).will.is_some());
}

#[test]
fn malformed_connect_gets_connack_if_the_version_has_a_code() {
    let refuse = |error: DecodeError, version| {
        let mut harness = SessionHarness::new(test_config());
        harness.session.handle_decode_error(&error, version);
        let version = harness.session.version();
        (harness.actions(), version)
    };
    // [MQTT-3.1.2-2/3.1.1]: an unknown protocol level gets a CONNACK in the format of 3.1.1.
    let (actions, version) = refuse(DecodeError::UnsupportedProtocolLevel(9), None);
    assert_eq!((expect_connack(&actions).reason.v3_return_code(), version), (1, Version::V311));

    let (actions, _) = refuse(DecodeError::ReservedConnectFlag, Some(Version::V5));
    assert_eq!(expect_connack(&actions).reason, ReasonCode::MalformedPacket);

    let (actions, _) = refuse(DecodeError::ReservedConnectFlag, Some(Version::V311));
    assert!(matches!(actions[..], [SessionAction::Close(_)]), "3.x has no return code for it");
}

#[test]
fn wildcard_will_topic_is_refused_and_client_id_is_kept() {
    let mut harness = SessionHarness::new(test_config());
    let error = DecodeError::BadWillTopic(Box::new(connect_packet(Version::V5, "bad")));
    harness.session.handle_decode_error(&error, Some(Version::V5));
    let actions = harness.actions();
    assert_eq!(expect_connack(&actions).reason, ReasonCode::TopicNameInvalid);
    assert_eq!(expect_close(&actions).reason, DisconnectReason::BadWillMessage);
    assert_eq!(harness.session.client_id(), "bad");
}

#[test]
fn disconnect_reason_names_round_trip() {
    for &reason in DisconnectReason::ALL {
        assert_eq!(DisconnectReason::from_name(reason.as_str()), Some(reason));
    }
    assert_eq!(DisconnectReason::ALL.len(), 16);
    assert_eq!(DisconnectReason::from_name("takeover"), None);
}

#[test]
fn second_connect_with_unsupported_version_is_a_protocol_error() {
    let mut harness = SessionHarness::online(Version::V5, test_config());
    harness.session.handle_decode_error(&DecodeError::UnsupportedProtocolLevel(9), Some(Version::V5));
    assert_eq!(disconnect_code(&harness.actions()), Some(ReasonCode::ProtocolError));
}
