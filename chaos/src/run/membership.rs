//! Injects the membership faults: a node that joins and is removed, and a node that restarts with an empty disk.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use serde_json::Value;

use crate::api::Method;
use crate::cluster::ChaosCluster;
use crate::gather;
use crate::history::{DrainRecord, EventWatch};
use crate::load::probe;
use crate::run::event_archive::surely_stored_after;
use crate::run::inject::ChaosInjector;
use crate::run::schedule::PlannedFault;

/// How long it may take to move every replica, one at a time, on a busy machine.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long it may take until a client succeeds on the new node. The crowd may hold all connection slots for a while.
const SERVE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The numbers of voters and learners of each Raft group.
type GroupSizes = BTreeMap<String, (usize, usize)>;

impl ChaosInjector {
    /// Adds the spare node, lets the clients use it for the fault's duration, and removes it again.
    pub(super) async fn join_and_remove(
        &self,
        cluster: &mut ChaosCluster,
        planned: &PlannedFault,
    ) -> anyhow::Result<()> {
        let spare = cluster.spare_node_index();
        let api_node = planned.node_order[0];
        let before = group_sizes(&cluster.api.get(api_node, "cluster").await?)?;
        cluster.wipe(spare)?;
        cluster.spawn(spare)?;
        cluster.wait_until_ready(spare).await?;
        self.wait_until_serving(spare).await.with_context(|| format!("node-{spare} has joined but does not serve"))?;
        self.set_status(format!("node-{spare} has joined, for {:.1} s", planned.duration.as_secs_f32()));
        self.clients.active_nodes.store(spare + 1, Ordering::Relaxed);
        tokio::time::sleep(planned.duration).await;
        // The new node must also have all stored events from before it joined.
        let last_seq = gather::fetch_last_seq(cluster, spare).await?;
        let after = self.max_stored_events.map_or(0, |max_stored| surely_stored_after(last_seq, max_stored));
        let seen = gather::fetch_event_digests(cluster, spare, after).await?;
        let watch = EventWatch { name: format!("node-{spare}"), after, allows_duplicates: false, seen };
        self.recorder.update(|history| history.watches.push(watch));
        self.clients.active_nodes.store(spare, Ordering::Relaxed);
        let started_at = self.recorder.now();
        self.set_status(format!("removing node-{spare}"));
        cluster.api.call(api_node, Method::DELETE, &format!("nodes/node-{spare}"), None).await?;
        cluster.wait_for_clean_exit(spare, REBALANCE_TIMEOUT).await?;
        let drained = DrainRecord { node: spare, started_at, exited_at: self.recorder.now() };
        self.recorder.update(|history| history.drains.push(drained));
        wait_for_original_membership(cluster, api_node, &before).await
    }

    /// Kills a node, wipes its disk, restarts it after `downtime`, and waits until it holds its replicas again.
    pub(super) async fn replace_with_empty_disk(
        &self,
        cluster: &mut ChaosCluster,
        node: usize,
        downtime: Duration,
    ) -> anyhow::Result<()> {
        let before = group_sizes(&cluster.api.get(node, "cluster").await?)?;
        cluster.kill(&[node]).await?;
        cluster.wipe(node)?;
        tokio::time::sleep(downtime).await;
        cluster.spawn(node)?;
        cluster.wait_until_all_ready().await?;
        // Until then, one more failure could cost the cluster its majority.
        wait_for_original_membership(cluster, node, &before).await
    }

    async fn wait_until_serving(&self, node: usize) -> anyhow::Result<()> {
        let started = Instant::now();
        loop {
            match probe::probe_once(&self.clients, node).await {
                Ok(true) => return Ok(()),
                failure if started.elapsed() > SERVE_TIMEOUT => {
                    bail!("no client succeeded within {SERVE_TIMEOUT:?}: {failure:?}");
                }
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }
}

/// Waits until the cluster has its original node names, and every group its original size.
async fn wait_for_original_membership(
    cluster: &ChaosCluster,
    api_node: usize,
    before: &GroupSizes,
) -> anyhow::Result<()> {
    let started = Instant::now();
    let expected: Vec<String> = (0..cluster.size()).map(|node| format!("node-{node}")).collect();
    loop {
        let nodes = sorted_node_names(&cluster.api.get(api_node, "nodes").await?);
        let view = cluster.api.get(api_node, "cluster").await?;
        if nodes == expected && has_original_sizes(&group_sizes(&view)?, before) {
            return Ok(());
        }
        if started.elapsed() > REBALANCE_TIMEOUT {
            bail!("the original membership was not restored within {REBALANCE_TIMEOUT:?}: {nodes:?}, {view}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether every group has its original size. The spare node may have caused splits, whose shards stay, and must
/// be as large as the first shard.
fn has_original_sizes(now: &GroupSizes, before: &GroupSizes) -> bool {
    before.keys().all(|group| now.contains_key(group))
        && now.iter().all(|(group, size)| before.get(group).or(before.get("shard-1")) == Some(size))
}

fn sorted_node_names(nodes: &Value) -> Vec<String> {
    let mut names: Vec<String> = nodes["items"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|node| node["name"].as_str())
        .map(String::from)
        .collect();
    names.sort_unstable();
    names
}

fn group_sizes(view: &Value) -> anyhow::Result<GroupSizes> {
    let groups = view["groups"].as_array().with_context(|| format!("no groups in {view}"))?;
    let count = |group: &Value, role: &str| group[role].as_array().map_or(0, Vec::len);
    let size_of_group = |group: &Value| {
        (group["group"].as_str().unwrap_or_default().to_owned(), (count(group, "voters"), count(group, "learners")))
    };
    Ok(groups.iter().map(size_of_group).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn missing_voter_or_extra_learner_changes_group_sizes() {
        let view = |voters: &[&str], learners: &[&str]| json!({ "groups": [{ "group": "roster", "voters": voters, "learners": learners }] });
        let before = group_sizes(&view(&["a", "b", "c"], &[])).expect("groups");
        assert_eq!(group_sizes(&view(&["a", "b", "d"], &[])).expect("groups"), before);
        assert_ne!(group_sizes(&view(&["a", "b"], &[])).expect("groups"), before);
        assert_ne!(group_sizes(&view(&["a", "b", "c"], &["d"])).expect("groups"), before);
        assert!(group_sizes(&json!({})).is_err());
    }

    #[test]
    fn shard_from_a_split_must_be_as_large_as_the_first() {
        let shards = |voters: &[usize]| -> GroupSizes {
            (1..).zip(voters).map(|(shard, voters)| (format!("shard-{shard}"), (*voters, 0))).collect()
        };
        assert!(has_original_sizes(&shards(&[3, 3]), &shards(&[3])));
        assert!(!has_original_sizes(&shards(&[3, 2]), &shards(&[3])));
        assert!(!has_original_sizes(&shards(&[3]), &shards(&[3, 3])));
    }

    #[test]
    fn duplicate_node_names_are_kept() {
        let nodes = json!({ "items": [{ "name": "node-1" }, { "name": "node-0" }, { "name": "node-1" }] });
        assert_eq!(sorted_node_names(&nodes), ["node-0", "node-1", "node-1"]);
    }
}
