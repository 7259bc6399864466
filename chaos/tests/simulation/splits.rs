//! Splits shards and changes their replicas under the usual clients, and aims each fault at one step of that.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use rand::seq::IndexedRandom as _;
use rollcall_chaos::api::AdminApi;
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
/// About as long as it takes from one step to the next.
const MAX_STEP_DELAY_MS: u64 = 150;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const SETTLE_POLL_INTERVAL: Duration = Duration::from_millis(500);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The steps at which faults were aimed.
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

/// Returns how many faults were aimed at each step.
pub fn hit_counts() -> Vec<(String, u64)> {
    let steps = SPLIT_STEPS.iter().chain(&GROWTH_STEPS).chain(SHRINK_STEPS.last());
    let count = |step| HIT_STEPS.lock().iter().filter(|hit| *hit == step).count() as u64;
    steps.map(|step| (format!("at {step}"), count(step))).collect()
}

/// Requests a change whenever a fault waits for one, for ever.
pub async fn change_before_each_fault(api: AdminApi, node_count: usize, recorder: Arc<RunRecorder>) {
    loop {
        sleep(POLL_INTERVAL).await;
        if !recorder.is_moment_awaited() {
            continue;
        }
        let node = rand::random_range(0..node_count);
        let Ok(shards) = api.get(node, "shards").await else { continue };
        let (change, steps) = pick_change(&shards, node_count);
        let aiming = async {
            // If the request fails, the fault comes without its moment.
            let (target, _) = tokio::join!(wait_for_step(steps), api.put(node, "shards", &change));
            recorder.announce_moment(CriticalMoment::ShardChange, target);
        };
        let fault_begins = async {
            while recorder.is_moment_awaited() {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = aiming => {}
            () = fault_begins => {}
        }
    }
}

fn pick_change(shards: &Value, node_count: usize) -> (Value, &'static [&'static str]) {
    if node_count < 5 || rand::random() {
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
