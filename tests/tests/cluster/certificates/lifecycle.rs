//! The life of a device certificate, from an unknown issuer to its revocation. `interop` runs it with certificates from OpenSSL.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use reqwest::{Method, StatusCode};
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_tests::access::ended;
use rollcall_tests::authority::{Authority, Issued};
use rollcall_tests::client::{Options, RawClient, SOON};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::{ports, tunnel};
use rustls::ClientConfig;
use rustls::version::{TLS12, TLS13};
use serde_json::{Value, json};

use super::serial_number;
use crate::PROFILE;

/// Two nodes, with a listener each that asks for the registry's certificates.
pub async fn with_registry(server: &Issued) -> (TestCluster, [SocketAddr; 2]) {
    let first = ports::consecutive(2);
    let addresses = [0, 1].map(|index| SocketAddr::from(([127, 0, 0, 1], first + index)));
    let [cert, key] = [&server.cert, &server.key].map(|file| file.display());
    let settings = [
        "listeners.other.type=tls",
        "listeners.other.tls.client_auth=required",
        &format!("listeners.other.tls.cert={cert}"),
        &format!("listeners.other.tls.key={key}"),
    ];
    let cluster = PROFILE
        .start_changed(2, &settings, |spec| {
            let index = usize::from(spec.name == "node-1");
            spec.settings.push(format!("listeners.other.bind={}", addresses[index]));
        })
        .await;
    (cluster, addresses)
}

pub async fn post(cluster: &TestCluster, path: &str, body: Value) -> (StatusCode, Value) {
    let path = format!("/api/v1/{path}");
    let answer = cluster.nodes[0].api().request(Method::POST, &path, Some(&body)).await.expect("an answer");
    (answer.status(), answer.json().await.unwrap_or_default())
}

pub fn pem(file: &Path) -> String {
    std::fs::read_to_string(file).expect("it is there")
}

/// Enters an authority; its serial number.
pub async fn trust(
    cluster: &TestCluster,
    authority: &Path,
    prove: impl FnOnce(&str) -> String,
    at_once: bool,
) -> String {
    let (status, code) = post(cluster, "ca-certificates/registration-code", json!({})).await;
    assert_eq!(status, StatusCode::OK, "{code}");
    let body = json!({
        "certificate": pem(authority),
        "verification_certificate": prove(code["code"].as_str().expect("a code")),
        "automatic_activation": at_once,
    });
    let (status, made) = post(cluster, "ca-certificates", body).await;
    assert_eq!(status, StatusCode::CREATED, "{made}");
    made["sn"].as_str().expect("a serial number").to_owned()
}

pub async fn connects(address: SocketAddr, device: &Arc<ClientConfig>, client_id: &str) -> Result<RawClient, String> {
    let tunnel = tunnel::tls(address, device.clone()).await;
    let answered = RawClient::try_connect(tunnel, &Options::v5(client_id)).await.map_err(|error| error.to_string())?;
    if answered.1.reason == ReasonCode::Success { Ok(answered.0) } else { Err(format!("{:?}", answered.1.reason)) }
}

/// The next event about a certificate.
async fn told(watcher: &mut RawClient) -> (String, Value) {
    let message = watcher.message(SOON).await;
    (message.topic.to_string(), serde_json::from_slice(&message.payload).expect("JSON"))
}

/// From an unknown chain to a revoked certificate.
pub async fn lives(
    cluster: &TestCluster,
    addresses: [SocketAddr; 2],
    server: &Authority,
    authority: &Path,
    prove: impl FnOnce(&str) -> String,
    device: &Issued,
) {
    let mut watcher = RawClient::connect(cluster.nodes[1].mqtt(), &Options::v5("watcher")).await;
    for topic in ["registered", "rejected", "changed"] {
        watcher.subscribe(&format!("$events/certificate_{topic}"), QoS::AtLeastOnce).await;
    }
    // One client each: its sessions are resumed where a server allows it.
    let client = server.client(&TLS13, Some(device));
    let older = server.client(&TLS12, Some(device));
    let sn = serial_number(&device.cert);

    assert!(connects(addresses[0], &client, "device").await.is_err());
    let (topic, event) = told(&mut watcher).await;
    assert_eq!(
        (&*topic, &event["sn"], &event["status"]),
        ("$events/certificate_rejected", &json!(sn), &json!("inactive"))
    );
    assert_eq!(event["detail"], "unknown issuer", "{event}");

    let ca_sn = trust(cluster, authority, prove, false).await;
    assert_eq!(ca_sn, serial_number(authority));
    assert!(connects(addresses[1], &client, "device").await.is_err());
    for (step, status) in [("registered", "pending_activation"), ("rejected", "pending_activation")] {
        let (topic, event) = told(&mut watcher).await;
        assert_eq!(topic, format!("$events/certificate_{step}"));
        let [timestamp, seq] = ["timestamp", "seq"].map(|field| event[field].as_u64().expect("a number"));
        let peer: SocketAddr = event["peerName"].as_str().and_then(|peer| peer.parse().ok()).expect("an address");
        let expected = json!({
            "event": format!("certificate.{step}"),
            "timestamp": timestamp,
            "node": cluster.nodes[1].event_name(),
            "peerName": peer.to_string(),
            "caSn": ca_sn,
            "sn": sn,
            "commonName": "VIN-1234-5678",
            "status": status,
            "certificateChainSn": format!("{sn},{ca_sn}"),
            "seq": seq,
        });
        assert_eq!(event, expected);
    }
    assert!(connects(addresses[0], &older, "device").await.is_err(), "it waits for an operator");
    assert_eq!(told(&mut watcher).await.1["status"], "pending_activation");

    let activate = format!("device-certificates/{sn}/activate");
    assert_eq!(post(cluster, &activate, json!({})).await.0, StatusCode::NO_CONTENT);
    assert_eq!(told(&mut watcher).await.1["status"], "active");
    let mut online = connects(addresses[1], &client, "device").await.expect("it is active");
    let mut second = connects(addresses[1], &older, "older").await.expect("it is active");
    let revoke = format!("device-certificates/{sn}/revoke");
    assert_eq!(post(cluster, &revoke, json!({})).await.0, StatusCode::NO_CONTENT);
    assert_eq!(
        online.closed(PROFILE.revocation_deadline()).await.expect("it is told").reason,
        ReasonCode::NotAuthorized
    );
    second.closed(PROFILE.revocation_deadline()).await;
    assert_eq!(ended(cluster, "device").await["reason"], "not_authenticated");
    assert_eq!(told(&mut watcher).await.1["status"], "revoked");
    for config in [&client, &older] {
        assert!(connects(addresses[1], config, "device").await.is_err(), "also by a session that it knows");
        let (topic, event) = told(&mut watcher).await;
        assert_eq!((&*topic, &event["status"]), ("$events/certificate_rejected", &json!("revoked")));
    }
    assert_eq!(post(cluster, &activate, json!({})).await.0, StatusCode::CONFLICT, "revoked is for good");
}
