//! Assigns sinks to nodes.
//!
//! The roster leader spreads the sinks evenly over the healthy nodes, and stores each assignment in the registry. A
//! sink leaves a responsive node in two steps, so that nothing is sent twice: the leader names the next node, and the
//! current node completes the handover after storing its position.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rollcall_access::registry::parse_value;
use rollcall_cluster::{Cluster, OperationError};
use rollcall_schema::ids::NodeId;
use rollcall_schema::roster::NodeState;
use rollcall_state::roster::Roster;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::entry::{SINKS_SECTION, SinkEntry};

/// The registry section with each sink's [`SinkAssignment`], by sink name.
const ASSIGNMENTS_SECTION: &str = "sink-nodes";
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// After this time, the leader completes a handover without the current node.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// The node that serves a sink, as stored in the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SinkAssignment {
    node: u64,
    /// The id of the node that takes over the sink, during a handover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next: Option<u64>,
}

impl SinkAssignment {
    fn read(roster: &Roster, sink: &str) -> Option<Self> {
        parse_value(roster.registry().get(ASSIGNMENTS_SECTION, sink)?)
    }

    fn settled_on(node: NodeId) -> Self {
        SinkAssignment { node: node.0, next: None }
    }

    /// Returns the node that serves the sink once any handover is complete.
    fn target(self) -> NodeId {
        NodeId(self.next.unwrap_or(self.node))
    }

    fn to_value(self) -> Option<Bytes> {
        serde_json::to_vec(&self).ok().map(Bytes::from)
    }
}

/// What this node must do for a sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SinkDuty {
    Serve,
    /// Stop serving it, and then call [`complete_handover`].
    HandOver,
    None,
}

/// Returns what this node must do for the sink with this name and stored definition.
pub fn local_duty(cluster: &Cluster, roster: &Roster, sink: &str, definition: &Bytes) -> SinkDuty {
    let is_local = match SinkAssignment::read(roster, sink) {
        Some(SinkAssignment { node, next: Some(_) }) if node == cluster.node_id().0 => return SinkDuty::HandOver,
        Some(assignment) => assignment.node == cluster.node_id().0,
        // The leader encrypts the secrets of sinks that have no worker.
        None => cluster.status().leader_term().is_some() && !has_worker(definition),
    };
    if is_local && cluster.lifecycle().readiness().is_ok() { SinkDuty::Serve } else { SinkDuty::None }
}

/// Returns the name of the node that a sink is assigned to.
pub fn assigned_node_name(roster: &Roster, sink: &str) -> Option<String> {
    let id = SinkAssignment::read(roster, sink)?.node;
    roster.nodes().iter().find(|node| node.id == id).map(|node| node.name.clone())
}

/// Assigns a sink to its next node, if this node is handing it over.
///
/// # Errors
/// Fails if the assignment has changed in the meantime, or the cluster is unavailable.
pub async fn complete_handover(cluster: &Cluster, sink: &str) -> Result<(), OperationError> {
    let before = SinkAssignment::read(&cluster.roster(), sink);
    let Some(before) = before.filter(|before| before.node == cluster.node_id().0 && before.next.is_some()) else {
        return Ok(());
    };
    let after = SinkAssignment::settled_on(before.target());
    cluster.registry().compare_and_swap(ASSIGNMENTS_SECTION, sink, before.to_value(), after.to_value()).await.map(drop)
}

fn has_worker(definition: &Bytes) -> bool {
    parse_value::<SinkEntry>(definition).is_some_and(|entry| entry.has_worker())
}

/// Returns whether a section of the registry has any entry.
pub fn has_entries(cluster: &Cluster, section: &str) -> bool {
    cluster.roster().registry().entries(section, None).next().is_some()
}

/// Keeps the assignments up to date while this node leads.
pub async fn run(cluster: Cluster) {
    let mut ticker = cluster.replica().ticker(CHECK_INTERVAL);
    let mut planner = SinkPlacementPlanner { cluster: cluster.clone(), handovers: BTreeMap::new() };
    loop {
        ticker.tick(has_entries(&cluster, SINKS_SECTION)).await;
        if !has_entries(&cluster, SINKS_SECTION) && !has_entries(&cluster, ASSIGNMENTS_SECTION) {
            continue;
        }
        let roster: Roster = cluster.roster().clone();
        if cluster.status().leader_term().is_none() {
            planner.handovers.clear();
            continue;
        }
        let writes = planner.plan_changes(&roster).into_iter().map(async |(sink, after)| {
            let before = roster.registry().get(ASSIGNMENTS_SECTION, &sink).cloned();
            // After an error, the next round tries again.
            if let Err(error) = cluster
                .registry()
                .compare_and_swap(ASSIGNMENTS_SECTION, &sink, before, after.and_then(SinkAssignment::to_value))
                .await
            {
                tracing::debug!(sink, %error, "failed to assign a sink to a node");
            }
        });
        join_all(writes).await;
    }
}

/// Decides, on the leader, which assignments to change.
struct SinkPlacementPlanner {
    cluster: Cluster,
    /// When this node first saw each handover that is under way.
    handovers: BTreeMap<String, Instant>,
}

impl SinkPlacementPlanner {
    /// Returns the assignments to write. `None` removes a sink's assignment.
    fn plan_changes(&mut self, roster: &Roster) -> Vec<(String, Option<SinkAssignment>)> {
        let responsive = roster.nodes().iter().filter(|node| self.is_responsive(node.id()));
        let responsive: Vec<_> = responsive.filter(|node| roster.nodes().is_current(node.id(), node.epoch())).collect();
        let healthy = responsive.iter().filter(|node| node.state() == NodeState::Up && !node.leaving);
        let healthy: BTreeSet<NodeId> = healthy.map(|node| node.id()).collect();

        // A paused sink keeps its node, but does not count towards that node's load.
        let active = roster.registry().entries(SINKS_SECTION, None).filter(|(_, definition)| has_worker(definition));
        let targets =
            active.map(|(sink, _)| (sink, SinkAssignment::read(roster, sink).map(SinkAssignment::target))).collect();
        let mut changes = Vec::new();
        let mut handovers = BTreeMap::new();
        for (sink, target) in balance(&targets, &healthy) {
            let before = SinkAssignment::read(roster, sink);
            let since = self.handovers.get(sink).copied().unwrap_or_else(Instant::now);
            let holder = before.map(|before| before.node).filter(|node| *node != target.0);
            let holder = holder.filter(|id| responsive.iter().any(|node| node.id == *id));
            let after = match holder {
                Some(node) if since.elapsed() < HANDOVER_TIMEOUT => {
                    handovers.insert(sink.to_owned(), since);
                    SinkAssignment { node, next: Some(target.0) }
                }
                Some(_) | None => SinkAssignment::settled_on(target),
            };
            if before != Some(after) {
                changes.push((sink.to_owned(), Some(after)));
            }
        }
        self.handovers = handovers;

        let needs_node = |sink: &str| {
            roster
                .registry()
                .get(SINKS_SECTION, sink)
                .and_then(parse_value::<SinkEntry>)
                .is_some_and(|entry| entry.sink().kind().properties().has_worker)
        };
        let obsolete = roster.registry().entries(ASSIGNMENTS_SECTION, None).filter(|(sink, _)| !needs_node(sink));
        changes.extend(obsolete.map(|(sink, _)| (sink.to_owned(), None)));
        changes
    }

    fn is_responsive(&self, node: NodeId) -> bool {
        node == self.cluster.node_id() || self.cluster.status().is_responsive(node)
    }
}

/// Gives each sink one of `nodes`, so that their loads differ by at most one and as few sinks as possible move.
fn balance<'a>(current: &BTreeMap<&'a str, Option<NodeId>>, nodes: &BTreeSet<NodeId>) -> BTreeMap<&'a str, NodeId> {
    let mut loads: BTreeMap<NodeId, Vec<&str>> = nodes.iter().map(|node| (*node, Vec::new())).collect();
    let mut unassigned = Vec::new();
    for (sink, node) in current {
        node.and_then(|node| loads.get_mut(&node)).unwrap_or(&mut unassigned).push(*sink);
    }
    while let Some(min_load) = loads.values().map(Vec::len).min() {
        let overloaded = loads.values_mut().filter(|sinks| sinks.len() > min_load + 1).max_by_key(|sinks| sinks.len());
        let Some(sink) = unassigned.pop().or_else(|| overloaded?.pop()) else { break };
        if let Some(sinks) = loads.values_mut().min_by_key(|sinks| sinks.len()) {
            sinks.push(sink);
        }
    }
    loads.into_iter().flat_map(|(node, sinks)| sinks.into_iter().map(move |sink| (sink, node))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SINK_NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

    /// Runs [`balance`] on six sinks. In `current`, 0 means unassigned.
    fn run_balance(current: [u64; 6], nodes: &[u64]) -> Vec<u64> {
        let current = SINK_NAMES.into_iter().zip(current.map(|node| (node > 0).then_some(NodeId(node)))).collect();
        balance(&current, &nodes.iter().copied().map(NodeId).collect()).into_values().map(|node| node.0).collect()
    }

    #[test]
    fn sinks_are_spread_evenly_and_only_the_necessary_ones_move() {
        assert_eq!(run_balance([0; 6], &[1, 2, 3]), [3, 2, 1, 3, 2, 1]);
        assert_eq!(run_balance([1, 1, 2, 2, 3, 3], &[1, 2, 3]), [1, 1, 2, 2, 3, 3]);
        assert_eq!(run_balance([1, 1, 2, 2, 3, 3], &[1, 2]), [1, 1, 2, 2, 2, 1]);
        assert_eq!(run_balance([1, 1, 1, 2, 2, 2], &[1, 2, 3]), [1, 1, 3, 2, 2, 3]);
        assert_eq!(run_balance([1; 6], &[]), [0; 0]);
    }
}
