//! A node that was down until its peers purged their logs installs a snapshot and fetches the events before it (P5,
//! P8).

use reqwest::Method;
use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;
use serde_json::json;
use tokio::task::JoinSet;

use crate::PROFILE;
use crate::wills::wait_for_disconnected_event;

const WORKER_COUNT: usize = 4;
const ROUNDS_PER_WORKER: usize = 10;
/// How many log entries the test writes: more than a node keeps behind a snapshot.
const LOG_ENTRY_COUNT: usize = 520;
/// The length of each filter. Long filters fill the log several times over with few subscriptions.
const FILTER_BYTES: usize = 8 << 10;

/// Connects, subscribes and disconnects clients on the two running nodes. Each worker leaves one persistent session.
async fn generate_session_churn(cluster: &TestCluster) {
    let mut tasks = JoinSet::new();
    for worker in 0..WORKER_COUNT {
        let node = cluster.nodes[worker % 2].mqtt();
        tasks.spawn(async move {
            for round in 0..ROUNDS_PER_WORKER {
                let options = ClientOptions::v5(format!("away-{worker}-{round}"));
                let mut client = RawClient::connect(node, &options).await;
                client.subscribe(&format!("away/{worker}/{round:0FILTER_BYTES$}"), QoS::AtLeastOnce).await;
                client.disconnect().await;
            }
            let mut left = RawClient::connect(node, &ClientOptions::v5(format!("left-{worker}")).persistent()).await;
            left.subscribe("left/#", QoS::AtLeastOnce).await;
            left.disconnect().await;
        });
    }
    tasks.join_all().await;
}

/// Returns a metric of the roster on each of the two running nodes.
async fn roster_metric(cluster: &TestCluster, name: &str) -> [f64; 2] {
    let series = format!(r#"{name}{{group="roster"}}"#);
    [cluster.nodes[0].api().metric(&series).await, cluster.nodes[1].api().metric(&series).await]
}

/// Generates churn until both running nodes have purged the entries up to `index`.
///
/// A snapshot does not prove that. The leader postpones its purge for as long as it tries to send those entries to the third node.
async fn churn_until_logs_are_purged(cluster: &TestCluster, index: f64) {
    until("both nodes have purged their logs", HANG_TIMEOUT, || async {
        // Only a growing log causes a snapshot, and one round is not always enough.
        generate_session_churn(cluster).await;
        let purged = roster_metric(cluster, "rollcall_raft_purged_index").await;
        if purged.iter().all(|purged| *purged >= index) { Ok(()) } else { Err(format!("{purged:?} of {index}")) }
    })
    .await;
}

/// Makes the two running nodes purge every entry that their logs have now.
async fn purge_earlier_entries(cluster: &TestCluster) {
    let leader = until("one of the two nodes leads", HANG_TIMEOUT, || async {
        let leader = cluster.leader().await;
        if leader == 2 { Err("the third node is still the leader".to_owned()) } else { Ok(cluster.nodes[leader].api()) }
    })
    .await;
    let [first, second] = roster_metric(cluster, "rollcall_raft_last_index").await;
    for number in 0..LOG_ENTRY_COUNT {
        let limits = json!({ "max_connections": 1_000 + number });
        let response = leader.request(Method::PUT, "/api/v1/limits", Some(&limits)).await.expect("HTTP request failed");
        assert_eq!(response.status(), 200);
    }
    // The third node can have at most the entries that the others had.
    churn_until_logs_are_purged(cluster, first.max(second) + 1.0).await;
}

/// Waits until all nodes report the same hash of the roster, and returns it.
async fn wait_for_same_state_hash(cluster: &TestCluster) -> String {
    let apis: Vec<_> = cluster.nodes.iter().map(|node| node.api()).collect();
    until("all nodes hold the same state", HANG_TIMEOUT, || {
        let apis = apis.clone();
        async move {
            let mut hashes = Vec::new();
            for api in &apis {
                let view = api.get("cluster").await?;
                hashes.push(view["groups"][0]["state_hash"].as_str().unwrap_or_default().to_owned());
            }
            hashes.dedup();
            if hashes.len() == 1 { Ok(hashes.remove(0)) } else { Err(format!("{hashes:?}")) }
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_behind_purged_log_installs_snapshot_and_earlier_events() {
    let mut cluster = PROFILE.start_with(3, &["cluster.snapshot_threshold=64KiB"]).await;
    cluster.nodes[2].kill();
    purge_earlier_entries(&cluster).await;
    cluster.nodes[2].spawn();
    cluster.wait_until_ready(2).await;
    let events = cluster.agreed_events().await;
    assert!(events.len() >= WORKER_COUNT * ROUNDS_PER_WORKER * 3, "{} events", events.len());
    wait_for_same_state_hash(&cluster).await;
    let log = cluster.nodes[2].log_tail(usize::MAX);
    assert!(
        log.contains("installed snapshot from leader"),
        "the node did not install a snapshot:\n{}",
        cluster.nodes[2].log_tail(30)
    );

    cluster.kill_all();
    cluster.nodes.iter_mut().for_each(|node| node.spawn());
    cluster.wait_until_all_ready().await;
    assert_eq!(cluster.agreed_events().await[..events.len()], events, "the events survive a restart from snapshots");
    wait_for_same_state_hash(&cluster).await;
    for worker in 0..WORKER_COUNT {
        let session = cluster.nodes[2].api().session(&format!("left-{worker}")).await.expect("session not found");
        assert_eq!(session["subscriptions"][0]["filter"], "left/#", "{session}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_stays_up_delivers_a_will_that_its_snapshot_skips() {
    let settings = ["cluster.snapshot_threshold=64KiB", "cluster.lease=2m", "cluster.node_timeout=3m"];
    let mut cluster = PROFILE.start_with(3, &settings).await;
    let mut subscriber = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("subscriber")).await;
    subscriber.subscribe("wills/#", QoS::AtLeastOnce).await;
    let with_will = ClientOptions::v5("sensor").will("wills/sensor", b"gone");
    let sensor = RawClient::connect(cluster.nodes[0].mqtt(), &with_will).await;

    cluster.nodes[2].pause();
    // The first entries still reach the paused node's socket, so the will must come after them.
    purge_earlier_entries(&cluster).await;
    drop(sensor);
    wait_for_disconnected_event(&cluster, 0, "sensor").await;
    purge_earlier_entries(&cluster).await;
    cluster.nodes[2].resume();

    assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.topic, "wills/sensor");
    until("the node has installed a snapshot", HANG_TIMEOUT, || async {
        let log = cluster.nodes[2].log_tail(usize::MAX);
        if log.contains("installed snapshot from leader") { Ok(()) } else { Err(log) }
    })
    .await;
}
