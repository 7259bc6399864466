//! Compares the nodes that are in service with each other.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use rollcall_chaos::api::{AdminApi, Method};
use rollcall_cluster::backup::BackupRecords;
use rollcall_cluster::restore;
use serde_json::Value;

/// The result of comparing the nodes once.
#[derive(Default)]
pub struct NodeComparison {
    pub ready_nodes: Vec<usize>,
    /// How many pairs of replicas were at the same index.
    pub compared_count: u64,
    /// Whether some replica was at another index than the others.
    pub has_lag: bool,
}

/// Fails if two ready nodes have different states at the same index.
pub async fn compare_states(api: &AdminApi, node_count: usize) -> anyhow::Result<NodeComparison> {
    let mut comparison = NodeComparison::default();
    let mut first_seen: BTreeMap<String, (usize, Value)> = BTreeMap::new();
    for node in 0..node_count {
        if api.call(node, Method::GET, "/readyz", None).await.is_err() {
            continue;
        }
        let Ok(view) = api.get(node, "cluster?hash=true").await else { continue };
        comparison.ready_nodes.push(node);
        for group in view["groups"].as_array().context("no groups")?.iter().filter(|group| group["held"] == true) {
            let name = group["group"].to_string();
            let (other, known) = first_seen.entry(name.clone()).or_insert_with(|| (node, group.clone()));
            comparison.has_lag |= known["applied"] != group["applied"];
            if *other != node && known["applied"] == group["applied"] {
                let is_equal = known["state_hash"] == group["state_hash"];
                ensure!(is_equal, "P14: {name} differs on node-{other} and node-{node}: {known}, {group}");
                comparison.compared_count += 1;
            }
        }
    }
    Ok(comparison)
}

/// Fails if two of `nodes` have different events with the same number. Returns how many were compared, or `None` if a node
/// cannot read all that it lists.
pub async fn compare_events(api: &AdminApi, nodes: &[usize]) -> anyhow::Result<Option<u64>> {
    let mut known: BTreeMap<u64, Value> = BTreeMap::new();
    let mut compared_count = 0;
    for node in nodes {
        let mut path = "events?limit=1000".to_owned();
        loop {
            let Ok(page) = api.get(*node, &path).await else { return Ok(None) };
            let events = page["items"].as_array().context("no events")?;
            let Some(last) = events.last() else { break };
            path = format!("events?limit=1000&after={}", last["seq"]);
            for event in events {
                if let Some(other) = known.insert(event["seq"].as_u64().context("no seq")?, event.clone()) {
                    ensure!(other == *event, "P5: node-{node} has {event}, and another node {other}");
                    compared_count += 1;
                }
            }
        }
    }
    Ok(Some(compared_count))
}

/// Makes the leaders read every stored message, by taking a backup. Fails if one is missing or damaged.
pub async fn read_all_bodies(api: &AdminApi, node_count: usize) -> anyhow::Result<()> {
    let backup = api.download(rand::random_range(0..node_count), "backup").await?;
    restore::verify(BackupRecords::open(&backup[..])?).context("P4: not all stored messages can be read")
}

/// Returns the voters of each Raft group, by node index.
pub async fn fetch_voters(api: &AdminApi) -> anyhow::Result<Vec<Vec<usize>>> {
    let view = api.get(0, "cluster").await?;
    let index_of = |name: &Value| name.as_str()?.strip_prefix("node-")?.parse().ok();
    let voters_of = |group: &Value| group["voters"].as_array()?.iter().map(index_of).collect();
    view["groups"].as_array().and_then(|groups| groups.iter().map(voters_of).collect()).context("invalid groups")
}
