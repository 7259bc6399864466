//! Splits shards and changes their replicas under the usual clients, and aims each fault at one step of that, or at a
//! leader that publishes receipts meanwhile. Disks or links are often slow at the same time.
//!
//! Besides the promises, the [snapshots] on the disks and the [backups] must be right at every step.

mod backups;
mod snapshots;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use rand::seq::IndexedRandom as _;
use rollcall_chaos::api::AdminApi;
use rollcall_chaos::cluster::ChaosCluster;
use rollcall_chaos::history::RunRecorder;
use rollcall_chaos::run::schedule::CriticalMoment;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::logs;

/// What a node logs at each step of a split, in order.
pub const SPLIT_STEPS: [&str; 4] =
    ["splitting shard", "divided shard replica", "stored new shard", "completed split of shard replica"];
/// The same for a replica that is added, and for one that is removed.
pub const GROWTH_STEPS: [&str; 2] = ["adding shard replica", "changing shard voters"];
pub const SHRINK_STEPS: [&str; 2] = ["changing shard voters", "removed shard from this node"];
/// What a leader logs before it publishes a batch of receipts.
pub const RECEIPTS_STEP: &str = "publishing receipts";
/// The name under which the summary counts the replicas that have never applied a split.
pub const SKIPPED_SPLITS: &str = "splits skipped by a snapshot";
/// How often a fault at a step hits a random node, and not the one that has taken the step.
const OTHER_TARGET_PROBABILITY: f64 = 0.3;
/// About as long as it takes from one step to the next.
const MAX_STEP_DELAY_MS: u64 = 150;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const SETTLE_POLL_INTERVAL: Duration = Duration::from_millis(500);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);

/// What faults were aimed at.
static HIT_STEPS: Mutex<Vec<&str>> = Mutex::new(Vec::new());

/// Waits until a node has taken a random one of `steps`, and often a little longer. Returns that node.
pub async fn wait_for_step(steps: &[&'static str]) -> usize {
    let step = *steps.choose(&mut rand::rng()).unwrap();
    let (node, _) = logs::wait_for_line(step).await;
    if rand::random() {
        sleep(Duration::from_millis(rand::random_range(0..MAX_STEP_DELAY_MS))).await;
    }
    HIT_STEPS.lock().push(step);
    node.unwrap()
}

/// Returns how many faults were aimed at each step, and what was checked besides the promises.
pub fn hit_counts() -> Vec<(String, u64)> {
    let steps = SPLIT_STEPS.iter().chain(&GROWTH_STEPS).chain(SHRINK_STEPS.last()).chain(&[RECEIPTS_STEP]);
    let count = |step| HIT_STEPS.lock().iter().filter(|hit| *hit == step).count() as u64;
    let mut counts: Vec<_> = steps.map(|step| (format!("at {step}"), count(step))).collect();
    counts.push((SKIPPED_SPLITS.to_owned(), snapshots::skipped_split_count()));
    counts.push(("new shards checked".to_owned(), snapshots::checked_count()));
    counts.push(("backups checked".to_owned(), backups::checked_count()));
    counts
}

/// Starts the tasks that change the shards whenever a fault waits for its moment, and that check each split.
pub fn start(cluster: &ChaosCluster, recorder: &Arc<RunRecorder>) {
    let data_dirs = (0..cluster.size()).map(|node| cluster.data_dir(node).to_owned()).collect();
    tokio::spawn(snapshots::check_each_split(data_dirs, recorder.clone()));
    tokio::spawn(backups::check_during_splits(cluster.api.clone(), cluster.size(), recorder.clone()));
    tokio::spawn(change_before_each_fault(cluster.api.clone(), cluster.size(), recorder.clone()));
}

/// Requests a change whenever a fault waits for its moment, for ever.
async fn change_before_each_fault(api: AdminApi, node_count: usize, recorder: Arc<RunRecorder>) {
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(moment) = recorder.awaited_moment() else { continue };
        let node = rand::random_range(0..node_count);
        let Ok(shards) = api.get(node, "shards").await else { continue };
        let may_change_replicas = node_count >= 5 && moment != CriticalMoment::BeforeSplit;
        let (change, steps) = pick_change(&shards, may_change_replicas);
        let aiming = async {
            let announcing = async {
                let target = wait_for_target(moment, steps, node_count).await;
                recorder.announce_moment(moment, target);
            };
            // If the request fails, the fault comes without its moment.
            let _ = tokio::join!(announcing, api.put(node, "shards", &change));
        };
        let fault_begins = async {
            while recorder.awaited_moment().is_some() {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = aiming => {}
            () = fault_begins => {}
        }
    }
}

/// Waits for a fault's moment during a change with these steps. Returns the node that the fault should hit.
async fn wait_for_target(moment: CriticalMoment, steps: &[&'static str], node_count: usize) -> usize {
    match moment {
        CriticalMoment::Receipts => wait_for_receipts(steps).await,
        CriticalMoment::BeforeSplit => {
            let (roster_leader, _) = logs::wait_for_line(SPLIT_STEPS[0]).await;
            (roster_leader.unwrap() + rand::random_range(1..node_count)) % node_count
        }
        CriticalMoment::ShardChange | CriticalMoment::Acknowledgement | CriticalMoment::Takeover => {
            let active = wait_for_step(steps).await;
            if rand::random_bool(OTHER_TARGET_PROBABILITY) { rand::random_range(0..node_count) } else { active }
        }
    }
}

/// Waits until a leader publishes receipts during a change with these steps, and a little longer. Returns that leader.
async fn wait_for_receipts(steps: &[&str]) -> usize {
    // After the last step, the shards that publish and store the receipts all have leaders again.
    let step = *steps[..steps.len() - 1].choose(&mut rand::rng()).unwrap();
    logs::wait_for_line(step).await;
    let (leader, _) = logs::wait_for_line(RECEIPTS_STEP).await;
    sleep(Duration::from_millis(rand::random_range(0..MAX_STEP_DELAY_MS))).await;
    HIT_STEPS.lock().push(RECEIPTS_STEP);
    leader.unwrap()
}

fn pick_change(shards: &Value, may_change_replicas: bool) -> (Value, &'static [&'static str]) {
    if !may_change_replicas || rand::random() {
        (json!({ "count": shards["count"].as_u64().unwrap() + rand::random_range(1..=2) }), &SPLIT_STEPS)
    } else if shards["replicas"] == 3 {
        (json!({ "replicas": 5 }), &GROWTH_STEPS)
    } else {
        (json!({ "replicas": 3 }), &SHRINK_STEPS)
    }
}

/// Waits until a node reports that nothing is in progress, and checks that the shards are as requested.
pub async fn wait_until_complete(api: &AdminApi, node: usize, node_count: usize) -> anyhow::Result<()> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    let shards = loop {
        match api.get(node, "shards").await {
            Ok(shards) if shards["progress"].is_null() => break shards,
            other => ensure!(Instant::now() < deadline, "the shards have not settled: {other:?}"),
        }
        sleep(SETTLE_POLL_INTERVAL).await;
    };
    let items = shards["items"].as_array().context("there are no shards")?;
    let replicas = shards["replicas"].as_u64().map(|replicas| node_count.min(replicas as usize));
    let has_replicas = |shard: &Value| shard["nodes"].as_array().map(Vec::len) == replicas;
    ensure!(
        shards["count"] == items.len() && items.iter().all(has_replicas),
        "the shards are not as requested: {shards}"
    );
    Ok(())
}
