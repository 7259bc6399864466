//! Authentication with JWTs, shared access signatures and MQTT 5.0 enhanced authentication, including token expiry.

use std::time::{Duration, Instant, SystemTime};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use jsonwebtoken::{EncodingKey, Header, encode};
use ring::hmac::{self, HMAC_SHA256};
use rollcall_proto::packet::{Auth, Connect, Packet};
use rollcall_proto::properties::AuthProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{put, wait_for_disconnect_event};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::scram;
use serde_json::{Value, json};

use crate::PROFILE;

pub const JWT_SECRET: &str = "signing-secret";
pub const JWT_AUTH_METHOD: &str = "OAUTH2-JWT";

/// Returns a Unix time that is at least `seconds` in the future.
fn unix_time_after_secs(seconds: u64) -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("system clock is before 1970");
    now.as_secs() + 1 + seconds
}

/// Signs a JWT for the user `eve`. `extra_claims` adds or overrides claims.
pub fn sign_jwt(expires_at: u64, extra_claims: Value) -> String {
    let mut claims = json!({ "sub": "eve", "exp": expires_at });
    claims
        .as_object_mut()
        .expect("expected a JSON object")
        .extend(extra_claims.as_object().expect("expected a JSON object").clone());
    encode(&Header::default(), &claims, &EncodingKey::from_secret(JWT_SECRET.as_bytes())).expect("failed to sign token")
}

pub fn enhanced_auth_connect(client_id: &str, method: &str, data: impl Into<Bytes>) -> Connect {
    let mut connect = ClientOptions::v5(client_id).to_packet();
    connect.properties.authentication_method = Some(method.into());
    connect.properties.authentication_data = Some(data.into());
    connect
}

async fn send_auth(client: &mut RawClient, reason: ReasonCode, method: &str, data: impl Into<Bytes>) {
    let properties = AuthProperties {
        authentication_method: Some(method.into()),
        authentication_data: Some(data.into()),
        ..AuthProperties::default()
    };
    client.send(&Packet::Auth(Box::new(Auth { reason, properties }))).await.expect("failed to send AUTH");
}

async fn receive_auth(client: &mut RawClient) -> Auth {
    client
        .wait_for(
            "AUTH",
            HANG_TIMEOUT,
            |packet| if let Packet::Auth(auth) = packet { Some((**auth).clone()) } else { None },
        )
        .await
}

#[apply(simulated!)]
async fn expired_token_closes_connection_unless_renewed() {
    const TOKEN_LIFETIME: Duration = Duration::from_secs(6);
    let settings = ["access.anonymous=false", &format!("access.jwt.secret={JWT_SECRET}"), "access.jwt.leeway=0s"];
    let cluster = PROFILE.start_with(2, &settings).await;
    let node = cluster.nodes[0].mqtt();
    let other = cluster.nodes[1].mqtt();
    let started = Instant::now();
    let short = sign_jwt(unix_time_after_secs(TOKEN_LIFETIME.as_secs()), json!({}));
    let mut v5_client = RawClient::connect(node, &ClientOptions::v5("v5").credentials("whoever", &short)).await;
    let mut v311_client = RawClient::connect(other, &ClientOptions::v311("v311").credentials("whoever", &short)).await;
    let (mut renewed, connack) =
        RawClient::try_connect(other, enhanced_auth_connect("renewed", JWT_AUTH_METHOD, short.clone()))
            .await
            .expect("no CONNACK received");
    assert_eq!(
        (connack.reason, connack.properties.authentication_method.as_deref()),
        (ReasonCode::Success, Some(JWT_AUTH_METHOD))
    );
    send_auth(&mut renewed, ReasonCode::ReAuthenticate, JWT_AUTH_METHOD, sign_jwt(unix_time_after_secs(60), json!({})))
        .await;
    assert_eq!(receive_auth(&mut renewed).await.reason, ReasonCode::Success);

    assert_eq!(
        v5_client.wait_for_close(HANG_TIMEOUT).await.expect("closed without DISCONNECT").reason,
        ReasonCode::NotAuthorized
    );
    let took = started.elapsed();
    // Tokens expire at whole seconds.
    let deadline = TOKEN_LIFETIME + Duration::from_secs(1) + PROFILE.revocation_deadline();
    assert!((TOKEN_LIFETIME..deadline).contains(&took), "{took:?}");
    assert!(v311_client.wait_for_close(HANG_TIMEOUT).await.is_none(), "3.1.1 has no DISCONNECT from the server");
    for client_id in ["v5", "v311"] {
        let event = wait_for_disconnect_event(&cluster, client_id).await;
        assert_eq!(
            (&event["reason"], &event["username"]),
            (&json!("authentication_expired"), &json!("eve")),
            "{event}"
        );
    }
    renewed.ping().await;
    // Reauthenticating with another user's token fails.
    send_auth(
        &mut renewed,
        ReasonCode::ReAuthenticate,
        JWT_AUTH_METHOD,
        sign_jwt(unix_time_after_secs(60), json!({ "sub": "adam" })),
    )
    .await;
    assert_eq!(
        renewed.wait_for_close(HANG_TIMEOUT).await.expect("closed without DISCONNECT").reason,
        ReasonCode::NotAuthorized
    );
    for (options, code) in [
        (ClientOptions::v5("late").credentials("x", &short), ReasonCode::NotAuthorized),
        (ClientOptions::v311("late").credentials("x", &short), ReasonCode::NotAuthorized),
        (ClientOptions::v5("forger").credentials("x", &format!("{short}x")), ReasonCode::BadUserNameOrPassword),
        (ClientOptions::v5("nobody"), ReasonCode::BadUserNameOrPassword),
    ] {
        assert_eq!(
            RawClient::try_connect(node, &options).await.expect("no CONNACK received").1.reason,
            code,
            "{options:?}"
        );
    }
    assert_eq!(wait_for_disconnect_event(&cluster, "late").await["reason"], "authentication_expired");
    let log = cluster.nodes.iter().map(|node| node.log_tail(usize::MAX)).collect::<String>();
    assert!(!log.contains(&short) && !log.contains(JWT_SECRET), "no secret is logged");
}

#[apply(simulated!)]
async fn token_in_username_does_not_appear_in_events() {
    let settings = [&format!("access.jwt.secret={JWT_SECRET}"), "access.jwt.from=username"];
    let cluster = PROFILE.start_with(1, &settings).await;
    let good = sign_jwt(unix_time_after_secs(60), json!({}));
    let forged = format!("{good}x");
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v311("good").username(&good)).await;
    client.ping().await;
    let refused = RawClient::try_connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("forger").username(&forged)).await;
    assert_eq!(refused.expect("no CONNACK received").1.reason, ReasonCode::BadUserNameOrPassword);
    assert_eq!(wait_for_disconnect_event(&cluster, "forger").await["username"], "");
    let events = cluster.nodes[0].api().events_after(0).await;
    assert!(events.iter().any(|event| event["username"] == "eve"), "{events:?}");
    assert!(!json!(events).to_string().contains(&good), "{events:?}");
}

/// Starts a SCRAM exchange as `username`, and returns the salt and iteration count of the node's challenge.
async fn fetch_scram_salt(cluster: &TestCluster, node: usize, username: &str) -> String {
    let node = cluster.nodes[node].mqtt();
    let mut client = RawClient::open_tcp(node, rollcall_proto::packet::Version::V5).await.expect("failed to connect");
    let connect =
        enhanced_auth_connect("curious", scram::AUTH_METHOD, scram::ScramClient::new(username, "").client_first());
    client.send(&Packet::Connect(Box::new(connect))).await.expect("failed to send CONNECT");
    let data = receive_auth(&mut client).await.properties.authentication_data.expect("missing SCRAM challenge");
    let text = String::from_utf8_lossy(&data).into_owned();
    text.split_once(",s=").expect("missing salt").1.to_owned()
}

#[apply(simulated!)]
async fn scram_does_not_reveal_which_users_exist() {
    let cluster = PROFILE.start_with(2, &["access.anonymous=false"]).await;
    put(&cluster, "users/eve", json!({ "password": "pencil", "scram": true })).await;
    for username in ["eve", "nobody"] {
        let [one, other] =
            [fetch_scram_salt(&cluster, 0, username).await, fetch_scram_salt(&cluster, 1, username).await];
        assert_eq!(one, other, "{username}: the salt is the same on every node");
    }
    let lengths =
        [fetch_scram_salt(&cluster, 0, "eve").await.len(), fetch_scram_salt(&cluster, 0, "nobody").await.len()];
    assert_eq!(lengths[0], lengths[1]);
}

/// Connects with SCRAM, and returns the client and the CONNACK's reason code.
async fn connect_with_scram(
    cluster: &TestCluster,
    client_id: &str,
    username: &str,
    password: &str,
) -> (RawClient, ReasonCode) {
    run_scram_exchange(cluster, client_id, scram::ScramClient::new(username, password)).await
}

async fn run_scram_exchange(
    cluster: &TestCluster,
    client_id: &str,
    exchange: scram::ScramClient,
) -> (RawClient, ReasonCode) {
    let mut client = RawClient::open_tcp(cluster.nodes[1].mqtt(), rollcall_proto::packet::Version::V5)
        .await
        .expect("failed to connect");
    let connect = enhanced_auth_connect(client_id, scram::AUTH_METHOD, exchange.client_first());
    client.send(&Packet::Connect(Box::new(connect))).await.expect("failed to send CONNECT");
    let challenge = receive_auth(&mut client).await;
    assert_eq!(challenge.reason, ReasonCode::ContinueAuthentication);
    let last = exchange.client_final(&challenge.properties.authentication_data.expect("missing SCRAM challenge"));
    send_auth(&mut client, ReasonCode::ContinueAuthentication, scram::AUTH_METHOD, last.proof).await;
    match client.receive(HANG_TIMEOUT).await {
        Received::Packet(Packet::ConnAck(ack)) => {
            if ack.reason == ReasonCode::Success {
                assert_eq!(
                    ack.properties.authentication_data,
                    Some(last.expected_server_final),
                    "the server's signature is correct"
                );
            }
            (client, ack.reason)
        }
        other => panic!("{other:?} instead of a CONNACK"),
    }
}

#[apply(simulated!)]
async fn scram_and_shared_access_signatures_authenticate_clients() {
    let cluster = PROFILE.start_with(2, &["access.anonymous=false", "access.sas.key=for-all"]).await;
    put(&cluster, "users/eve", json!({ "password": "pencil", "scram": true })).await;
    put(&cluster, "users/adam", json!({ "password": "pencil" })).await;
    let (mut eve, code) = connect_with_scram(&cluster, "quiet", "eve", "pencil").await;
    assert_eq!(code, ReasonCode::Success);
    eve.ping().await;
    let mut with_channel_binding = scram::ScramClient::new("eve", "pencil");
    with_channel_binding.header = "y,,";
    assert_eq!(run_scram_exchange(&cluster, "could-bind", with_channel_binding).await.1, ReasonCode::Success);
    for (username, password) in [("eve", "pen"), ("nobody", "pencil"), ("adam", "pencil")] {
        let (_, code) = connect_with_scram(&cluster, "wrong", username, password).await;
        assert_eq!(code, ReasonCode::BadUserNameOrPassword, "{username} {password}");
    }
    put(&cluster, "users/eve", json!({ "password": "other", "scram": true })).await;
    assert_eq!(
        eve.wait_for_close(PROFILE.revocation_deadline()).await.expect("closed without DISCONNECT").reason,
        ReasonCode::NotAuthorized
    );
    assert_eq!(wait_for_disconnect_event(&cluster, "quiet").await["reason"], "not_authenticated");

    let sign = |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(HMAC_SHA256, key), text.as_bytes());
    let resource = "hub%2Fdevices%2Fpump";
    let expiry = unix_time_after_secs(60);
    let signed = sign(sign(b"for-all", "pump").as_ref(), &format!("{resource}\n{expiry}"));
    let signed = BASE64_STANDARD.encode(signed).replace('+', "%2B").replace('/', "%2F").replace('=', "%3D");
    let signature = format!("SharedAccessSignature sr={resource}&sig={signed}&se={expiry}");
    RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v311("pump").credentials("hub/pump", &signature)).await;
    let other = ClientOptions::v311("valve").credentials("hub/pump", &signature);
    let refused = RawClient::try_connect(cluster.nodes[0].mqtt(), &other).await.expect("no CONNACK received").1.reason;
    assert_eq!(refused, ReasonCode::BadUserNameOrPassword, "the signature is for another device");
}
