//! Joins, reads and changes the queues of shared subscriptions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rollcall_proto::client_id::ClientId;
use rollcall_proto::packet::QoS;
use rollcall_schema::ids::GroupId;
use rollcall_schema::node::{GroupDepth, GroupDepthsRequest, GroupMessagesReply, GroupMessagesRequest};
use rollcall_schema::shard::{
    CloseInbox, InboxLimits, PurgeGroup, ReleaseClaim, RetryDeadLetters, TakeFromGroup, shard_command,
};
use rollcall_state::shared_group::{GroupQueue, dead_letter_inbox_id};
use tokio::time::{sleep, timeout};

use crate::admission::{NotAdmitted, ReachedLimit, WaitCause};
use crate::consensus::error::ClusterError;
use crate::node::config::ClusterNodeConfig;
use crate::replica::RosterReplica;
use crate::shard::ShardRouter;
use crate::shared_group::inspect::{serve_group_depths, serve_group_messages};
use crate::shared_group::link::SharedGroupLinks;
use crate::shared_group::room::BacklogEstimates;
use crate::shared_group::{SharedGroupMember, SharedGroupMemberOptions};

/// How long a read of backlogs waits for the shard's leader. Then it accepts figures that may be outdated.
const READ_INDEX_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a failed read of a backlog waits before it returns, so that callers can retry in a loop.
const READ_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The queues and dead letters of shared subscriptions.
pub struct SharedQueues {
    pub(crate) config: Arc<ClusterNodeConfig>,
    pub(crate) replica: Arc<RosterReplica>,
    pub(crate) shards: Arc<ShardRouter>,
    pub(crate) group_links: Arc<SharedGroupLinks>,
    pub(crate) backlog_estimates: BacklogEstimates,
}

impl SharedQueues {
    /// Makes a local connection a member of a group's queue.
    pub fn join_group(&self, queue: &Arc<GroupQueue>, options: SharedGroupMemberOptions) -> SharedGroupMember {
        self.group_links.join(queue, options)
    }

    /// Reserves a queued message for one member's QoS 2 delivery. The result is `false` if the message is no longer
    /// queued, or another member has it.
    ///
    /// The command is submitted by this call, so the order of calls is kept.
    pub fn take_from_group(
        &self,
        shard: GroupId,
        take: TakeFromGroup,
    ) -> impl Future<Output = Result<bool, ClusterError>> + use<> {
        let response = self.shards.submit(shard, shard_command::Kind::TakeFromGroup(take));
        async move { Ok(response.await?.count()? > 0) }
    }

    /// Undoes the claim on a message that was never sent, in the background.
    pub fn release_group_claim(&self, queue: &GroupQueue, position: u64) {
        let release = ReleaseClaim { inbox_id: queue.inbox_id.to_string(), position };
        drop(self.shards.submit(queue.shard, shard_command::Kind::ReleaseClaim(release)));
    }

    /// Deletes the messages and dead letters of a queue that has ended, in the background. If that fails, the shard's
    /// cleanup does it later.
    pub fn delete_ended_queue(&self, queue: &GroupQueue) {
        for client_id in [queue.inbox_id.to_string(), dead_letter_inbox_id(&queue.inbox_id)] {
            let close = CloseInbox { client_id, incarnation: queue.incarnation.0, roster_index: 0 };
            drop(self.shards.submit(queue.shard, shard_command::Kind::Close(close)));
        }
    }

    /// Removes all messages from a group's queue, and returns their number.
    ///
    /// # Errors
    /// [`ClusterError`] if the shard did not confirm it.
    pub async fn purge_group_queue(&self, queue: &GroupQueue) -> Result<u64, ClusterError> {
        let purge = PurgeGroup { inbox_id: queue.inbox_id.to_string(), position: None };
        self.change_queue(queue, shard_command::Kind::PurgeGroup(purge)).await
    }

    /// Deletes a group's dead letters, or the one at `position`, and returns their number.
    ///
    /// # Errors
    /// [`ClusterError`] if the shard did not confirm it.
    pub async fn discard_dead_letters(&self, queue: &GroupQueue, position: Option<u64>) -> Result<u64, ClusterError> {
        let purge = PurgeGroup { inbox_id: dead_letter_inbox_id(&queue.inbox_id), position };
        self.change_queue(queue, shard_command::Kind::PurgeGroup(purge)).await
    }

    /// Queues a group's dead letters again, or the one at `position`, as far as they fit. Returns their number.
    ///
    /// # Errors
    /// [`ClusterError`] if the shard did not confirm it.
    pub async fn retry_dead_letters(&self, queue: &GroupQueue, position: Option<u64>) -> Result<u64, ClusterError> {
        let limits = self.config.shared.settings_of(Some(queue)).inbox_limits();
        let target = queue.inbox_target(QoS::AtLeastOnce, limits);
        let retry = RetryDeadLetters { inbox_id: dead_letter_inbox_id(&queue.inbox_id), position, queue: Some(target) };
        self.change_queue(queue, shard_command::Kind::RetryDeadLetters(retry)).await
    }

    async fn change_queue(&self, queue: &GroupQueue, command: shard_command::Kind) -> Result<u64, ClusterError> {
        let response = self.shards.submit(queue.shard, command);
        timeout(self.config.claim_timeout, response).await.map_err(|_| ClusterError::Timeout)??.count()
    }

    /// Reserves room for a message of `bytes` in a queue, by this node's estimate of its backlog. `tenant` is that of the
    /// message, or empty.
    pub(crate) fn reserve_queue_room(
        &self,
        shard: GroupId,
        inbox_id: &str,
        tenant: &str,
        limits: InboxLimits,
        bytes: u64,
    ) -> Result<(), NotAdmitted> {
        let unknown = || WaitCause::UnknownBacklog { shard, inbox_id: inbox_id.to_owned(), tenant: tenant.to_owned() };
        if self.backlog_estimates.reserve(inbox_id, tenant, limits, bytes).ok_or_else(unknown)? {
            return Ok(());
        }
        self.config.meters.group_rejections.increment(1);
        Err(ReachedLimit::GroupQueue.into())
    }

    /// Reads the backlog of a queue for [`Self::reserve_queue_room`].
    pub(crate) async fn estimate_backlog(&self, shard: GroupId, inbox_id: String, tenant: String) {
        let read =
            timeout(self.config.rpc_timeout, self.read_group_depths(shard, vec![inbox_id.clone()], &tenant)).await;
        match read.ok().flatten().and_then(|mut depths| depths.pop()) {
            Some(depth) => self.backlog_estimates.update(inbox_id, tenant, depth),
            None => sleep(READ_RETRY_DELAY).await,
        }
    }

    /// Returns the backlog of each queue, or `None` if no replica of its shard responds within `cluster.rpc_timeout`.
    pub async fn group_queue_depths(&self, queues: &[Arc<GroupQueue>]) -> Vec<Option<GroupDepth>> {
        let mut indexes_by_shard: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
        for (index, queue) in queues.iter().enumerate() {
            indexes_by_shard.entry(queue.shard).or_default().push(index);
        }
        let reads = indexes_by_shard.iter().map(|(shard, indexes)| {
            let inbox_ids = indexes.iter().map(|index| queues[*index].inbox_id.to_string()).collect();
            timeout(self.config.rpc_timeout, self.read_group_depths(*shard, inbox_ids, ""))
        });
        let mut depths = vec![None; queues.len()];
        for (indexes, read) in indexes_by_shard.values().zip(join_all(reads).await) {
            for (index, depth) in indexes.iter().zip(read.ok().flatten().unwrap_or_default()) {
                depths[*index] = Some(depth);
            }
        }
        depths
    }

    /// Like [`Self::group_queue_depths`], for one session's queue.
    pub async fn session_queue_depth(&self, client_id: &ClientId) -> Option<GroupDepth> {
        let reading = self.read_group_depths(self.replica.shard_of(client_id), vec![client_id.into()], "");
        timeout(self.config.rpc_timeout, reading).await.ok()??.pop()
    }

    /// Reads backlogs from the local replica if there is one, and otherwise from another node.
    async fn read_group_depths(&self, shard: GroupId, inbox_ids: Vec<String>, tenant: &str) -> Option<Vec<GroupDepth>> {
        let index = timeout(READ_INDEX_TIMEOUT, self.shards.read_index(shard)).await.ok().and_then(Result::ok);
        let request = GroupDepthsRequest {
            shard: shard.0,
            inbox_ids,
            index: index.map_or(0, |index| index.0),
            tenant: tenant.to_owned(),
        };
        if let Some(replica) = self.shards.replica(shard)
            && let Ok(reply) = serve_group_depths(&replica, &request).await
        {
            return Some(reply.depths);
        }
        for (replica, mut client) in self.shards.replica_clients(shard) {
            match client.group_depths(request.clone()).await {
                Ok(reply) => return Some(reply.into_inner().depths),
                Err(error) => tracing::debug!(%error, %replica, "failed to read backlogs from replica"),
            }
        }
        None
    }

    /// Returns up to `limit` messages after the position `after`, from the inbox of a queue, its dead letters or a session.
    ///
    /// # Errors
    /// [`ClusterError`] if the shard's leader or its replicas do not respond.
    pub async fn read_group_messages(
        &self,
        shard: GroupId,
        inbox_id: String,
        after: u64,
        limit: u32,
    ) -> Result<GroupMessagesReply, ClusterError> {
        let reading = async {
            let index = self.shards.read_index(shard).await?.0;
            let request = GroupMessagesRequest { shard: shard.0, inbox_id, index, after, limit };
            if let Some(replica) = self.shards.replica(shard)
                && let Ok(reply) = serve_group_messages(&replica, &request).await
            {
                return Ok(reply);
            }
            for (replica, mut client) in self.shards.replica_clients(shard) {
                match client.group_messages(request.clone()).await {
                    Ok(reply) => return Ok(reply.into_inner()),
                    Err(error) => tracing::debug!(%error, %replica, "failed to read a group's messages from replica"),
                }
            }
            Err(ClusterError::Unreachable)
        };
        timeout(self.config.claim_timeout, reading).await.unwrap_or(Err(ClusterError::Timeout))
    }
}
