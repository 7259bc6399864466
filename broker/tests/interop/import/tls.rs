//! Imported TLS listeners and bridges, with certificates from OpenSSL and with clients that use OpenSSL.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::process::Stdio;

use rollcall_testkit::access::may_publish;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::external::command;
use rollcall_testkit::import::{LegacyHost, assert_contains_all, can_connect, free_address, section_under};
use rollcall_testkit::tunnel;
use rollcall_testkit::wait::until;
use rustls::version::{TLS12, TLS13};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::mosquitto::start_mosquitto;
use super::pki::OpensslPki;

const IMPORT_COMMAND: &str = "rollcall import mosquitto mosquitto.conf --write out";

/// Imports one TLS listener, and returns the host, the listener's address and the import report. `PKI/` in the lines
/// stands for the directory of the certificates.
async fn import_tls_listener(pki: &OpensslPki, lines: &str) -> (LegacyHost, SocketAddr, String) {
    let machine = LegacyHost::new();
    let address = free_address();
    machine.write("acl", "pattern readwrite of/%u\n");
    machine.write(
        "mosquitto.conf",
        &format!("listener {} 127.0.0.1\n{}", address.port(), lines.replace("PKI/", &pki.path(""))),
    );
    let printed = machine.run(IMPORT_COMMAND).await;
    (machine, address, printed)
}

/// Returns whether `mosquitto_pub`, which trusts only the root CA, can publish.
async fn can_publish(pki: &OpensslPki, address: SocketAddr, more: &[&str]) -> bool {
    let port = address.port().to_string();
    let root = pki.path("root.crt");
    let arguments = ["-h", "localhost", "-p", &port, "--cafile", &root, "-t", "a", "-m", "1", "-q", "1"];
    command("mosquitto_pub", &[&arguments, more].concat())
        .output()
        .await
        .expect("failed to run process")
        .status
        .success()
}

#[tokio::test]
async fn v1_server_certificate_is_served() {
    let pki = OpensslPki::new().await;
    let lines = "allow_anonymous true\ncafile PKI/root.crt\ncertfile PKI/old-server.crt\nkeyfile PKI/old-server.key";
    let (machine, address, _) = import_tls_listener(&pki, lines).await;
    let _node = machine.start_in_place(&[]).await;
    assert!(can_publish(&pki, address, &[]).await);
}

#[tokio::test]
async fn chain_in_cafile_is_served_and_renewed() {
    let pki = OpensslPki::new().await;
    let link = |from: &str, to: &str| {
        let _ = fs::remove_file(pki.path(from));
        symlink(pki.path(to), pki.path(from)).expect("failed to create symlink");
    };
    for (from, to) in [("cert.pem", "server.crt"), ("privkey.pem", "server.key"), ("chain.pem", "issuer.crt")] {
        link(from, to);
    }
    let lines = "allow_anonymous true\ncertfile PKI/cert.pem\ncafile PKI/chain.pem\nkeyfile PKI/privkey.pem";
    let (machine, address, _) = import_tls_listener(&pki, lines).await;
    let _node = machine.start_in_place(&["listeners.tls.tls.reload_interval=1s"]).await;
    assert!(can_publish(&pki, address, &[]).await);

    pki.issue("next-issuer", "/CN=next issuer", "root", "basicConstraints=critical,CA:TRUE").await;
    pki.issue("renewed", "/CN=server", "next-issuer", "subjectAltName=DNS:localhost").await;
    for (from, to) in [("cert.pem", "renewed.crt"), ("privkey.pem", "renewed.key"), ("chain.pem", "next-issuer.crt")] {
        link(from, to);
    }
    let expected = [pki.read_certificate("renewed"), pki.read_certificate("next-issuer")];
    until("the new chain is served", HANG_TIMEOUT, || async {
        let stream =
            tunnel::connect_tls(address, pki.client_config(&TLS13, None)).await.map_err(|error| error.to_string())?;
        let is_renewed = stream.get_ref().1.peer_certificates() == Some(&expected);
        is_renewed.then_some(()).ok_or_else(|| "the old chain is served".to_owned())
    })
    .await;

    machine.run("rollcall import mosquitto mosquitto.conf --write copied --copy-tls-files").await;
    assert!(!machine.read("copied/rollcall.toml").contains(&pki.path("")));
}

const MUTUAL_TLS_CONFIG: &str =
    "certfile PKI/fullchain.crt\nkeyfile PKI/server.key\ncafile PKI/root.crt\nrequire_certificate true\n";

#[tokio::test]
async fn v1_device_certificates_are_accepted_but_still_verified() {
    let pki = OpensslPki::new().await;
    let (machine, address, printed) =
        import_tls_listener(&pki, &format!("{MUTUAL_TLS_CONFIG}allow_anonymous true\ncrlfile PKI/root.crl")).await;
    assert_contains_all(&printed, &["listeners.tls.tls.legacy_certificates = true"]);
    let accepts = async |version, identity| {
        can_connect(tunnel::tls(address, pki.client_config(version, identity)).await, &ClientOptions::v5("c")).await
    };

    let node = machine.start_in_place(&[]).await;
    assert!(can_publish(&pki, address, &["--cert", &pki.path("ann.crt"), "--key", &pki.path("ann.key")]).await);
    for version in [&TLS12, &TLS13] {
        for name in ["ann", "pump"] {
            assert!(accepts(version, Some((name, name))).await, "{name}");
        }
        for name in ["revoked", "expired", "forged"] {
            assert!(!accepts(version, Some((name, name))).await, "{name}");
        }
        assert!(!accepts(version, Some(("ann", "pump"))).await, "the key of another certificate");
        assert!(!accepts(version, None).await);
    }
    drop(node);

    let _node = machine.start_in_place(&["listeners.tls.tls.legacy_certificates=false"]).await;
    assert!(accepts(&TLS13, Some(("pump", "pump"))).await);
    assert!(!accepts(&TLS13, Some(("ann", "ann"))).await);
}

#[tokio::test]
async fn devices_with_p521_keys_and_sha512_signatures_connect() {
    let pki = OpensslPki::new().await;
    for line in [
        "req -newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes -keyout large.key -out large.csr -subj /CN=large",
        "x509 -req -sha512 -in large.csr -CA root.crt -CAkey root.key -out large.crt",
    ] {
        pki.run_openssl(line, &[]).await;
    }
    let (machine, address, _) = import_tls_listener(&pki, &format!("{MUTUAL_TLS_CONFIG}allow_anonymous true")).await;
    let _node = machine.start_in_place(&[]).await;
    let connect = b"\x10\x0d\0\x04MQTT\x04\x02\0\0\0\x01x\xe0\0";
    fs::write(pki.path("connect"), connect).unwrap();
    // In TLS 1.2, a key may sign with any hash.
    for (name, options) in [("large", "-tls1_3"), ("large", "-tls1_2"), ("ann", "-tls1_2 -client_sigalgs ECDSA+SHA512")]
    {
        let [cert, key] = ["crt", "key"].map(|extension| pki.path(&format!("{name}.{extension}")));
        let mut client =
            machine.command(&format!("openssl s_client -quiet -connect {address} -cert {cert} -key {key} {options}"));
        let output = client.stdin(fs::File::open(pki.path("connect")).unwrap()).output().await.unwrap();
        assert_eq!(output.stdout, b"\x20\x02\0\0", "{name} {options}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

#[tokio::test]
async fn tampered_v1_certificate_is_refused() {
    let pki = OpensslPki::new().await;
    let mut der = pki.read_certificate("ann").to_vec();
    let name = der.windows(5).position(|bytes| bytes == b"\x0c\x03ann").expect("common name not found");
    der[name + 2..name + 5].copy_from_slice(b"bob");
    fs::write(pki.path("changed.der"), der).expect("failed to write file");
    pki.run_openssl("x509 -inform der -in changed.der -out changed.crt", &[]).await;
    let (machine, address, _) =
        import_tls_listener(&pki, &format!("{MUTUAL_TLS_CONFIG}use_identity_as_username true")).await;
    let _node = machine.start_in_place(&[]).await;
    for (name, is_accepted) in [("ann", true), ("changed", false)] {
        let tunnel = tunnel::tls(address, pki.client_config(&TLS13, Some((name, "ann")))).await;
        assert_eq!(can_connect(tunnel, &ClientOptions::v5("c")).await, is_accepted, "{name}");
    }
}

#[tokio::test]
async fn certificate_name_is_substituted_in_acl_patterns() {
    let pki = OpensslPki::new().await;
    for (setting, name) in
        [("use_identity_as_username", "pump"), ("use_subject_as_username", r"CN=pump,O=Example\, Inc.,C=DE")]
    {
        let (machine, address, _) =
            import_tls_listener(&pki, &format!("{MUTUAL_TLS_CONFIG}acl_file acl\n{setting} true")).await;
        let _node = machine.start_in_place(&[]).await;
        let tunnel = tunnel::tls(address, pki.client_config(&TLS13, Some(("pump", "pump")))).await;
        let mut client = RawClient::connect(tunnel, &ClientOptions::v5("c").username("ann")).await;
        assert!(may_publish(&mut client, &format!("of/{name}")).await, "{setting}");
        assert!(!may_publish(&mut client, "of/ann").await, "{setting}");
    }
}

#[tokio::test]
async fn subject_format_matches_openssl() {
    let pki = OpensslPki::new().await;
    for subject in [
        "/C=DE/ST=Bayern/L=München/O=A, B \\+ C/OU=x;y/CN=<pump>/emailAddress=a@example.org",
        "/DC=org/DC=example/UID=7+CN=both/serialNumber=42",
        "/CN=#1 \"quoted\" back\\\\slash /title= t/GN=g/SN=s/street=a=b",
    ] {
        pki.issue("named", subject, "root", "").await;
        let printed = pki.run_openssl("x509 -in named.crt -noout -subject -nameopt RFC2253", &[]).await;
        let der = pki.read_certificate("named");
        let (_, parsed) = X509Certificate::from_der(&der).expect("failed to parse certificate");
        assert_eq!(format!("subject={}\n", rollcall_x509::distinguished_name(parsed.subject())), printed);
    }
}

/// Checks that a TLS handshake succeeds with any server name that is a DNS name or an IP address, and with no other.
///
/// rustls aborts the others before it asks for a certificate. If that half of this test fails, it no longer does:
/// remove the limitation from `docs/guides/migration.md` and from the import report.
#[tokio::test]
async fn every_server_name_that_rustls_parses_gets_the_certificate() {
    let pki = OpensslPki::new().await;
    let (machine, address, printed) =
        import_tls_listener(&pki, "certfile PKI/fullchain.crt\nkeyfile PKI/server.key").await;
    assert_contains_all(section_under(&printed, "DIFFERENT"), &["a valid server name or none"]);
    let _node = machine.start_in_place(&[]).await;
    let accepted = ["localhost", "10.0.0.4", "mqtt_broker", "broker.local.", "MQTT-Broker", "::1"];
    for name in accepted.into_iter().chain(["broker:8883", "[broker.local]"]) {
        let mut client =
            command("openssl", &["s_client", "-brief", "-connect", &address.to_string(), "-servername", name]);
        let output = client.stdin(Stdio::null()).output().await.expect("failed to run process");
        let is_established = String::from_utf8_lossy(&output.stderr).contains("CONNECTION ESTABLISHED");
        assert_eq!(is_established, accepted.contains(&name), "{name}");
    }
}

/// Waits until a retained message has come in over the bridge `far`, or the bridge has failed with `error`.
async fn wait_for_bridge_result(node: &TestCluster, error: Option<&str>) {
    until(&format!("the bridge ends with {error:?}"), HANG_TIMEOUT, || async {
        let api = node.nodes[0].api();
        let has_crossed = api.get("retained?filter=state").await?["items"][0].is_object();
        let status = api.get("sinks/far").await?.to_string();
        assert!(!has_crossed || error.is_none(), "a message has crossed");
        if error.map_or(has_crossed, |error| status.contains(error)) { Ok(()) } else { Err(status) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bridge_accepts_same_certificates_as_mosquitto() {
    let pki = OpensslPki::new().await;
    pki.issue("by-address", "/CN=127.0.0.1", "root", "").await;
    pki.issue("only-cn", "/CN=127.0.0.1", "root", "basicConstraints=CA:FALSE").await;
    pki.issue("other-name", "/CN=127.0.0.1", "root", "subjectAltName=DNS:solar.example.org").await;
    pki.issue_self_signed("alone", "/CN=127.0.0.1").await;
    let cases = [
        ("by-address", "root", "", None),
        ("only-cn", "root", "", None),
        ("alone", "alone", "", None),
        ("other-name", "root", "bridge_insecure true", None),
        ("other-name", "root", "", Some("not valid for name")),
        ("old-server", "root", "", Some("not valid for name")),
        ("expired", "root", "bridge_insecure true", Some("expired")),
        ("forged", "root", "bridge_insecure true", Some("BadSignature")),
    ];
    let try_case = async |(server, authority, more, error): (&str, &str, &str, Option<&str>)| {
        let machine = LegacyHost::new();
        let plain = free_address();
        let encrypted = free_address();
        let server = pki.path(server);
        let authority = pki.path(authority);
        let listeners = format!("listener {} 127.0.0.1\nlistener {} 127.0.0.1", plain.port(), encrypted.port());
        machine.write(
            "far.conf",
            &format!("user root\nallow_anonymous true\n{listeners}\ncertfile {server}.crt\nkeyfile {server}.key"),
        );
        let _far = start_mosquitto(&machine, "far.conf", &[plain, encrypted]).await;
        RawClient::connect(plain, &ClientOptions::v5("far")).await.retain("state", b"1").await;
        let bridge =
            format!("connection far\naddress {encrypted}\ntopic state in 1\nbridge_cafile {authority}.crt\n{more}");
        machine.write("mosquitto.conf", &format!("listener {} 127.0.0.1\n{bridge}", free_address().port()));
        machine.run(IMPORT_COMMAND).await;
        wait_for_bridge_result(&machine.start_in_place(&[]).await, error).await;
    };
    futures_util::future::join_all(cases.map(&try_case)).await;
}
