//! The history says what the clients' sockets did, also when a node, the majority or the whole cluster was lost.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::*;
use crate::backup::{back_up, combined_output, restore, wipe_disks};

/// With this setting, a gap of six seconds is an outage.
const PRECISION: &str = "presence.precision=1s";
const OUTAGE: Duration = Duration::from_secs(7);
/// How far an end may be from the real one: the precision, and the delays of a busy machine.
const TOLERANCE_MS: u64 = 4_000;

pub(super) fn wall_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is before 1970").as_millis() as u64
}

/// Connects a client, and keeps it connected for longer than the tolerance.
async fn connect_for_a_while(cluster: &TestCluster, node: usize) -> RawClient {
    let client = RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5("pump")).await;
    wait_until_time(&cluster.nodes[node].api(), wall_ms() + TOLERANCE_MS + 1_000).await;
    client
}

/// Checks on each running node when the client's connection has ended, and the causes of the outages.
async fn assert_history(cluster: &TestCluster, ended_at_ms: u64, causes: &[&str]) {
    for node in cluster.nodes.iter().filter(|node| node.is_running()) {
        let record = wait_for_record(&node.api(), "pump", |record| record["online"] == false).await;
        assert!(u64_field(&record, "since").abs_diff(ended_at_ms) < TOLERANCE_MS, "{record} for {ended_at_ms}");
        // A cause is `nodes_down` until a node that has outlasted the outage commits something.
        let items = until(&format!("the causes are {causes:?}"), HANG_TIMEOUT, || async {
            let outages = node.api().get("presence-outages").await?;
            let items = outages["items"].as_array().expect("expected a list");
            let is_expected = items.iter().map(|outage| string_field(outage, "cause")).eq(causes.iter().copied());
            if is_expected { Ok(items.clone()) } else { Err(outages.to_string()) }
        })
        .await;
        assert!(
            items
                .iter()
                .all(|outage| (u64_field(outage, "from")..u64_field(outage, "until")).contains(&(ended_at_ms + 1_000)))
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn power_cut_and_the_time_since_a_backup_are_no_uptime() {
    let mut cluster = PROFILE.start_with(3, &[PRECISION]).await;
    let _client = connect_for_a_while(&cluster, 1).await;
    let file = cluster.scratch_path("backup");
    let backed_up = back_up(&cluster, 0, &file).await;
    assert!(backed_up.status.success(), "{}", combined_output(&backed_up));
    cluster.kill_all();
    let cut_at_ms = wall_ms();
    tokio::time::sleep(OUTAGE).await;
    cluster.nodes.iter_mut().for_each(|node| node.spawn());
    cluster.wait_until_all_ready().await;
    assert_history(&cluster, cut_at_ms, &["nodes_down"]).await;
    let event = events_of_client(&cluster.agreed_events().await, "pump").pop().expect("no events");
    assert!(u64_field(&event, "ended_at") <= cut_at_ms && u64_field(&event, "disconnected_at") > cut_at_ms, "{event}");

    wipe_disks(&mut cluster);
    let restored = restore(&cluster.nodes[0].spec, &file).await;
    assert!(restored.status.success(), "{}", combined_output(&restored));
    cluster.nodes.iter_mut().for_each(|node| node.spawn());
    cluster.wait_until_all_ready().await;
    assert_history(&cluster, cut_at_ms, &["restore"]).await;
}

#[apply(simulated!)]
async fn node_without_a_majority_does_not_answer_and_its_clients_end_with_their_sockets() {
    let mut cluster = PROFILE.start_with(3, &[PRECISION]).await;
    let mut client = connect_for_a_while(&cluster, 0).await;
    cluster.nodes[1..].iter_mut().for_each(|node| node.kill());
    assert!(client.is_closed_within(HANG_TIMEOUT).await);
    let closed_at_ms = wall_ms();
    for path in ["presence", "presence/pump", "presence/pump/history", "presence-groups", "presence-outages"] {
        assert_eq!(get_text(&cluster.nodes[0].api(), path).await.0, 503, "{path}");
    }
    tokio::time::sleep(OUTAGE).await;
    cluster.nodes[1..].iter_mut().for_each(|node| node.spawn());
    cluster.wait_until_all_ready().await;
    assert_history(&cluster, closed_at_ms, &["no_majority"]).await;
}

#[apply(simulated!)]
async fn return_from_a_dead_node_is_not_blamed_on_a_second_device() {
    let mut cluster = PROFILE.start_with(3, &[PRECISION, "cluster.node_timeout=60s"]).await;
    let dead = cluster.follower().await;
    let survivor = cluster.others(dead)[0];
    let _lost = RawClient::connect(cluster.nodes[dead].mqtt(), &ClientOptions::v5("pump")).await;
    cluster.nodes[dead].kill();
    let killed_at_ms = wall_ms();
    let api = cluster.nodes[survivor].api();
    wait_until_time(&api, killed_at_ms + 2_000).await;
    let _returned = RawClient::connect(cluster.nodes[survivor].mqtt(), &ClientOptions::v5("pump")).await;
    let lost = get(&api, "presence/pump/history").await["intervals"][0].take();
    assert_eq!((&lost["reason"], &lost["detail"]), (&json!("takeovered"), &json!("node unreachable")));
    assert!(u64_field(&lost, "disconnected_at") < killed_at_ms + 1_000, "{lost}");
}

#[apply(simulated!)]
async fn every_node_sees_a_connect_as_soon_as_it_is_acknowledged() {
    let cluster = PROFILE.start(3).await;
    for number in 0..30 {
        let options = ClientOptions::v5(format!("c-{number}"));
        let _client = RawClient::connect(cluster.nodes[number % 3].mqtt(), &options).await;
        assert_eq!(get(&cluster.nodes[(number + 1) % 3].api(), &format!("presence/c-{number}")).await["online"], true);
    }
}
