//! Operations on other nodes, mostly for operators: draining, rebalancing and removing them, and querying their
//! activity.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;

use futures_util::future::join_all;
use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::node::{ActivityRequest, ActivitySample, DrainRequest, RedirectTarget, SendAwayRequest};
use rollcall_schema::roster::{NodeLeaving, NodeRecord, NodeState, roster_command, roster_outcome};
use rollcall_state::roster::Roster;
use tokio::sync::watch;
use tokio::time::timeout;

use super::commands::RosterCommands;
use crate::consensus::error::ClusterError;
use crate::consensus::groups::RaftGroups;
use crate::membership::balance::{ConnectionMove, plan_moves};
use crate::node::config::ClusterNodeConfig;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::replica::RosterReplica;
use crate::transport::peers::PeerConnections;
use crate::transport::relay::{RelayError, RelayHandler, RelayResponse, RelayService};

/// Why an administrative operation on a node or on the registry failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum OperationError {
    /// The current state of the cluster does not allow it. The text explains why, for the operator.
    #[error("{0}")]
    Rejected(String),
    /// The target node did not respond.
    #[error("the node cannot be reached: {0}")]
    Unreachable(String),
    /// The roster did not confirm the command.
    #[error(transparent)]
    Unavailable(#[from] ClusterError),
}

/// Sends requests to the nodes of the cluster, including this one.
pub struct Members {
    pub(crate) config: Arc<ClusterNodeConfig>,
    pub(crate) replica: Arc<RosterReplica>,
    pub(crate) groups: Arc<RaftGroups>,
    pub(crate) peers: PeerConnections,
    pub(crate) disk_space: Arc<DiskSpaceMonitor>,
    pub(crate) relay: RelayService,
    pub(crate) commands: RosterCommands,
    pub(crate) drain_requested: watch::Sender<bool>,
}

impl Members {
    /// Asks a node to shut down gracefully, and returns without waiting for that.
    ///
    /// # Errors
    /// [`OperationError`] if the node is not up or cannot be reached.
    pub async fn request_drain(&self, node: NodeId) -> Result<(), OperationError> {
        let (state, address) = {
            let roster = self.replica.roster();
            let record =
                roster.nodes().get(node).ok_or_else(|| OperationError::Rejected("there is no such node".into()))?;
            (record.state(), record.rpc_address.clone())
        };
        match state {
            NodeState::Up | NodeState::Draining => {}
            NodeState::Stopped => return Err(OperationError::Rejected("the node has stopped already".into())),
            NodeState::Down | NodeState::Unspecified => {
                return Err(OperationError::Rejected("the node is down".into()));
            }
        }
        if node == self.replica.node_id() {
            self.drain_requested.send_replace(true);
            return Ok(());
        }
        let mut client = self.peers.client(node, &address).map_err(unreachable_error)?;
        self.call_with_timeout(client.drain(DrainRequest { node: node.0 })).await.map(drop)
    }

    /// Asks each node with more than 5 % above the mean number of connections to move its surplus to the nodes below
    /// the mean, at `drain.rate`. Returns the planned moves.
    ///
    /// MQTT 5.0 clients are redirected. Others are disconnected and go wherever their load balancer sends them.
    ///
    /// # Errors
    /// [`OperationError`] if a node cannot be reached. The other nodes have been asked all the same.
    pub async fn rebalance(&self) -> Result<Vec<ConnectionMove>, OperationError> {
        let (moves, nodes) = {
            let roster = self.replica.roster();
            let open = roster.nodes().iter().filter(|node| node.state() == NodeState::Up && !node.leaving);
            let nodes: Vec<NodeRecord> = open.cloned().collect();
            let connection_counts: Vec<(NodeId, u64)> =
                nodes.iter().map(|node| (node.id(), roster.sessions().client_connections_on(node))).collect();
            (plan_moves(&connection_counts), nodes)
        };
        let mut last_error = None;
        for node in &nodes {
            let address = |id| nodes.iter().find(|node| node.id() == id).map(|node| node.mqtt_address.clone());
            let outgoing = moves.iter().filter(|step| step.from == node.id());
            let destinations: Vec<(String, u64)> =
                outgoing.filter_map(|step| Some((address(step.to)?, step.count))).collect();
            if !destinations.is_empty()
                && let Err(error) = self.request_redirect(node, destinations).await
            {
                last_error = Some(error);
            }
        }
        last_error.map_or(Ok(moves), Err)
    }

    /// Asks a node to redirect clients. Each destination is an MQTT address and a number of clients.
    async fn request_redirect(
        &self,
        node: &NodeRecord,
        destinations: Vec<(String, u64)>,
    ) -> Result<(), OperationError> {
        if node.id() == self.replica.node_id() {
            self.replica.observer().redirect_clients(destinations);
            return Ok(());
        }
        let targets = destinations.into_iter().map(|(address, count)| RedirectTarget { address, count }).collect();
        let mut client = self.peers.client(node.id(), &node.rpc_address).map_err(unreachable_error)?;
        self.call_with_timeout(client.send_away(SendAwayRequest { node: node.id, targets })).await.map(drop)
    }

    /// Returns the name and the activity samples of each node that is not down, with `None` for one that does not
    /// respond.
    ///
    /// The samples start after `after_ms` (Unix time). A node may leave out samples, as long as they stay at most `step_ms` apart.
    pub async fn activity(&self, after_ms: u64, step_ms: u64) -> Vec<(String, Option<Vec<ActivitySample>>)> {
        let mut nodes: Vec<NodeRecord> =
            self.replica.roster().nodes().iter().filter(|node| node.state() != NodeState::Down).cloned().collect();
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let requests = nodes.into_iter().map(|node| async move {
            let samples = self.activity_of(&node, after_ms, step_ms).await.ok();
            (node.name, samples)
        });
        join_all(requests).await
    }

    async fn activity_of(
        &self,
        node: &NodeRecord,
        after_ms: u64,
        step_ms: u64,
    ) -> Result<Vec<ActivitySample>, OperationError> {
        if node.id() == self.replica.node_id() {
            return Ok(self.replica.observer().activity(after_ms, step_ms));
        }
        let mut client = self.peers.client(node.id(), &node.rpc_address).map_err(unreachable_error)?;
        self.call_with_timeout(client.activity(ActivityRequest { node: node.id, after_ms, step_ms }))
            .await
            .map(|reply| reply.samples)
    }

    /// Sets the handler for requests that other nodes relay to this one. Only the first call has an effect.
    pub fn set_relay_handler(&self, handler: RelayHandler) {
        self.relay.set_handler(handler);
    }

    /// Sends a GET-style request to another node's relay handler.
    ///
    /// # Errors
    /// [`RelayError`] if the request could not be delivered. If the handler rejects it, that shows in the response's
    /// status.
    pub async fn relay(&self, node: NodeId, path_and_query: &str) -> Result<RelayResponse, RelayError> {
        let address = self.replica.rpc_address(node).ok_or(RelayError::UnknownNode)?;
        RelayService::request(&self.peers, node, &address, path_and_query).await
    }

    /// Awaits a gRPC call for at most `cluster.rpc_timeout`.
    async fn call_with_timeout<T>(
        &self,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, OperationError> {
        match timeout(self.config.rpc_timeout, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(unreachable_error(status.message())),
            Err(_) => Err(unreachable_error("it does not answer")),
        }
    }

    /// Starts to remove a node from the cluster, and returns without waiting for the end.
    ///
    /// Its shards and its vote move to other nodes, it is drained if it is up, and then its membership ends.
    ///
    /// # Errors
    /// [`OperationError`] if a group would lose its quorum, or another node is being removed.
    pub async fn remove_node(&self, node: NodeId) -> Result<(), OperationError> {
        let voters = self.groups.get(GroupId::ROSTER).map(|group| group.voters()).unwrap_or_default();
        if let Some(reason) = reason_to_refuse_removal(&self.replica.roster(), &voters, node) {
            return Err(OperationError::Rejected(reason));
        }
        let response =
            self.commands.proposals.propose(roster_command::Kind::NodeLeaving(NodeLeaving { node: node.0 })).await?;
        match &response.outcome {
            roster_outcome::Kind::Done(_) => Ok(()),
            roster_outcome::Kind::Conflict(conflict) => Err(OperationError::Rejected(conflict.reason.clone())),
            _ => Err(OperationError::Rejected("there is no such node".into())),
        }
    }

    /// Returns a flag that becomes true when this node has been asked to shut down gracefully.
    pub fn watch_drain_requested(&self) -> watch::Receiver<bool> {
        self.drain_requested.subscribe()
    }
}

fn unreachable_error(reason: impl std::fmt::Display) -> OperationError {
    OperationError::Unreachable(reason.to_string())
}

/// Returns why the cluster cannot do without `node`: it is the only node, or one of its groups would lose its quorum.
fn reason_to_refuse_removal(roster: &Roster, voters: &BTreeSet<NodeId>, node: NodeId) -> Option<String> {
    if roster.nodes().iter().count() == 1 {
        return Some("it is the only node of the cluster".into());
    }
    let is_up = |id: &NodeId| {
        let record = roster.nodes().get(*id).filter(|record| !record.leaving && *id != node);
        record.is_some_and(|record| roster.nodes().is_current(record.id(), record.epoch()))
    };
    let check_quorum = |name: String, members: &BTreeSet<NodeId>| {
        // A node that is not in the group yet can take its place.
        let has_substitute = roster.nodes().iter().any(|other| is_up(&other.id()) && !members.contains(&other.id()));
        let size = members.len() - 1 + usize::from(has_substitute);
        let voters_up = members.iter().filter(|id| is_up(id)).count() + usize::from(has_substitute);
        (voters_up * 2 <= size).then(|| {
            format!(
                "{name} would be left with {voters_up} of {size} voters up, which is not a majority: start the others first"
            )
        })
    };
    if voters.contains(&node)
        && let Some(reason) = check_quorum("the roster".into(), voters)
    {
        return Some(reason);
    }
    let mut placements = roster.shards().placements().iter().filter(|placement| placement.is_on(node));
    placements.find_map(|placement| check_quorum(format!("shard {}", placement.shard), &placement.members().collect()))
}
