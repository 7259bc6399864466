//! A replica that is still catching up does not count when the next node is to be stopped (P9).

use std::time::Duration;

use rollcall_simulator::scripted::faults;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;

use crate::PROFILE;
use crate::node_links::wait_for_log_line;
use crate::recovery::wait_for_warning;

const SETTINGS: [&str; 3] = ["cluster.shards=1", "cluster.snapshot_threshold=16MiB", "drain.timeout=120s"];

/// Fills the shard through the first node, and returns the publisher.
async fn store_bulk(cluster: &TestCluster) -> RawClient {
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher").keep_alive(0)).await;
    for number in 0..40 {
        client.retain(&format!("bulk/{number}"), &vec![0; 100 << 10]).await;
    }
    // Meanwhile the idle shard replaces its whole log by a snapshot, which is sent on a connection of its own. Large
    // entries would be sent on the shared connection, and slow that down too.
    assert!(!client.is_closed_within(Duration::from_secs(15)).await);
    client
}

#[apply(simulated!)]
async fn copying_node_serves_persistent_sessions_but_is_not_replicated() {
    let mut cluster = PROFILE.start_with(1, &SETTINGS).await;
    store_bulk(&cluster).await;
    cluster.join(&PROFILE.prepare(&SETTINGS));
    faults::slow_down_copies_to(&cluster.nodes[1].spec);
    cluster.wait_until_ready(1).await;
    wait_for_log_line(&cluster.nodes[0], "adding shard replica").await;
    RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("device").persistent()).await;

    let api = cluster.nodes[1].api();
    assert!(api.check_replicated().await.is_err());
    faults::heal_network();
    until("the shard is copied", HANG_TIMEOUT, || api.check_replicated()).await;
}

#[apply(simulated!)]
async fn node_keeps_serving_until_the_other_replica_has_caught_up() {
    let mut cluster = PROFILE.start_with(3, &SETTINGS).await;
    cluster.nodes[2].terminate();
    cluster.nodes[2].wait_for_exit(HANG_TIMEOUT).await;
    let mut client = store_bulk(&cluster).await;
    faults::slow_down_copies_to(&cluster.nodes[2].spec);
    cluster.nodes[2].spawn();

    wait_for_warning(&cluster.nodes[0], "replica_behind", true).await;
    let view = cluster.nodes[0].api().get("cluster?hash=false").await.unwrap();
    let caught_up = |group: usize| view["groups"][group]["caught_up"].as_array().unwrap().len();
    assert_eq!((caught_up(0), caught_up(1), &view["health"]["tolerated_failures"]), (3, 2, &0.into()));
    cluster.nodes[1].terminate();
    wait_for_log_line(&cluster.nodes[1], "stopping now would end a majority").await;
    client.retain("later", b"stored").await;

    faults::heal_network();
    assert!(cluster.nodes[1].wait_for_exit(HANG_TIMEOUT).await.success());
    assert_eq!(cluster.nodes[1].log_lines("although that ends a majority"), [""; 0]);
    cluster.wait_until_ready(2).await;
}
