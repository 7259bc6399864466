//! What operators ask of members: to drain, to leave.

use std::collections::BTreeSet;
use std::future::Future;

use futures_util::future::join_all;
use rollcall_proto::ids::{GroupId, NodeId};
use rollcall_proto::schema::node::{ActivityRequest, ActivitySample, Destination, DrainRequest, SendAwayRequest};
use rollcall_proto::schema::roster::{Node, NodeLeaving, NodeState, command, outcome};
use rollcall_state::roster::Roster;
use tokio::sync::watch;
use tokio::time::timeout;

use super::Cluster;
use crate::consensus::unavailable::Unavailable;
use crate::membership::balance::{Move, moves};
use crate::transport::relay::{Answering, Relay, RelayError, Relayed};

/// Why a node is not asked to drain, or may not leave.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Refused {
    #[error("{0}")]
    Now(String),
    #[error("the node cannot be reached: {0}")]
    Unreachable(String),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

impl Cluster {
    /// Turns true when an operator has asked this node to stop gracefully.
    pub fn drain_asked(&self) -> watch::Receiver<bool> {
        self.inner.drain_asked.subscribe()
    }

    /// Asks the node to stop gracefully; it has not when this returns.
    ///
    /// # Errors
    /// [`Refused`] where it does not serve, or cannot be reached.
    pub async fn drain(&self, node: NodeId) -> Result<(), Refused> {
        let (state, address) = {
            let roster = self.roster();
            let known = roster.node(node).ok_or_else(|| Refused::Now("there is no such node".into()))?;
            (known.state(), known.rpc_address.clone())
        };
        match state {
            NodeState::Up | NodeState::Draining => {}
            NodeState::Stopped => return Err(Refused::Now("the node has stopped already".into())),
            NodeState::Down | NodeState::Unspecified => return Err(Refused::Now("the node is down".into())),
        }
        if node == self.me() {
            self.inner.drain_asked.send_replace(true);
            return Ok(());
        }
        let mut client = self.inner.context.peers.client(&address).map_err(unreachable)?;
        self.within(client.drain(DrainRequest { node: node.0 })).await.map(drop)
    }

    /// Has the nodes that hold more than 5 % above the mean send their surplus to those below it, at `drain.rate`. Clients of
    /// 5.0 are told where to go; others are closed, and go where their load balancer sends them.
    ///
    /// # Errors
    /// [`Refused`] where a node cannot be reached; the others were asked then.
    pub async fn rebalance(&self) -> Result<Vec<Move>, Refused> {
        let (moves, nodes) = {
            let roster = self.roster();
            let open = roster.nodes().filter(|node| node.state() == NodeState::Up && !node.leaving);
            let nodes: Vec<Node> = open.cloned().collect();
            let has: Vec<(NodeId, u64)> = nodes.iter().map(|node| (node.id(), node.connections)).collect();
            (moves(&has), nodes)
        };
        let mut failed = None;
        for node in &nodes {
            let address = |id| nodes.iter().find(|node| node.id() == id).map(|node| node.mqtt_address.clone());
            let own = moves.iter().filter(|step| step.from == node.id());
            let destinations: Vec<(String, u64)> =
                own.filter_map(|step| Some((address(step.to)?, step.count))).collect();
            if !destinations.is_empty()
                && let Err(error) = self.ask_to_send_away(node, destinations).await
            {
                failed = Some(error);
            }
        }
        failed.map_or(Ok(moves), Err)
    }

    async fn ask_to_send_away(&self, node: &Node, destinations: Vec<(String, u64)>) -> Result<(), Refused> {
        if node.id() == self.me() {
            self.inner.replica.observer().send_away(destinations);
            return Ok(());
        }
        let destinations = destinations.into_iter().map(|(address, count)| Destination { address, count }).collect();
        let mut client = self.inner.context.peers.client(&node.rpc_address).map_err(unreachable)?;
        self.within(client.send_away(SendAwayRequest { node: node.id, destinations })).await.map(drop)
    }

    /// What each node that is up has counted since that time (milliseconds since 1970), by its name; `None` where it does not
    /// answer. One sample for each `step` (in milliseconds) is enough; nodes of an earlier version have only recent ones, and
    /// return all of these.
    pub async fn activity(&self, after: u64, step: u64) -> Vec<(String, Option<Vec<ActivitySample>>)> {
        let mut nodes: Vec<Node> =
            self.roster().nodes().filter(|node| node.state() != NodeState::Down).cloned().collect();
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let asking = nodes.into_iter().map(|node| async move {
            let samples = self.activity_of(&node, after, step).await.ok();
            (node.name, samples)
        });
        join_all(asking).await
    }

    async fn activity_of(&self, node: &Node, after: u64, step: u64) -> Result<Vec<ActivitySample>, Refused> {
        if node.id() == self.me() {
            return Ok(self.inner.replica.observer().activity(after, step));
        }
        let mut client = self.inner.context.peers.client(&node.rpc_address).map_err(unreachable)?;
        self.within(client.activity(ActivityRequest { node: node.id, after, step })).await.map(|reply| reply.samples)
    }

    /// From now on this node answers with that what others relay to it. To be called once.
    pub fn answer_with(&self, answering: Answering) {
        self.context().relay.answer_with(answering);
    }

    /// Relays a question to another node.
    ///
    /// # Errors
    /// [`RelayError`]; what the node itself has to say against the question is in the answer.
    pub async fn relay(&self, node: NodeId, path_and_query: &str) -> Result<Relayed, RelayError> {
        let address = self.roster().node(node).map(|node| node.rpc_address.clone()).ok_or(RelayError::NoNode)?;
        Relay::ask(&self.context().peers, node, &address, path_and_query).await
    }

    async fn within<T>(
        &self,
        asking: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, Refused> {
        match timeout(self.inner.config.rpc_timeout, asking).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) => Err(unreachable(status.message())),
            Err(_) => Err(unreachable("it does not answer")),
        }
    }

    /// Has the node leave the cluster: what it holds moves to others, it drains if it is up, and then it is a member no
    /// more. It still is when this returns.
    ///
    /// # Errors
    /// [`Refused`] where too few would be left, or another one is leaving.
    pub async fn remove(&self, node: NodeId) -> Result<(), Refused> {
        let voters = self.inner.groups.get(GroupId::ROSTER).map(|group| group.voters()).unwrap_or_default();
        if let Some(why) = without(&self.roster(), &voters, node) {
            return Err(Refused::Now(why));
        }
        let answer = self.inner.proposals.ask(command::Kind::NodeLeaving(NodeLeaving { node: node.0 })).await?;
        match &answer.outcome {
            outcome::Kind::Done(_) => Ok(()),
            outcome::Kind::Conflict(conflict) => Err(Refused::Now(conflict.why.clone())),
            _ => Err(Refused::Now("there is no such node".into())),
        }
    }
}

fn unreachable(why: impl std::fmt::Display) -> Refused {
    Refused::Unreachable(why.to_string())
}

/// Why the cluster cannot do without the node.
fn without(roster: &Roster, voters: &BTreeSet<NodeId>, node: NodeId) -> Option<String> {
    if roster.nodes().count() == 1 {
        return Some("it is the only node of the cluster".into());
    }
    let is_up = |id: &NodeId| {
        let known = roster.node(*id).filter(|known| !known.leaving && *id != node);
        known.is_some_and(|known| roster.is_current(known.id(), known.epoch()))
    };
    let judge = |name: String, members: &BTreeSet<NodeId>| {
        // One of those that are no members takes its place.
        let substitute = roster.nodes().any(|other| is_up(&other.id()) && !members.contains(&other.id()));
        let size = members.len() - 1 + usize::from(substitute);
        let living = members.iter().filter(|id| is_up(id)).count() + usize::from(substitute);
        (living * 2 <= size).then(|| {
            format!(
                "{name} would be left with {living} of {size} voters up, which is no majority: start the others first"
            )
        })
    };
    if voters.contains(&node)
        && let Some(why) = judge("the roster".into(), voters)
    {
        return Some(why);
    }
    let mut held = roster.placements().iter().filter(|placement| placement.is_on(node));
    held.find_map(|placement| judge(format!("shard {}", placement.shard), &placement.members().collect()))
}
