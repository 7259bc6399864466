//! Has a file sink write all lifecycle events, for P5. Each must arrive, whichever nodes the sink moves to.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::cluster::ChaosCluster;

/// How long the sink may need for the last event: longer than its first retries take.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Creates the sink. It begins with the first event.
pub async fn create(cluster: &ChaosCluster) -> anyhow::Result<()> {
    cluster.api.put(0, "sinks/events", &json!({ "type": "file", "mode": "json", "after": 0 })).await
}

/// Returns the `seq` of each written event, once there are `last_seq` of them or the timeout has passed.
pub async fn collect(cluster: &ChaosCluster, last_seq: u64) -> anyhow::Result<BTreeSet<u64>> {
    let started = Instant::now();
    loop {
        let written = read_seqs(&cluster.sink_dir)?;
        if written.len() as u64 >= last_seq || started.elapsed() > DELIVERY_TIMEOUT {
            return Ok(written);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn read_seqs(dir: &Path) -> anyhow::Result<BTreeSet<u64>> {
    let mut seqs = BTreeSet::new();
    for file in std::fs::read_dir(dir)? {
        let lines = std::fs::read_to_string(file?.path())?;
        // The last line may still be incomplete.
        let events = lines.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        seqs.extend(events.filter_map(|event| event["seq"].as_u64()));
    }
    Ok(seqs)
}
