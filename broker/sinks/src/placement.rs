//! Which node serves which sink.
//!
//! The leader of the roster spreads the sinks evenly over the healthy nodes, and stores each assignment in the registry. A sink
//! leaves a node that still answers in two steps, so that nothing is sent twice: the leader names the next node, and the
//! current one passes the sink on after it has stored its position.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rollcall_access::registry::parsed;
use rollcall_cluster::{Cluster, Refused};
use rollcall_proto::ids::NodeId;
use rollcall_proto::schema::roster::NodeState;
use rollcall_state::roster::Roster;
use rollcall_state::roster::level::SINK_PLACEMENT;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::definition::Kind;
use super::entry::{Entry, SINKS};

/// The section with the assignments, by the names of sinks.
const ASSIGNMENTS: &str = "sink-nodes";
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// After this time, the leader completes a handover without the current node.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Assignment {
    node: u64,
    /// During a handover: the node that gets the sink.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next: Option<u64>,
}

impl Assignment {
    fn of(roster: &Roster, sink: &str) -> Option<Self> {
        parsed(roster.entry(ASSIGNMENTS, sink)?)
    }

    fn to(node: NodeId) -> Self {
        Assignment { node: node.0, next: None }
    }

    fn target(self) -> NodeId {
        NodeId(self.next.unwrap_or(self.node))
    }

    fn to_value(self) -> Option<Bytes> {
        serde_json::to_vec(&self).ok().map(Bytes::from)
    }
}

/// What a node has to do for a sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    Serve,
    /// Stop serving it, and then call [`complete_handover`].
    HandOver,
    None,
}

pub fn duty(cluster: &Cluster, roster: &Roster, sink: &str, definition: &Bytes) -> Duty {
    let is_mine = match Assignment::of(roster, sink) {
        Some(Assignment { node, next: Some(_) }) if node == cluster.me().0 => return Duty::HandOver,
        Some(assignment) => assignment.node == cluster.me().0,
        // Earlier versions serve all sinks on the leader. It also encrypts the secrets of sinks that have no worker.
        None => cluster.leading().is_some() && (roster.level() < SINK_PLACEMENT || !has_worker(definition)),
    };
    if is_mine && cluster.readiness().is_ok() { Duty::Serve } else { Duty::None }
}

/// The name of the node that a sink is assigned to.
pub fn node_of(roster: &Roster, sink: &str) -> Option<String> {
    let id = Assignment::of(roster, sink)?.node;
    roster.nodes().find(|node| node.id == id).map(|node| node.name.clone())
}

/// Passes a sink on, if it is to leave this node.
///
/// # Errors
/// [`Refused`]
pub async fn complete_handover(cluster: &Cluster, sink: &str) -> Result<(), Refused> {
    let before = Assignment::of(&cluster.roster(), sink);
    let Some(before) = before.filter(|before| before.node == cluster.me().0 && before.next.is_some()) else {
        return Ok(());
    };
    let after = Assignment::to(before.target());
    cluster.exchange(ASSIGNMENTS, sink, before.to_value(), after.to_value()).await.map(drop)
}

fn has_worker(definition: &Bytes) -> bool {
    parsed::<Entry>(definition).is_some_and(|entry| entry.has_worker())
}

/// Keeps the assignments up to date while this node leads.
pub async fn run(cluster: Cluster) {
    let mut pace = cluster.replica().pace(CHECK_INTERVAL);
    let mut planner = Planner { cluster: cluster.clone(), handovers: BTreeMap::new() };
    loop {
        let has_sinks = cluster.roster().entries(SINKS, None).next().is_some();
        pace.next_look(has_sinks).await;
        let roster: Roster = cluster.roster().clone();
        if cluster.leading().is_none() || roster.level() < SINK_PLACEMENT {
            planner.handovers.clear();
            continue;
        }
        let writes = planner.changes(&roster).into_iter().map(async |(sink, after)| {
            let before = roster.entry(ASSIGNMENTS, &sink).cloned();
            // After an error, the next round tries again.
            if let Err(error) = cluster.exchange(ASSIGNMENTS, &sink, before, after.and_then(Assignment::to_value)).await
            {
                tracing::debug!(sink, %error, "failed to assign a sink to a node");
            }
        });
        join_all(writes).await;
    }
}

struct Planner {
    cluster: Cluster,
    /// When this node first saw each handover that is under way.
    handovers: BTreeMap<String, Instant>,
}

impl Planner {
    /// The assignments to write; `None` removes one.
    fn changes(&mut self, roster: &Roster) -> Vec<(String, Option<Assignment>)> {
        let responsive = roster.nodes().filter(|node| self.is_responsive(node.id()));
        let responsive: Vec<_> = responsive.filter(|node| roster.is_current(node.id(), node.epoch())).collect();
        let healthy = responsive.iter().filter(|node| node.state() == NodeState::Up && !node.leaving);
        let healthy: BTreeSet<NodeId> = healthy.map(|node| node.id()).collect();

        // A paused sink keeps its node, but does not count towards that node's load.
        let active = roster.entries(SINKS, None).filter(|(_, definition)| has_worker(definition));
        let targets = active.map(|(sink, _)| (sink, Assignment::of(roster, sink).map(Assignment::target))).collect();
        let mut changes = Vec::new();
        let mut handovers = BTreeMap::new();
        for (sink, target) in balance(&targets, &healthy) {
            let before = Assignment::of(roster, sink);
            let since = self.handovers.get(sink).copied().unwrap_or_else(Instant::now);
            let holder = before.map(|before| before.node).filter(|node| *node != target.0);
            let holder = holder.filter(|id| responsive.iter().any(|node| node.id == *id));
            let after = match holder {
                Some(node) if since.elapsed() < HANDOVER_TIMEOUT => {
                    handovers.insert(sink.to_owned(), since);
                    Assignment { node, next: Some(target.0) }
                }
                Some(_) | None => Assignment::to(target),
            };
            if before != Some(after) {
                changes.push((sink.to_owned(), Some(after)));
            }
        }
        self.handovers = handovers;

        let needs_node = |sink: &str| {
            roster.entry(SINKS, sink).and_then(parsed::<Entry>).is_some_and(|entry| entry.sink.r#type != Kind::Pull)
        };
        let obsolete = roster.entries(ASSIGNMENTS, None).filter(|(sink, _)| !needs_node(sink));
        changes.extend(obsolete.map(|(sink, _)| (sink.to_owned(), None)));
        changes
    }

    fn is_responsive(&self, node: NodeId) -> bool {
        node == self.cluster.me() || self.cluster.is_responsive(node)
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

    /// 0 stands for no node.
    fn balanced(current: [u64; 6], nodes: &[u64]) -> Vec<u64> {
        let current = SINK_NAMES.into_iter().zip(current.map(|node| (node > 0).then_some(NodeId(node)))).collect();
        balance(&current, &nodes.iter().copied().map(NodeId).collect()).into_values().map(|node| node.0).collect()
    }

    #[test]
    fn sinks_are_spread_evenly_and_only_the_necessary_ones_move() {
        assert_eq!(balanced([0; 6], &[1, 2, 3]), [3, 2, 1, 3, 2, 1]);
        assert_eq!(balanced([1, 1, 2, 2, 3, 3], &[1, 2, 3]), [1, 1, 2, 2, 3, 3]);
        assert_eq!(balanced([1, 1, 2, 2, 3, 3], &[1, 2]), [1, 1, 2, 2, 2, 1]);
        assert_eq!(balanced([1, 1, 1, 2, 2, 2], &[1, 2, 3]), [1, 1, 3, 2, 2, 3]);
        assert_eq!(balanced([1; 6], &[]), [0; 0]);
    }
}
