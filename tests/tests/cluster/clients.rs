//! Clients of the registry: who they are, what they may do, and why they were disconnected, in the words that a webhook gets.

use reqwest::StatusCode;
use ring::digest::{SHA256, digest};
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_tests::access::{delete, put};
use rollcall_tests::authority::Authority;
use rollcall_tests::client::{Options, RawClient, SOON};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::patience::until;
use rollcall_tests::profile::SHORT_LEASES;
use rollcall_tests::receiver::Receiver;
use rollcall_tests::{ports, tunnel};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::version::TLS13;
use serde_json::{Value, json};

use crate::PROFILE;

async fn greeted(cluster: &TestCluster, options: &Options) -> ReasonCode {
    RawClient::try_connect(cluster.nodes[0].mqtt(), options).await.expect("a CONNACK").1.reason
}

async fn enter(cluster: &TestCluster, entries: &[(&str, Value)]) {
    for (path, body) in entries {
        assert_eq!(put(cluster, path, body.clone()).await, StatusCode::CREATED, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_may_do_what_its_groups_may_and_goes_when_it_is_disabled() {
    let cluster = PROFILE.start_with(2, &["access.default=deny", "access.sessions_per_client=2"]).await;
    let template = "plant/${client.attributes.floor}/${client.authenticationName}/#";
    enter(
        &cluster,
        &[
            ("users/pump", json!({ "password": "p" })),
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
    let one = Options::v5("one").user("pump", "p");
    let two = Options::v5("two").user("pump", "p");
    let mut pump = RawClient::connect(cluster.nodes[1].mqtt(), &one).await;
    assert_eq!(pump.subscribe("plant/3/Pump/x", QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
    assert_eq!(pump.subscribe("plant/3/fan/x", QoS::AtLeastOnce).await, ReasonCode::NotAuthorized);
    pump.publish("plant/3/Pump/x", b"on", QoS::AtLeastOnce).await;
    assert_eq!(pump.message(SOON).await.payload, "on");
    let mut fan = RawClient::connect(cluster.nodes[0].mqtt(), &Options::v5("fan").user("fan", "p")).await;
    assert!(!fan.try_publish("plant/3/fan/x", b"on").await, "fans publish nothing");

    let _second = RawClient::connect(cluster.nodes[0].mqtt(), &two).await;
    assert_eq!(greeted(&cluster, &Options::v5("three").user("pump", "p")).await, ReasonCode::QuotaExceeded);
    assert_eq!(
        greeted(&cluster, &Options::v5("one").user("fan", "p")).await,
        ReasonCode::NotAuthorized,
        "it is the pump's"
    );

    let told = cluster.ctl(1, &["clients", "disable", "PUMP"], "").await;
    assert!(told.status.success(), "{told:?}");
    assert_eq!(pump.closed(PROFILE.revocation_deadline()).await.expect("it is told").reason, ReasonCode::NotAuthorized);
    assert_eq!(greeted(&cluster, &one).await, ReasonCode::BadUserNameOrPassword);
    let away = Options::v5("away").user("fan", "p").persistent();
    RawClient::connect(cluster.nodes[0].mqtt(), &away).await.disconnect().await;
    assert_eq!(delete(&cluster, "clients/fan").await, StatusCode::NO_CONTENT);
    assert!(cluster.nodes[0].api().session("away").await.is_none(), "its sessions go with it");
    assert_eq!(fan.closed(PROFILE.revocation_deadline()).await.expect("it is told").reason, ReasonCode::NotAuthorized);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_shows_a_certificate_that_fits_its_name_or_has_its_thumbprint() {
    let folder = tempfile::tempdir().expect("a folder");
    let authority = Authority::new(folder.path(), "server");
    let server = authority.issue("127.0.0.1");
    let own = Authority::new(folder.path(), "nobody").issue("self-made");
    let address = std::net::SocketAddr::from(([127, 0, 0, 1], ports::consecutive(1)));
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
    let client = authority.client(&TLS13, Some(&own));
    let connects = async |name: &str| {
        let tunnel = tunnel::tls(address, client.clone()).await;
        let answered = RawClient::try_connect(tunnel, &Options::v5("device").username(name)).await;
        answered.map(|answered| answered.1.reason).ok()
    };
    assert_eq!(connects("pump").await, None, "nobody has issued it");
    let der = CertificateDer::from_pem_file(&own.cert).expect("a certificate");
    let thumbprint: String = digest(&SHA256, &der).as_ref().iter().map(|byte| format!("{byte:02X}")).collect();
    let certificate = json!({ "validation_scheme": "ThumbprintMatch", "allowed_thumbprints": [thumbprint] });
    enter(&cluster, &[("clients/pump", json!({ "certificate": certificate }))]).await;
    assert_eq!(connects("pump").await, Some(ReasonCode::Success));
    assert_eq!(connects("fan").await, Some(ReasonCode::BadUserNameOrPassword), "it is good for one name");
    let subject = json!({ "certificate": { "validation_scheme": "SubjectMatchesAuthenticationName" } });
    assert_eq!(put(&cluster, "clients/pump", subject).await, StatusCode::NO_CONTENT);
    assert_eq!(connects("pump").await, None, "its thumbprint is no longer there");
}

/// A PUBLISH of 5.0 at QoS 0.
pub const MESSAGE: [u8; 7] = [0x30, 5, 0, 1, b't', 0, b'x'];

const REASONS: [&str; 11] = [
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

async fn provoke(cluster: &mut TestCluster, reason: &str) {
    let node = cluster.nodes[0].mqtt();
    let options = Options::v5(reason).user("ann", "p");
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
            client.closed(PROFILE.revocation_deadline()).await;
            assert_eq!(put(cluster, "clients/ann", json!({})).await, StatusCode::NO_CONTENT);
        }
        "ClientAuthorizationError" => {
            client.subscribe("secret", QoS::AtMostOnce).await;
            let deny = json!({ "effect": "deny", "actions": ["sub"], "resources": ["secret"] });
            assert_eq!(put(cluster, "policies/secret", deny).await, StatusCode::CREATED);
            client.closed(PROFILE.revocation_deadline()).await;
        }
        "ClientError" => client.send_raw(&[0x36, 0x07, 0, 1, b'a', 0, 1, 0, b'x']).await.expect("a PUBLISH of QoS 3"),
        "ClientInitiatedDisconnect" => client.disconnect().await,
        "ConnectionLost" => drop(client),
        "IpForbidden" => {
            assert_eq!(put(cluster, "block-rules/here", json!({ "ip": "127.0.0.1" })).await, StatusCode::CREATED);
            client.closed(PROFILE.revocation_deadline()).await;
            assert_eq!(delete(cluster, "block-rules/here").await, StatusCode::NO_CONTENT);
            until("it may come again", PROFILE.revocation_deadline(), || async {
                match greeted(cluster, &Options::v5("another")).await {
                    ReasonCode::Success => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            })
            .await;
        }
        "QuotaExceeded" => {
            // At once: the connection ends before they are all taken.
            client.send_raw(&MESSAGE.repeat(200)).await.expect("messages are sent");
            client.closed(SOON).await;
        }
        "ServerInitiatedDisconnect" => {
            cluster.nodes[0].api().kick(reason).await;
        }
        "SessionOverflow" => {
            client.subscribe("full", QoS::AtLeastOnce).await;
            let mut publisher = RawClient::connect(node, &Options::v5("publisher")).await;
            for _ in 0..12 {
                publisher.publish("full", b"x", QoS::AtLeastOnce).await;
            }
            client.closed(SOON).await;
        }
        "SessionTakenOver" => drop(RawClient::connect(node, &options).await),
        other => panic!("nothing brings about {other}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_is_told_each_of_azure_s_reasons_by_its_cause() {
    let settings = [
        "inbox.max_messages=10",
        "inbox.overflow=end_session",
        "listeners.tcp.client_publish_rate=100",
        "listeners.tcp.publish_excess=disconnect",
    ];
    let mut cluster = PROFILE.start_with(3, &[&settings[..], &SHORT_LEASES].concat()).await;
    let receiver = Receiver::start().await;
    enter(
        &cluster,
        &[
            ("sinks/hook", json!({ "type": "webhook", "url": receiver.url, "subject_begins_with": "clients/ann" })),
            ("users/ann", json!({ "password": "p" })),
            ("clients/ann", json!({ "attributes": { "a": 1 } })),
        ],
    )
    .await;
    for reason in REASONS {
        provoke(&mut cluster, reason).await;
        until(reason, 4 * SOON, || async {
            let events = receiver.taken();
            let told = events.iter().find(|event| {
                event["data"]["clientSessionName"] == reason && event["data"]["disconnectionReason"].is_string()
            });
            match told.map(|event| &event["data"]["disconnectionReason"]) {
                Some(told) if told == reason => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
    let events = receiver.taken();
    let of_client: Vec<&Value> =
        events.iter().filter(|event| event["type"] == "Microsoft.EventGrid.MQTTClientCreatedOrUpdated").collect();
    let states: Vec<&Value> = of_client.iter().map(|event| &event["data"]["state"]).collect();
    assert_eq!(states, ["Enabled", "Disabled", "Enabled"]);
}
