//! Enhanced authentication with AUTH packets.

use rollcall_proto::packet::{Auth, Packet, Version};
use rollcall_proto::properties::AuthProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{HANG_TIMEOUT, RawClient, Received};
use rollcall_testkit::scram::{self, ScramClient};

use crate::broker::{Broker, SCRAM_PASSWORD, SCRAM_USER};
use crate::bytes::encode_packets;

crate::cases![
    unknown_auth_method_is_refused,
    no_auth_is_sent_without_auth_method,
    auth_without_method_in_connect_disconnects,
    every_auth_step_names_the_method,
    wrong_password_fails_auth_and_reauth,
];

/// A CONNECT with an unsupported authentication method gets a failure CONNACK and is closed.
///
/// [MQTT-4.12.0-1], [MQTT-3.1.4-2], [MQTT-3.2.2-7], [MQTT-3.2.2-8]
async fn unknown_auth_method_is_refused(broker: Broker) {
    for data in [None, Some(bytes::Bytes::from_static(b"data"))] {
        let mut connect = broker.clean_v5("asks");
        connect.properties.authentication_method = Some("PLAIN".into());
        connect.properties.authentication_data = data;
        let bytes = encode_packets(&[Packet::Connect(Box::new(connect))], Version::V5);
        let reason = broker.expect_refusal(Version::V5, &bytes).await.map(|connack| connack.reason);
        assert!(matches!(reason, Some(ReasonCode::BadAuthenticationMethod | ReasonCode::NotAuthorized)), "{reason:?}");
    }
}

/// A client that names no authentication method gets no AUTH, and no method or data in its CONNACK.
///
/// [MQTT-4.12.0-6]
async fn no_auth_is_sent_without_auth_method(broker: Broker) {
    let mut connect = broker.clean_v5("asks");
    connect.username = Some("user".into());
    connect.password = Some(bytes::Bytes::from_static(b"password"));
    let (mut client, connack) = broker.try_connect(connect).await;
    assert_eq!(connack.properties.authentication_method, None);
    assert_eq!(connack.properties.authentication_data, None);
    client.ping().await;
    let response = client.receive(std::time::Duration::ZERO).await;
    assert!(matches!(response, rollcall_testkit::client::Received::TimedOut), "{response:?}");
}

/// An AUTH from a client whose CONNECT named no method is a protocol error.
///
/// [MQTT-4.12.0-7], [MQTT-4.13.1-1]
async fn auth_without_method_in_connect_disconnects(broker: Broker) {
    let method = Some("SCRAM-SHA-256".into());
    for (reason, authentication_method) in [
        (ReasonCode::Success, None),
        (ReasonCode::ReAuthenticate, method.clone()),
        (ReasonCode::ContinueAuthentication, method),
    ] {
        let properties = AuthProperties { authentication_method, ..AuthProperties::default() };
        let mut client = broker.connect(broker.clean_v5("asks")).await;
        client.send(&Packet::Auth(Box::new(Auth { reason, properties }))).await.expect("failed to send AUTH");
        let actual = client.wait_for_close(HANG_TIMEOUT).await.map(|disconnect| disconnect.reason);
        assert_eq!(actual, Some(ReasonCode::ProtocolError), "{reason:?}");
    }
}

fn auth_packet(reason: ReasonCode, data: bytes::Bytes) -> Packet {
    let properties = AuthProperties {
        authentication_method: Some(scram::AUTH_METHOD.into()),
        authentication_data: Some(data),
        ..AuthProperties::default()
    };
    Packet::Auth(Box::new(Auth { reason, properties }))
}

async fn receive_auth(client: &mut RawClient) -> Auth {
    match client.receive(HANG_TIMEOUT).await {
        Received::Packet(Packet::Auth(auth)) => *auth,
        other => panic!("{other:?} instead of an AUTH"),
    }
}

/// Runs a SCRAM exchange up to the client's proof.
///
/// Returns the client, and the authentication data that the server must send if the password is correct.
async fn send_scram_proof(broker: &Broker, name: &str, password: &str) -> (RawClient, bytes::Bytes) {
    let exchange = ScramClient::new(SCRAM_USER, password);
    let mut connect = broker.clean_v5(name);
    connect.properties.authentication_method = Some(scram::AUTH_METHOD.into());
    connect.properties.authentication_data = Some(exchange.client_first());
    let mut client = broker.open_tcp(Version::V5).await;
    client.send(&Packet::Connect(Box::new(connect))).await.expect("failed to send CONNECT");
    let challenge = receive_auth(&mut client).await;
    // [MQTT-4.12.0-2], [MQTT-4.12.0-5]
    assert_eq!(challenge.reason, ReasonCode::ContinueAuthentication);
    assert_eq!(challenge.properties.authentication_method.as_deref(), Some(scram::AUTH_METHOD));
    let last = exchange.client_final(&challenge.properties.authentication_data.expect("missing SCRAM challenge"));
    client.send(&auth_packet(ReasonCode::ContinueAuthentication, last.proof)).await.expect("failed to send AUTH");
    (client, last.expected_server_final)
}

/// Each AUTH and the CONNACK of a SCRAM exchange repeat the method, as does the end of a reauthentication.
///
/// [MQTT-4.12.0-2], [MQTT-4.12.0-5], [MQTT-3.15.2-1]
async fn every_auth_step_names_the_method(broker: Broker) {
    let (mut client, expected) = send_scram_proof(&broker, "knows", SCRAM_PASSWORD).await;
    let connack = match client.receive(HANG_TIMEOUT).await {
        Received::Packet(Packet::ConnAck(connack)) => *connack,
        other => panic!("{other:?} instead of a CONNACK"),
    };
    assert_eq!(connack.reason, ReasonCode::Success);
    assert_eq!(connack.properties.authentication_method.as_deref(), Some(scram::AUTH_METHOD));
    assert_eq!(connack.properties.authentication_data, Some(expected));
    let exchange = ScramClient::new(SCRAM_USER, SCRAM_PASSWORD);
    client.send(&auth_packet(ReasonCode::ReAuthenticate, exchange.client_first())).await.expect("failed to send AUTH");
    let challenge = receive_auth(&mut client).await;
    let last = exchange.client_final(&challenge.properties.authentication_data.expect("missing SCRAM challenge"));
    client.send(&auth_packet(ReasonCode::ContinueAuthentication, last.proof)).await.expect("failed to send AUTH");
    let done = receive_auth(&mut client).await;
    assert_eq!(
        (done.reason, done.properties.authentication_method.as_deref()),
        (ReasonCode::Success, Some(scram::AUTH_METHOD))
    );
    client.ping().await;
}

/// A wrong SCRAM password closes the connection, both at CONNECT and in a reauthentication.
///
/// [MQTT-4.12.0-4], [MQTT-4.12.1-2]
async fn wrong_password_fails_auth_and_reauth(broker: Broker) {
    let (mut client, _) = send_scram_proof(&broker, "guesses", "wrong").await;
    let response = client.receive(HANG_TIMEOUT).await;
    assert!(matches!(&response, Received::Packet(Packet::ConnAck(ack)) if ack.reason.is_error()), "{response:?}");
    assert!(matches!(client.receive(HANG_TIMEOUT).await, Received::Closed));

    let (mut client, _) = send_scram_proof(&broker, "forgets", SCRAM_PASSWORD).await;
    let response = client.receive(HANG_TIMEOUT).await;
    assert!(
        matches!(&response, Received::Packet(Packet::ConnAck(ack)) if ack.reason == ReasonCode::Success),
        "{response:?}"
    );
    let exchange = ScramClient::new(SCRAM_USER, "wrong");
    client.send(&auth_packet(ReasonCode::ReAuthenticate, exchange.client_first())).await.expect("failed to send AUTH");
    let challenge = receive_auth(&mut client).await;
    let last = exchange.client_final(&challenge.properties.authentication_data.expect("missing SCRAM challenge"));
    client.send(&auth_packet(ReasonCode::ContinueAuthentication, last.proof)).await.expect("failed to send AUTH");
    assert_eq!(
        client.wait_for_close(HANG_TIMEOUT).await.expect("closed without DISCONNECT").reason,
        ReasonCode::NotAuthorized
    );
}
