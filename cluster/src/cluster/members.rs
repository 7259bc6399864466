//! What operators ask of members: to drain, to leave.

use std::collections::BTreeSet;
use std::future::Future;

use futures_util::future::join_all;
use rollcall_proto::ids::{GroupId, NodeId};
use rollcall_proto::schema::node::{ActivityRequest, ActivitySample, RedirectTarget, DrainRequest, SendAwayRequest};
use rollcall_proto::schema::roster::{NodeRecord, NodeLeaving, NodeState, roster_command, roster_outcome};
use rollcall_state::roster::Roster;
use tokio::sync::watch;
use tokio::time::timeout;

use super::Cluster;
use crate::consensus::error::ClusterError;
use crate::membership::balance::{ConnectionMove, plan_moves};
use crate::transport::relay::{RelayHandler, RelayService, RelayError, RelayResponse};

/// Why a node is not asked to drain, or may not leave.
#[derive(Debug, Clone, thiserror::Error)]
pub enum OperationError {
    #[error("{0}")]
    Rejected(String),
    #[error("the node cannot be reached: {0}")]
    Unreachable(String),
    #[error(transparent)]
    Unavailable(#[from] ClusterError),
}

impl Cluster {
    /// Turns true when an operator has asked this node to stop gracefully.
    pub fn watch_drain_requested(&self) -> watch::Receiver<bool> {
        self.inner.drain_requested.subscribe()
    }

    /// Asks the node to stop gracefully; it has not when this returns.
    ///
    /// # Errors
    /// [`OperationError`] where it does not serve, or cannot be reached.
    pub async fn request_drain(&self, node: NodeId) -> Result<(), OperationError> {
        let (state, address) = {
            let roster = self.roster();
            let record = roster.node(node).ok_or_else(|| OperationError::Rejected("there is no such node".into()))?;
            (record.state(), record.rpc_address.clone())
        };
        match state {
            NodeState::Up | NodeState::Draining => {}
            NodeState::Stopped => return Err(OperationError::Rejected("the node has stopped already".into())),
            NodeState::Down | NodeState::Unspecified => return Err(OperationError::Rejected("the node is down".into())),
        }
        if node == self.node_id() {
            self.inner.drain_requested.send_replace(true);
            return Ok(());
        }
        let mut client = self.inner.context.peers.client(&address).map_err(unreachable_error)?;
        self.call_with_timeout(client.drain(DrainRequest { node: node.0 })).await.map(drop)
    }

    /// Has the nodes that hold more than 5 % above the mean send their surplus to those below it, at `drain.rate`. Clients of
    /// 5.0 are told where to go; others are closed, and go where their load balancer sends them.
    ///
    /// # Errors
    /// [`OperationError`] where a node cannot be reached; the others were asked then.
    pub async fn rebalance(&self) -> Result<Vec<ConnectionMove>, OperationError> {
        let (moves, nodes) = {
            let roster = self.roster();
            let open = roster.nodes().filter(|node| node.state() == NodeState::Up && !node.leaving);
            let nodes: Vec<NodeRecord> = open.cloned().collect();
            let connection_counts: Vec<(NodeId, u64)> = nodes.iter().map(|node| (node.id(), node.connections)).collect();
            (plan_moves(&connection_counts), nodes)
        };
        let mut last_error = None;
        for node in &nodes {
            let address = |id| nodes.iter().find(|node| node.id() == id).map(|node| node.mqtt_address.clone());
            let outgoing = moves.iter().filter(|step| step.from == node.id());
            let destinations: Vec<(String, u64)> =
                outgoing.filter_map(|step| Some((address(step.to)?, step.count))).collect();
            if !destinations.is_empty()
                && let Err(error) = self.request_send_away(node, destinations).await
            {
                last_error = Some(error);
            }
        }
        last_error.map_or(Ok(moves), Err)
    }

    async fn request_send_away(&self, node: &NodeRecord, destinations: Vec<(String, u64)>) -> Result<(), OperationError> {
        if node.id() == self.node_id() {
            self.inner.replica.observer().send_away(destinations);
            return Ok(());
        }
        let targets = destinations.into_iter().map(|(address, count)| RedirectTarget { address, count }).collect();
        let mut client = self.inner.context.peers.client(&node.rpc_address).map_err(unreachable_error)?;
        self.call_with_timeout(client.send_away(SendAwayRequest { node: node.id, targets })).await.map(drop)
    }

    /// What each node that is up has counted since that time (milliseconds since 1970), by its name; `None` where it does not
    /// answer. One sample for each `step` (in milliseconds) is enough; nodes of an earlier version have only recent ones, and
    /// return all of these.
    pub async fn activity(&self, after_ms: u64, step_ms: u64) -> Vec<(String, Option<Vec<ActivitySample>>)> {
        let mut nodes: Vec<NodeRecord> =
            self.roster().nodes().filter(|node| node.state() != NodeState::Down).cloned().collect();
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let requests = nodes.into_iter().map(|node| async move {
            let samples = self.activity_of(&node, after_ms, step_ms).await.ok();
            (node.name, samples)
        });
        join_all(requests).await
    }

    async fn activity_of(&self, node: &NodeRecord, after_ms: u64, step_ms: u64) -> Result<Vec<ActivitySample>, OperationError> {
        if node.id() == self.node_id() {
            return Ok(self.inner.replica.observer().activity(after_ms, step_ms));
        }
        let mut client = self.inner.context.peers.client(&node.rpc_address).map_err(unreachable_error)?;
        self.call_with_timeout(client.activity(ActivityRequest { node: node.id, after_ms, step_ms })).await.map(|reply| reply.samples)
    }

    /// From now on this node answers with that what others relay to it. To be called once.
    pub fn set_relay_handler(&self, handler: RelayHandler) {
        self.context().relay.set_handler(handler);
    }

    /// Relays a question to another node.
    ///
    /// # Errors
    /// [`RelayError`]; what the node itself has to say against the question is in the answer.
    pub async fn relay(&self, node: NodeId, path_and_query: &str) -> Result<RelayResponse, RelayError> {
        let address = self.roster().node(node).map(|node| node.rpc_address.clone()).ok_or(RelayError::UnknownNode)?;
        RelayService::request(&self.context().peers, node, &address, path_and_query).await
    }

    async fn call_with_timeout<T>(
        &self,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, OperationError> {
        match timeout(self.inner.config.rpc_timeout, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(unreachable_error(status.message())),
            Err(_) => Err(unreachable_error("it does not answer")),
        }
    }

    /// Has the node leave the cluster: what it holds moves to others, it drains if it is up, and then it is a member no
    /// more. It still is when this returns.
    ///
    /// # Errors
    /// [`OperationError`] where too few would be left, or another one is leaving.
    pub async fn remove_node(&self, node: NodeId) -> Result<(), OperationError> {
        let voters = self.inner.groups.get(GroupId::ROSTER).map(|group| group.voters()).unwrap_or_default();
        if let Some(reason) = reason_to_refuse_removal(&self.roster(), &voters, node) {
            return Err(OperationError::Rejected(reason));
        }
        let response = self.inner.proposals.propose(roster_command::Kind::NodeLeaving(NodeLeaving { node: node.0 })).await?;
        match &response.outcome {
            roster_outcome::Kind::Done(_) => Ok(()),
            roster_outcome::Kind::Conflict(conflict) => Err(OperationError::Rejected(conflict.reason.clone())),
            _ => Err(OperationError::Rejected("there is no such node".into())),
        }
    }
}

fn unreachable_error(reason: impl std::fmt::Display) -> OperationError {
    OperationError::Unreachable(reason.to_string())
}

/// Why the cluster cannot do without the node.
fn reason_to_refuse_removal(roster: &Roster, voters: &BTreeSet<NodeId>, node: NodeId) -> Option<String> {
    if roster.nodes().count() == 1 {
        return Some("it is the only node of the cluster".into());
    }
    let is_up = |id: &NodeId| {
        let record = roster.node(*id).filter(|record| !record.leaving && *id != node);
        record.is_some_and(|record| roster.is_current(record.id(), record.epoch()))
    };
    let check_quorum = |name: String, members: &BTreeSet<NodeId>| {
        // One of those that are no members takes its place.
        let has_substitute = roster.nodes().any(|other| is_up(&other.id()) && !members.contains(&other.id()));
        let size = members.len() - 1 + usize::from(has_substitute);
        let voters_up = members.iter().filter(|id| is_up(id)).count() + usize::from(has_substitute);
        (voters_up * 2 <= size).then(|| {
            format!(
                "{name} would be left with {voters_up} of {size} voters up, which is no majority: start the others first"
            )
        })
    };
    if voters.contains(&node)
        && let Some(reason) = check_quorum("the roster".into(), voters)
    {
        return Some(reason);
    }
    let mut held = roster.placements().iter().filter(|placement| placement.is_on(node));
    held.find_map(|placement| check_quorum(format!("shard {}", placement.shard), &placement.members().collect()))
}
