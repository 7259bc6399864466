//! Opens the data directories and restores the backups that the releases wrote. Then compares the API's lists with what each
//! release returned, and receives the queued messages.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rollcall_chaos::clock::SkewedClock;
use rollcall_proto::packet::{Packet, PacketId, QoS};
use rollcall_proto::reason::ReasonCode;
use rollcall_state::roster::level::{MAX_SUPPORTED_LEVEL, MIN_LEVEL};
use rollcall_testkit::binary::rollcall_binary;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, ack};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::{string_field, u64_field};
use rollcall_testkit::external::{command, run_successfully};
use rollcall_testkit::node::NodeSpec;
use rollcall_testkit::released::{
    BACKUP_FILE, BATCH_SIZE, DATA_ARCHIVE, RecordedRelease, TENANT_CLIENT_ID, TENANT_PASSWORD, feature_level,
    read_json, start_recorded_nodes, wait_for_identical_states, wait_for_level,
};
use rollcall_testkit::wait::until;
use serde_json::Value;
use tempfile::TempDir;
use tokio::sync::Mutex;

/// Lets one test run at a time, because the recorded clusters have fixed ports.
static FIXED_PORTS: Mutex<()> = Mutex::const_new(());

/// The data directories of three nodes that were killed one after the other, so that their logs end at different positions.
const CRASH_ARCHIVE: &str = "crash.tar.xz";
/// The payloads that those nodes had acknowledged, by the client id of the subscriber.
const CRASH_MESSAGES: &str = "crash.json";
/// The payload of the messages that were published after the majority was lost.
const UNACKNOWLEDGED_PAYLOAD: &str = "unacknowledged";

/// The releases that did not yet write the audit log into a backup.
const BACKUPS_WITHOUT_AUDIT_LOG: [&str; 2] = ["fefbc08", "f6a5cc1"];

/// Fields of sinks that change with every attempt to deliver.
const VOLATILE_FIELDS: [&str; 5] = ["position", "lag_seconds", "waiting", "dead_letters", "last_error"];

/// How long all nodes stay stopped. The cluster's replicated clock must add this, or each session's `disconnected_at` would shift.
const CLUSTER_DOWNTIME: Duration = Duration::from_secs(2);

/// A temporary directory for nodes whose wall clock is set back to just after a recording.
struct NodeEnvironment {
    dir: TempDir,
    clock: SkewedClock,
}

impl NodeEnvironment {
    fn after(release: &RecordedRelease) -> Self {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        let clock = SkewedClock::for_data_dir(&dir.path().join("nodes"));
        clock.set_offset(release.clock_offset_secs());
        Self { dir, clock }
    }

    /// Starts the nodes `indexes` of an archive, and checks that none of them is ready below the minimum level.
    async fn open(&self, archive: &Path, indexes: &[usize]) -> TestCluster {
        println!("{}, nodes {indexes:?}", archive.display());
        let cluster = start_recorded_nodes(archive, self.dir.path(), indexes, &[], &self.clock.env()).await;
        for node in &cluster.nodes {
            let level = feature_level(node).await;
            assert!(level >= MIN_LEVEL, "{} is ready at level {level}", node.spec.name);
        }
        cluster
    }

    /// Restores a compressed backup on one node, and starts that node.
    async fn restore(&self, compressed: &Path) -> TestCluster {
        println!("{}", compressed.display());
        let mut xz = command("xz", &["--decompress", "--stdout"]);
        xz.arg(compressed);
        let backup = self.dir.path().join("backup");
        fs::write(&backup, run_successfully(xz).await.stdout).expect("failed to write the backup");
        TestCluster::start_customized(1, &[], |spec| {
            spec.env.extend(self.clock.env());
            run_restore(spec, &backup);
        })
        .await
    }
}

fn run_restore(node: &NodeSpec, backup: &Path) {
    let mut restore = Command::new(rollcall_binary());
    restore.arg("restore").arg(backup).envs(node.env.iter().cloned());
    restore.args(node.settings.iter().flat_map(|setting| ["--set", setting.as_str()]));
    let output = restore.output().expect("failed to run rollcall restore");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list["items"].as_array().into_iter().flatten()
}

/// Counts the records that a sink has not delivered. Each failed attempt may move some from one field to the next.
fn undelivered_records(sink: &Value) -> u64 {
    ["lag", "waiting", "dead_letters"].iter().filter_map(|field| sink[field].as_u64()).sum()
}

/// Returns whether `new` has every field of `old` with the same value, and every item of its lists.
fn is_superset(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(_), old_item @ Value::Object(fields)) => {
            fields.iter().all(|(name, old)| match (name.as_str(), new[name].as_u64().zip(old.as_u64())) {
                // These dates are computed from log time at each request, so they may shift a little.
                ("disconnected_at" | "due_at", Some((new, old))) => new.abs_diff(old) < 1_000,
                ("oldest_age_seconds", Some((new, old))) => new >= old,
                // A sink moves to another node if its own starts late or is gone. A paused one needs none.
                ("node", _) if fields.contains_key("lag") => new[name].is_string() || new["paused"] == true,
                // A tenant's default quotas depend on the machine's memory. The field `definition` has the stored ones.
                ("quotas", _) => new[name].is_array(),
                ("lag", Some(_)) => undelivered_records(new) >= undelivered_records(old_item),
                (name, _) => VOLATILE_FIELDS.contains(&name) || is_superset(&new[name], old),
            })
        }
        (Value::Array(new), Value::Array(old)) => old.iter().all(|old| new.iter().any(|new| is_superset(new, old))),
        _ => new == old,
    }
}

async fn resume_session(node: SocketAddr, client_id: &str) -> RawClient {
    let options = ClientOptions::v5(client_id).persistent();
    let (client, connack) = RawClient::try_connect(node, &options).await.expect("no CONNACK received");
    assert!(connack.session_present, "{client_id}: {connack:?}");
    client
}

/// Receives the messages that are queued for a session, and returns their payloads.
async fn drain_queued_payloads(node: SocketAddr, client_id: &str) -> Vec<String> {
    let mut client = resume_session(node, client_id).await;
    client.subscribe("marker", QoS::AtLeastOnce).await;
    client.publish("marker", b"marker", QoS::AtLeastOnce).await;
    let messages = client.messages_before(b"marker").await;
    client.unsubscribe("marker").await;
    client.disconnect().await;
    messages.iter().map(|message| String::from_utf8_lossy(&message.payload).into_owned()).collect()
}

/// Before groups had queues, their messages waited in the members' inboxes. They are still delivered once each, although
/// a new member has given the group a queue.
async fn assert_inboxes_of_group_members_are_delivered(node: SocketAddr) {
    let mut newcomer = RawClient::connect(node, &ClientOptions::v5("member-new").persistent()).await;
    assert_eq!(newcomer.subscribe("$share/workers/jobs/#", QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
    newcomer.publish("jobs/new", b"new", QoS::AtLeastOnce).await;
    assert_eq!(newcomer.messages_before(b"new").await, []);
    newcomer.disconnect().await;

    let mut jobs = drain_queued_payloads(node, "member-0").await;
    jobs.extend(drain_queued_payloads(node, "member-1").await);
    assert_eq!(jobs.len(), 40, "{jobs:?}");
    assert_eq!(jobs.iter().collect::<BTreeSet<_>>().len(), 40, "{jobs:?}");
}

async fn assert_declared_queue_is_delivered(node: SocketAddr, group: &Value) {
    let subscription = format!("$share/{}/{}", string_field(group, "name"), string_field(group, "filter"));
    let mut worker = RawClient::connect(node, &ClientOptions::v5("worker")).await;
    worker.subscribe(&subscription, QoS::AtLeastOnce).await;
    let mut payloads = BTreeSet::new();
    for _ in 0..u64_field(group, "queued") {
        assert!(payloads.insert(worker.next_message(HANG_TIMEOUT).await.payload), "{subscription} repeats a message");
    }
    worker.disconnect().await;
}

/// Resumes a session, and receives the batch of numbered messages that was recorded for it.
async fn assert_batch_is_delivered(node: SocketAddr, options: ClientOptions) {
    let mut client = RawClient::connect(node, &options.persistent()).await;
    let mut payloads = BTreeSet::new();
    for _ in 0..BATCH_SIZE {
        assert!(payloads.insert(client.next_message(HANG_TIMEOUT).await.payload), "{client:?} got a message twice");
    }
    client.disconnect().await;
}

/// Checks the sessions that `rollcall-tools record` adds with each release.
async fn assert_sessions_of_recordings_are_delivered(node: SocketAddr, lists: &Value) {
    for session in items(&lists["sessions?limit=100"]) {
        let client_id = string_field(session, "clientid");
        if client_id.ends_with("-device") {
            assert_eq!(drain_queued_payloads(node, client_id).await, ["open"], "{client_id}");
        } else if client_id.ends_with("-timer") {
            assert_batch_is_delivered(node, ClientOptions::v5(client_id)).await;
        }
    }
    for user in items(&lists["users"]).filter(|user| user["tenant"].is_string()) {
        let options = ClientOptions::v5(TENANT_CLIENT_ID).credentials(string_field(user, "username"), TENANT_PASSWORD);
        assert_batch_is_delivered(node, options).await;
    }
}

async fn assert_messages_are_kept(cluster: &TestCluster, lists: &Value) {
    let last = cluster.nodes.last().expect("the cluster has no nodes");
    let node = last.mqtt();
    let retained = last.api().get("retained?limit=1000").await.expect("failed to list retained messages");
    assert_eq!(retained["items"].as_array().map(Vec::len), Some(50));

    // Every third of these sessions has subscribed at QoS 0, so nothing waits for it.
    for number in (0..20).filter(|number| number % 3 != 0) {
        let payloads = drain_queued_payloads(node, &format!("keep-{number:02}")).await;
        let expected: Vec<String> = (number % 5..300).step_by(5).map(|message| format!("message {message}")).collect();
        assert_eq!(payloads, expected, "keep-{number:02}");
    }
    if lists["sessions?limit=100"].to_string().contains("member-0") {
        assert_inboxes_of_group_members_are_delivered(node).await;
    }
    for group in items(&lists["shared-groups"]).filter(|group| group["declared"] == true) {
        assert_declared_queue_is_delivered(node, group).await;
    }
    assert_sessions_of_recordings_are_delivered(node, lists).await;
}

/// Sends the PUBRELs of the QoS 2 exchanges that were open in the recording, and checks the reason code of each PUBCOMP.
async fn complete_qos2_exchanges(cluster: &TestCluster, expected: ReasonCode) {
    let mut writer = resume_session(cluster.nodes[0].mqtt(), "writer").await;
    for id in [292, 294, 296, 298, 300].into_iter().filter_map(PacketId::new) {
        writer.send(&Packet::PubRel(ack(id))).await.expect("failed to send PUBREL");
        assert_eq!(writer.pubcomp(id).await.reason, expected, "{id:?}");
    }
}

async fn assert_presence_starts_from_stored_events(cluster: &TestCluster) {
    for node in &cluster.nodes {
        let history = node.api().get("presence/keep-01/history").await.expect("failed to get the history");
        assert!(history["intervals"][0]["reason"].is_string(), "{history}");
        let internal = node.api().get("presence?search=$sink").await.expect("failed to search the history");
        assert_eq!(internal["count"], 0, "{internal}");
    }
}

async fn assert_lists_are_kept(cluster: &TestCluster, lists: &Value) {
    let api = cluster.nodes[0].api();
    for (path, old) in lists.as_object().expect("expected an object of lists by path") {
        let mut old = old.clone();
        let fields = old.as_object_mut().expect("expected a JSON object");
        // A page's `seq` is the end of the event log, which grows when the sinks reconnect.
        fields.remove("seq");
        if path.starts_with("delayed") {
            // The totals ignore the filter, so they include the messages that have become due since.
            fields.retain(|name, _| !name.starts_with("total_"));
        }
        until(&format!("{path} is as before"), HANG_TIMEOUT, || async {
            let new = api.get(path).await?;
            if is_superset(&new, &old) { Ok(()) } else { Err(format!("{new}\ninstead of\n{old}")) }
        })
        .await;
    }
}

async fn finalize_and_restart(cluster: &mut TestCluster) {
    let output = cluster.ctl(0, &["upgrade", "finalize"], "").await;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    wait_for_level(&cluster.nodes, MAX_SUPPORTED_LEVEL).await;
    cluster.kill_all();
    tokio::time::sleep(CLUSTER_DOWNTIME).await;
    for node in &mut cluster.nodes {
        node.spawn();
    }
    cluster.wait_until_all_ready().await;
}

async fn assert_contents_are_kept(cluster: &TestCluster, lists: &Value) {
    assert_lists_are_kept(cluster, lists).await;
    assert_presence_starts_from_stored_events(cluster).await;
    assert_messages_are_kept(cluster, lists).await;
    wait_for_identical_states(&cluster.nodes).await;
}

/// Removes what the lists say about the copies of firmware files, which depends on the nodes that are running.
fn without_firmware_copies(mut lists: Value) -> Value {
    let firmware = lists["products/pk1/firmware"]["items"].as_array_mut().expect("the release has no firmware");
    for file in firmware.iter_mut().filter_map(Value::as_object_mut) {
        file.remove("nodes");
        file.remove("safe");
    }
    lists
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_released_data_directory_opens_with_all_contents_and_keeps_them_after_a_restart() {
    let _ports = FIXED_PORTS.lock().await;
    for release in RecordedRelease::all_with(DATA_ARCHIVE) {
        let environment = NodeEnvironment::after(&release);
        let mut cluster = environment.open(&release.dir.join(DATA_ARCHIVE), &[0, 1, 2]).await;
        assert_lists_are_kept(&cluster, &release.lists).await;
        finalize_and_restart(&mut cluster).await;
        assert_contents_are_kept(&cluster, &release.lists).await;
        complete_qos2_exchanges(&cluster, ReasonCode::Success).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oldest_data_opens_with_all_contents_on_two_of_its_three_disks() {
    let _ports = FIXED_PORTS.lock().await;
    let release = RecordedRelease::all_with(DATA_ARCHIVE).remove(0);
    let environment = NodeEnvironment::after(&release);
    let cluster = environment.open(&release.dir.join(DATA_ARCHIVE), &[0, 1]).await;
    assert_contents_are_kept(&cluster, &without_firmware_copies(release.lists)).await;
    complete_qos2_exchanges(&cluster, ReasonCode::Success).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_majority_of_logs_that_end_at_different_positions_has_all_acknowledged_messages() {
    let _ports = FIXED_PORTS.lock().await;
    for release in RecordedRelease::all_with(CRASH_ARCHIVE) {
        let acknowledged = read_json(&release.dir.join(CRASH_MESSAGES));
        for indexes in [&[0, 1, 2][..], &[0, 1], &[0, 2], &[1, 2]] {
            let environment = NodeEnvironment::after(&release);
            let cluster = environment.open(&release.dir.join(CRASH_ARCHIVE), indexes).await;
            wait_for_identical_states(&cluster.nodes).await;
            for (client_id, expected) in acknowledged.as_object().expect("expected payloads by client id") {
                let mut payloads = drain_queued_payloads(cluster.nodes[0].mqtt(), client_id).await;
                payloads.retain(|payload| payload != UNACKNOWLEDGED_PAYLOAD);
                assert_eq!(Value::from(payloads), *expected, "{client_id}");
            }
            wait_for_identical_states(&cluster.nodes).await;
            cluster.agreed_events().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_released_backup_restores_with_all_contents() {
    let _ports = FIXED_PORTS.lock().await;
    for release in RecordedRelease::all_with(BACKUP_FILE) {
        let environment = NodeEnvironment::after(&release);
        let cluster = environment.restore(&release.dir.join(BACKUP_FILE)).await;
        let mut lists = without_firmware_copies(release.lists);
        if BACKUPS_WITHOUT_AUDIT_LOG.iter().any(|name| release.dir.ends_with(name)) {
            lists.as_object_mut().expect("expected an object of lists by path").remove("audit");
        }
        assert_contents_are_kept(&cluster, &lists).await;
        // A restore forgets these packet ids, because the client may have used them for other messages since the backup.
        complete_qos2_exchanges(&cluster, ReasonCode::PacketIdentifierNotFound).await;
    }
}
