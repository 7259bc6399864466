//! Device certificates issued by OpenSSL, and OpenSSL's OCSP responder.

#[path = "../cluster/certificates/lifecycle.rs"]
mod lifecycle;

use std::path::Path;
use std::process::Command;

use rollcall_testkit::authority::{IssuedCertificate, TestCa};
use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::ports;
use rollcall_testkit::wait::until;
use rustls::version::TLS13;
use serde_json::json;

use lifecycle::{
    check_certificate_lifecycle, read_pem, register_ca, start_with_certificate_registry, try_connect_device,
};

/// Returns the serial number of the certificate in a PEM file as OpenSSL prints it, in lowercase.
fn serial_number(file: &Path) -> String {
    let output = Command::new("openssl")
        .args(["x509", "-noout", "-serial", "-in"])
        .arg(file)
        .output()
        .expect("openssl must be installed");
    let text = String::from_utf8(output.stdout).expect("invalid UTF-8").to_lowercase();
    text.trim().trim_start_matches("serial=").to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openssl_certificate_is_registered_activated_and_revoked() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let server = TestCa::new(dir.path(), "server");
    let (cluster, addresses) = start_with_certificate_registry(&server.issue("node")).await;
    let (authority, prove, device) = create_openssl_pki(dir.path());
    check_certificate_lifecycle(&cluster, addresses, &server, &authority, prove, &device).await;
}

/// Creates a CA with OpenSSL.
///
/// Returns its certificate's path, a function that issues the verification certificate for a code, and a device
/// certificate.
fn create_openssl_pki(dir: &Path) -> (std::path::PathBuf, impl FnOnce(&str) -> String + use<>, IssuedCertificate) {
    let dir = dir.to_owned();
    let run = {
        let dir = dir.clone();
        move |arguments: &str| {
            let output = Command::new("openssl")
                .args(arguments.split(' '))
                .current_dir(&dir)
                .output()
                .expect("openssl must be installed");
            assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
        }
    };
    run("req -x509 -newkey rsa:2048 -nodes -keyout root.key -out root.pem -days 2 -subj /O=Plant/CN=Root");
    let issue = move |name: &str, file: &str| {
        run(&format!(
            "req -newkey rsa:2048 -nodes -keyout {file}.key -out {file}.csr -subj /O=Plant/CN={name} -addext subjectAltName=DNS:{name}"
        ));
        run(&format!(
            "x509 -req -in {file}.csr -CA root.pem -CAkey root.key -CAcreateserial -copy_extensions copy -days 1 -out {file}.pem"
        ));
        IssuedCertificate { cert: dir.join(format!("{file}.pem")), key: dir.join(format!("{file}.key")) }
    };
    let device = issue("VIN-1234-5678", "device");
    let authority = device.cert.with_file_name("root.pem");
    (authority, move |code: &str| read_pem(&issue(code, "proof").cert), device)
}

/// An `openssl ocsp` process that serves an index in the format of `openssl ca`. It is killed when dropped.
struct OpensslOcspProcess(std::process::Child);

impl Drop for OpensslOcspProcess {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

impl OpensslOcspProcess {
    /// Starts a responder that reports the certificate `device` as valid, or as revoked, and signs as `signer`.
    async fn start(dir: &Path, port: u16, signer: &str, device: &Path, revoked: bool) -> Self {
        let sn = serial_number(device).to_uppercase();
        let index = dir.join("index.txt");
        let state = if revoked { "R\t491231235959Z\t250101000000Z" } else { "V\t491231235959Z\t" };
        std::fs::write(&index, format!("{state}\t{sn}\tunknown\t/CN=device\n")).expect("failed to write file");
        let port = port.to_string();
        let log = dir.join("responder.log");
        let mut command = Command::new("openssl");
        command.args(["ocsp", "-index", "index.txt", "-port", &port, "-CA", "root.pem"]);
        command.args(["-rsigner", &format!("{signer}.pem"), "-rkey", &format!("{signer}.key")]).current_dir(dir);
        let output = std::fs::File::create(&log).expect("failed to create file");
        let errors = output.try_clone().expect("failed to clone file handle");
        let child =
            OpensslOcspProcess(command.stdout(output).stderr(errors).spawn().expect("openssl must be installed"));
        // Watch the log instead of probing the port: the responder serves nobody after a connection without a request.
        until("the responder listens", HANG_TIMEOUT, || async {
            let logged = std::fs::read_to_string(&log).unwrap_or_default();
            if logged.contains("ACCEPT") { Ok(()) } else { Err(logged) }
        })
        .await;
        child
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ocsp_responder_named_in_certificate_is_queried() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let server = TestCa::new(dir.path(), "server");
    let (cluster, addresses) = start_with_certificate_registry(&server.issue("node")).await;
    let (authority, prove, _) = create_openssl_pki(dir.path());
    register_ca(&cluster, &authority, prove, true).await;
    let port = ports::reserve_consecutive(1);
    let issue = |name: &str, extension: &str| {
        let run = |arguments: &str| {
            let output = Command::new("openssl").args(arguments.split(' ')).current_dir(dir.path()).output();
            assert!(output.expect("openssl must be installed").status.success(), "{arguments}");
        };
        run(&format!(
            "req -newkey rsa:2048 -nodes -keyout {name}.key -out {name}.csr -subj /CN={name} -addext {extension}"
        ));
        run(&format!(
            "x509 -req -in {name}.csr -CA root.pem -CAkey root.key -CAcreateserial -copy_extensions copy -days 1 -out {name}.pem"
        ));
        IssuedCertificate { cert: dir.path().join(format!("{name}.pem")), key: dir.path().join(format!("{name}.key")) }
    };
    let names_responder = format!("authorityInfoAccess=OCSP;URI:http://127.0.0.1:{port}");
    let [good, revoked, unasked] = ["good", "revoked", "unasked"].map(|name| issue(name, &names_responder));
    issue("delegate", "extendedKeyUsage=OCSPSigning");
    let client = |device: &IssuedCertificate| server.client_config(&TLS13, Some(device));
    try_connect_device(addresses[0], &client(&unasked), "unasked")
        .await
        .expect("certificate was refused while the responder is down");
    // A device has a certificate of the same authority, but may not sign responses. Each node has its own cache.
    for (node, signer, device, is_revoked, is_accepted) in [
        (0, "root", &good, false, true),
        (1, "good", &revoked, true, true),
        (1, "root", &revoked, true, false),
        (0, "delegate", &revoked, true, false),
    ] {
        let _responder = OpensslOcspProcess::start(dir.path(), port, signer, &device.cert, is_revoked).await;
        let connected = try_connect_device(addresses[node], &client(device), "device").await;
        assert_eq!(connected.is_ok(), is_accepted, "signed by {signer}");
    }
    let _responder = OpensslOcspProcess::start(dir.path(), port, "root", &good.cert, true).await;
    let event = until("the rejection event is in the log", HANG_TIMEOUT, || async {
        let events = cluster.nodes[0].api().events_after(0).await;
        let found = events.iter().rfind(|event| event["event"] == "certificate.rejected").cloned();
        found.ok_or_else(|| format!("{events:?}"))
    })
    .await;
    assert_eq!((&event["status"], &event["commonName"]), (&json!("revoked"), &json!("revoked")));
    try_connect_device(addresses[0], &client(&good), "good").await.expect("cached OCSP response was not used");
}
