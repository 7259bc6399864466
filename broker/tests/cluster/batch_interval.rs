//! Commands wait for others only if `cluster.batch_interval` is set.

use std::time::Duration;

use rollcall_proto::packet::{Publish, QoS};
use rollcall_testkit::client::{ClientOptions, RawClient, new_publish};
use tokio::time::Instant;

use crate::PROFILE;

const BATCH_INTERVAL: Duration = Duration::from_millis(100);

/// Returns how long, in simulated time, a hundred retained messages that are sent together take to be acknowledged.
async fn time_to_store(settings: &[&str]) -> Duration {
    let cluster = PROFILE.start_with(1, settings).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("writer")).await;
    let retained = |number| Publish { retain: true, ..new_publish(format!("state/{number}"), "x", QoS::AtLeastOnce) };
    let started_at = Instant::now();
    client.publish_all((0..100).map(retained)).await;
    started_at.elapsed()
}

#[apply(simulated!)]
async fn commands_do_not_wait_by_default() {
    let elapsed = time_to_store(&[]).await;
    assert!(elapsed < BATCH_INTERVAL / 2, "{elapsed:?}");
}

#[apply(simulated!)]
async fn commands_share_one_batch_after_the_interval() {
    let elapsed = time_to_store(&["cluster.batch_interval=100ms"]).await;
    assert!((BATCH_INTERVAL..2 * BATCH_INTERVAL).contains(&elapsed), "{elapsed:?}");
}
