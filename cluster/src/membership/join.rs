//! Admits a new node to a running cluster. It may ask any member, and the roster leader adds it as a learner.

use std::sync::Arc;

use rollcall_schema::node::{self as wire, JoinReply, JoinRequest, Joined, NotLeader, join_reply};
use rollcall_schema::roster::{NodeLeaving, NodeState, roster_command, roster_outcome};
use rollcall_state::roster::level::MIN_LEVEL;
use tokio::time::timeout;
use tonic::Status;

use crate::consensus::error::ClusterError;
use crate::consensus::groups::RaftGroup;
use crate::consensus::raft::MemberInfo;
use crate::consensus::roster_queue::RosterClient;
use crate::node::config::ClusterNodeConfig;
use crate::replica::RosterReplica;
use crate::transport::peers::PeerConnections;
use crate::transport::protocol::PROTOCOL_VERSION;

/// Why a new node cannot yet replace the existing member that has its name.
#[derive(Debug, thiserror::Error)]
enum NameConflictError {
    #[error(
        "the name {name} belongs to another node of this cluster ({id:x}), which is up: give this one another \
         node.name; if it is the same that has lost its disk, wait for cluster.node_timeout"
    )]
    NameInUse { name: String, id: u64 },
    #[error("{name} is leaving the cluster, and one node is replaced at a time: wait")]
    OtherNodeLeaving { name: String },
    #[error("{reason}")]
    RemovalRejected { reason: String },
    #[error(transparent)]
    Unavailable(#[from] ClusterError),
}

/// Handles the join requests of new nodes.
pub(crate) struct JoinHandler {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub peers: PeerConnections,
    /// The roster group.
    pub group: Arc<RaftGroup>,
    pub proposals: RosterClient,
}

impl JoinHandler {
    /// Admits the caller if this node leads the roster, and otherwise forwards the request to the leader.
    pub(crate) async fn join(&self, request: JoinRequest) -> Result<JoinReply, Status> {
        if request.cluster != self.config.cluster_name || request.protocol_version != PROTOCOL_VERSION {
            return Err(Status::failed_precondition(
                "the caller belongs to another cluster, or speaks another protocol",
            ));
        }
        let result = if self.group.leader_term().is_some() {
            self.admit(&request).await
        } else {
            self.forward_to_leader(request).await
        };
        Ok(JoinReply { result: Some(result) })
    }

    /// Adds the new node to the roster group as a learner, unless its version is too old or its name is taken.
    async fn admit(&self, request: &JoinRequest) -> join_reply::Result {
        let Some(newcomer) = &request.member else { return rejection("the join request does not identify the node") };
        let level = self.replica.roster().level().max(MIN_LEVEL);
        if request.max_feature_level < level {
            return rejection(&format!("its version is too old: the cluster is at feature level {level}"));
        }
        if let Err(error) = self.resolve_name_conflict(newcomer).await {
            return rejection(&error.to_string());
        }
        if self.group.member(newcomer.id()).is_some() {
            return join_reply::Result::Joined(Joined {});
        }
        let member = MemberInfo { rpc_address: newcomer.rpc_address.clone(), name: newcomer.name.clone() };
        let adding = self.group.wake_raft().await.add_learner(newcomer.id(), member, false);
        match timeout(self.config.rpc_timeout, adding).await {
            Ok(Ok(_)) => {
                tracing::info!(node = newcomer.name, address = newcomer.rpc_address, "node joined the cluster");
                join_reply::Result::Joined(Joined {})
            }
            Ok(Err(error)) => {
                tracing::debug!(%error, node = newcomer.name, "failed to add node as learner");
                join_reply::Result::NotLeader(NotLeader::with_leader(self.group.leader()))
            }
            Err(_) => join_reply::Result::NotLeader(NotLeader::with_leader(None)),
        }
    }

    /// Starts the removal of an existing member that has the new node's name.
    ///
    /// A node that has lost its disk comes back with the same name and a new id. It may join only once its former self
    /// is down, so that two nodes with one name never serve together.
    async fn resolve_name_conflict(&self, newcomer: &wire::RaftMember) -> Result<(), NameConflictError> {
        let (namesake, leaving) = {
            let roster = self.replica.roster();
            let namesake =
                roster.nodes().iter().find(|node| node.name == newcomer.name && node.id != newcomer.id).cloned();
            (namesake, roster.nodes().leaving().cloned())
        };
        let Some(namesake) = namesake else { return Ok(()) };
        let name = &namesake.name;
        if matches!(namesake.state(), NodeState::Up | NodeState::Draining) {
            return Err(NameConflictError::NameInUse { name: name.clone(), id: namesake.id });
        }
        if namesake.leaving {
            return Ok(());
        }
        if let Some(leaving) = leaving {
            return Err(NameConflictError::OtherNodeLeaving { name: leaving.name });
        }
        tracing::info!(node = name, "node came back with an empty disk; replacing its old identity");
        let leaving = NodeLeaving { node: namesake.id };
        let response = self.proposals.propose(roster_command::Kind::NodeLeaving(leaving)).await?;
        if let roster_outcome::Kind::Conflict(conflict) = response.outcome {
            return Err(NameConflictError::RemovalRejected { reason: conflict.reason });
        }
        Ok(())
    }

    /// Forwards the request to the leader. A request is forwarded only once, so that it cannot loop.
    async fn forward_to_leader(&self, request: JoinRequest) -> join_reply::Result {
        let leader = self.group.leader();
        let unknown = join_reply::Result::NotLeader(NotLeader::with_leader(leader));
        if request.forwarded {
            return unknown;
        }
        let Some(leader) = leader else { return unknown };
        let Some(address) = self.group.address_of(leader) else { return unknown };
        let Ok(mut client) = self.peers.client(leader, &address) else { return unknown };
        let call = client.join(JoinRequest { forwarded: true, ..request });
        match timeout(self.config.rpc_timeout, call).await {
            Ok(Ok(reply)) => reply.into_inner().result.unwrap_or(unknown),
            Ok(Err(_)) | Err(_) => unknown,
        }
    }
}

fn rejection(reason: &str) -> join_reply::Result {
    join_reply::Result::Refused(reason.into())
}
