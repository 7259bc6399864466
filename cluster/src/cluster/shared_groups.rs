//! The operations of [`Cluster`] on the queues of shared subscriptions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rollcall_proto::ids::GroupId;
use rollcall_proto::schema::node::{GroupDepth, GroupDepthsRequest};
use rollcall_proto::schema::shard::{PurgeGroup, ShardTargets, TakeFromGroup, shard_command, shard_outcome};
use rollcall_state::shared_group::GroupQueue;
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::consensus::error::ClusterError;
use crate::shard::serve::serve_group_depths;
use crate::shard::{InboxDepth, ShardResponse};
use crate::shared_group::{GroupMember, GroupMemberOptions};

/// How long a read of backlogs waits for the shard's leader. Then it accepts figures that may be outdated.
const READ_INDEX_TIMEOUT: Duration = Duration::from_millis(500);

impl Cluster {
    /// Makes a local connection a member of a group's queue.
    pub fn join_group(&self, queue: &Arc<GroupQueue>, options: GroupMemberOptions) -> GroupMember {
        self.inner.group_links.join(queue, options)
    }

    /// Removes a message from a group's queue for one member's QoS 2 delivery, and moves it to the member's inbox if it
    /// has one. The result is `false` if the message was no longer queued.
    ///
    /// The command is submitted by this call, so the order of calls is kept.
    pub fn take_from_group(
        &self,
        queue: &GroupQueue,
        position: u64,
        member: Option<ShardTargets>,
    ) -> impl Future<Output = Result<bool, ClusterError>> + use<> {
        let take = TakeFromGroup { inbox_id: queue.inbox_id.to_string(), position, member };
        let response = self.shards().submit(queue.shard, shard_command::Kind::TakeFromGroup(take));
        async move { Ok(removed_count(&response.await?)? > 0) }
    }

    /// Removes all messages from a group's queue, and returns their number.
    ///
    /// # Errors
    /// [`ClusterError`] if the shard did not confirm it.
    pub async fn purge_group_queue(&self, queue: &GroupQueue) -> Result<u64, ClusterError> {
        let purge = PurgeGroup { inbox_id: queue.inbox_id.to_string() };
        let response = self.shards().submit(queue.shard, shard_command::Kind::PurgeGroup(purge));
        removed_count(&timeout(self.config().claim_timeout, response).await.map_err(|_| ClusterError::Timeout)??)
    }

    /// Returns the backlog of each queue, or `None` if no replica of its shard responds within `cluster.rpc_timeout`.
    pub async fn group_queue_depths(&self, queues: &[Arc<GroupQueue>]) -> Vec<Option<InboxDepth>> {
        let mut indexes_by_shard: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
        for (index, queue) in queues.iter().enumerate() {
            indexes_by_shard.entry(queue.shard).or_default().push(index);
        }
        let reads = indexes_by_shard.iter().map(|(shard, indexes)| {
            let inbox_ids = indexes.iter().map(|index| queues[*index].inbox_id.to_string()).collect();
            timeout(self.config().rpc_timeout, self.read_group_depths(*shard, inbox_ids))
        });
        let mut depths = vec![None; queues.len()];
        for (indexes, read) in indexes_by_shard.values().zip(join_all(reads).await) {
            for (index, depth) in indexes.iter().zip(read.ok().flatten().unwrap_or_default()) {
                let GroupDepth { messages, bytes, dropped, oldest_queued_at_ms } = depth;
                depths[*index] = Some(InboxDepth { messages, bytes, dropped, oldest_queued_at_ms });
            }
        }
        depths
    }

    /// Reads backlogs from the local replica if there is one, and otherwise from another node.
    async fn read_group_depths(&self, shard: GroupId, inbox_ids: Vec<String>) -> Option<Vec<GroupDepth>> {
        let index = timeout(READ_INDEX_TIMEOUT, self.shards().read_index(shard)).await.ok().and_then(Result::ok);
        let request = GroupDepthsRequest { shard: shard.0, inbox_ids, index: index.map_or(0, |index| index.0) };
        if let Some(replica) = self.shards().replica(shard)
            && let Ok(reply) = serve_group_depths(&replica, &request).await
        {
            return Some(reply.depths);
        }
        let (peers, replicas) = self.shards().replica_addresses(shard);
        for replica in replicas {
            match peers.client(&replica).ok()?.group_depths(request.clone()).await {
                Ok(reply) => return Some(reply.into_inner().depths),
                Err(error) => tracing::debug!(%error, %replica, "failed to read backlogs from replica"),
            }
        }
        None
    }
}

fn removed_count(response: &ShardResponse) -> Result<u64, ClusterError> {
    let shard_outcome::Kind::Done(done) = response.outcome else { return Err(ClusterError::NodeNotUp) };
    Ok(done.count)
}
