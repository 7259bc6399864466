//! Device certificates: from the first time that one is seen to its revocation, on all nodes.

mod lifecycle;

use std::path::Path;

use reqwest::StatusCode;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_tests::authority::TestCa;
use rollcall_tests::cluster::TestCluster;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::version::TLS13;
use serde_json::json;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use lifecycle::{try_connect_device, check_certificate_lifecycle, read_pem, post, register_ca, start_with_certificate_registry};
use rollcall_tests::access::{delete, put};

use crate::PROFILE;

/// The serial number in lowercase hexadecimal.
fn serial_number(file: &Path) -> String {
    let der = CertificateDer::from_pem_file(file).expect("a PEM certificate");
    let (_, certificate) = X509Certificate::from_der(&der).expect("a valid certificate");
    certificate.serial.to_bytes_be().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// What `rollcall ctl` answers.
async fn ctl_stdout(cluster: &TestCluster, arguments: &[&str]) -> String {
    let output = cluster.ctl(0, arguments, "").await;
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn device_certificate_is_registered_activated_and_revoked() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = TestCa::new(folder.path(), "server");
    let (cluster, addresses) = start_with_certificate_registry(&server.issue("node")).await;
    let ours = TestCa::new(folder.path(), "plant");
    let prove = |code: &str| read_pem(&ours.issue(code).cert);
    check_certificate_lifecycle(&cluster, addresses, &server, &ours.certificate_path("plant"), prove, &ours.issue("VIN-1234-5678")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn auto_activated_devices_connect_with_certificate_identity_until_revoked() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = TestCa::new(folder.path(), "server");
    let (cluster, addresses) = start_with_certificate_registry(&server.issue("node")).await;
    let ours = TestCa::new(folder.path(), "plant");
    let stranger = TestCa::new(folder.path(), "stranger");
    let refused =
        json!({ "certificate": read_pem(&ours.certificate_path("plant")), "verification_certificate": read_pem(&stranger.issue("x").cert) });
    post(&cluster, "ca-certificates/registration-code", json!({})).await;
    assert_eq!(post(&cluster, "ca-certificates", refused).await.0, StatusCode::UNPROCESSABLE_ENTITY, "it is another's");
    let ca_sn = register_ca(&cluster, &ours.certificate_path("plant"), |code| read_pem(&ours.issue(code).cert), true).await;
    let own = json!({ "effect": "deny", "actions": ["sub"], "resources": ["of/${Certificate.Subject.CN}"] });
    put(&cluster, "policies/own", own).await;

    // Somebody who has only seen a device's certificate.
    let device = ours.issue("pump");
    let thief = ours.issue("thief");
    assert!(try_connect_device(addresses[0], &server.client_config_with_wrong_key(&device, &thief), "pump").await.is_err());
    let listed = cluster.nodes[1].api().get("device-certificates").await.expect("the list");
    assert_eq!(listed["items"], json!([]), "it was not registered");
    let mut pump = try_connect_device(addresses[0], &server.client_config(&TLS13, Some(&device)), "pump").await.expect("it is let in");
    assert_eq!(pump.subscribe("of/pump", QoS::AtMostOnce).await, ReasonCode::NotAuthorized);
    assert_eq!(pump.subscribe("of/valve", QoS::AtMostOnce).await, ReasonCode::Success);
    let listed = cluster.nodes[1].api().get("device-certificates").await.expect("the list");
    assert_eq!(listed["items"][0]["common_name"], "pump", "{listed}");

    // One that is entered for one client alone.
    let bound = ours.issue("bound");
    let file = bound.cert.display().to_string();
    let registered = ctl_stdout(&cluster, &["certs", "add", &file, "--ca", &ca_sn, "--client-id", "valve"]).await;
    assert_eq!(registered, format!("{} is registered\n", serial_number(&bound.cert)));
    let bound = server.client_config(&TLS13, Some(&bound));
    assert!(try_connect_device(addresses[1], &bound, "other").await.is_err());
    try_connect_device(addresses[1], &bound, "valve").await.expect("it is its own");

    // A list of what the authority has revoked, and then the authority itself.
    let second = ours.issue("second");
    let mut stays =
        try_connect_device(addresses[1], &server.client_config(&TLS13, Some(&second)), "second").await.expect("it is let in");
    let crl = folder.path().join("crl.pem");
    std::fs::write(&crl, ours.revoke(&[&device])).expect("it is written");
    let told = ctl_stdout(&cluster, &["authorities", "crl", &ca_sn, &crl.display().to_string()]).await;
    assert_eq!(told, format!("{ca_sn} has a new revocation list\n"));
    assert_eq!(pump.wait_for_close(PROFILE.revocation_deadline()).await.expect("it is told").reason, ReasonCode::NotAuthorized);
    stays.ping().await;
    assert_eq!(delete(&cluster, &format!("ca-certificates/{ca_sn}")).await, StatusCode::NO_CONTENT);
    assert_eq!(
        stays.wait_for_close(PROFILE.revocation_deadline()).await.expect("it is told").reason,
        ReasonCode::NotAuthorized
    );
}
