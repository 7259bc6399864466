//! Mutual TLS between nodes. When a connection is refused, both sides log why.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use rollcall_proto::packet::QoS;
use rollcall_testkit::authority::{IssuedCertificate, TestCa};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::node::{NodeSpec, TestNode};
use rollcall_testkit::ports;
use rollcall_testkit::wait::until;
use tempfile::TempDir;

use crate::PROFILE;
use crate::backup::{combined_output, run_rollcall};
use crate::recovery::wait_for_warning;

fn tls_settings(authority: &str, dir: &TempDir, issued: &IssuedCertificate) -> [String; 4] {
    [
        format!("cluster.tls.ca={}", dir.path().join(format!("{authority}.pem")).display()),
        format!("cluster.tls.cert={}", issued.cert.display()),
        format!("cluster.tls.key={}", issued.key.display()),
        "cluster.tls.reload_interval=1s".to_owned(),
    ]
}

/// Starts three nodes, each with a certificate issued for its own name.
async fn start_with_tls(dir: &TempDir, authority: &TestCa) -> TestCluster {
    PROFILE
        .start_customized(3, &[], |spec| {
            let issued = authority.issue(&spec.name);
            spec.settings.extend(tls_settings("ca", dir, &issued));
        })
        .await
}

/// Starts a separate node with these extra settings, which lists the cluster's nodes as its peers.
fn start_extra_node(cluster: &TestCluster, name: &str, settings: &[String]) -> TestNode {
    let port = ports::reserve_consecutive(3);
    let rpc_address = |node: &TestNode| node.spec.setting("cluster.rpc_bind").expect("missing setting").to_owned();
    let own = format!("127.0.0.1:{}", port + 2);
    let peers: Vec<String> = cluster.nodes.iter().map(rpc_address).chain([own.clone()]).collect();
    let data_dir = cluster.scratch_path(name);
    let log = cluster.scratch_path(&format!("{name}.log"));
    let mut all = vec![
        format!("node.name={name}"),
        format!("node.data_dir={}", data_dir.display()),
        format!("listeners.tcp.bind=127.0.0.1:{port}"),
        format!("http.bind=127.0.0.1:{}", port + 1),
        format!("cluster.rpc_bind={own}"),
        format!("cluster.peers={}", peers.join(",")),
    ];
    all.extend_from_slice(settings);
    let mqtt_port = port;
    let http_port = port + 1;
    TestNode::start(NodeSpec {
        name: name.into(),
        mqtt_port,
        http_port,
        data_dir,
        log,
        settings: all,
        file: None,
        flags: Vec::new(),
        env: Vec::new(),
        program: None,
    })
}

pub(crate) async fn wait_for_log_line(node: &TestNode, part: &str) {
    until(&format!("{} says {part:?}", node.spec.name), HANG_TIMEOUT, || {
        let lines = node.log_lines(part);
        async move { if lines.is_empty() { Err("not yet".to_owned()) } else { Ok(()) } }
    })
    .await;
}

async fn assert_message_is_forwarded(cluster: &TestCluster, from: usize, to: usize) {
    let mut subscriber = RawClient::connect(cluster.nodes[to].mqtt(), &ClientOptions::v5("subscriber")).await;
    subscriber.subscribe("over/the/link", QoS::AtLeastOnce).await;
    let mut publisher = RawClient::connect(cluster.nodes[from].mqtt(), &ClientOptions::v5("publisher")).await;
    let large = vec![b'x'; 200 << 10];
    publisher.publish("over/the/link", &large, QoS::AtLeastOnce).await;
    assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.payload, large);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_nodes_with_certificates_of_cluster_ca_can_join() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let authority = TestCa::new(dir.path(), "ca");
    let stranger = TestCa::new(dir.path(), "stranger");
    let cluster = start_with_tls(&dir, &authority).await;
    assert_message_is_forwarded(&cluster, 0, 2).await;
    let read = |name: &str| std::fs::read(dir.path().join(name)).expect("failed to read certificate");
    std::fs::write(dir.path().join("both.pem"), [read("ca.pem"), read("stranger.pem")].concat()).unwrap();
    // This node trusts the cluster's CA, but presents a certificate from another CA.
    let mut impostor = tls_settings("both", &dir, &stranger.issue("impostor"));
    let node = start_extra_node(&cluster, "impostor", &impostor);
    wait_for_log_line(&node, "received fatal alert").await;
    wait_for_log_line(&cluster.nodes[0], "UnknownIssuer").await;
    drop(node);
    // This node does not trust the cluster's CA.
    impostor = tls_settings("stranger", &dir, &stranger.issue("distrustful"));
    let node = start_extra_node(&cluster, "distrustful", &impostor);
    wait_for_log_line(&node, "UnknownIssuer").await;
    wait_for_log_line(&cluster.nodes[0], "UnknownCA").await;
    drop(node);
    let rpc_address = cluster.nodes[0].spec.setting("cluster.rpc_bind");
    drop(std::net::TcpStream::connect(rpc_address.unwrap()).unwrap());
    wait_for_log_line(&cluster.nodes[0], "closed the connection before its handshake").await;
    let node = start_extra_node(&cluster, "plain", &[]);
    wait_for_log_line(&node, "this node speaks TLS: give the caller cluster.tls too").await;
    wait_for_log_line(&cluster.nodes[0], "it does not speak TLS, and this node does").await;
    drop(node);
    let mut other = tls_settings("ca", &dir, &authority.issue("other")).to_vec();
    other.push("cluster.name=other".to_owned());
    let node = start_extra_node(&cluster, "other", &other);
    wait_for_log_line(&node, "correct cluster.name").await;
    wait_for_log_line(&cluster.nodes[0], "rejected hello from incompatible node").await;
    assert!(node.api().check_ready().await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_that_is_no_authority_admits_no_node() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let device = TestCa::new_with(dir.path(), "ca", |params| params.is_ca = rcgen::IsCa::ExplicitNoCa);
    let settings = tls_settings("ca", &dir, &device.issue("member"));
    let cluster = PROFILE.start_with(1, &settings.each_ref().map(String::as_str)).await;
    let node = start_extra_node(&cluster, "impostor", &tls_settings("ca", &dir, &device.issue("impostor")));
    wait_for_log_line(&node, "is not an authority").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_mismatch_is_logged_on_both_nodes() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let authority = TestCa::new(dir.path(), "ca");
    let cluster = PROFILE.start(1).await;
    let node = start_extra_node(&cluster, "encrypted", &tls_settings("ca", &dir, &authority.issue("encrypted")));
    wait_for_log_line(&node, "TLS to 127.0.0.1").await;
    wait_for_log_line(&cluster.nodes[0], "it speaks TLS, and this node does not").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_certificates_are_renewed_without_downtime() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let authority = TestCa::new(dir.path(), "ca");
    let mut cluster = start_with_tls(&dir, &authority).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("staying")).await;
    for node in &cluster.nodes {
        let renewed = authority.issue(&format!("renewed-{}", node.spec.name));
        let path_with_extension = |leaf: &str| dir.path().join(format!("{}.{leaf}", node.spec.name));
        std::fs::rename(renewed.key, path_with_extension("key")).expect("failed to replace key");
        std::fs::rename(renewed.cert, path_with_extension("crt")).expect("failed to replace certificate");
    }
    for node in &cluster.nodes {
        wait_for_log_line(node, "reloaded TLS certificates").await;
    }
    client.ping().await;
    cluster.nodes[2].kill();
    cluster.nodes[2].spawn();
    cluster.wait_until_ready(2).await;
    assert_message_is_forwarded(&cluster, 2, 0).await;
    client.ping().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_of_another_authority_is_not_loaded_and_health_names_a_rejected_node() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let mut cluster = start_with_tls(&dir, &TestCa::new(dir.path(), "ca")).await;
    let foreign = TestCa::new(dir.path(), "stranger").issue("node-2");
    wait_for_log_line(&cluster.nodes[2], "is not signed by an authority in cluster.tls.ca").await;
    cluster.nodes[2].terminate();
    cluster.nodes[2].wait_for_exit(HANG_TIMEOUT).await;
    cluster.nodes[2].spawn();
    assert!(!cluster.nodes[2].wait_for_exit(HANG_TIMEOUT).await.success());
    wait_for_warning(&cluster.nodes[0], "node_stopped", true).await;

    cluster.nodes[2].spec.settings.extend(tls_settings("stranger", &dir, &foreign));
    cluster.nodes[2].spawn();
    for node in &cluster.nodes[..2] {
        wait_for_warning(node, "node_rejected", true).await;
        wait_for_warning(node, "node_stopped", false).await;
    }
}

/// Runs `rollcall certs` with the words of `line` in `dir`, and returns what it prints.
async fn certs_output(dir: &TempDir, line: &str) -> String {
    let folder = dir.path().display().to_string();
    let arguments: Vec<_> = ["certs", "--folder", &folder].into_iter().chain(line.split(' ')).collect();
    combined_output(&run_rollcall(&arguments, None).await)
}

fn read_text(dir: &TempDir, name: &str) -> String {
    std::fs::read_to_string(dir.path().join(name)).expect("failed to read file")
}

fn write_text(dir: &TempDir, name: &str, text: &str) {
    std::fs::write(dir.path().join(name), text).expect("failed to write file");
}

#[tokio::test]
async fn hosts_are_added_to_a_certificate_without_changing_its_key_chain_or_expiry() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    certs_output(&dir, "listener a --lasts 7d").await;
    let key = read_text(&dir, "listener.key");
    let authority = read_text(&dir, "ca.pem");
    write_text(&dir, "listener.pem", &[read_text(&dir, "listener.pem"), key.clone(), authority.clone()].concat());
    let permissions = Permissions::from_mode(0o640);
    std::fs::set_permissions(dir.path().join("listener.pem"), permissions).expect("failed to set permissions");
    let listed = certs_output(&dir, "list").await;
    let expiry = listed.split_whitespace().last().expect("nothing is listed");

    assert!(certs_output(&dir, "listener a b").await.contains("`--add` gives"));
    assert!(certs_output(&dir, "listener --add b A 10.0.0.4").await.contains("is now valid for a, b, 10.0.0.4"));
    assert_eq!(read_text(&dir, "listener.key"), key);
    let chain = read_text(&dir, "listener.pem");
    assert!(chain.ends_with(&(authority + &key)), "{chain}");
    let permissions = std::fs::metadata(dir.path().join("listener.pem")).expect("the file is missing").permissions();
    assert_eq!(permissions.mode() & 0o777, 0o640);
    assert!(certs_output(&dir, "list").await.contains(expiry));
    certs_output(&dir, "node a").await;
    assert!(certs_output(&dir, "node --add a b").await.contains("node-a.pem is now valid for a, b"));
    write_text(&dir, "node-a.key", &key);
    assert!(certs_output(&dir, "node --add a c").await.contains("it is not the key of"));
}

#[tokio::test]
async fn certificate_of_another_authority_keeps_its_issuer() {
    let [used, other] = [(); 2].map(|()| tempfile::tempdir().expect("failed to create temp dir"));
    certs_output(&used, "node a").await;
    certs_output(&other, "listener a").await;
    for name in ["listener.pem", "listener.key"] {
        write_text(&used, name, &read_text(&other, name));
    }

    assert!(certs_output(&used, "listener --add b").await.contains("was not issued by an authority in"));
    let renewed = certs_output(&used, "renew --all").await;
    assert!(renewed.contains("listener.pem was not issued") && renewed.contains("node-a.pem was renewed"), "{renewed}");
    write_text(&used, "ca.pem", &(read_text(&used, "ca.pem") + &read_text(&other, "ca.pem")));
    assert!(certs_output(&used, "listener --add b").await.contains("is from another authority in ca.pem"));
    assert_eq!(read_text(&used, "listener.pem"), read_text(&other, "listener.pem"));
}

#[tokio::test]
async fn renewal_continues_after_a_certificate_that_it_cannot_renew_and_then_fails() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    for line in ["node a", "node b"] {
        certs_output(&dir, line).await;
    }
    write_text(&dir, "node-a.key", &read_text(&dir, "node-b.key"));
    write_text(&dir, "empty.pem", "");
    let output = certs_output(&dir, "renew --all").await;
    assert!(output.contains("node-b.pem was renewed") && output.contains("could not be renewed: 2"), "{output}");
}

#[tokio::test]
async fn renewal_needs_the_key_of_a_listed_authority() {
    let [used, new] = [(); 2].map(|()| tempfile::tempdir().expect("failed to create temp dir"));
    let certs = async |dir: &TempDir, command: &str, argument: &str| {
        run_rollcall(&["certs", "--folder", &dir.path().display().to_string(), command, argument], None).await
    };
    let read = |dir: &TempDir, name: &str| std::fs::read(dir.path().join(name)).expect("failed to read file");
    for dir in [&used, &new] {
        assert!(certs(dir, "node", "a").await.status.success());
    }
    let both = [read(&new, "ca.pem"), read(&used, "ca.pem")].concat();
    let certificate = read(&used, "node-a.pem");

    std::fs::write(used.path().join("ca.pem"), read(&new, "ca.pem")).unwrap();
    for output in [certs(&used, "renew", "--all").await, certs(&used, "node", "b").await] {
        assert!(!output.status.success() && combined_output(&output).contains("ca.key does not belong to"));
    }
    assert_eq!(read(&used, "node-a.pem"), certificate);
    std::fs::write(used.path().join("ca.pem"), both).unwrap();
    assert!(certs(&used, "renew", "--all").await.status.success());
    std::fs::write(used.path().join("node-a.pem"), read(&new, "node-a.pem")).unwrap();
    assert!(combined_output(&certs(&used, "renew", "--all").await).contains("is from a newer authority"));
}
