//! Repairs a node that has lost acknowledged data, by replicating it again from the other nodes.
//!
//! If its data is damaged, incomplete or [diverged](super::divergence) at startup, the node sets it aside, but only when
//! the other members of its own cluster have a quorum without it. It keeps its id, and the leaders send it everything
//! again. If its disk was rolled back, nothing has to be set aside. In
//! both cases the [`VoteGuard`](crate::consensus::vote_guard::VoteGuard) keeps it out of elections until it has caught
//! up. A marker file makes the repair continue after a restart.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::node::{SurveyReply, VoterSet};
use rollcall_storage::{DataDir, RepairMarker};
use tokio::time::{Instant, sleep};

use super::stored_data::{DiskError, io_error_in};
use super::survey::{PeerSurvey, survey_request};
use crate::consensus::groups::RaftGroups;
use crate::consensus::leader_client::{LeaderAccess, LeaderClient};
use crate::node::blocking::run_blocking;
use crate::node::config::ClusterNodeConfig;
use crate::node::damage::NO_MAJORITY_ADVICE;
use crate::replica::RosterReplica;
use crate::shard::ShardRouter;
use crate::transport::identity::RecentCallers;
use crate::transport::log_once::LogOnce;
use crate::transport::peers::PeerConnections;

/// The name of the part that is reported as damaged during a repair.
pub(crate) const REPLICATED_DATA_LABEL: &str = "the replicated data";

/// How long a node with corrupt files waits for the others to have a quorum, before it exits.
pub(super) const MAJORITY_TIMEOUT: Duration = Duration::from_secs(60);

/// Sets the node's replicated data aside once the other nodes have proved that they have it.
///
/// # Errors
/// `cause` if they have not done so in time. Nothing has been changed then.
pub(crate) async fn set_aside_if_replicated(
    config: &ClusterNodeConfig,
    peers: &PeerConnections,
    callers: &RecentCallers,
    data_dir: DataDir,
    cause: DiskError,
) -> Result<(), DiskError> {
    let mut addresses: BTreeSet<String> = config.peers.iter().cloned().collect();
    tracing::error!(error = %cause, "data on this node is damaged: waiting until the other nodes have a majority without it. {NO_MAJORITY_ADVICE}");
    let request = survey_request(config, NodeId(data_dir.node_id()), rand::random::<u64>() | 1);
    let log_once = LogOnce::default();
    let started_at = Instant::now();
    while started_at.elapsed() < MAJORITY_TIMEOUT {
        addresses.extend(callers.addresses());
        if addresses.iter().all(|address| *address == config.rpc_advertise)
            && started_at.elapsed() > config.node_timeout
        {
            tracing::error!("data on this node is damaged, cluster.peers names no other node, and none has called");
            return Err(cause);
        }
        let mut survey = PeerSurvey::collect(config, peers, &request, &addresses).await;
        if survey.duplicate_node_failure().is_some() {
            break;
        }
        survey.remove_foreign_replies(&BTreeSet::new(), &log_once);
        if have_intact_quorums(&survey.replies) {
            tracing::warn!("discarding this node's log, snapshots and events: the other nodes will send them again");
            return data_dir.repair_marker().discard_replicated_data().map_err(|source| io_error_in(config, source));
        }
        addresses.extend(survey.replies.into_iter().flat_map(|reply| reply.addresses));
        sleep(config.election_timeout).await;
    }
    tracing::error!(
        "no majority of this node's cluster has shown that it has the data, so nothing was changed. {NO_MAJORITY_ADVICE}"
    );
    Err(cause)
}

/// Returns the replies of the intact nodes of this node's cluster.
///
/// A node of the same cluster is one that has this node's random id as a member. Neither the cluster's name nor its id
/// would prove that: a restored backup has both.
fn intact_members(replies: &[SurveyReply]) -> impl Iterator<Item = &SurveyReply> {
    replies.iter().filter(|reply| reply.is_intact && reply.is_caller_member == Some(true))
}

/// Returns for each of this node's groups how many of its voters are intact, and how many it has.
fn intact_voter_counts(replies: &[SurveyReply]) -> impl Iterator<Item = (usize, usize)> {
    let nodes: BTreeSet<NodeId> = intact_members(replies).map(SurveyReply::node).collect();
    let count = move |group: &VoterSet| (group.ids().filter(|voter| nodes.contains(voter)).count(), group.ids.len());
    intact_members(replies).flat_map(|reply| &reply.shared_groups).map(count)
}

/// Returns whether intact nodes form a majority in each of this node's groups. Every committed entry is then on at least
/// one of them.
fn have_intact_quorums(replies: &[SurveyReply]) -> bool {
    intact_members(replies).next().is_some() && intact_voter_counts(replies).all(|(intact, all)| intact * 2 > all)
}

/// The task that completes each repair, once all local replicas have caught up.
pub(crate) struct RepairTask {
    pub replica: Arc<RosterReplica>,
    pub groups: Arc<RaftGroups>,
    pub repair_marker: RepairMarker,
    pub leader_access: Arc<LeaderAccess>,
    pub shards: Arc<ShardRouter>,
}

impl RepairTask {
    pub(crate) async fn run(self) {
        let groups = &self.groups;
        loop {
            groups.vote_guard().wait_for_repair_start().await;
            if let Err(error) = self.repair().await {
                return groups.log().mark_failed("repairing this node", &error);
            }
            groups.vote_guard().end_repair();
            groups.damage().record_repair(REPLICATED_DATA_LABEL);
        }
    }

    /// Sets the marker file, waits until the roster and every local shard have caught up, and clears the marker.
    async fn repair(&self) -> io::Result<()> {
        let Self { replica, groups, .. } = self;
        let marker = self.repair_marker.clone();
        run_blocking(move || marker.set()).await??;

        let index = LeaderClient::new(self.leader_access.clone(), GroupId::ROSTER).read_index_with_retries().await;
        replica.applied().wait_for(|applied| *applied >= index).await.map_err(io::Error::other)?;
        groups.vote_guard().mark_repaired(GroupId::ROSTER);

        let placements = replica.roster().shards().placements().to_vec();
        let local_placements =
            placements.iter().filter(|placement| placement.is_on(replica.node_id()) && placement.formed);
        let catching_up = local_placements.map(async |placement| {
            let shard = placement.shard();
            let index = LeaderClient::new(self.leader_access.clone(), shard).read_index_with_retries().await;
            self.shards.wait_applied(shard, index).await;
            groups.vote_guard().mark_repaired(shard);
        });
        join_all(catching_up).await;

        // Entries can be applied before they are durable on this node, so sync first.
        groups.log_store(GroupId::ROSTER).probe_disk().await?;
        let marker = self.repair_marker.clone();
        run_blocking(move || marker.clear()).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(node: u64, is_intact: bool, groups: &[&[u64]]) -> SurveyReply {
        let shared_groups = groups.iter().map(|ids| VoterSet { ids: ids.to_vec() }).collect();
        SurveyReply { node, is_intact, shared_groups, is_caller_member: Some(true), ..SurveyReply::default() }
    }

    #[test]
    fn data_is_only_discarded_if_each_group_has_an_intact_majority_elsewhere() {
        let three: &[u64] = &[1, 2, 3];
        assert!(have_intact_quorums(&[reply(2, true, &[three]), reply(3, true, &[three])]));
        assert!(!have_intact_quorums(&[]));
        assert!(!have_intact_quorums(&[reply(2, true, &[three])]));
        assert!(!have_intact_quorums(&[reply(2, true, &[three]), reply(3, false, &[three])]));
        let five: &[u64] = &[1, 2, 3, 4, 5];
        let one_replica = [3, 4, 5].map(|node| reply(node, true, &[five, three]));
        assert!(!have_intact_quorums(&one_replica), "the roster's majority cannot speak for a shard");
        assert!(!have_intact_quorums(&[reply(2, true, &[three, &[1]]), reply(3, true, &[three])]), "the only replica");
    }

    #[test]
    fn nodes_of_another_cluster_prove_nothing() {
        for is_caller_member in [None, Some(false)] {
            let foreign_nodes = [2, 3].map(|node| SurveyReply { is_caller_member, ..reply(node, true, &[]) });
            assert!(!have_intact_quorums(&foreign_nodes));
        }
        let of_learner = reply(2, true, &[]);
        assert!(have_intact_quorums(&[of_learner]));
    }
}
