//! A backup is a consistent snapshot of the whole cluster, from which a new cluster can be restored.

mod shares;

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use reqwest::Method;
use rollcall_proto::packet::{Connect, QoS};
use rollcall_testkit::access::put;
use rollcall_testkit::binary::rollcall_binary;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::{assert_alternating, assert_gap_free};
use rollcall_testkit::external::command;
use rollcall_testkit::node::NodeSpec;
use rollcall_testkit::profile::EIGHT_SHARDS;
use rollcall_testkit::receiver::WebhookReceiver;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::task::JoinSet;

use crate::PROFILE;

const SESSION_COUNT: usize = 12;
const PUBLISHER_COUNT: usize = 4;
const MESSAGES_BEFORE_BACKUP: usize = PROFILE.size(100, 800);
/// The size of each payload: large enough for some messages to be spilled to disk.
const PAYLOAD_BYTES: usize = PROFILE.size(24 << 10, 4 << 10);

fn offline_session_options(index: usize) -> ClientOptions {
    ClientOptions::v5(format!("away-{index}")).persistent()
}

/// Returns a publisher's options. Every second one has a persistent session and uses QoS 2, so its messages are handed
/// off from its own inbox.
fn publisher_options(index: usize) -> ClientOptions {
    let options = ClientOptions::v5(format!("publisher-{index}"));
    if index.is_multiple_of(2) { options } else { options.persistent() }
}

fn publisher_qos(index: usize) -> QoS {
    if index.is_multiple_of(2) { QoS::AtLeastOnce } else { QoS::ExactlyOnce }
}

/// Publishers that run until they are stopped, and a record of what was acknowledged to them.
#[derive(Default)]
struct PublishLoad {
    /// The target session and payload prefix of each acknowledged message.
    acknowledged: Arc<Mutex<Vec<(usize, String)>>>,
    /// The last acknowledged value of the retained topic `count`.
    last_retained_count: Arc<Mutex<usize>>,
    stop: Arc<AtomicBool>,
    tasks: JoinSet<RawClient>,
}

impl PublishLoad {
    async fn start(cluster: &TestCluster) -> Self {
        let mut load = PublishLoad::default();
        for index in 0..PUBLISHER_COUNT {
            let mut client = RawClient::connect(cluster.nodes[index % 3].mqtt(), &publisher_options(index)).await;
            let acknowledged = load.acknowledged.clone();
            let stop = load.stop.clone();
            load.tasks.spawn(async move {
                let mut number = 0;
                while !stop.load(Ordering::Relaxed) {
                    let session = number % SESSION_COUNT;
                    let name = format!("{index}:{number:06}");
                    let payload = format!("{name:<PAYLOAD_BYTES$}");
                    client.publish(&format!("to/{session}"), payload.as_bytes(), publisher_qos(index)).await;
                    acknowledged.lock().expect("mutex poisoned").push((session, name));
                    number += 1;
                }
                client
            });
        }
        let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("counter")).await;
        let counted = load.last_retained_count.clone();
        let stop = load.stop.clone();
        load.tasks.spawn(async move {
            let mut number = 0;
            while !stop.load(Ordering::Relaxed) {
                number += 1;
                client.retain("count", number.to_string().as_bytes()).await;
                *counted.lock().expect("mutex poisoned") = number;
            }
            client
        });
        load
    }

    fn acknowledged(&self) -> Vec<(usize, String)> {
        self.acknowledged.lock().expect("mutex poisoned").clone()
    }

    /// Stops the publishers and returns their connections, which are still open.
    async fn finish(self) -> Vec<RawClient> {
        self.stop.store(true, Ordering::Relaxed);
        self.tasks.join_all().await
    }
}

/// Runs `rollcall` with these arguments, and with the settings of `node` if there is one.
pub async fn run_rollcall(arguments: &[&str], node: Option<&NodeSpec>) -> Output {
    let mut command = command(&rollcall_binary().display().to_string(), arguments);
    for setting in node.into_iter().flat_map(|node| &node.settings) {
        command.args(["--set", setting]);
    }
    command.output().await.expect("failed to run process")
}

pub fn combined_output(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

pub async fn back_up(cluster: &TestCluster, node: usize, file: &Path) -> Output {
    run_rollcall(&["backup", "--url", cluster.nodes[node].api().base(), "--out", &file.display().to_string()], None)
        .await
}

pub async fn restore(node: &NodeSpec, file: &Path) -> Output {
    run_rollcall(&["restore", &file.display().to_string()], Some(node)).await
}

async fn check(file: &Path) -> Output {
    run_rollcall(&["restore", "--check", &file.display().to_string()], None).await
}

pub fn wipe_disks(cluster: &mut TestCluster) {
    cluster.kill_all();
    for node in &cluster.nodes {
        std::fs::remove_dir_all(&node.spec.data_dir).expect("failed to remove data dir");
    }
}

fn connect_packet_with_will() -> Connect {
    let mut connect = ClientOptions::v5("mortal").will("wills/mortal", b"gone").to_packet();
    connect.will.as_mut().expect("missing will").qos = QoS::AtLeastOnce;
    connect
}

/// Creates the offline sessions, retained messages and limits that a restore must bring back.
async fn create_initial_state(cluster: &TestCluster) {
    for index in 0..SESSION_COUNT {
        let mut client = RawClient::connect(cluster.nodes[index % 3].mqtt(), &offline_session_options(index)).await;
        client.subscribe(&format!("to/{index}"), QoS::ExactlyOnce).await;
        client.disconnect().await;
    }
    let mut subscriber = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("heir").persistent()).await;
    subscriber.subscribe("wills/#", QoS::AtLeastOnce).await;
    for index in 0..SESSION_COUNT {
        subscriber.retain(&format!("kept/{index}"), index.to_string().as_bytes()).await;
    }
    subscriber.disconnect().await;
    let limits = json!({"max_connections": 77, "max_connections_per_node": 66});
    let response = cluster.nodes[0].api().request(Method::PUT, "/api/v1/limits", Some(&limits)).await;
    assert!(response.expect("HTTP request failed").status().is_success());
}

/// Returns the payloads of the first `count` retained messages that match `filter`.
async fn retained_payloads(cluster: &TestCluster, filter: &str, count: usize) -> Vec<String> {
    let mut client = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("reader")).await;
    client.subscribe(filter, QoS::AtLeastOnce).await;
    let mut found = Vec::new();
    for _ in 0..count {
        let message = client.next_message(HANG_TIMEOUT).await;
        found.push(String::from_utf8(message.payload.to_vec()).expect("invalid UTF-8"));
    }
    found
}

/// Asserts that every acknowledged message is delivered once and in its publisher's order, followed by a new message.
async fn assert_delivered(cluster: &TestCluster, acknowledged: &[(usize, String)]) {
    // This publisher resumes a restored persistent session, whose numbering must continue.
    let mut publisher = RawClient::connect(cluster.nodes[1].mqtt(), &publisher_options(1)).await;
    for index in 0..SESSION_COUNT {
        publisher.publish(&format!("to/{index}"), b"last", QoS::ExactlyOnce).await;
        let (mut client, ack) =
            RawClient::try_connect(cluster.nodes[index % 3].mqtt(), &offline_session_options(index))
                .await
                .expect("no CONNACK received");
        assert!(ack.session_present, "away-{index}");
        let received = client.messages_before(b"last").await;
        let received: Vec<String> =
            received.iter().map(|message| String::from_utf8_lossy(&message.payload).trim_end().to_owned()).collect();
        for number in 0..PUBLISHER_COUNT {
            let from: Vec<&String> = received.iter().filter(|name| name.starts_with(&format!("{number}:"))).collect();
            assert!(from.is_sorted_by(|one, next| one < next), "from {number} to {index}: {from:?}");
        }
        let received: BTreeSet<String> = received.into_iter().collect();
        let missing: Vec<_> =
            acknowledged.iter().filter(|(to, name)| *to == index && !received.contains(name)).collect();
        assert!(missing.is_empty(), "{} messages to away-{index} are lost: {missing:?}", missing.len());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_under_load_restores_everything_acknowledged_before_it_into_other_shards() {
    let mut cluster =
        PROFILE.start_with(3, &[EIGHT_SHARDS, "inbox.max_memory=1MiB", "inbox.max_messages=100000"]).await;
    create_initial_state(&cluster).await;
    let client_with_will = RawClient::connect(cluster.nodes[1].mqtt(), connect_packet_with_will()).await;
    let load = PublishLoad::start(&cluster).await;
    until("enough messages are acknowledged", 4 * HANG_TIMEOUT, || async {
        let count = load.acknowledged().len();
        if count >= MESSAGES_BEFORE_BACKUP { Ok(()) } else { Err(format!("{count} messages")) }
    })
    .await;
    for node in &cluster.nodes {
        until("the node has spilled messages", HANG_TIMEOUT, || async {
            if node.api().metric("rollcall_inbox_spilled_total").await > 0.0 {
                Ok(())
            } else {
                Err("not yet".to_owned())
            }
        })
        .await;
    }
    let events_before = cluster.nodes[0].api().events_after(0).await;
    let acknowledged = load.acknowledged();
    let counted = *load.last_retained_count.lock().expect("mutex poisoned");

    let file = cluster.scratch_path("backup");
    let output = back_up(&cluster, 1, &file).await;
    assert!(output.status.success(), "{}", combined_output(&output));
    assert!(load.acknowledged().len() > acknowledged.len(), "publishing continued during the backup");
    let connections = load.finish().await;
    wipe_disks(&mut cluster);
    drop((connections, client_with_will));
    let output =
        run_rollcall(&["restore", "--shards=3", &file.display().to_string()], Some(&cluster.nodes[0].spec)).await;
    assert!(
        output.status.success() && combined_output(&output).contains("it is the whole cluster"),
        "{}",
        combined_output(&output)
    );
    cluster.nodes[0].spawn();
    cluster.wait_until_ready(0).await;
    for node in [1, 2] {
        cluster.nodes[node].spawn();
    }
    cluster.wait_until_all_ready().await;

    let status = cluster.nodes[2].api().get("cluster?hash=false").await.expect("failed to get the status");
    assert_eq!(status["groups"].as_array().map(Vec::len), Some(4), "the roster and three shards");
    assert!(combined_output(&output).contains("\nShards: 3\n"));
    let limits = cluster.nodes[2].api().get("limits").await.expect("failed to get limits");
    assert_eq!(limits, json!({"max_connections": 77, "max_connections_per_node": 66}));
    let mut kept = retained_payloads(&cluster, "kept/#", SESSION_COUNT).await;
    kept.sort_by_key(|number| number.parse::<usize>().expect("expected a number"));
    assert_eq!(kept, (0..SESSION_COUNT).map(|number| number.to_string()).collect::<Vec<_>>());
    let count: usize = retained_payloads(&cluster, "count", 1).await[0].parse().expect("expected a number");
    assert!(count >= counted, "{count} is older than {counted}, which was acknowledged");
    assert_delivered(&cluster, &acknowledged).await;
    let mut subscriber = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("heir").persistent()).await;
    assert_eq!(
        subscriber.next_message(HANG_TIMEOUT).await.payload,
        "gone",
        "the will of a client whose connection was lost"
    );
    let events: Vec<Value> = cluster.agreed_events().await;
    assert_eq!(events[..events_before.len()], events_before[..], "earlier events are unchanged");
    assert_gap_free(&events);
    assert_alternating(&events);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_restore_is_refused_and_leaves_directory_empty() {
    // With one replica, no node holds all groups.
    let mut cluster = PROFILE.start_with(3, &["cluster.replicas=1"]).await;
    create_initial_state(&cluster).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &publisher_options(1)).await;
    for index in 0..SESSION_COUNT {
        publisher.publish(&format!("to/{index}"), b"waits", QoS::AtLeastOnce).await;
    }
    let file = cluster.scratch_path("backup");
    let bad = cluster.scratch_path("bad");
    let output = back_up(&cluster, 0, &cluster.scratch_path("no/such/folder")).await;
    assert!(
        !output.status.success() && combined_output(&output).contains("in a directory that is there"),
        "{}",
        combined_output(&output)
    );
    let output = back_up(&cluster, 0, &file).await;
    assert!(output.status.success(), "{}", combined_output(&output));
    assert!(combined_output(&check(&file).await).starts_with("The backup is complete"));
    let good = std::fs::read(&file).expect("failed to read backup");

    let spec = cluster.nodes[0].spec.clone();
    let output = restore(&spec, &file).await;
    assert!(combined_output(&output).contains("in use by another process"), "{}", combined_output(&output));
    cluster.kill_all();
    let output = restore(&spec, &file).await;
    assert!(combined_output(&output).contains("holds a node's data already; empty it"), "{}", combined_output(&output));
    std::fs::remove_dir_all(&spec.data_dir).expect("failed to remove data dir");

    // Corrupt the last record, so that everything else is on disk by the time the error is found.
    let mut flipped = good.clone();
    flipped[good.len() - 3] ^= 1;
    let mut newer = good.clone();
    newer[8] = 99;
    let half = &good[..good.len() / 2];
    let cases: [(&[u8], &str); 5] = [
        (&flipped, "damaged at byte"),
        (half, "before it is complete"),
        (&good[..good.len() - 1], "before it is complete"),
        (&newer, "use the newer program"),
        (b"something else", "not a Rollcall backup"),
    ];
    for (bytes, expected_error) in cases {
        std::fs::write(&bad, bytes).expect("failed to write file");
        for output in [check(&bad).await, restore(&spec, &bad).await] {
            let text = combined_output(&output);
            assert!(!output.status.success() && text.contains(expected_error), "{expected_error}: {text}");
        }
        let left = std::fs::read_dir(&spec.data_dir).into_iter().flatten();
        let mut left = left.map(|item| item.expect("failed to read directory entry").file_name());
        assert!(left.all(|name| name == "lock"), "{expected_error}: the data dir is not empty");
    }
    let output = restore(&spec, &file).await;
    assert!(output.status.success(), "{}", combined_output(&output));
    cluster.nodes[0].spawn();
    cluster.wait_until_ready(0).await;
    for index in 0..SESSION_COUNT {
        let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &offline_session_options(index)).await;
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "waits", "away-{index}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_and_restore_work_through_pipes_and_detect_truncation() {
    let mut cluster = PROFILE.start(1).await;
    assert!(cluster.ctl(0, &["limits", "--max-connections", "77"], "").await.status.success());
    let url = cluster.nodes[0].api().base().to_owned();
    let backup = run_rollcall(&["backup", "--url", &url, "--out", "-"], None).await;
    assert!(
        backup.status.success() && String::from_utf8_lossy(&backup.stderr).contains("is complete"),
        "{}",
        combined_output(&backup)
    );
    // Use a symlink, so that a bug cannot replace the real device.
    let device = cluster.scratch_path("device");
    std::os::unix::fs::symlink("/dev/null", &device).expect("failed to create symlink");
    let refused = run_rollcall(&["backup", "--url", &url, "--out", &device.display().to_string()], None).await;
    assert!(!refused.status.success() && device.is_symlink(), "{}", combined_output(&refused));

    // Simulate a node that crashes while it sends the backup.
    let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind");
    let crashing_url = format!("http://{}", listener.local_addr().expect("failed to get local address"));
    let half = backup.stdout[..backup.stdout.len() / 2].to_owned();
    let sent = half.clone();
    let node = std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().expect("failed to accept connection");
        let _ = socket.read(&mut [0; 4096]).expect("failed to read request head");
        socket
            .write_all(b"HTTP/1.1 200 OK\r\n\r\n")
            .and_then(|()| socket.write_all(&sent))
            .expect("failed to send half of the backup");
    });
    let broken_off = run_rollcall(&["backup", "--url", &crashing_url, "--out", "-"], None).await;
    node.join().expect("server thread panicked");
    assert!(!broken_off.status.success() && broken_off.stdout == half, "{:?}", broken_off.status);
    assert!(String::from_utf8_lossy(&broken_off.stderr).contains("not complete"));

    cluster.kill_all();
    let spec = cluster.nodes[0].spec.clone();
    std::fs::remove_dir_all(&spec.data_dir).expect("failed to remove data dir");
    let refused = restore_from_pipe(&spec, &half).await;
    assert!(
        !refused.status.success() && combined_output(&refused).contains("before it is complete"),
        "{}",
        combined_output(&refused)
    );
    let restored = restore_from_pipe(&spec, &backup.stdout).await;
    assert!(restored.status.success(), "{}", combined_output(&restored));
    cluster.nodes[0].spawn();
    cluster.wait_until_ready(0).await;
    assert_eq!(cluster.nodes[0].api().get("limits").await.expect("failed to get limits")["max_connections"], 77);
}

async fn restore_from_pipe(node: &NodeSpec, backup: &[u8]) -> Output {
    let mut command = command(&rollcall_binary().display().to_string(), &["restore", "-"]);
    command.args(node.settings.iter().flat_map(|setting| ["--set", setting]));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut command = command.spawn().expect("failed to run process");
    command.stdin.take().expect("stdin is piped").write_all(backup).await.expect("failed to write backup to stdin");
    command.wait_with_output().await.expect("failed to wait for exit")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_lists_sinks_and_can_pause_them() {
    let mut cluster = PROFILE.start(1).await;
    let webhook = WebhookReceiver::start().await;
    assert!(put(&cluster, "sinks/pager", json!({"type": "webhook", "url": webhook.url})).await.is_success());
    let _device = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("device")).await;
    let file = cluster.scratch_path("backup");
    assert!(back_up(&cluster, 0, &file).await.status.success());
    let spec = cluster.nodes[0].spec.clone();

    wipe_disks(&mut cluster);
    let listed = combined_output(&restore(&spec, &file).await);
    assert!(
        listed.contains("These resume") && listed.contains("pager") && listed.contains("--pause-sinks"),
        "{listed}"
    );
    std::fs::remove_dir_all(&spec.data_dir).unwrap();
    let paused = run_rollcall(&["restore", "--pause-sinks", &file.display().to_string()], Some(&spec)).await;
    assert!(combined_output(&paused).contains("These are paused"), "{}", combined_output(&paused));

    cluster.nodes[0].spawn();
    cluster.wait_until_all_ready().await;
    let api = cluster.nodes[0].api();
    let is_disconnect = |event: &Value| event["event"] == "client.disconnected";
    until("the restored client is disconnected", HANG_TIMEOUT, || async {
        api.events_after(0).await.into_iter().find(is_disconnect).ok_or("not yet".to_owned())
    })
    .await;
    assert_eq!(api.get("sinks/pager").await.unwrap()["paused"], true);
    let is_delivered = || webhook.accepted_events().iter().any(|event| event.to_string().contains("Disconnected"));
    assert!(!is_delivered());
    assert!(api.request(Method::POST, "/api/v1/sinks/pager/resume", None).await.unwrap().status().is_success());
    until("the resumed sink delivers", HANG_TIMEOUT, || async {
        is_delivered().then_some(()).ok_or("not yet".to_owned())
    })
    .await;
}
