//! A backup holds the whole cluster as it was at one moment, and a new cluster can be made from it.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use reqwest::Method;
use rollcall_proto::packet::{Connect, QoS};
use rollcall_tests::binary::rollcall_binary;
use rollcall_tests::client::{ClientOptions, RawClient, HANG_TIMEOUT};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::events::{assert_alternating, assert_gap_free};
use rollcall_tests::external::command;
use rollcall_tests::node::NodeSpec;
use rollcall_tests::patience::until;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::task::JoinSet;

use crate::PROFILE;

const SESSION_COUNT: usize = 12;
const PUBLISHER_COUNT: usize = 4;
/// Before the backup begins.
const MESSAGES_BEFORE_BACKUP: usize = PROFILE.size(100, 800);
/// So that some are spilled.
const PAYLOAD_BYTES: usize = PROFILE.size(24 << 10, 4 << 10);

fn offline_session(index: usize) -> ClientOptions {
    ClientOptions::v5(format!("away-{index}")).persistent()
}

/// Every second one publishes at QoS 2 and has an inbox of its own, from which its messages go on to others.
fn publisher_options(index: usize) -> ClientOptions {
    let options = ClientOptions::v5(format!("publisher-{index}"));
    if index.is_multiple_of(2) { options } else { options.persistent() }
}

fn publisher_qos(index: usize) -> QoS {
    if index.is_multiple_of(2) { QoS::AtLeastOnce } else { QoS::ExactlyOnce }
}

/// Publishers that go on until they are told to stop, and what was acknowledged to them.
#[derive(Default)]
struct PublishLoad {
    /// Session and beginning of the payload.
    acknowledged: Arc<Mutex<Vec<(usize, String)>>>,
    /// The last value of the retained topic `count`.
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
                    acknowledged.lock().expect("nobody panics").push((session, name));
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
                *counted.lock().expect("nobody panics") = number;
            }
            client
        });
        load
    }

    fn acknowledged(&self) -> Vec<(usize, String)> {
        self.acknowledged.lock().expect("nobody panics").clone()
    }

    /// Their connections stay.
    async fn finish(self) -> Vec<RawClient> {
        self.stop.store(true, Ordering::Relaxed);
        self.tasks.join_all().await
    }
}

async fn run_rollcall(arguments: &[&str], node: Option<&NodeSpec>) -> Output {
    let mut command = command(&rollcall_binary().display().to_string(), arguments);
    for setting in node.into_iter().flat_map(|node| &node.settings) {
        command.args(["--set", setting]);
    }
    command.output().await.expect("it runs")
}

fn combined_output(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

async fn back_up(cluster: &TestCluster, asked: usize, file: &Path) -> Output {
    run_rollcall(&["backup", "--url", cluster.nodes[asked].api().base(), "--out", &file.display().to_string()], None).await
}

async fn restore(node: &NodeSpec, file: &Path) -> Output {
    run_rollcall(&["restore", &file.display().to_string()], Some(node)).await
}

fn wipe_disks(cluster: &mut TestCluster) {
    cluster.kill_all();
    for node in &cluster.nodes {
        std::fs::remove_dir_all(&node.spec.data_dir).expect("the disk is emptied");
    }
}

fn connect_packet_with_will() -> Connect {
    let mut connect = ClientOptions::v5("mortal").will("wills/mortal", b"gone").to_packet();
    connect.will.as_mut().expect("a will").qos = QoS::AtLeastOnce;
    connect
}

/// Sessions that are away, and what else is to come back.
async fn create_initial_state(cluster: &TestCluster) {
    for index in 0..SESSION_COUNT {
        let mut client = RawClient::connect(cluster.nodes[index % 3].mqtt(), &offline_session(index)).await;
        client.subscribe(&format!("to/{index}"), QoS::ExactlyOnce).await;
        client.disconnect().await;
    }
    let mut heir = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("heir").persistent()).await;
    heir.subscribe("wills/#", QoS::AtLeastOnce).await;
    for index in 0..SESSION_COUNT {
        heir.retain(&format!("kept/{index}"), index.to_string().as_bytes()).await;
    }
    heir.disconnect().await;
    let limits = json!({"max_connections": 77, "max_connections_per_node": 66});
    let answer = cluster.nodes[0].api().request(Method::PUT, "/api/v1/limits", Some(&limits)).await;
    assert!(answer.expect("an answer").status().is_success());
}

/// The retained messages below `filter`.
async fn retained_payloads(cluster: &TestCluster, filter: &str, count: usize) -> Vec<String> {
    let mut client = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("reader")).await;
    client.subscribe(filter, QoS::AtLeastOnce).await;
    let mut found = Vec::new();
    for _ in 0..count {
        let message = client.next_message(HANG_TIMEOUT).await;
        found.push(String::from_utf8(message.payload.to_vec()).expect("text"));
    }
    found
}

/// All that was acknowledged is there, each once and in its publisher's order, and so is what is published now.
async fn assert_delivered(cluster: &TestCluster, acknowledged: &[(usize, String)]) {
    // It goes on with the numbers of its session.
    let mut publisher = RawClient::connect(cluster.nodes[1].mqtt(), &publisher_options(1)).await;
    for index in 0..SESSION_COUNT {
        publisher.publish(&format!("to/{index}"), b"last", QoS::ExactlyOnce).await;
        let (mut client, ack) =
            RawClient::try_connect(cluster.nodes[index % 3].mqtt(), &offline_session(index)).await.expect("a CONNACK");
        assert!(ack.session_present, "away-{index}");
        let came = client.messages_before(b"last").await;
        let came: Vec<String> =
            came.iter().map(|message| String::from_utf8_lossy(&message.payload).trim_end().to_owned()).collect();
        for number in 0..PUBLISHER_COUNT {
            let from: Vec<&String> = came.iter().filter(|name| name.starts_with(&format!("{number}:"))).collect();
            assert!(from.is_sorted_by(|one, next| one < next), "from {number} to {index}: {from:?}");
        }
        let came: BTreeSet<String> = came.into_iter().collect();
        let missing: Vec<_> = acknowledged.iter().filter(|(to, name)| *to == index && !came.contains(name)).collect();
        assert!(missing.is_empty(), "{} messages to away-{index} are lost: {missing:?}", missing.len());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_under_load_restores_everything_acknowledged_before_it() {
    let mut cluster = PROFILE.start_with(3, &["inbox.memory=1MiB", "inbox.max_messages=100000"]).await;
    create_initial_state(&cluster).await;
    let mortal = RawClient::connect(cluster.nodes[1].mqtt(), connect_packet_with_will()).await;
    let load = PublishLoad::start(&cluster).await;
    until("there is something to lose", 4 * HANG_TIMEOUT, || async {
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
    let told = cluster.nodes[0].api().events_after(0).await;
    let acknowledged = load.acknowledged();
    let counted = *load.last_retained_count.lock().expect("nobody panics");

    let file = cluster.scratch_path("backup");
    let output = back_up(&cluster, 1, &file).await;
    assert!(output.status.success(), "{}", combined_output(&output));
    assert!(load.acknowledged().len() > acknowledged.len(), "the load went on");
    let connections = load.finish().await;
    wipe_disks(&mut cluster);
    drop((connections, mortal));
    let output = restore(&cluster.nodes[0].spec, &file).await;
    assert!(output.status.success() && combined_output(&output).contains("it is the whole cluster"), "{}", combined_output(&output));
    cluster.nodes[0].spawn();
    cluster.wait_until_ready(0).await;
    for node in [1, 2] {
        cluster.nodes[node].spawn();
    }
    cluster.wait_until_all_ready().await;

    let limits = cluster.nodes[2].api().get("limits").await.expect("the limits");
    assert_eq!(limits, json!({"max_connections": 77, "max_connections_per_node": 66}));
    let mut kept = retained_payloads(&cluster, "kept/#", SESSION_COUNT).await;
    kept.sort_by_key(|number| number.parse::<usize>().expect("a number"));
    assert_eq!(kept, (0..SESSION_COUNT).map(|number| number.to_string()).collect::<Vec<_>>());
    let count: usize = retained_payloads(&cluster, "count", 1).await[0].parse().expect("a number");
    assert!(count >= counted, "{count} is older than {counted}, which was acknowledged");
    assert_delivered(&cluster, &acknowledged).await;
    let mut heir = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("heir").persistent()).await;
    assert_eq!(heir.next_message(HANG_TIMEOUT).await.payload, "gone", "the will of a client whose connection was lost");
    let events: Vec<Value> = cluster.agreed_events().await;
    assert_eq!(events[..told.len()], told[..], "what was told stays told");
    assert_gap_free(&events);
    assert_alternating(&events);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_restore_is_refused_and_leaves_directory_empty() {
    // No node has all groups.
    let mut cluster = PROFILE.start_with(3, &["cluster.replicas=1"]).await;
    create_initial_state(&cluster).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &publisher_options(1)).await;
    for index in 0..SESSION_COUNT {
        publisher.publish(&format!("to/{index}"), b"waits", QoS::AtLeastOnce).await;
    }
    let file = cluster.scratch_path("backup");
    let bad = cluster.scratch_path("bad");
    let output = back_up(&cluster, 0, &cluster.scratch_path("no/such/folder")).await;
    assert!(!output.status.success() && combined_output(&output).contains("in a directory that is there"), "{}", combined_output(&output));
    let output = back_up(&cluster, 0, &file).await;
    assert!(output.status.success(), "{}", combined_output(&output));
    let good = std::fs::read(&file).expect("the backup");

    let spec = cluster.nodes[0].spec.clone();
    let output = restore(&spec, &file).await;
    assert!(combined_output(&output).contains("in use by another process"), "{}", combined_output(&output));
    cluster.kill_all();
    let output = restore(&spec, &file).await;
    assert!(combined_output(&output).contains("holds a node's data already; empty it"), "{}", combined_output(&output));
    std::fs::remove_dir_all(&spec.data_dir).expect("the disk is emptied");

    // In the very last record: all else is on the disk by then.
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
        (b"something else", "no backup of Rollcall"),
    ];
    for (bytes, why) in cases {
        std::fs::write(&bad, bytes).expect("a file");
        let output = restore(&spec, &bad).await;
        assert!(!output.status.success() && combined_output(&output).contains(why), "{why}: {}", combined_output(&output));
        let left = std::fs::read_dir(&spec.data_dir).into_iter().flatten();
        let mut left = left.map(|item| item.expect("an entry").file_name());
        assert!(left.all(|name| name == "lock"), "{why}: something is left");
    }
    let output = restore(&spec, &file).await;
    assert!(output.status.success(), "{}", combined_output(&output));
    cluster.nodes[0].spawn();
    cluster.wait_until_ready(0).await;
    for index in 0..SESSION_COUNT {
        let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &offline_session(index)).await;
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
    // A link: the device itself is nobody's to lose.
    let device = cluster.scratch_path("device");
    std::os::unix::fs::symlink("/dev/null", &device).expect("a link");
    let refused = run_rollcall(&["backup", "--url", &url, "--out", &device.display().to_string()], None).await;
    assert!(!refused.status.success() && device.is_symlink(), "{}", combined_output(&refused));

    // The node dies while it sends.
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let dying = format!("http://{}", listener.local_addr().expect("an address"));
    let half = backup.stdout[..backup.stdout.len() / 2].to_owned();
    let sent = half.clone();
    let node = std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().expect("a request");
        let _ = socket.read(&mut [0; 4096]).expect("its head");
        socket.write_all(b"HTTP/1.1 200 OK\r\n\r\n").and_then(|()| socket.write_all(&sent)).expect("half of it");
    });
    let broken_off = run_rollcall(&["backup", "--url", &dying, "--out", "-"], None).await;
    node.join().expect("it has died");
    assert!(!broken_off.status.success() && broken_off.stdout == half, "{:?}", broken_off.status);
    assert!(String::from_utf8_lossy(&broken_off.stderr).contains("not complete"));

    cluster.kill_all();
    let spec = cluster.nodes[0].spec.clone();
    std::fs::remove_dir_all(&spec.data_dir).expect("the disk is emptied");
    let refused = restore_from_pipe(&spec, &half).await;
    assert!(!refused.status.success() && combined_output(&refused).contains("before it is complete"), "{}", combined_output(&refused));
    let restored = restore_from_pipe(&spec, &backup.stdout).await;
    assert!(restored.status.success(), "{}", combined_output(&restored));
    cluster.nodes[0].spawn();
    cluster.wait_until_ready(0).await;
    assert_eq!(cluster.nodes[0].api().get("limits").await.expect("the limits")["max_connections"], 77);
}

async fn restore_from_pipe(node: &NodeSpec, backup: &[u8]) -> Output {
    let mut command = command(&rollcall_binary().display().to_string(), &["restore", "-"]);
    command.args(node.settings.iter().flat_map(|setting| ["--set", setting]));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut command = command.spawn().expect("it runs");
    command.stdin.take().expect("a pipe").write_all(backup).await.expect("it reads to the end");
    command.wait_with_output().await.expect("it ends")
}
