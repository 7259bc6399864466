//! Prepares a graceful stop: delays it while it would end the majority of a Raft group, and transfers leaderships.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use openraft::ServerState;
use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::node::PingReply;
use rollcall_schema::roster::NodeState;
use tokio::time::{Instant, sleep};

use super::NodeLifecycle;
use crate::consensus::group_labels::group_name;
use crate::consensus::groups::RaftGroup;
use crate::consensus::transfer_gate::URGENT_TRANSFER_WAIT;

const QUORUM_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl NodeLifecycle {
    /// Announces that this node has been asked to stop, and keeps it serving for up to `max_wait` while a group would lose
    /// its majority without it.
    pub fn wait_until_dispensable(&self, max_wait: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.local_status.is_stopping.store(true, Ordering::Release);
            let deadline = Instant::now() + max_wait;
            let Some(group) = self.group_that_needs_this_node().await else { return };
            let group = group_name(group);
            tracing::warn!(
                group,
                ?max_wait,
                "stopping now would end a majority; serving on until another node is back"
            );
            while Instant::now() < deadline {
                sleep(QUORUM_POLL_INTERVAL).await;
                if self.group_that_needs_this_node().await.is_none() {
                    return;
                }
            }
            tracing::warn!(group, "no other node has come back; stopping, although that ends a majority");
        })
    }

    /// Returns a group that has a majority only with this node, and would have one without it if all voters had caught up.
    async fn group_that_needs_this_node(&self) -> Option<GroupId> {
        if self.readiness().is_err() {
            return None;
        }
        let staying = self.staying_nodes().await;
        // The whole cluster is being stopped.
        if staying.is_empty() {
            return None;
        }
        let needs_this_node = |group: &&Arc<RaftGroup>| {
            let voters = group.voters();
            let replies = voters.iter().filter_map(|voter| staying.get(voter));
            let has_majority = replies.clone().count() >= voters.len() / 2;
            let keeps_majority = replies.filter(|reply| reply.has_caught_up(group.group_id)).count() > voters.len() / 2;
            voters.contains(&self.replica.node_id()) && voters.len() > 2 && has_majority && !keeps_majority
        };
        self.groups.all().iter().find(needs_this_node).map(|group| group.group_id)
    }

    /// Returns the other nodes that are serving, and have not been asked to stop.
    async fn staying_nodes(&self) -> BTreeMap<NodeId, PingReply> {
        let others: Vec<(NodeId, String)> = {
            let roster = self.replica.roster();
            let up = roster
                .nodes()
                .iter()
                .filter(|node| node.id() != self.replica.node_id() && node.state() == NodeState::Up);
            up.map(|node| (node.id(), node.rpc_address.clone())).collect()
        };
        let pings = others.iter().map(async |(node, address)| {
            let reply = self.peers.ping(*node, address, self.config.route_lease).await?;
            (!reply.fenced && !reply.is_stopping).then_some((*node, reply))
        });
        join_all(pings).await.into_iter().flatten().collect()
    }

    /// Transfers the leadership of every group that this node leads to another voter.
    pub(super) async fn transfer_all_leadership(&self) {
        for group in self.groups.all() {
            if group.leader_term().is_none() {
                continue;
            }
            let _closed = group.transfer_gate.close(URGENT_TRANSFER_WAIT).await;
            let next = if group.group_id == GroupId::ROSTER {
                self.leader_service.successor()
            } else {
                self.shard_successor(&group)
            };
            if let Some(next) = next
                && let Err(error) = group.transfer_leader(next).await
            {
                tracing::warn!(group = group_name(group.group_id), %error, "failed to transfer leadership");
            }
        }
    }

    /// Returns the other voter that is up and has replicated the most of the shard's log.
    fn shard_successor(&self, group: &Arc<RaftGroup>) -> Option<NodeId> {
        let metrics = group.metrics();
        if metrics.state != ServerState::Leader {
            return None;
        }
        let roster = self.replica.roster();
        let up = |id: &NodeId| roster.nodes().get(*id).is_some_and(|node| node.state() == NodeState::Up);
        let matched = metrics.replication?;
        let others = metrics.membership_config.voter_ids().filter(|id| *id != self.replica.node_id() && up(id));
        others.max_by_key(|id| matched.get(id).copied().flatten().map(|matched| matched.index))
    }
}
