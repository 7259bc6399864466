//! The alert for presence groups stays silent during a rolling restart.

use std::fs;

use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::prometheus::{Prometheus, alerts_file, minutes_to_seconds};
use rollcall_testkit::wait::until;

use crate::causes;

/// Waits until Prometheus expects the group's clients to be online, so that the alert can fire.
async fn wait_for_baseline(prometheus: &Prometheus) {
    until("the group has a baseline", HANG_TIMEOUT, || async {
        let query = format!("rollcall:group_online:expected > 0.9 * {}", causes::GROUP_CLIENT_COUNT);
        if prometheus.query(&query).await?.is_empty() { Err("no baseline yet".to_owned()) } else { Ok(()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_alert_is_silent_during_rolling_restart() {
    let mut cluster = TestCluster::start(3).await;
    let _clients = causes::connect_group(&cluster, &[0, 1, 2]).await;
    let rules = fs::read_to_string(alerts_file()).expect("failed to read alert rules");
    let prometheus = Prometheus::start(&cluster, &minutes_to_seconds(&rules), None).await;
    wait_for_baseline(&prometheus).await;

    for node in 0..3 {
        cluster.nodes[node].terminate();
        cluster.nodes[node].wait_for_exit(2 * HANG_TIMEOUT).await;
        cluster.nodes[node].spawn();
        cluster.wait_until_all_ready().await;
    }
    causes::wait_until_group_is_online(&cluster).await;
    let fired = prometheus.fired_alerts().await.unwrap();
    assert!(!fired.contains("RollcallGroupOffline"), "{fired:?}");
}
