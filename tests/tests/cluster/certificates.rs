//! Device certificates: from the first time that one is seen to its revocation, on all nodes.

mod lifecycle;

use std::path::Path;

use reqwest::StatusCode;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_tests::authority::Authority;
use rollcall_tests::cluster::TestCluster;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::version::TLS13;
use serde_json::json;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use lifecycle::{connects, lives, pem, post, trust, with_registry};
use rollcall_tests::access::{delete, put};

use crate::PROFILE;

/// The serial number in lowercase hexadecimal.
fn serial_number(file: &Path) -> String {
    let der = CertificateDer::from_pem_file(file).expect("a PEM certificate");
    let (_, certificate) = X509Certificate::from_der(&der).expect("a valid certificate");
    certificate.serial.to_bytes_be().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// What `rollcall ctl` answers.
async fn ctl(cluster: &TestCluster, arguments: &[&str]) -> String {
    let output = cluster.ctl(0, arguments, "").await;
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_s_certificate_is_seen_activated_and_revoked() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Authority::new(folder.path(), "server");
    let (cluster, addresses) = with_registry(&server.issue("node")).await;
    let ours = Authority::new(folder.path(), "plant");
    let prove = |code: &str| pem(&ours.issue(code).cert);
    lives(&cluster, addresses, &server, &ours.file("plant"), prove, &ours.issue("VIN-1234-5678")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trusted_authority_s_devices_come_at_once_as_who_their_certificates_say() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Authority::new(folder.path(), "server");
    let (cluster, addresses) = with_registry(&server.issue("node")).await;
    let ours = Authority::new(folder.path(), "plant");
    let stranger = Authority::new(folder.path(), "stranger");
    let refused =
        json!({ "certificate": pem(&ours.file("plant")), "verification_certificate": pem(&stranger.issue("x").cert) });
    post(&cluster, "ca-certificates/registration-code", json!({})).await;
    assert_eq!(post(&cluster, "ca-certificates", refused).await.0, StatusCode::UNPROCESSABLE_ENTITY, "it is another's");
    let ca_sn = trust(&cluster, &ours.file("plant"), |code| pem(&ours.issue(code).cert), true).await;
    let own = json!({ "effect": "deny", "actions": ["sub"], "resources": ["of/${Certificate.Subject.CN}"] });
    put(&cluster, "policies/own", own).await;

    // Somebody who has only seen a device's certificate.
    let device = ours.issue("pump");
    let thief = ours.issue("thief");
    assert!(connects(addresses[0], &server.impostor(&device, &thief), "pump").await.is_err());
    let listed = cluster.nodes[1].api().get("device-certificates").await.expect("the list");
    assert_eq!(listed["items"], json!([]), "it was not registered");
    let mut pump = connects(addresses[0], &server.client(&TLS13, Some(&device)), "pump").await.expect("it is let in");
    assert_eq!(pump.subscribe("of/pump", QoS::AtMostOnce).await, ReasonCode::NotAuthorized);
    assert_eq!(pump.subscribe("of/valve", QoS::AtMostOnce).await, ReasonCode::Success);
    let listed = cluster.nodes[1].api().get("device-certificates").await.expect("the list");
    assert_eq!(listed["items"][0]["common_name"], "pump", "{listed}");

    // One that is entered for one client alone.
    let bound = ours.issue("bound");
    let file = bound.cert.display().to_string();
    let registered = ctl(&cluster, &["certs", "add", &file, "--ca", &ca_sn, "--client-id", "valve"]).await;
    assert_eq!(registered, format!("{} is registered\n", serial_number(&bound.cert)));
    let bound = server.client(&TLS13, Some(&bound));
    assert!(connects(addresses[1], &bound, "other").await.is_err());
    connects(addresses[1], &bound, "valve").await.expect("it is its own");

    // A list of what the authority has revoked, and then the authority itself.
    let second = ours.issue("second");
    let mut stays =
        connects(addresses[1], &server.client(&TLS13, Some(&second)), "second").await.expect("it is let in");
    let crl = folder.path().join("crl.pem");
    std::fs::write(&crl, ours.revoke(&[&device])).expect("it is written");
    let told = ctl(&cluster, &["authorities", "crl", &ca_sn, &crl.display().to_string()]).await;
    assert_eq!(told, format!("{ca_sn} has a new revocation list\n"));
    assert_eq!(pump.closed(PROFILE.revocation_deadline()).await.expect("it is told").reason, ReasonCode::NotAuthorized);
    stays.ping().await;
    assert_eq!(delete(&cluster, &format!("ca-certificates/{ca_sn}")).await, StatusCode::NO_CONTENT);
    assert_eq!(
        stays.closed(PROFILE.revocation_deadline()).await.expect("it is told").reason,
        ReasonCode::NotAuthorized
    );
}
