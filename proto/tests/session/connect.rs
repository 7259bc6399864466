//! Tests of CONNECT validation and of the CONNACK.

use bytes::Bytes;
use rollcall_proto::packet::{Packet, QoS, Version};
use rollcall_proto::reason::{DisconnectReason, ReasonCode};
use rollcall_proto::session::{ClientIdPolicy, CloseStage, KeepAliveOutOfRange, SessionAction, SessionConfig};

use crate::harness::*;

/// Sends a CONNECT that must be refused. Returns the code of the CONNACK, if one was sent, and the close reason.
pub fn expect_refusal(
    connect: rollcall_proto::packet::Connect,
    config: SessionConfig,
) -> (Option<ReasonCode>, DisconnectReason) {
    let mut harness = SessionHarness::new(config);
    let actions = harness.handle(Packet::Connect(Box::new(connect)));
    let close = expect_close(&actions);
    assert_eq!(close.stage, CloseStage::BeforeClaim);
    assert_eq!(close.will, None);
    ((actions.len() == 2).then(|| expect_connack(&actions).reason), close.reason)
}

#[test]
fn granted_claim_sends_connack() {
    for version in [Version::V31, Version::V311, Version::V5] {
        let mut harness = SessionHarness::new(test_config());
        let request = harness.claim(connect_packet(version, "c"));
        assert_eq!((request.client_id.as_ref() as &str, request.version, request.keep_alive_secs), ("c", version, 10));
        assert!(!harness.session.accepts_packets());
        let connack = harness.grant(true);
        assert_eq!(connack.reason, ReasonCode::Success);
        assert_eq!(connack.session_present, version != Version::V31);
        assert!(harness.session.accepts_packets());
    }
}

#[test]
fn v5_connack_advertises_non_default_capabilities() {
    let config = SessionConfig {
        max_qos: QoS::AtLeastOnce,
        retain_available: false,
        shared_subscriptions_available: false,
        session_expiry_max_secs: 60,
        ..test_config()
    };
    let mut harness = SessionHarness::new(config);
    let mut packet = connect_packet(Version::V5, "c");
    packet.properties.session_expiry = Some(100);
    assert_eq!(harness.claim(packet).session_expiry_secs, 60);
    let p = harness.grant(false).properties;
    assert_eq!(p.maximum_qos, Some(QoS::AtLeastOnce));
    assert_eq!(p.retain_available, Some(false));
    assert_eq!(p.shared_subscription_available, Some(false));
    assert_eq!(p.session_expiry, Some(60));
    assert_eq!(p.receive_maximum, Some(100));
    assert_eq!(p.maximum_packet_size, Some(256 * 1024));
    assert_eq!(p.server_keep_alive, None);
    assert_eq!(p.assigned_client_id, None);
}

#[test]
fn session_expiry_of_3_x_follows_clean_session() {
    for (clean, expiry) in [(true, 0), (false, u32::MAX)] {
        let mut packet = connect_packet(Version::V311, "c");
        packet.clean_start = clean;
        assert_eq!(SessionHarness::new(test_config()).claim(packet).session_expiry_secs, expiry);
    }
}

#[test]
fn empty_client_id_is_assigned_if_the_version_allows() {
    let mut harness = SessionHarness::new(test_config());
    let request = harness.claim(connect_packet(Version::V5, ""));
    assert_eq!((request.client_id.as_ref() as &str, request.client_id_assigned), (ASSIGNED_CLIENT_ID, true));
    let assigned = harness.grant(false).properties.assigned_client_id;
    assert_eq!(assigned.as_deref(), Some(ASSIGNED_CLIENT_ID), "[MQTT-3.1.3-7]");

    assert_eq!(
        SessionHarness::new(test_config()).claim(connect_packet(Version::V311, "")).client_id,
        ASSIGNED_CLIENT_ID
    );
}

#[test]
fn empty_client_id_is_refused_if_an_id_is_required() {
    let refused = (Some(ReasonCode::ClientIdentifierNotValid), DisconnectReason::ClientIdRequired);
    let mut persistent = connect_packet(Version::V311, "");
    persistent.clean_start = false;
    assert_eq!(expect_refusal(persistent, test_config()), refused, "[MQTT-3.1.3-8/3.1.1]");
    assert_eq!(expect_refusal(connect_packet(Version::V31, ""), test_config()), refused);
    let strict = SessionConfig { client_id_required: true, ..test_config() };
    assert_eq!(expect_refusal(connect_packet(Version::V5, ""), strict), refused);
}

#[test]
fn invalid_client_id_is_refused_and_kept_for_the_event() {
    let strict =
        SessionConfig { client_id_max_length: 4, client_id_policy: ClientIdPolicy::Alphanumeric, ..test_config() };
    let code = Some(ReasonCode::ClientIdentifierNotValid);
    assert_eq!(
        expect_refusal(connect_packet(Version::V5, "abcde"), strict.clone()),
        (code, DisconnectReason::ClientIdTooLong)
    );
    assert_eq!(
        expect_refusal(connect_packet(Version::V311, "a-b"), strict.clone()),
        (code, DisconnectReason::ClientIdInvalid)
    );
    SessionHarness::new(strict.clone()).claim(connect_packet(Version::V311, "aB3"));

    let mut harness = SessionHarness::new(strict);
    let mut named = connect_packet(Version::V311, "abcde");
    named.username = Some("ann".into());
    harness.handle(Packet::Connect(Box::new(named)));
    assert_eq!(harness.session.client_id(), "abcde");
    assert_eq!(harness.session.username().map(|u| u.as_ref() as &str), Some("ann"));
}

#[test]
fn invalid_will_is_refused_with_a_code_if_the_version_has_one() {
    let config = SessionConfig { max_qos: QoS::AtLeastOnce, retain_available: false, ..test_config() };
    let mut not_text = will("w");
    not_text.properties.payload_format = Some(true);
    not_text.payload = Bytes::from_static(&[0xFF]);
    let mut high = will("w");
    high.qos = QoS::ExactlyOnce;
    let mut retained = will("w");
    retained.retain = true;
    let cases = [
        (will("a/#"), ReasonCode::TopicNameInvalid, false),
        (will(""), ReasonCode::TopicNameInvalid, false),
        (not_text, ReasonCode::PayloadFormatInvalid, false),
        (high, ReasonCode::QoSNotSupported, false),
        (retained, ReasonCode::RetainNotSupported, false),
        (will("$events/client_connected"), ReasonCode::NotAuthorized, true),
    ];
    for (will, code, v3_gets_connack) in cases {
        let mut v5 = connect_packet(Version::V5, "c");
        v5.will = Some(will);
        let mut v3 = v5.clone();
        v3.version = Version::V311;
        assert_eq!(expect_refusal(v5, config.clone()), (Some(code), DisconnectReason::BadWillMessage));
        assert_eq!(
            expect_refusal(v3, config.clone()),
            (v3_gets_connack.then_some(code), DisconnectReason::BadWillMessage)
        );
    }
}

#[test]
fn out_of_range_keep_alive_is_adjusted_or_refused() {
    let adjust = SessionConfig { keep_alive_min_secs: 60, keep_alive_max_secs: 300, ..test_config() };
    let refuse = SessionConfig { keep_alive_out_of_range: KeepAliveOutOfRange::Refuse, ..adjust.clone() };
    for (requested, server_keep_alive, v3) in
        [(10, Some(60), 60), (100, None, 100), (400, Some(300), 400), (0, Some(300), 0)]
    {
        let mut v5 = connect_packet(Version::V5, "c");
        v5.keep_alive = requested;
        let mut harness = SessionHarness::new(adjust.clone());
        assert_eq!(harness.claim(v5.clone()).keep_alive_secs, server_keep_alive.unwrap_or(requested));
        assert_eq!(harness.grant(false).properties.server_keep_alive, server_keep_alive, "[MQTT 5.0 §3.2.2.3.14]");

        let mut old = v5.clone();
        old.version = Version::V311;
        assert_eq!(SessionHarness::new(adjust.clone()).claim(old).keep_alive_secs, v3);
        if server_keep_alive.is_some() {
            assert_eq!(expect_refusal(v5, refuse.clone()).1, DisconnectReason::TcpClosed);
        } else {
            SessionHarness::new(refuse.clone()).claim(v5);
        }
    }
}

#[test]
fn ping_before_connect_closes_silently() {
    let actions = SessionHarness::new(test_config()).handle(Packet::PingReq);
    assert_eq!(actions.len(), 1);
    assert_eq!(expect_close(&actions).reason, DisconnectReason::PingWithoutConnect);
}

#[test]
fn first_packet_other_than_connect_closes_silently() {
    // [MQTT-3.1.0-1]
    let actions = SessionHarness::new(test_config()).handle(publish_packet("t", QoS::AtMostOnce, 0));
    assert_eq!(actions.len(), 1);
    assert_eq!(expect_close(&actions).reason, DisconnectReason::TcpClosed);
}

#[test]
fn refused_claim_reports_code_and_reason() {
    let mut harness = SessionHarness::new(test_config());
    let mut packet = connect_packet(Version::V5, "c");
    packet.will = Some(will("w"));
    harness.claim(packet);
    let elsewhere = Some("other:1883".into());
    harness.session.refuse_connection(
        DisconnectReason::TooManyConnections,
        ReasonCode::QuotaExceeded,
        elsewhere.clone(),
    );
    let actions = harness.actions();
    assert_eq!(expect_connack(&actions).reason, ReasonCode::QuotaExceeded);
    assert_eq!(expect_connack(&actions).properties.server_reference, elsewhere);
    let close = expect_close(&actions);
    assert_eq!((close.reason, close.stage), (DisconnectReason::TooManyConnections, CloseStage::Refused));
    assert_eq!(close.will, None, "a refused client has no will");
}

#[test]
fn refusal_never_has_a_success_code() {
    let mut harness = SessionHarness::new(test_config());
    harness.claim(connect_packet(Version::V5, "c"));
    harness.session.refuse_connection(DisconnectReason::ServerInternalError, ReasonCode::Success, None);
    assert!(expect_connack(&harness.actions()).reason.is_error());
}

#[test]
fn eof_during_claim_closes_in_the_claiming_stage() {
    let mut harness = SessionHarness::new(test_config());
    harness.claim(connect_packet(Version::V5, "c"));
    harness.session.handle_closed();
    assert_eq!(expect_close(&harness.actions()).stage, CloseStage::Claiming);
    harness.session.accept_connection(false, at_ms(5));
    assert_eq!(harness.actions(), []);
}

#[test]
fn second_connect_is_a_protocol_error() {
    // [MQTT-3.1.0-2]
    let mut harness = SessionHarness::online(Version::V5, test_config());
    let actions = harness.handle(Packet::Connect(Box::new(connect_packet(Version::V5, "c"))));
    assert_eq!(disconnect_code(&actions), Some(ReasonCode::ProtocolError));
    assert_eq!(expect_close(&actions).reason, DisconnectReason::TcpClosed);
}

#[test]
fn any_packet_during_claim_closes_the_connection() {
    let mut harness = SessionHarness::new(test_config());
    harness.claim(connect_packet(Version::V5, "c"));
    let actions = harness.handle(Packet::PingReq);
    assert!(matches!(actions[..], [SessionAction::Close(_)]));
}
