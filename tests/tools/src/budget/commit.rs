//! Counts what one commit costs three nodes: that of a retained message, published on each node in turn.

use std::path::PathBuf;
use std::time::Duration;

use rollcall_testkit::client::{ClientOptions, RawClient};
use tokio::time::{Instant, sleep, sleep_until};

use super::callgrind::{CallgrindCluster, CostCounts};
use super::{RUN_COUNT, SETTLE_TIME, is_within_budget};

const COMMIT_LABEL: &str = "a commit";
const NODE_COUNT: u16 = 3;
const COMMITS_PER_NODE: usize = 30;
/// The traffic of an idle cluster repeats after this time: one ping, two lease renewals and eight heartbeats.
const IDLE_TRAFFIC_PERIOD: Duration = Duration::from_secs(20);
/// For ten election timeouts after their start, nodes keep asking each other for their log positions.
const STARTUP_PHASE_DURATION: Duration = Duration::from_secs(100);
/// Two appends, their responses and two commit notices, and the proposal of the two nodes that do not lead.
const FRAMES_PER_COMMIT: f64 = 6.0 + 2.0 / 3.0;
const MAX_INSTRUCTIONS: f64 = 556_000.0;
const MAX_ALLOCATIONS: f64 = 244.0;

/// Returns the cost of one commit, summed over the nodes.
pub async fn measure(profile: Option<PathBuf>) -> CostCounts {
    let cluster = CallgrindCluster::start(NODE_COUNT).await;
    sleep(STARTUP_PHASE_DURATION).await;
    let mut publishers = Vec::new();
    for (number, address) in cluster.mqtt_addresses().into_iter().enumerate() {
        publishers.push(RawClient::connect(address, &ClientOptions::v311(format!("publisher-{number}"))).await);
    }
    let mut runs = Vec::new();
    for _ in 0..RUN_COUNT {
        let commits = async {
            for publisher in &mut publishers {
                for _ in 0..COMMITS_PER_NODE {
                    publisher.retain("site/12/device/7/state", &[b'x'; 64]).await;
                }
            }
        };
        runs.push(count_whole_periods(&cluster, commits, profile.clone()).await);
    }
    // Measured last, so that it includes the heartbeats that a group sends for a while after it was used.
    let (idle, _) = count_whole_periods(&cluster, async {}, None).await;
    let runs: Vec<_> = runs.iter().map(|(counts, periods)| counts.minus(&idle.multiplied_by(*periods))).collect();
    CostCounts::median(&runs).divided_by((publishers.len() * COMMITS_PER_NODE) as f64)
}

/// Counts until the end of the [`IDLE_TRAFFIC_PERIOD`] in which `work` ends, and also returns the number of periods. Idle
/// traffic comes in bursts, so it cannot be subtracted from a part of a period.
async fn count_whole_periods(
    cluster: &CallgrindCluster,
    work: impl Future<Output = ()>,
    profile: Option<PathBuf>,
) -> (CostCounts, f64) {
    keep_roster_active(cluster).await;
    let started = Instant::now();
    cluster.reset().await;
    work.await;
    let periods = started.elapsed().div_duration_f64(IDLE_TRAFFIC_PERIOD).ceil();
    let work_time = started.elapsed();
    sleep_until(started + IDLE_TRAFFIC_PERIOD.mul_f64(periods)).await;
    let counts = cluster.dump_counts(profile).await;
    eprintln!("{} gRPC messages in {periods} periods, with {work_time:.1?} of work", counts.frames);
    (counts, periods)
}

/// Commits a connect. The roster's heartbeats would otherwise end between two measurements on a slow machine, and those
/// before would be charged to the commits.
async fn keep_roster_active(cluster: &CallgrindCluster) {
    RawClient::connect(cluster.mqtt_addresses()[0], &ClientOptions::v311("visitor")).await.disconnect().await;
    sleep(SETTLE_TIME).await;
}

/// Returns whether the gRPC messages, socket writes and syncs are within their budgets, and prints those that are not.
pub fn is_io_within_budget(counts: &CostCounts) -> bool {
    is_within_budget(COMMIT_LABEL, "gRPC messages", counts.frames, FRAMES_PER_COMMIT)
        // The PUBACK is one more.
        & is_within_budget(COMMIT_LABEL, "socket writes", counts.socket_writes, FRAMES_PER_COMMIT + 1.0)
        & is_within_budget(COMMIT_LABEL, "syncs", counts.syncs, NODE_COUNT.into())
}

/// Like [`is_io_within_budget`], for the instructions and allocations of a release build.
pub fn is_cpu_within_budget(counts: &CostCounts) -> bool {
    is_within_budget(COMMIT_LABEL, "instructions", counts.instructions, MAX_INSTRUCTIONS)
        & is_within_budget(COMMIT_LABEL, "allocations", counts.allocations, MAX_ALLOCATIONS)
}
