//! Repairs a node that has lost data which it had acknowledged, from the other nodes.
//!
//! If its files are damaged at the start, the node discards them, but only when the others have a majority without it. It keeps its
//! identity, and the leaders send it everything again. If its disk was rolled back, nothing has to be discarded. In both cases the
//! [`VoteGuard`](crate::consensus::vote_guard::VoteGuard) keeps it out of elections until it has caught up, and a marker on the disk
//! keeps it so after a restart.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rollcall_proto::ids::{GroupId, NodeId};
use rollcall_proto::schema::node::{SurveyReply, VoterSet};
use rollcall_storage::{DataDirError, RepairMarker};
use tokio::time::{Instant, sleep};

use super::survey::PeerSurvey;
use crate::consensus::context::NodeContext;
use crate::consensus::leader_client::LeaderClient;
use crate::node::blocking::run_blocking;
use crate::node::config::ClusterNodeConfig;
use crate::node::disk::{self, DiskError};
use crate::shard::ShardRouter;
use crate::transport::peers::PeerConnections;

/// The part that is reported as damaged during a repair.
pub(crate) const REPLICATED_DATA_LABEL: &str = "the replicated data";

/// How long a node with damaged files waits for a majority of the others, before it exits.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(60);

/// Handles the error with which the disk could not be opened. After `Ok`, it can be opened.
///
/// # Errors
/// The same error if it is no damage, or if the others cannot replace the data. Nothing was changed then.
pub(crate) async fn discard_if_replicated(config: &ClusterNodeConfig, peers: &PeerConnections, error: DiskError) -> Result<(), DiskError> {
    let mut addresses: BTreeSet<String> = config.peers.iter().cloned().collect();
    if !error.is_damage() || addresses.iter().all(|address| *address == config.rpc_advertise) {
        return Err(error);
    }
    tracing::error!(%error, "data on this node is damaged: waiting until the other nodes have a majority without it");
    let data_dir = disk::open_data_dir(config)?;
    let instance_id = rand::random::<u64>() | 1;
    let deadline = Instant::now() + MAJORITY_TIMEOUT;
    while Instant::now() < deadline {
        let survey = PeerSurvey::collect(config, peers, NodeId(data_dir.node_id()), instance_id, &addresses).await;
        if survey.duplicate().is_some() {
            break;
        }
        if have_intact_quorums(&survey.replies) {
            tracing::warn!("discarding this node's log, snapshots and events: the other nodes will send them again");
            let discarded = data_dir.repair_marker().discard_replicated_data();
            return discarded.map_err(|source| DataDirError::Io { path: config.data_dir.clone(), source }.into());
        }
        addresses.extend(survey.replies.into_iter().flat_map(|reply| reply.addresses));
        sleep(config.election_timeout).await;
    }
    Err(error)
}

/// Whether intact nodes are a majority in each of the caller's groups. Then one of them has each entry that was committed.
fn have_intact_quorums(replies: &[SurveyReply]) -> bool {
    let intact = || replies.iter().filter(|reply| reply.is_intact);
    let nodes: BTreeSet<NodeId> = intact().map(SurveyReply::node).collect();
    let has_majority = |group: &VoterSet| group.ids().filter(|voter| nodes.contains(voter)).count() * 2 > group.ids.len();
    !nodes.is_empty() && intact().flat_map(|reply| &reply.shared_groups).all(has_majority)
}

/// Ends each repair when all replicas have caught up.
pub(crate) struct RepairTask {
    pub context: Arc<NodeContext>,
    pub shards: Arc<ShardRouter>,
    pub marker: RepairMarker,
}

impl RepairTask {
    pub(crate) async fn run(self) {
        let groups = &self.context.groups;
        loop {
            groups.vote_guard().wait_for_repair_start().await;
            if let Err(error) = self.repair().await {
                return groups.log().mark_failed("repairing this node", &error);
            }
            groups.vote_guard().end_repair();
            groups.damage().record_repair(REPLICATED_DATA_LABEL);
        }
    }

    async fn repair(&self) -> io::Result<()> {
        let NodeContext { replica, groups, .. } = &*self.context;
        let marker = self.marker.clone();
        run_blocking(move || marker.set()).await??;

        let index = LeaderClient::new(self.context.clone(), GroupId::ROSTER).read_index_with_retries().await;
        replica.applied().wait_for(|applied| *applied >= index).await.map_err(io::Error::other)?;
        groups.vote_guard().mark_repaired(GroupId::ROSTER);

        let placements = replica.roster().placements().to_vec();
        let held = placements.iter().filter(|placement| placement.is_on(replica.node_id()) && placement.formed);
        let catching_up = held.map(async |placement| {
            let shard = placement.shard();
            let index = LeaderClient::new(self.context.clone(), shard).read_index_with_retries().await;
            self.shards.wait_applied(shard, index).await;
            groups.vote_guard().mark_repaired(shard);
        });
        join_all(catching_up).await;

        // Entries are applied before they are durable here.
        groups.log_store(GroupId::ROSTER).probe_disk().await?;
        let marker = self.marker.clone();
        run_blocking(move || marker.clear()).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(node: u64, is_intact: bool, groups: &[&[u64]]) -> SurveyReply {
        let shared_groups = groups.iter().map(|ids| VoterSet { ids: ids.to_vec() }).collect();
        SurveyReply { node, is_intact, shared_groups, ..SurveyReply::default() }
    }

    #[test]
    fn data_is_only_discarded_if_each_group_has_an_intact_majority_elsewhere() {
        let three: &[u64] = &[1, 2, 3];
        assert!(have_intact_quorums(&[reply(2, true, &[three]), reply(3, true, &[three])]));
        assert!(!have_intact_quorums(&[]));
        assert!(!have_intact_quorums(&[reply(2, true, &[three])]));
        assert!(!have_intact_quorums(&[reply(2, true, &[three]), reply(3, false, &[three])]));
        assert!(!have_intact_quorums(&[reply(2, true, &[three, &[1]]), reply(3, true, &[three])]), "the only replica");
    }
}
