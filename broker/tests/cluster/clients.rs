//! Registered clients: their authentication, their permissions, and the disconnection reasons that a webhook gets.

use std::collections::HashSet;

use reqwest::StatusCode;
use ring::digest::{SHA256, digest};
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{delete, put};
use rollcall_testkit::authority::TestCa;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::string_field;
use rollcall_testkit::profile::SHORT_LEASES;
use rollcall_testkit::receiver::WebhookReceiver;
use rollcall_testkit::wait::until;
use rollcall_testkit::{ports, tunnel};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::version::TLS13;
use serde_json::{Value, json};

use crate::PROFILE;

async fn connack_reason(cluster: &TestCluster, options: &ClientOptions) -> ReasonCode {
    RawClient::try_connect(cluster.nodes[0].mqtt(), options).await.expect("no CONNACK received").1.reason
}

async fn create_registry_entries(cluster: &TestCluster, entries: &[(&str, Value)]) {
    for (path, body) in entries {
        assert_eq!(put(cluster, path, body.clone()).await, StatusCode::CREATED, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_gets_group_permissions_and_is_disconnected_when_disabled() {
    let cluster = PROFILE.start_with(2, &["access.default=deny", "access.max_sessions_per_client=2"]).await;
    let template = "plant/${client.attributes.floor}/${client.authenticationName}/#";
    create_registry_entries(
        &cluster,
        &[
            ("users/Pump", json!({ "password": "p" })),
            ("users/fan", json!({ "password": "p" })),
            ("clients/Pump", json!({ "attributes": { "type": "pump", "floor": 3 } })),
            ("clients/fan", json!({ "attributes": { "type": "fan", "floor": 3 } })),
            ("client-groups/pumps", json!({ "query": "attributes.type = \"pump\"" })),
            ("topic-spaces/own", json!({ "templates": [template] })),
            (
                "permission-bindings/pub",
                json!({ "client_group": "pumps", "topic_space": "own", "permission": "Publisher" }),
            ),
            (
                "permission-bindings/sub",
                json!({ "client_group": "$all", "topic_space": "own", "permission": "Subscriber" }),
            ),
        ],
    )
    .await;
    let one = ClientOptions::v5("one").credentials("Pump", "p");
    let two = ClientOptions::v5("two").credentials("Pump", "p");
    let mut pump = RawClient::connect(cluster.nodes[1].mqtt(), &one).await;
    assert_eq!(pump.subscribe("plant/3/Pump/x", QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
    assert_eq!(pump.subscribe("plant/3/fan/x", QoS::AtLeastOnce).await, ReasonCode::NotAuthorized);
    pump.publish("plant/3/Pump/x", b"on", QoS::AtLeastOnce).await;
    assert_eq!(pump.next_message(HANG_TIMEOUT).await.payload, "on");
    let mut fan = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("fan").credentials("fan", "p")).await;
    assert!(!fan.try_publish("plant/3/fan/x", b"on").await, "the fan has no permission to publish");

    let _second = RawClient::connect(cluster.nodes[0].mqtt(), &two).await;
    assert_eq!(
        connack_reason(&cluster, &ClientOptions::v5("three").credentials("Pump", "p")).await,
        ReasonCode::QuotaExceeded
    );
    assert_eq!(
        connack_reason(&cluster, &ClientOptions::v5("one").credentials("fan", "p")).await,
        ReasonCode::NotAuthorized,
        "the session belongs to another client"
    );

    let output = cluster.ctl(1, &["clients", "disable", "PUMP"], "").await;
    assert!(output.status.success(), "{output:?}");
    assert_eq!(
        pump.wait_for_close(PROFILE.revocation_deadline()).await.expect("closed without DISCONNECT").reason,
        ReasonCode::NotAuthorized
    );
    assert_eq!(connack_reason(&cluster, &one).await, ReasonCode::BadUserNameOrPassword);
    let away = ClientOptions::v5("away").credentials("fan", "p").persistent();
    RawClient::connect(cluster.nodes[0].mqtt(), &away).await.disconnect().await;
    assert_eq!(delete(&cluster, "clients/fan").await, StatusCode::NO_CONTENT);
    assert!(cluster.nodes[0].api().session("away").await.is_none(), "deleting a client deletes its sessions");
    assert_eq!(
        fan.wait_for_close(PROFILE.revocation_deadline()).await.expect("closed without DISCONNECT").reason,
        ReasonCode::NotAuthorized
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_certificate_must_match_name_or_thumbprint() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let authority = TestCa::new(dir.path(), "server");
    let server = authority.issue("127.0.0.1");
    let own = TestCa::new(dir.path(), "nobody").issue("self-made");
    let address = std::net::SocketAddr::from(([127, 0, 0, 1], ports::reserve_consecutive(1)));
    let [cert, key] = [&server.cert, &server.key].map(|file| file.display());
    let settings = [
        "access.anonymous=false",
        "listeners.tls.type=tls",
        "listeners.tls.tls.client_auth=required",
        &format!("listeners.tls.bind={address}"),
        &format!("listeners.tls.tls.cert={cert}"),
        &format!("listeners.tls.tls.key={key}"),
    ];
    let cluster = PROFILE.start_with(1, &settings).await;
    let client = authority.client_config(&TLS13, Some(&own));
    let connack_reason_as = async |name: &str| {
        let tunnel = tunnel::tls(address, client.clone()).await;
        let connected = RawClient::try_connect(tunnel, &ClientOptions::v5("device").username(name)).await;
        connected.map(|connected| connected.1.reason).ok()
    };
    assert_eq!(connack_reason_as("pump").await, None, "the certificate has no trusted issuer");
    let der = CertificateDer::from_pem_file(&own.cert).expect("failed to parse certificate");
    let thumbprint = hex::encode_upper(digest(&SHA256, &der));
    let certificate = json!({ "validation_scheme": "ThumbprintMatch", "allowed_thumbprints": [thumbprint] });
    create_registry_entries(&cluster, &[("clients/pump", json!({ "certificate": certificate }))]).await;
    assert_eq!(connack_reason_as("pump").await, Some(ReasonCode::Success));
    assert_eq!(
        connack_reason_as("fan").await,
        Some(ReasonCode::BadUserNameOrPassword),
        "the thumbprint is valid for one name only"
    );
    let subject = json!({ "certificate": { "validation_scheme": "SubjectMatchesAuthenticationName" } });
    assert_eq!(put(&cluster, "clients/pump", subject).await, StatusCode::NO_CONTENT);
    assert_eq!(connack_reason_as("pump").await, None, "the thumbprint is no longer allowed");
}

/// An MQTT 5.0 PUBLISH at QoS 0 to the topic `t`.
pub const QOS_0_PUBLISH: [u8; 7] = [0x30, 5, 0, 1, b't', 0, b'x'];

const AZURE_DISCONNECT_REASONS: [&str; 11] = [
    "ClientAuthenticationError",
    "ClientAuthorizationError",
    "ClientError",
    "ClientInitiatedDisconnect",
    "ConnectionLost",
    "IpForbidden",
    "QuotaExceeded",
    "ServerInitiatedDisconnect",
    "SessionOverflow",
    "SessionTakenOver",
    "ServerError",
];

/// Connects a client whose id is `reason`, and makes it disconnect for that reason.
async fn trigger_disconnect(cluster: &mut TestCluster, reason: &str) {
    let node = cluster.nodes[0].mqtt();
    let options = ClientOptions::v5(reason).credentials("ann", "p");
    if reason == "ServerError" {
        let follower = cluster.follower().await;
        let _lost = RawClient::connect(cluster.nodes[follower].mqtt(), &options).await;
        return cluster.nodes[follower].kill();
    }
    let options = if reason == "SessionOverflow" { options.persistent() } else { options };
    let mut client = RawClient::connect(node, &options).await;
    match reason {
        "ClientAuthenticationError" => {
            assert_eq!(put(cluster, "clients/ann", json!({ "state": "Disabled" })).await, StatusCode::NO_CONTENT);
            client.wait_for_close(PROFILE.revocation_deadline()).await;
            assert_eq!(put(cluster, "clients/ann", json!({})).await, StatusCode::NO_CONTENT);
        }
        "ClientAuthorizationError" => {
            client.subscribe("secret", QoS::AtMostOnce).await;
            let deny = json!({ "effect": "deny", "actions": ["sub"], "resources": ["secret"] });
            assert_eq!(put(cluster, "policies/secret", deny).await, StatusCode::CREATED);
            client.wait_for_close(PROFILE.revocation_deadline()).await;
        }
        "ClientError" => {
            client.send_raw(&[0x36, 0x07, 0, 1, b'a', 0, 1, 0, b'x']).await.expect("failed to send PUBLISH with QoS 3")
        }
        "ClientInitiatedDisconnect" => client.disconnect().await,
        "ConnectionLost" => drop(client),
        "IpForbidden" => {
            assert_eq!(put(cluster, "block-rules/here", json!({ "ip": "127.0.0.1" })).await, StatusCode::CREATED);
            client.wait_for_close(PROFILE.revocation_deadline()).await;
            assert_eq!(delete(cluster, "block-rules/here").await, StatusCode::NO_CONTENT);
            until("the unblocked address is accepted", PROFILE.revocation_deadline(), || async {
                match connack_reason(cluster, &ClientOptions::v5("another")).await {
                    ReasonCode::Success => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            })
            .await;
        }
        "QuotaExceeded" => {
            // Send them in one write, because the connection is closed before all of them are read.
            client.send_raw(&QOS_0_PUBLISH.repeat(200)).await.expect("failed to send messages");
            client.wait_for_close(HANG_TIMEOUT).await;
        }
        "ServerInitiatedDisconnect" => {
            cluster.nodes[0].api().kick(reason).await;
        }
        "SessionOverflow" => {
            client.subscribe("full", QoS::AtLeastOnce).await;
            let mut publisher = RawClient::connect(node, &ClientOptions::v5("publisher")).await;
            for _ in 0..12 {
                publisher.publish("full", b"x", QoS::AtLeastOnce).await;
            }
            client.wait_for_close(HANG_TIMEOUT).await;
        }
        "SessionTakenOver" => drop(RawClient::connect(node, &options).await),
        other => panic!("no trigger for {other}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhook_gets_every_azure_disconnection_reason() {
    let settings = [
        "inbox.max_messages=10",
        "inbox.overflow=end_session",
        "listeners.tcp.client_publish_rate=100",
        "listeners.tcp.rate_limit_action=disconnect",
    ];
    let mut cluster = PROFILE.start_with(3, &[&settings[..], &SHORT_LEASES].concat()).await;
    let receiver = WebhookReceiver::start().await;
    create_registry_entries(
        &cluster,
        &[
            ("sinks/hook", json!({ "type": "webhook", "url": receiver.url, "subject_begins_with": "clients/ann" })),
            ("users/ann", json!({ "password": "p" })),
            ("clients/ann", json!({ "attributes": { "a": 1 } })),
        ],
    )
    .await;
    for reason in AZURE_DISCONNECT_REASONS {
        trigger_disconnect(&mut cluster, reason).await;
        until(reason, 4 * HANG_TIMEOUT, || async {
            let events = receiver.accepted_events();
            let found = events.iter().find(|event| {
                event["data"]["clientSessionName"] == reason && event["data"]["disconnectionReason"].is_string()
            });
            match found.map(|event| &event["data"]["disconnectionReason"]) {
                Some(found) if found == reason => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
    // If the killed node ran the sink, its successor repeats the events since the last saved position.
    let mut events = receiver.accepted_events();
    let mut seen = HashSet::new();
    events.retain(|event| seen.insert(string_field(event, "id").to_owned()));
    let of_client: Vec<&Value> =
        events.iter().filter(|event| event["type"] == "Microsoft.EventGrid.MQTTClientCreatedOrUpdated").collect();
    let states: Vec<&Value> = of_client.iter().map(|event| &event["data"]["state"]).collect();
    assert_eq!(states, ["Enabled", "Disabled", "Enabled"]);
}
