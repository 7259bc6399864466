//! Makes this node a member: the initial nodes form a new cluster together, and later ones join it. Also notices when
//! the node has been removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::errors::Fatal;
use rollcall_schema::node::{self as wire, HelloReply, JoinRequest, join_reply};
use rollcall_storage::FormerCluster;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::hello::{hello, hello_all};
use crate::consensus::raft::{MemberInfo, Raft};
use crate::node::blocking::run_blocking;
use crate::node::config::ClusterNodeConfig;
use crate::node::damage::NO_MAJORITY_ADVICE;
use crate::node::fnv::FnvHasher;
use crate::node::level::supported_level;
use crate::replica::RosterReplica;
use crate::transport::identity::RecentCallers;
use crate::transport::log_once::LogOnce;
use crate::transport::peers::PeerConnections;
use crate::transport::protocol::PROTOCOL_VERSION;

/// The delay between attempts to form or join a cluster.
const BOOTSTRAP_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How often a node that is not up asks its peers whether it has been removed.
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_secs(2);

const REMOVED_ADVICE: &str =
    "this node was removed from the cluster: empty its node.data_dir to let it join as a new one";
const AWAITS_RECOVERY_ADVICE: &str = "the recovered cluster needs the data of this node: stop it, and run `rollcall recover \
    --survivors FILE --accept-data-loss` with the file that the other survivors were given";

/// What the peers say about this node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MembershipStatus {
    /// No peer reports it as removed, or a peer that reaches a majority lists it as a member.
    Member,
    Removed,
    /// It is a survivor in a recovery, but has not carried out its part.
    AwaitsRecovery,
}

/// Forms or joins a cluster when this node starts with an empty disk.
#[derive(Clone)]
pub(crate) struct ClusterBootstrap {
    pub config: Arc<ClusterNodeConfig>,
    pub raft: Raft,
    pub replica: Arc<RosterReplica>,
    pub peers: PeerConnections,
    pub callers: RecentCallers,
    /// Members of the cluster to which this node belonged before it lost its disk, as far as they are known.
    pub former_members: BTreeSet<String>,
    /// Whether this node has set damaged data aside. It is still a member then.
    pub is_repairing: bool,
    pub log_once: LogOnce,
    /// Set to shut the node down gracefully, as an operator's drain request does.
    pub drain_requested: watch::Sender<bool>,
}

impl ClusterBootstrap {
    /// Returns once this node is a member, and never if it has been removed.
    ///
    /// An empty node forms a cluster only if all initial members respond, none of them has a cluster already, and no
    /// cluster calls it as a member.
    pub(crate) async fn run(mut self) {
        let has_former_cluster_marker = !self.former_members.is_empty();
        let mut last_status = String::new();
        while self.ask_for_membership().await != MembershipStatus::Member {
            sleep(REMOVAL_POLL_INTERVAL).await;
        }
        if self.config.lacks_peers() && matches!(self.raft.is_initialized().await, Ok(false)) {
            // This may be the first node of a larger cluster. Its other nodes call once per election timeout, or more often.
            sleep(self.config.election_timeout * 3 / 2).await;
        }
        loop {
            match self.raft.is_initialized().await {
                Ok(true) if has_former_cluster_marker => return self.forget_former_cluster().await,
                Ok(true) => return,
                Ok(false) => {}
                Err(Fatal::Stopped) => return,
                Err(error) => return tracing::error!(%error, "Raft has stopped"),
            }
            let status = self.try_bootstrap().await;
            if status != last_status {
                tracing::info!("{status}");
                last_status = status;
            }
            sleep(BOOTSTRAP_RETRY_INTERVAL).await;
        }
    }

    /// Asks the peers whether this node has been removed from the cluster.
    ///
    /// A node that was removed while it was down never learns that from the log, so it asks before it registers and for
    /// as long as it cannot. Otherwise several nodes that a recovered cluster has left behind could form a quorum of
    /// their own.
    async fn ask_for_membership(&self) -> MembershipStatus {
        if !matches!(self.raft.is_initialized().await, Ok(true)) {
            return MembershipStatus::Member;
        }
        let others = self.config.peers.iter().filter(|address| **address != self.config.rpc_advertise);
        let requests = others.map(|address| async move {
            match self.hello(address).await {
                Ok(reply) => Some(reply),
                Err(refused) if refused.code() == Code::FailedPrecondition => {
                    let reason = refused.message();
                    if self.log_once.is_new(address, reason) {
                        tracing::error!(peer = address, reason, "peer rejects this node, although it was a member");
                    }
                    None
                }
                Err(_) => None,
            }
        });
        let replies: Vec<HelloReply> = join_all(requests).await.into_iter().flatten().collect();
        // A restored copy at a peer's address must not keep this node from a cluster that is serving.
        let is_confirmed = replies.iter().any(|reply| reply.is_member && reply.has_quorum);
        let Some(denial) = replies.iter().find(|reply| reply.was_removed && !is_confirmed) else {
            return MembershipStatus::Member;
        };
        let (status, advice) = if denial.is_awaited_survivor {
            (MembershipStatus::AwaitsRecovery, AWAITS_RECOVERY_ADVICE)
        } else {
            (MembershipStatus::Removed, REMOVED_ADVICE)
        };
        if self.log_once.is_new("", advice) {
            tracing::error!(peer = denial.rpc_address, "{advice}");
        }
        status
    }

    /// Polls for this node's removal while it is not up, and records `node.host_id` once it is up.
    pub(crate) async fn watch_removal(mut self) {
        let mut is_host_id_recorded = false;
        loop {
            sleep(REMOVAL_POLL_INTERVAL).await;
            let is_up = self.replica.is_up();
            if is_up {
                // Idle connections would only cost keep-alives.
                self.peers = self.peers.separate_pool();
                is_host_id_recorded = is_host_id_recorded || self.record_host_id().await;
            } else if self.ask_for_membership().await == MembershipStatus::Removed {
                return self.discard_data_if_moved().await;
            }
        }
    }

    /// Writes `node.host_id` to the data directory. Returns false if that has failed and must be retried.
    async fn record_host_id(&self) -> bool {
        let Some(host_id) = self.config.host_id.clone() else { return true };
        let data_dir = self.config.data_dir.clone();
        let written = run_blocking(move || rollcall_storage::record_location(&data_dir, &host_id)).await.flatten();
        written.inspect_err(|error| tracing::warn!(%error, "failed to record node.host_id in data directory")).is_ok()
    }

    /// Handles this node's removal. If `node.host_id` has changed, it discards its data and shuts down, to join as a
    /// new node. On the same host it stays removed, even after a restart.
    async fn discard_data_if_moved(self) {
        let Some(host_id) = self.config.host_id.clone() else { return };
        let data_dir = self.config.data_dir.clone();
        match run_blocking(move || rollcall_storage::discard_if_relocated(&data_dir, &host_id)).await.flatten() {
            Ok(true) => {
                tracing::warn!(
                    "removed node has a new node.host_id; setting its data aside and exiting to join as a new node"
                );
                self.drain_requested.send_replace(true);
            }
            Ok(false) => {}
            Err(error) => tracing::error!(%error, "failed to discard data of removed node"),
        }
    }

    async fn forget_former_cluster(&self) {
        let data_dir = self.config.data_dir.clone();
        if let Err(error) = run_blocking(move || FormerCluster::remove(&data_dir)).await.flatten() {
            tracing::warn!(%error, "failed to remove the marker of the former cluster");
        }
    }

    /// Asks the nodes that have called this one whether it was their member. Returns one that says so and has a
    /// majority, with its response.
    async fn find_former_cluster(&mut self) -> Option<(String, HelloReply)> {
        let mut addresses = self.former_members.clone();
        addresses.extend(self.callers.addresses());
        let mut replies = hello_all(&self.config, &self.peers, self.replica.node_id(), addresses).await;
        // If the whole cluster is emptied one node after the other, it may form again.
        self.former_members.retain(|member| replies.get(member).is_none_or(|reply| reply.formed));
        replies.retain(|address, reply| {
            reply.formed && (reply.has_predecessor || reply.is_member || self.former_members.contains(address))
        });
        self.former_members.extend(replies.keys().cloned());
        replies.into_iter().find(|(_, reply)| reply.has_quorum)
    }

    /// Makes one attempt to form or join a cluster, and returns a status message for the log.
    async fn try_bootstrap(&mut self) -> String {
        if let Some((address, reply)) = self.find_former_cluster().await {
            return self.join(&address, &reply).await;
        }
        let mut listed = self.config.peers.clone();
        listed.sort();
        listed.dedup();
        let mut members = BTreeMap::from([(self.replica.node_id(), self.local_member())]);
        let mut missing = None;
        for address in listed.iter().filter(|address| **address != self.config.rpc_advertise) {
            let reply = match self.hello(address).await {
                Ok(reply) => reply,
                Err(status) => {
                    let reason = describe_with_sources(&status);
                    missing.get_or_insert(format!("waiting for {address} to form the cluster: {reason}"));
                    continue;
                }
            };
            if reply.formed {
                return self.join(address, &reply).await;
            }
            if reply.peers_hash != peers_hash(&self.config.peers) {
                missing.get_or_insert(format!("{address} has another cluster.peers than this node: make them equal"));
            }
            members.insert(reply.node(), MemberInfo { rpc_address: address.clone(), name: reply.name });
        }
        if let Some(missing) = missing {
            return missing;
        }
        if self.is_repairing || !self.former_members.is_empty() {
            return format!(
                "this node has a cluster already: waiting to be contacted by its leader. {NO_MAJORITY_ADVICE}"
            );
        }
        if members.len() != listed.len().max(1) {
            return "two of cluster.peers are one and the same node: list each once".into();
        }
        if listed.first().is_some_and(|first| *first != self.config.rpc_advertise) {
            return "all peers have answered: the first of them forms the cluster".into();
        }
        let count = members.len();
        match self.raft.initialize(members).await {
            Ok(()) => format!("formed a cluster of {count}"),
            Err(error) => format!("the cluster could not be formed: {error}"),
        }
    }

    /// Asks a member of an existing cluster to admit this node, unless its `hello` says that it has. Returns a status message
    /// for the log.
    async fn join(&self, address: &str, hello: &HelloReply) -> String {
        if hello.is_member {
            return format!("{address} has a cluster already: waiting to be contacted by its leader");
        }
        let MemberInfo { rpc_address, name } = self.local_member();
        let request = JoinRequest {
            cluster: self.config.cluster_name.clone(),
            protocol_version: PROTOCOL_VERSION,
            member: Some(wire::RaftMember { id: self.replica.node_id().0, rpc_address, name }),
            forwarded: false,
            max_feature_level: supported_level(),
        };
        let Ok(mut client) = self.peers.client_at(address) else { return format!("{address} is not a valid address") };
        match timeout(self.config.rpc_timeout * 2, client.join(request)).await {
            Ok(Ok(reply)) => match reply.into_inner().result {
                Some(join_reply::Result::Joined(_)) => {
                    format!("{address} has let this node into its cluster: waiting to be contacted by its leader")
                }
                Some(join_reply::Result::Refused(reason)) => format!("{address} does not let this node join: {reason}"),
                Some(join_reply::Result::NotLeader(_)) | None => {
                    format!("{address} has a cluster already, but no leader that could let this node join")
                }
            },
            Ok(Err(status)) => format!("{address} does not let this node join: {}", status.message()),
            Err(_) => format!("{address} has not answered whether this node may join"),
        }
    }

    fn local_member(&self) -> MemberInfo {
        MemberInfo { rpc_address: self.config.rpc_advertise.clone(), name: self.config.node_name.clone() }
    }

    async fn hello(&self, address: &str) -> Result<HelloReply, Status> {
        hello(&self.config, &self.peers, self.replica.node_id(), address).await
    }
}

/// Formats a gRPC error with its chain of sources. The real cause, such as an untrusted certificate, is far below
/// "transport error".
fn describe_with_sources(status: &Status) -> String {
    let mut description = status.message().to_owned();
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        let text = error.to_string();
        if !description.contains(&text) {
            description = format!("{description}: {text}");
        }
        source = error.source();
    }
    description
}

/// Hashes a list of peers with FNV-1a, ignoring order and duplicates, so that nodes can compare their `cluster.peers`.
pub(crate) fn peers_hash(peers: &[String]) -> u64 {
    let mut sorted = peers.to_vec();
    sorted.sort();
    sorted.dedup();
    FnvHasher::default().add(sorted.join(",").as_bytes())
}
