//! Opens the data directories of three nodes that a release wrote, and compares the API's lists with what that release
//! returned.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use rollcall_chaos::clock::SkewedClock;
use rollcall_proto::packet::{Packet, PacketId, QoS};
use rollcall_proto::reason::ReasonCode;
use rollcall_state::roster::level::{MAX_AUTOMATIC_LEVEL, MAX_SUPPORTED_LEVEL};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, ack};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::{string_field, u64_field};
use rollcall_testkit::released::ReleasedData;
use rollcall_testkit::wait::until;
use serde_json::Value;

/// Fields of sinks that change with every attempt to deliver.
const VOLATILE_FIELDS: [&str; 5] = ["position", "lag_seconds", "waiting", "dead_letters", "last_error"];

/// How long all nodes stay stopped. The cluster's replicated clock must add this, or each session's `disconnected_at` would shift.
const CLUSTER_DOWNTIME: Duration = Duration::from_secs(2);

/// Counts the records that a sink has not delivered. Each failed attempt may move some from one field to the next.
fn undelivered_records(sink: &Value) -> u64 {
    ["lag", "waiting", "dead_letters"].iter().filter_map(|field| sink[field].as_u64()).sum()
}

/// Returns whether `new` has every field of `old` with the same value, and every item of its lists.
fn is_superset(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(_), old_item @ Value::Object(fields)) => {
            fields.iter().all(|(name, old)| match (name.as_str(), new[name].as_u64().zip(old.as_u64())) {
                // A session's date is computed from log time at each request, so it may shift a little.
                ("disconnected_at", Some((new, old))) => new.abs_diff(old) < 1_000,
                ("oldest_age_seconds", Some((new, old))) => new >= old,
                // A sink moves to another node if its own starts late.
                ("node", _) if fields.contains_key("lag") => new[name].is_string(),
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

async fn assert_messages_are_kept(cluster: &TestCluster, lists: &Value) {
    let node = cluster.nodes[1].mqtt();
    let retained = cluster.nodes[1].api().get("retained?limit=1000").await.expect("failed to list retained messages");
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
    for group in
        lists["shared-groups"]["items"].as_array().into_iter().flatten().filter(|group| group["declared"] == true)
    {
        assert_declared_queue_is_delivered(node, group).await;
    }

    let mut writer = resume_session(node, "writer").await;
    for id in [292, 294, 296, 298, 300].into_iter().filter_map(PacketId::new) {
        writer.send(&Packet::PubRel(ack(id))).await.expect("failed to send PUBREL");
        assert_eq!(writer.pubcomp(id).await.reason, ReasonCode::Success, "the QoS 2 exchange {id:?} is still open");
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
        // A page's `seq` is the end of the event log, which grows when the sinks reconnect.
        let mut old = old.clone();
        old.as_object_mut().expect("expected a JSON object").remove("seq");
        until(&format!("{path} is as before"), HANG_TIMEOUT, || async {
            let new = api.get(path).await?;
            if is_superset(&new, &old) { Ok(()) } else { Err(format!("{new}\ninstead of\n{old}")) }
        })
        .await;
    }
}

async fn wait_for_level(cluster: &TestCluster, expected: u32) {
    for node in &cluster.nodes {
        until(&format!("the feature level is {expected}"), HANG_TIMEOUT, || async {
            let status = node.api().get("cluster?hash=false").await?;
            if status["level"] == expected { Ok(()) } else { Err(status.to_string()) }
        })
        .await;
    }
}

async fn finalize_and_restart(cluster: &mut TestCluster) {
    let output = cluster.ctl(0, &["upgrade", "finalize"], "").await;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    wait_for_level(cluster, MAX_SUPPORTED_LEVEL).await;
    cluster.kill_all();
    tokio::time::sleep(CLUSTER_DOWNTIME).await;
    for node in &mut cluster.nodes {
        node.spawn();
    }
    cluster.wait_until_all_ready().await;
}

/// Checking the messages consumes them, so each release is unpacked twice. It is one test, because the ports are fixed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_released_data_directory_opens_with_all_contents_before_and_after_finalization() {
    for data in ReleasedData::load_all() {
        let level_before_finalization = data.recorded_level().unwrap_or(MAX_AUTOMATIC_LEVEL);
        for is_finalized in [false, true] {
            println!("{}, finalized: {is_finalized}", data.archive.display());
            let dir = tempfile::tempdir().expect("failed to create temp dir");
            let clock = SkewedClock::for_data_dir(&dir.path().join("nodes"));
            clock.set_offset(data.clock_offset_secs());
            let mut cluster = data.start(dir.path(), &[], &clock.env()).await;
            wait_for_level(&cluster, level_before_finalization).await;
            if is_finalized {
                finalize_and_restart(&mut cluster).await;
            }
            assert_lists_are_kept(&cluster, &data.lists).await;
            assert_presence_starts_from_stored_events(&cluster).await;
            assert_messages_are_kept(&cluster, &data.lists).await;
            if !is_finalized {
                wait_for_level(&cluster, level_before_finalization).await;
            }
        }
    }
}
