//! Tokens, signatures and enhanced authentication: who shows a good one is in, and out when it ends.

use std::time::{Duration, Instant, SystemTime};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use jsonwebtoken::{EncodingKey, Header, encode};
use ring::hmac::{self, HMAC_SHA256};
use rollcall_proto::packet::{Auth, Connect, Packet};
use rollcall_proto::properties::AuthProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_tests::access::{ended, put};
use rollcall_tests::client::{Options, RawClient, Received, SOON};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::scram;
use serde_json::{Value, json};

use crate::PROFILE;

pub const SECRET: &str = "signing-secret";
const BY_TOKEN: &str = "OAUTH2-JWT";

fn in_seconds(seconds: u64) -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("it is later than 1970");
    now.as_secs() + 1 + seconds
}

pub fn token(expires_at: u64, more: Value) -> String {
    let mut claims = json!({ "sub": "eve", "exp": expires_at });
    claims.as_object_mut().expect("an object").extend(more.as_object().expect("an object").clone());
    encode(&Header::default(), &claims, &EncodingKey::from_secret(SECRET.as_bytes())).expect("a token")
}

fn asking(client_id: &str, method: &str, data: impl Into<Bytes>) -> Connect {
    let mut connect = Options::v5(client_id).packet();
    connect.properties.authentication_method = Some(method.into());
    connect.properties.authentication_data = Some(data.into());
    connect
}

async fn say(client: &mut RawClient, reason: ReasonCode, method: &str, data: impl Into<Bytes>) {
    let properties = AuthProperties {
        authentication_method: Some(method.into()),
        authentication_data: Some(data.into()),
        ..AuthProperties::default()
    };
    client.send(&Packet::Auth(Box::new(Auth { reason, properties }))).await.expect("AUTH is sent");
}

async fn heard(client: &mut RawClient) -> Auth {
    client
        .wait_for("AUTH", SOON, |packet| if let Packet::Auth(auth) = packet { Some((**auth).clone()) } else { None })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_ends_its_connection_when_it_expires_unless_it_is_renewed() {
    const LIFETIME: Duration = Duration::from_secs(6);
    let settings = ["access.anonymous=false", &format!("access.jwt.secret={SECRET}"), "access.jwt.leeway=0s"];
    let cluster = PROFILE.start_with(2, &settings).await;
    let node = cluster.nodes[0].mqtt();
    let other = cluster.nodes[1].mqtt();
    let began = Instant::now();
    let short = token(in_seconds(LIFETIME.as_secs()), json!({}));
    let mut told = RawClient::connect(node, &Options::v5("told").user("whoever", &short)).await;
    let mut closed = RawClient::connect(other, &Options::v311("closed").user("whoever", &short)).await;
    let (mut renewed, greeting) =
        RawClient::try_connect(other, asking("renewed", BY_TOKEN, short.clone())).await.expect("a CONNACK");
    assert_eq!(
        (greeting.reason, greeting.properties.authentication_method.as_deref()),
        (ReasonCode::Success, Some(BY_TOKEN))
    );
    say(&mut renewed, ReasonCode::ReAuthenticate, BY_TOKEN, token(in_seconds(60), json!({}))).await;
    assert_eq!(heard(&mut renewed).await.reason, ReasonCode::Success);

    assert_eq!(told.closed(SOON).await.expect("it is told").reason, ReasonCode::NotAuthorized);
    let took = began.elapsed();
    // Tokens expire at whole seconds.
    let deadline = LIFETIME + Duration::from_secs(1) + PROFILE.revocation_deadline();
    assert!((LIFETIME..deadline).contains(&took), "{took:?}");
    assert!(closed.closed(SOON).await.is_none(), "3.1.1 has no words");
    for client_id in ["told", "closed"] {
        let event = ended(&cluster, client_id).await;
        assert_eq!(
            (&event["reason"], &event["username"]),
            (&json!("authentication_expired"), &json!("eve")),
            "{event}"
        );
    }
    renewed.ping().await;
    // Another's token does not do.
    say(&mut renewed, ReasonCode::ReAuthenticate, BY_TOKEN, token(in_seconds(60), json!({ "sub": "adam" }))).await;
    assert_eq!(renewed.closed(SOON).await.expect("it is told").reason, ReasonCode::NotAuthorized);
    for (options, code) in [
        (Options::v5("late").user("x", &short), ReasonCode::NotAuthorized),
        (Options::v311("late").user("x", &short), ReasonCode::NotAuthorized),
        (Options::v5("forger").user("x", &format!("{short}x")), ReasonCode::BadUserNameOrPassword),
        (Options::v5("nobody"), ReasonCode::BadUserNameOrPassword),
    ] {
        assert_eq!(RawClient::try_connect(node, &options).await.expect("a CONNACK").1.reason, code, "{options:?}");
    }
    assert_eq!(ended(&cluster, "late").await["reason"], "authentication_expired");
    let log = cluster.nodes.iter().map(|node| node.log_tail(usize::MAX)).collect::<String>();
    assert!(!log.contains(&short) && !log.contains(SECRET), "no secret is logged");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_in_the_username_is_told_to_nobody() {
    let settings = [&format!("access.jwt.secret={SECRET}"), "access.jwt.from=username"];
    let cluster = PROFILE.start_with(1, &settings).await;
    let good = token(in_seconds(60), json!({}));
    let forged = format!("{good}x");
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &Options::v311("good").username(&good)).await;
    client.ping().await;
    let refused = RawClient::try_connect(cluster.nodes[0].mqtt(), &Options::v5("forger").username(&forged)).await;
    assert_eq!(refused.expect("a CONNACK").1.reason, ReasonCode::BadUserNameOrPassword);
    assert_eq!(ended(&cluster, "forger").await["username"], "");
    let events = cluster.nodes[0].api().events_after(0).await;
    assert!(events.iter().any(|event| event["username"] == "eve"), "{events:?}");
    assert!(!json!(events).to_string().contains(&good), "{events:?}");
}

/// What a node says to whoever begins with that name.
async fn challenge(cluster: &TestCluster, node: usize, username: &str) -> String {
    let node = cluster.nodes[node].mqtt();
    let mut client = RawClient::tcp(node, rollcall_proto::packet::Version::V5).await.expect("a connection");
    let connect = asking("curious", scram::METHOD, scram::Exchange::new(username, "").first());
    client.send(&Packet::Connect(Box::new(connect))).await.expect("CONNECT is sent");
    let data = heard(&mut client).await.properties.authentication_data.expect("a challenge");
    let text = String::from_utf8_lossy(&data).into_owned();
    text.split_once(",s=").expect("a salt").1.to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_finds_out_by_scram_which_users_there_are() {
    let cluster = PROFILE.start_with(2, &["access.anonymous=false"]).await;
    put(&cluster, "users/eve", json!({ "password": "pencil", "scram": true })).await;
    for username in ["eve", "nobody"] {
        let [one, other] = [challenge(&cluster, 0, username).await, challenge(&cluster, 1, username).await];
        assert_eq!(one, other, "{username}: what is asked is the same on every node");
    }
    let lengths = [challenge(&cluster, 0, "eve").await.len(), challenge(&cluster, 0, "nobody").await.len()];
    assert_eq!(lengths[0], lengths[1]);
}

/// Connects by SCRAM; the CONNACK's code.
async fn by_scram(cluster: &TestCluster, client_id: &str, username: &str, password: &str) -> (RawClient, ReasonCode) {
    by_exchange(cluster, client_id, scram::Exchange::new(username, password)).await
}

async fn by_exchange(cluster: &TestCluster, client_id: &str, exchange: scram::Exchange) -> (RawClient, ReasonCode) {
    let mut client =
        RawClient::tcp(cluster.nodes[1].mqtt(), rollcall_proto::packet::Version::V5).await.expect("a connection");
    let connect = asking(client_id, scram::METHOD, exchange.first());
    client.send(&Packet::Connect(Box::new(connect))).await.expect("CONNECT is sent");
    let challenge = heard(&mut client).await;
    assert_eq!(challenge.reason, ReasonCode::ContinueAuthentication);
    let last = exchange.last(&challenge.properties.authentication_data.expect("a challenge"));
    say(&mut client, ReasonCode::ContinueAuthentication, scram::METHOD, last.proof).await;
    match client.receive(SOON).await {
        Received::Packet(Packet::ConnAck(ack)) => {
            if ack.reason == ReasonCode::Success {
                assert_eq!(ack.properties.authentication_data, Some(last.expected), "the server knows it too");
            }
            (client, ack.reason)
        }
        other => panic!("{other:?} instead of a CONNACK"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_can_be_shown_without_being_said_and_a_signature_instead_of_one() {
    let cluster = PROFILE.start_with(2, &["access.anonymous=false", "access.sas.key=for-all"]).await;
    put(&cluster, "users/eve", json!({ "password": "pencil", "scram": true })).await;
    put(&cluster, "users/adam", json!({ "password": "pencil" })).await;
    let (mut eve, code) = by_scram(&cluster, "quiet", "eve", "pencil").await;
    assert_eq!(code, ReasonCode::Success);
    eve.ping().await;
    let mut binds = scram::Exchange::new("eve", "pencil");
    binds.header = "y,,";
    assert_eq!(by_exchange(&cluster, "could-bind", binds).await.1, ReasonCode::Success);
    for (username, password) in [("eve", "pen"), ("nobody", "pencil"), ("adam", "pencil")] {
        let (_, code) = by_scram(&cluster, "wrong", username, password).await;
        assert_eq!(code, ReasonCode::BadUserNameOrPassword, "{username} {password}");
    }
    put(&cluster, "users/eve", json!({ "password": "other", "scram": true })).await;
    assert_eq!(eve.closed(PROFILE.revocation_deadline()).await.expect("it is told").reason, ReasonCode::NotAuthorized);
    assert_eq!(ended(&cluster, "quiet").await["reason"], "not_authenticated");

    let sign = |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(HMAC_SHA256, key), text.as_bytes());
    let resource = "hub%2Fdevices%2Fpump";
    let expiry = in_seconds(60);
    let signed = sign(sign(b"for-all", "pump").as_ref(), &format!("{resource}\n{expiry}"));
    let signed = BASE64_STANDARD.encode(signed).replace('+', "%2B").replace('/', "%2F").replace('=', "%3D");
    let signature = format!("SharedAccessSignature sr={resource}&sig={signed}&se={expiry}");
    RawClient::connect(cluster.nodes[0].mqtt(), &Options::v311("pump").user("hub/pump", &signature)).await;
    let other = Options::v311("valve").user("hub/pump", &signature);
    let refused = RawClient::try_connect(cluster.nodes[0].mqtt(), &other).await.expect("a CONNACK").1.reason;
    assert_eq!(refused, ReasonCode::BadUserNameOrPassword, "it is another's");
}
