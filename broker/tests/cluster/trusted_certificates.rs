//! What a trusted certificate says about itself counts. `interop` compares the rules with OpenSSL's.

use std::fs;

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose, date_time_ymd};
use rollcall_testkit::access::put;
use rollcall_testkit::authority::TestCa;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT};
use rollcall_testkit::import::{LegacyHost, can_connect, free_address};
use rollcall_testkit::receiver::WebhookReceiver;
use rollcall_testkit::tunnel;
use rollcall_testkit::wait::until;
use rustls::version::TLS13;
use serde_json::json;

use crate::PROFILE;
use crate::transports::start_with_listener;

type CertificateChange = fn(&mut CertificateParams);

/// Changes that keep a certificate from being an authority for TLS, each with a part of the error message.
const UNFIT_AUTHORITIES: [(CertificateChange, &str); 4] = [
    (|params| params.is_ca = IsCa::ExplicitNoCa, "is not an authority"),
    (|params| params.not_after = date_time_ymd(2020, 1, 1), "has expired"),
    (|params| params.key_usages = vec![KeyUsagePurpose::CrlSign], "does not allow keyCertSign"),
    (|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning], "extendedKeyUsage"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfit_certificate_in_client_ca_signs_nobody_in_and_the_cause_is_recorded() {
    let host = LegacyHost::new();
    let dir = host.path("");
    let good = TestCa::new(&dir, "good");
    let unfit: Vec<_> = (0..)
        .zip(UNFIT_AUTHORITIES)
        .map(|(n, (change, _))| TestCa::new_with(&dir, &format!("ca{n}"), change))
        .collect();
    host.write("all.pem", &["good", "ca0", "ca1", "ca2", "ca3"].map(|name| host.read(&format!("{name}.pem"))).concat());
    let server = good.issue("server");
    let (cluster, address) = start_with_listener(&[
        "listeners.other.type=tls",
        "listeners.other.tls.client_auth=required",
        &format!("listeners.other.tls.cert={}", server.cert.display()),
        &format!("listeners.other.tls.key={}", server.key.display()),
        &format!("listeners.other.tls.client_ca={}", host.path("all.pem").display()),
    ])
    .await;
    let is_accepted = async |issuer: &TestCa, name: &str| {
        let config = good.client_config(&TLS13, Some(&issuer.issue(name)));
        can_connect(tunnel::tls(address, config).await, &ClientOptions::v5(name)).await
    };
    assert!(is_accepted(&good, "pump").await);
    for (number, (issuer, (_, cause))) in unfit.iter().zip(UNFIT_AUTHORITIES).enumerate() {
        let name = format!("admin-{number}");
        assert!(!is_accepted(issuer, &name).await, "{cause}");
        let api = cluster.nodes[0].api();
        let path = format!("presence/{name}");
        let record = until("the refusal is recorded", HANG_TIMEOUT, || api.get(&path)).await;
        assert!(record["last_refusal"]["detail"].to_string().contains(cause), "{record}");
        let refusals = cluster.nodes[0].log_lines("refused client certificate");
        assert_eq!(refusals.iter().filter(|line| line.contains(cause)).count(), 1, "{cause}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfit_certificate_in_the_ca_of_a_sink_vouches_for_no_server() {
    let host = LegacyHost::new();
    let cluster = PROFILE.start(1).await;
    let receiver = WebhookReceiver::start().await;
    let plain = receiver.url.split('/').nth(2).unwrap().parse().unwrap();
    let (change, cause) = UNFIT_AUTHORITIES[0];
    let issuer = TestCa::new_with(&host.path(""), "ca", change);
    let ca = host.read("ca.pem");
    let server = tunnel::terminate_tls(plain, &issuer.issue("server")).await;
    let sinks = [
        ("webhook", json!({ "type": "webhook", "url": format!("https://{server}/"), "ca": ca })),
        ("bridge", json!({ "type": "bridge", "url": format!("mqtts://{server}"), "ca": ca, "topics": ["a out 1"] })),
    ];
    for (name, sink) in sinks {
        assert_eq!(put(&cluster, &format!("sinks/{name}"), sink).await, 201, "{name}");
        assert!(can_connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("causes-an-event")).await);
        until("the sink reports the cause", HANG_TIMEOUT, || async {
            let status = cluster.nodes[0].api().get(&format!("sinks/{name}")).await?.to_string();
            if status.contains(cause) { Ok(()) } else { Err(status) }
        })
        .await;
    }
    assert!(receiver.calls().is_empty() && receiver.validation_requests().is_empty());
}

#[tokio::test]
async fn revocation_list_of_no_trusted_authority_is_an_error() {
    let host = LegacyHost::new();
    let server = TestCa::new(&host.path(""), "ca").issue("server");
    fs::write(host.path("other.crl"), TestCa::new(&host.path(""), "other").revocation_list_pem(&[&server])).unwrap();
    let binds = ["listeners.a.bind", "http.bind", "cluster.rpc_bind"].map(|key| format!("{key}={}", free_address()));
    let tls = ["client_auth=required", "cert=server.crt", "key=server.key", "client_ca=ca.pem", "crl=other.crl"];
    let settings = [&binds[..], &tls.map(|setting| format!("listeners.a.tls.{setting}"))].concat().join(" --set ");
    let error = host.run_expecting_error(&format!("rollcall serve --set listeners.a.type=tls --set {settings}")).await;
    assert!(error.contains("CN=other applies to no trusted authority"), "{error}");
}
