//! The lifecycle of a device certificate, from an unknown issuer to revocation.
//!
//! The `interop` target also includes this module, and runs it with certificates from OpenSSL.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::ensure;
use reqwest::{Method, StatusCode};
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::wait_for_disconnect_event;
use rollcall_testkit::authority::{IssuedCertificate, TestCa};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::{ports, tunnel};
use rustls::ClientConfig;
use rustls::version::{TLS12, TLS13};
use serde_json::{Value, json};

use super::serial_number;
use crate::PROFILE;

/// Starts two nodes, each with a TLS listener that checks client certificates against the registry.
pub async fn start_with_certificate_registry(server: &IssuedCertificate) -> (TestCluster, [SocketAddr; 2]) {
    let first = ports::reserve_consecutive(2);
    let addresses = [0, 1].map(|index| SocketAddr::from(([127, 0, 0, 1], first + index)));
    let [cert, key] = [&server.cert, &server.key].map(|file| file.display());
    let settings = [
        "listeners.other.type=tls",
        "listeners.other.tls.client_auth=required",
        &format!("listeners.other.tls.cert={cert}"),
        &format!("listeners.other.tls.key={key}"),
    ];
    let cluster = PROFILE
        .start_customized(2, &settings, |spec| {
            let index = usize::from(spec.name == "node-1");
            spec.settings.push(format!("listeners.other.bind={}", addresses[index]));
        })
        .await;
    (cluster, addresses)
}

/// Sends a POST for `/api/v1/{path}` to the first node, and returns the status and JSON body.
pub async fn post(cluster: &TestCluster, path: &str, body: Value) -> (StatusCode, Value) {
    let path = format!("/api/v1/{path}");
    let response = cluster.nodes[0].api().request(Method::POST, &path, Some(&body)).await.expect("HTTP request failed");
    (response.status(), response.json().await.unwrap_or_default())
}

pub fn read_pem(file: &Path) -> String {
    std::fs::read_to_string(file).expect("failed to read file")
}

/// Registers a CA and returns its serial number. `prove` issues the verification certificate for a registration code.
pub async fn register_ca(
    cluster: &TestCluster,
    authority: &Path,
    prove: impl FnOnce(&str) -> String,
    automatic_activation: bool,
) -> String {
    let (status, code) = post(cluster, "ca-certificates/registration-code", json!({})).await;
    assert_eq!(status, StatusCode::OK, "{code}");
    let body = json!({
        "certificate": read_pem(authority),
        "verification_certificate": prove(code["code"].as_str().expect("missing code")),
        "automatic_activation": automatic_activation,
    });
    let (status, created) = post(cluster, "ca-certificates", body).await;
    assert_eq!(status, StatusCode::CREATED, "{created}");
    created["sn"].as_str().expect("missing serial number").to_owned()
}

/// Connects over TLS with the device's certificate. Fails if the handshake or the CONNECT is refused.
pub async fn try_connect_device(
    address: SocketAddr,
    device: &Arc<ClientConfig>,
    client_id: &str,
) -> anyhow::Result<RawClient> {
    let tunnel = tunnel::tls(address, device.clone()).await;
    let (client, connack) = RawClient::try_connect(tunnel, &ClientOptions::v5(client_id)).await?;
    ensure!(connack.reason == ReasonCode::Success, "refused with {:?}", connack.reason);
    Ok(client)
}

/// Returns the topic and body of the next certificate event.
async fn next_certificate_event(watcher: &mut RawClient) -> (String, Value) {
    let message = watcher.next_message(HANG_TIMEOUT).await;
    (message.topic.to_string(), serde_json::from_slice(&message.payload).expect("invalid JSON"))
}

/// Takes `device` through rejection, registration, activation and revocation, and checks the event of each step.
pub async fn check_certificate_lifecycle(
    cluster: &TestCluster,
    addresses: [SocketAddr; 2],
    server: &TestCa,
    authority: &Path,
    prove: impl FnOnce(&str) -> String,
    device: &IssuedCertificate,
) {
    let mut watcher = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("watcher")).await;
    for topic in ["registered", "rejected", "changed"] {
        watcher.subscribe(&format!("$events/certificate_{topic}"), QoS::AtLeastOnce).await;
    }
    // Reuse one configuration per TLS version, so that TLS sessions are resumed if the server allows it.
    let client = server.client_config(&TLS13, Some(device));
    let tls12_client = server.client_config(&TLS12, Some(device));
    let sn = serial_number(&device.cert);

    assert!(try_connect_device(addresses[0], &client, "device").await.is_err());
    let (topic, event) = next_certificate_event(&mut watcher).await;
    assert_eq!(
        (&*topic, &event["sn"], &event["status"]),
        ("$events/certificate_rejected", &json!(sn), &json!("inactive"))
    );
    assert_eq!(event["detail"], "unknown issuer", "{event}");

    let ca_sn = register_ca(cluster, authority, prove, false).await;
    assert_eq!(ca_sn, serial_number(authority));
    assert!(try_connect_device(addresses[1], &client, "device").await.is_err());
    for (step, status) in [("registered", "pending_activation"), ("rejected", "pending_activation")] {
        let (topic, event) = next_certificate_event(&mut watcher).await;
        assert_eq!(topic, format!("$events/certificate_{step}"));
        let [timestamp, seq] = ["timestamp", "seq"].map(|field| event[field].as_u64().expect("expected a number"));
        let peer: SocketAddr =
            event["peerName"].as_str().and_then(|peer| peer.parse().ok()).expect("failed to parse address");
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
    assert!(
        try_connect_device(addresses[0], &tls12_client, "device").await.is_err(),
        "the certificate is not activated yet"
    );
    assert_eq!(next_certificate_event(&mut watcher).await.1["status"], "pending_activation");

    let activate = format!("device-certificates/{sn}/activate");
    assert_eq!(post(cluster, &activate, json!({})).await.0, StatusCode::NO_CONTENT);
    assert_eq!(next_certificate_event(&mut watcher).await.1["status"], "active");
    let mut online = try_connect_device(addresses[1], &client, "device").await.expect("active certificate was refused");
    let mut second =
        try_connect_device(addresses[1], &tls12_client, "older").await.expect("active certificate was refused");
    let revoke = format!("device-certificates/{sn}/revoke");
    assert_eq!(post(cluster, &revoke, json!({})).await.0, StatusCode::NO_CONTENT);
    assert_eq!(
        online.wait_for_close(PROFILE.revocation_deadline()).await.expect("closed without DISCONNECT").reason,
        ReasonCode::NotAuthorized
    );
    second.wait_for_close(PROFILE.revocation_deadline()).await;
    assert_eq!(wait_for_disconnect_event(cluster, "device").await["reason"], "not_authenticated");
    assert_eq!(next_certificate_event(&mut watcher).await.1["status"], "revoked");
    for config in [&client, &tls12_client] {
        assert!(
            try_connect_device(addresses[1], config, "device").await.is_err(),
            "a resumed TLS session is refused too"
        );
        let (topic, event) = next_certificate_event(&mut watcher).await;
        assert_eq!((&*topic, &event["status"]), ("$events/certificate_rejected", &json!("revoked")));
    }
    assert_eq!(post(cluster, &activate, json!({})).await.0, StatusCode::CONFLICT, "revocation is permanent");
}
