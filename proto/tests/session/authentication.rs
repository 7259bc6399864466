//! Tests of enhanced authentication with AUTH packets.

use std::time::Duration;

use bytes::Bytes;
use rollcall_proto::packet::{Auth, Connect, Packet, Version};
use rollcall_proto::properties::AuthProperties;
use rollcall_proto::reason::{DisconnectReason, ReasonCode};
use rollcall_proto::session::{AuthenticationStart, CloseStage, SessionAction, SessionConfig};

use crate::harness::*;

const AUTH_METHOD: &str = "SCRAM-SHA-256";

fn connect_with_auth(data: &'static str) -> Connect {
    let mut packet = connect_packet(Version::V5, "c");
    packet.properties.authentication_method = Some(AUTH_METHOD.into());
    packet.properties.authentication_data = Some(Bytes::from_static(data.as_bytes()));
    packet
}

fn auth(reason: ReasonCode, method: &'static str, data: &'static str) -> Packet {
    let properties = AuthProperties {
        authentication_method: Some(method.into()),
        authentication_data: Some(Bytes::from_static(data.as_bytes())),
        ..AuthProperties::default()
    };
    Packet::Auth(Box::new(Auth { reason, properties }))
}

fn authenticate_action(data: &'static str, is_reauthentication: bool) -> Vec<SessionAction> {
    vec![SessionAction::Authenticate { data: Bytes::from_static(data.as_bytes()), is_reauthentication }]
}

/// Returns a session that is online after one challenge.
fn authenticated_session() -> SessionHarness {
    let mut harness = SessionHarness::new(test_config());
    let request = harness.claim(connect_with_auth("first"));
    let data = Bytes::from_static(b"first");
    assert_eq!(request.authentication, Some(AuthenticationStart { method: AUTH_METHOD.into(), data }));
    harness.session.send_challenge(Bytes::from_static(b"nonce"));
    // [MQTT-4.12.0-2], [MQTT-4.12.0-5]
    assert_eq!(sent_packets(&harness.actions()), [auth(ReasonCode::ContinueAuthentication, AUTH_METHOD, "nonce")]);
    assert!(harness.session.accepts_packets());
    assert_eq!(
        harness.handle(auth(ReasonCode::ContinueAuthentication, AUTH_METHOD, "proof")),
        authenticate_action("proof", false)
    );
    assert!(!harness.session.accepts_packets(), "the claim is pending again");
    harness.session.complete_authentication(Some(Bytes::from_static(b"signature")));
    let properties = harness.grant(false).properties;
    assert_eq!(properties.authentication_method.as_deref(), Some(AUTH_METHOD));
    assert_eq!(properties.authentication_data.as_deref(), Some(&b"signature"[..]));
    harness
}

#[test]
fn enhanced_authentication_and_reauthentication_succeed() {
    let mut harness = authenticated_session();
    assert_eq!(
        harness.handle(auth(ReasonCode::ReAuthenticate, AUTH_METHOD, "anew")),
        authenticate_action("anew", true)
    );
    harness.session.send_challenge(Bytes::from_static(b"n2"));
    assert_eq!(sent_packets(&harness.actions()), [auth(ReasonCode::ContinueAuthentication, AUTH_METHOD, "n2")]);
    assert_eq!(
        sent_packets(&harness.handle(Packet::PingReq)),
        [Packet::PingResp],
        "packets are handled during re-authentication"
    );
    assert_eq!(
        harness.handle(auth(ReasonCode::ContinueAuthentication, AUTH_METHOD, "p2")),
        authenticate_action("p2", false)
    );
    harness.session.complete_authentication(Some(Bytes::from_static(b"s2")));
    assert_eq!(sent_packets(&harness.actions()), [auth(ReasonCode::Success, AUTH_METHOD, "s2")]);
}

#[test]
fn unexpected_auth_or_different_method_closes_the_connection() {
    for invalid in [
        auth(ReasonCode::ContinueAuthentication, AUTH_METHOD, ""),
        auth(ReasonCode::ReAuthenticate, "PLAIN", ""),
        auth(ReasonCode::Success, AUTH_METHOD, ""),
    ] {
        let actions = authenticated_session().handle(invalid);
        assert_eq!(disconnect_code(&actions), Some(ReasonCode::ProtocolError));
        assert_eq!(expect_close(&actions).reason, DisconnectReason::TcpClosed);
    }
}

#[test]
fn challenged_client_must_send_auth_within_the_connect_timeout() {
    let challenged = || {
        let mut harness =
            SessionHarness::new(SessionConfig { connect_timeout: Duration::from_secs(1), ..test_config() });
        harness.claim(connect_with_auth(""));
        harness.session.send_challenge(Bytes::new());
        harness.actions();
        harness
    };
    let end = expect_close(&challenged().handle(subscribe_packet(1, &["a"])));
    assert_eq!((end.stage, end.detail.is_some()), (CloseStage::BeforeClaim, true), "[MQTT-3.1.2-30]");
    let end = expect_close(&challenged().handle(disconnect_packet(ReasonCode::Success)));
    assert_eq!((end.stage, end.detail), (CloseStage::BeforeClaim, None));
    let mut harness = challenged();
    assert_eq!(harness.advance(999), []);
    assert_eq!(expect_close(&harness.advance(1)).detail, Some("no AUTH in time"));
}

#[test]
fn failed_authentication_closes_before_and_after_connack() {
    let mut harness = SessionHarness::new(test_config());
    harness.claim(connect_with_auth(""));
    harness.session.refuse_connection(DisconnectReason::NotAuthenticated, ReasonCode::BadAuthenticationMethod, None);
    let actions = harness.actions();
    assert_eq!(
        expect_connack(&actions).reason,
        ReasonCode::BadAuthenticationMethod,
        "[MQTT-4.12.0-1], [MQTT-4.12.0-4]"
    );
    let mut harness = authenticated_session();
    harness.handle(auth(ReasonCode::ReAuthenticate, AUTH_METHOD, ""));
    harness.session.disconnect(DisconnectReason::NotAuthenticated, None);
    assert_eq!(disconnect_code(&harness.actions()), Some(ReasonCode::NotAuthorized), "[MQTT-4.12.1-2]");
}
