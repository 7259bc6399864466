//! Delays a graceful stop while it would end the majority of a Raft group.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use rollcall_proto::ids::{GroupId, NodeId};
use rollcall_proto::schema::roster::NodeState;
use tokio::time::{Instant, sleep};

use super::Cluster;
use crate::consensus::groups::group_name;

const QUORUM_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Cluster {
    /// Announces that this node has been asked to stop, and keeps it serving for up to `max_wait` while a group would lose
    /// its majority without it.
    pub fn wait_until_dispensable(&self, max_wait: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.inner.context.is_stopping.store(true, Ordering::Release);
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

    /// Returns a group that has a majority only with this node, and would have one without it if all voters were up.
    async fn group_that_needs_this_node(&self) -> Option<GroupId> {
        if self.readiness().is_err() {
            return None;
        }
        let staying = self.staying_nodes().await;
        // The whole cluster is being stopped.
        if staying.is_empty() {
            return None;
        }
        let needs_this_node = |voters: BTreeSet<NodeId>| {
            let staying_count = voters.intersection(&staying).count();
            voters.contains(&self.node_id()) && voters.len() > 2 && staying_count == voters.len() / 2
        };
        self.inner.groups.all().iter().find(|group| needs_this_node(group.voters())).map(|group| group.group_id)
    }

    /// Returns the other nodes that are serving, and have not been asked to stop.
    async fn staying_nodes(&self) -> BTreeSet<NodeId> {
        let others: Vec<(NodeId, String)> = {
            let roster = self.roster();
            let up = roster.nodes().filter(|node| node.id() != self.node_id() && node.state() == NodeState::Up);
            up.map(|node| (node.id(), node.rpc_address.clone())).collect()
        };
        let pings = others.iter().map(async |(node, address)| {
            let reply = self.inner.context.peers.ping(*node, address, self.inner.config.route_lease).await?;
            (!reply.fenced && !reply.is_stopping).then_some(*node)
        });
        join_all(pings).await.into_iter().flatten().collect()
    }
}
