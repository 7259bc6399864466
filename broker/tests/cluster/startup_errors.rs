//! A node that refuses to start explains why and changes nothing on disk.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output};

use rollcall_testkit::authority::TestCa;
use rollcall_testkit::binary::rollcall_binary;
use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::node::{NodeSpec, TestNode};
use rollcall_testkit::{external, ports};

use crate::PROFILE;

/// Runs a node that must exit with an error and without a panic, and returns its output.
async fn failed_start_output(command: Command) -> String {
    let mut command = tokio::process::Command::from(command);
    command.kill_on_drop(true);
    let ended = tokio::time::timeout(external::PROGRAM_TIMEOUT, command.output()).await;
    let Output { status, stdout, stderr } = ended.expect("node did not exit").expect("failed to run rollcall");
    let output = format!("{}{}", String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
    assert!(!status.success(), "the node started: {output}");
    assert!(!output.contains("panicked"), "the node panicked: {output}");
    output
}

/// Builds a `rollcall serve` command with free ports and these extra settings.
fn serve_command(dir: &Path, settings: &[&str]) -> Command {
    let port = ports::reserve_consecutive(3);
    let mut command = Command::new(rollcall_binary());
    command.arg("serve").arg("--set").arg(format!("node.data_dir={}", dir.display()));
    command.arg("--set").arg(format!("listeners.tcp.bind=127.0.0.1:{port}"));
    command.arg("--set").arg(format!("http.bind=127.0.0.1:{}", port + 1));
    command.arg("--set").arg(format!("cluster.rpc_bind=127.0.0.1:{}", port + 2));
    for setting in settings {
        command.arg("--set").arg(setting);
    }
    command
}

/// Reads every file below `dir` except the lock file, which names the last process that tried to start.
fn read_all_files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in std::fs::read_dir(dir)
        .expect("failed to list directory")
        .map(|entry| entry.expect("failed to read directory entry"))
    {
        let path = entry.path();
        if path.is_dir() {
            all.extend(read_all_files(&path));
        } else if entry.file_name() != "lock" {
            all.insert(path.display().to_string(), std::fs::read(&path).expect("failed to read file"));
        }
    }
    all
}

#[tokio::test]
async fn unknown_key_is_reported_with_nearest_valid_key() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let output = failed_start_output(serve_command(dir.path(), &["limits.max_conections=100"])).await;
    assert!(output.contains("limits.max_conections"), "names the wrong key: {output}");
    assert!(output.contains("limits.max_connections"), "names the nearest valid key: {output}");
    assert!(read_all_files(dir.path()).is_empty(), "nothing was written");
}

#[tokio::test]
async fn invalid_value_is_reported_with_its_key() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    for (setting, key) in [
        ("cluster.lease=soon", "cluster.lease"),
        ("listeners.tcp.max_qos=3", "listeners.tcp.max_qos"),
        ("listeners.tcp.bind=localhost", "listeners.tcp.bind"),
        ("access.anonymous=perhaps", "access.anonymous"),
        ("limits.max_connections=-1", "limits.max_connections"),
    ] {
        let output = failed_start_output(serve_command(dir.path(), &[setting])).await;
        assert!(output.contains(key), "{setting} is refused by name: {output}");
    }
}

#[tokio::test]
async fn unknown_key_in_file_or_environment_is_reported() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let file = dir.path().join("rollcall.toml");
    std::fs::write(&file, "[cluster]\nnode_timeuot = \"10s\"\n").expect("failed to write file");
    let mut command = serve_command(&dir.path().join("data"), &[]);
    command.arg("--config").arg(&file);
    let output = failed_start_output(command).await;
    assert!(output.contains("cluster.node_timeuot"), "{output}");
    assert!(output.contains("rollcall.toml"), "names the file: {output}");

    let mut command = serve_command(&dir.path().join("data"), &[]);
    command.env("ROLLCALL__HTTP__BNID", "127.0.0.1:1");
    let output = failed_start_output(command).await;
    assert!(output.contains("ROLLCALL__HTTP__BNID") || output.contains("http.bnid"), "{output}");
}

#[tokio::test]
async fn unusable_keys_and_urls_are_reported_with_expected_form() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let private = dir.path().join("signer.key");
    let short = dir.path().join("short");
    let key = rcgen::KeyPair::generate().expect("failed to generate key");
    std::fs::write(&private, key.serialize_pem()).expect("failed to write file");
    std::fs::write(&short, "hush\n").expect("failed to write file");
    for (setting, expected_error) in [
        (format!("access.jwt.public_key={}", private.display()), "holds a private key"),
        (format!("node.secrets_key_file={}", short.display()), "at least 32 characters"),
        ("node.secrets_key_file=/no/such/file".to_owned(), "/no/such/file"),
        (format!("access.ocsp_ca={}", short.display()), "access.ocsp_ca"),
        ("access.http.url=example.org/who".to_owned(), "access.http.url"),
    ] {
        let output = failed_start_output(serve_command(&dir.path().join("data"), &[&setting])).await;
        assert!(output.contains(expected_error), "{setting}: {output}");
    }
}

#[tokio::test]
async fn port_in_use_is_reported() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("failed to bind");
    let address = taken.local_addr().expect("failed to get local address").to_string();
    for key in ["listeners.tcp.bind", "http.bind", "cluster.rpc_bind"] {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        let output = failed_start_output(serve_command(dir.path(), &[&format!("{key}={address}")])).await;
        assert!(output.contains(&address), "{key} in use is named: {output}");
    }
}

/// Runs a node and stops it cleanly. Returns the cluster, which owns the data directory, and the node's spec.
async fn create_used_data_dir() -> (TestCluster, NodeSpec) {
    let mut cluster = PROFILE.start(1).await;
    cluster.nodes[0].terminate();
    cluster.nodes[0].wait_for_exit(HANG_TIMEOUT).await;
    let spec = cluster.nodes[0].spec.clone();
    (cluster, spec)
}

/// Asserts that the node refuses to start with these extra settings, and leaves its data directory unchanged.
async fn assert_refused_untouched(spec: &NodeSpec, settings: &[&str], expected_error: &str) {
    let before = read_all_files(&spec.data_dir);
    let mut command = spec.command();
    for setting in settings {
        command.arg("--set").arg(setting);
    }
    let output = failed_start_output(command).await;
    assert!(output.contains(expected_error), "expected {expected_error:?} in: {output}");
    assert!(output.contains(&spec.data_dir.display().to_string()), "names the directory: {output}");
    assert_eq!(before, read_all_files(&spec.data_dir), "nothing was changed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_of_another_cluster_or_node_is_refused_untouched() {
    let (cluster, spec) = create_used_data_dir().await;
    assert_refused_untouched(&spec, &["cluster.name=elsewhere"], "elsewhere").await;
    assert_refused_untouched(&spec, &["node.name=somebody-else"], "somebody-else").await;
    // The original node can still start on it.
    let mut node = TestNode::start(spec);
    let api = node.api();
    rollcall_testkit::wait::until("the node is ready", HANG_TIMEOUT, || async { api.check_ready().await }).await;
    node.kill();
    drop(cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_of_newer_format_is_refused_untouched() {
    let (cluster, spec) = create_used_data_dir().await;
    let meta = spec.data_dir.join("meta");
    std::fs::write(&meta, "rollcall data format 3\nwhatever that will be\n").expect("failed to write meta file");
    assert_refused_untouched(&spec, &[], "format 3").await;
    drop(cluster);
}

#[tokio::test]
async fn directory_with_foreign_files_is_refused_untouched() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    std::fs::write(dir.path().join("thesis.tex"), "years of work").expect("failed to write file");
    let before = read_all_files(dir.path());
    let output = failed_start_output(serve_command(dir.path(), &[])).await;
    assert!(output.contains("thesis.tex"), "{output}");
    assert_eq!(before, read_all_files(dir.path()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_in_use_is_refused() {
    let cluster = PROFILE.start(1).await;
    let dir = cluster.nodes[0].spec.data_dir.clone();
    let output = failed_start_output(serve_command(&dir, &[])).await;
    assert!(output.contains(&dir.display().to_string()), "{output}");
    assert!(output.contains(&cluster.nodes[0].pid().to_string()), "names the process: {output}");
}

#[tokio::test]
async fn openssl_configuration_without_algorithms_is_named() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let authority = TestCa::new(dir.path(), "ca");
    let server = authority.issue("localhost");
    let mut command =
        serve_command(&dir.path().join("data"), &["listeners.tcp.type=tls", "listeners.tcp.tls.client_auth=required"]);
    for (key, path) in
        [("cert", &server.cert), ("key", &server.key), ("client_ca", &authority.ca_certificate_path("ca"))]
    {
        command.arg("--set").arg(format!("listeners.tcp.tls.{key}={}", path.display()));
    }
    let file = dir.path().join("openssl.cnf");
    let only_null_provider = "openssl_conf=init\n[init]\nproviders=list\n[list]\nnull=null\n[null]\nactivate=1\n";
    std::fs::write(&file, only_null_provider).expect("failed to write openssl.cnf");
    command.env("OPENSSL_CONF", file);
    let output = failed_start_output(command).await;
    assert!(output.contains("correct the providers in openssl.cnf"), "{output}");
}
