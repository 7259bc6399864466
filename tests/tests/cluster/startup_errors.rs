//! What a node refuses to start with: it says what is wrong and changes nothing.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output};

use rollcall_tests::binary::rollcall_binary;
use rollcall_tests::client::HANG_TIMEOUT;
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::node::{TestNode, NodeSpec};
use rollcall_tests::{external, ports};

use crate::PROFILE;

/// Runs it until it ends, which a refused start does by itself and not with success; answers with all it printed.
async fn failed_start_output(command: Command) -> String {
    let mut command = tokio::process::Command::from(command);
    command.kill_on_drop(true);
    let ended = tokio::time::timeout(external::PROGRAM_TIMEOUT, command.output()).await;
    let Output { status, stdout, stderr } = ended.expect("a refused start ends by itself").expect("rollcall starts");
    let said = format!("{}{}", String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
    assert!(!status.success(), "it started: {said}");
    assert!(!said.contains("panicked"), "a refusal is no panic: {said}");
    said
}

/// `rollcall serve` on free ports with these settings besides.
fn serve_command(folder: &Path, settings: &[&str]) -> Command {
    let port = ports::reserve_consecutive(3);
    let mut command = Command::new(rollcall_binary());
    command.arg("serve").arg("--set").arg(format!("node.data_dir={}", folder.display()));
    command.arg("--set").arg(format!("listeners.tcp.bind=127.0.0.1:{port}"));
    command.arg("--set").arg(format!("http.bind=127.0.0.1:{}", port + 1));
    command.arg("--set").arg(format!("cluster.rpc_bind=127.0.0.1:{}", port + 2));
    for setting in settings {
        command.arg("--set").arg(setting);
    }
    command
}

/// Every file under `folder` with what is in it, but the lock, which names the process that tried.
fn read_all_files(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in std::fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry")) {
        let path = entry.path();
        if path.is_dir() {
            all.extend(read_all_files(&path));
        } else if entry.file_name() != "lock" {
            all.insert(path.display().to_string(), std::fs::read(&path).expect("a file"));
        }
    }
    all
}

#[tokio::test]
async fn unknown_key_is_reported_with_nearest_valid_key() {
    let folder = tempfile::tempdir().expect("a folder");
    let said = failed_start_output(serve_command(folder.path(), &["limits.max_conections=100"])).await;
    assert!(said.contains("limits.max_conections"), "names the wrong key: {said}");
    assert!(said.contains("limits.max_connections"), "names the nearest right key: {said}");
    assert!(read_all_files(folder.path()).is_empty(), "nothing was written");
}

#[tokio::test]
async fn invalid_value_is_reported_with_its_key() {
    let folder = tempfile::tempdir().expect("a folder");
    for (setting, key) in [
        ("cluster.lease=soon", "cluster.lease"),
        ("listeners.tcp.max_qos=3", "listeners.tcp.max_qos"),
        ("listeners.tcp.bind=localhost", "listeners.tcp.bind"),
        ("access.anonymous=perhaps", "access.anonymous"),
        ("limits.max_connections=-1", "limits.max_connections"),
    ] {
        let said = failed_start_output(serve_command(folder.path(), &[setting])).await;
        assert!(said.contains(key), "{setting} is refused by name: {said}");
    }
}

#[tokio::test]
async fn unknown_key_in_file_or_environment_is_reported() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("rollcall.toml");
    std::fs::write(&file, "[cluster]\nnode_timeuot = \"10s\"\n").expect("the file is written");
    let mut command = serve_command(&folder.path().join("data"), &[]);
    command.arg("--config").arg(&file);
    let said = failed_start_output(command).await;
    assert!(said.contains("cluster.node_timeuot"), "{said}");
    assert!(said.contains("rollcall.toml"), "says where it stands: {said}");

    let mut command = serve_command(&folder.path().join("data"), &[]);
    command.env("ROLLCALL__HTTP__BNID", "127.0.0.1:1");
    let said = failed_start_output(command).await;
    assert!(said.contains("ROLLCALL__HTTP__BNID") || said.contains("http.bnid"), "{said}");
}

#[tokio::test]
async fn unusable_keys_and_urls_are_reported_with_expected_form() {
    let folder = tempfile::tempdir().expect("a folder");
    let private = folder.path().join("signer.key");
    let short = folder.path().join("short");
    let key = rcgen::KeyPair::generate().expect("a key");
    std::fs::write(&private, key.serialize_pem()).expect("a file");
    std::fs::write(&short, "hush\n").expect("a file");
    for (setting, told) in [
        (format!("access.jwt.public_key={}", private.display()), "holds a private key"),
        (format!("node.secrets_key_file={}", short.display()), "at least 32 characters"),
        ("node.secrets_key_file=/no/such/file".to_owned(), "/no/such/file"),
        ("access.http.url=example.org/who".to_owned(), "access.http.url"),
    ] {
        let said = failed_start_output(serve_command(&folder.path().join("data"), &[&setting])).await;
        assert!(said.contains(told), "{setting}: {said}");
    }
}

#[tokio::test]
async fn port_in_use_is_reported() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = taken.local_addr().expect("its address").to_string();
    for key in ["listeners.tcp.bind", "http.bind", "cluster.rpc_bind"] {
        let folder = tempfile::tempdir().expect("a folder");
        let said = failed_start_output(serve_command(folder.path(), &[&format!("{key}={address}")])).await;
        assert!(said.contains(&address), "{key} in use is named: {said}");
    }
}

/// A data directory that a node has used and left cleanly, and what that node was started with.
async fn create_used_data_dir() -> (TestCluster, NodeSpec) {
    let mut cluster = PROFILE.start(1).await;
    cluster.nodes[0].terminate();
    cluster.nodes[0].wait_for_exit(HANG_TIMEOUT).await;
    let spec = cluster.nodes[0].spec.clone();
    (cluster, spec)
}

async fn assert_refused_untouched(spec: &NodeSpec, settings: &[&str], told: &str) {
    let before = read_all_files(&spec.data_dir);
    let mut command = spec.command();
    for setting in settings {
        command.arg("--set").arg(setting);
    }
    let said = failed_start_output(command).await;
    assert!(said.contains(told), "it says {told:?}: {said}");
    assert!(said.contains(&spec.data_dir.display().to_string()), "it names the directory: {said}");
    assert_eq!(before, read_all_files(&spec.data_dir), "nothing was changed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_of_another_cluster_or_node_is_refused_untouched() {
    let (cluster, spec) = create_used_data_dir().await;
    assert_refused_untouched(&spec, &["cluster.name=elsewhere"], "elsewhere").await;
    assert_refused_untouched(&spec, &["node.name=somebody-else"], "somebody-else").await;
    // The right node still starts on it.
    let mut node = TestNode::start(spec);
    let api = node.api();
    rollcall_tests::patience::until("the node is ready", HANG_TIMEOUT, || async { api.check_ready().await }).await;
    node.kill();
    drop(cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_of_newer_format_is_refused_untouched() {
    let (cluster, spec) = create_used_data_dir().await;
    let meta = spec.data_dir.join("meta");
    std::fs::write(&meta, "rollcall data format 2\nwhatever that will be\n").expect("the meta file is written");
    assert_refused_untouched(&spec, &[], "format 2").await;
    drop(cluster);
}

#[tokio::test]
async fn directory_with_foreign_files_is_refused_untouched() {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join("thesis.tex"), "years of work").expect("a file");
    let before = read_all_files(folder.path());
    let said = failed_start_output(serve_command(folder.path(), &[])).await;
    assert!(said.contains("thesis.tex"), "{said}");
    assert_eq!(before, read_all_files(folder.path()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_in_use_is_refused() {
    let cluster = PROFILE.start(1).await;
    let folder = cluster.nodes[0].spec.data_dir.clone();
    let said = failed_start_output(serve_command(&folder, &[])).await;
    assert!(said.contains(&folder.display().to_string()), "{said}");
    assert!(said.contains(&cluster.nodes[0].pid().to_string()), "it names the process: {said}");
}
