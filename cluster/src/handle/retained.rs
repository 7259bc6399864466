//! Stores and reads retained messages.

use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::message::Message;
use rollcall_schema::ids::GroupId;
use rollcall_schema::node::{ReadRetainedRequest, RetainedChunk};
use rollcall_schema::shard::SetRetained;
use rollcall_state::message::{self, from_wire, to_body};
use rollcall_util::clock::boottime;
use tokio::time::{sleep, timeout};

use super::inboxes::remaining_lifetime_ms;
use crate::consensus::context::NodeContext;
use crate::consensus::error::ClusterError;
use crate::node::payload_pool::PayloadPool;
use crate::replica::retained_watermarks::RetainedWatermarks;
use crate::shard::{ReadLimit, RetainFuture, RetainedMessagePage, RetainedReadPoint, ShardRouter};

/// How long a failed read of retained messages waits before it returns, so that callers can retry in a loop.
const READ_RETRY_DELAY: Duration = Duration::from_millis(100);
/// A page from another node counts as at least this large until it has arrived, because one message may exceed its limit.
const ASSUMED_PAGE_BYTES: usize = 128 << 10;

/// The retained messages of all shards.
pub struct RetainedStore {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) shards: Arc<ShardRouter>,
    pub(crate) watermarks: RetainedWatermarks,
}

impl RetainedStore {
    /// Returns the tracker of the newest retained message per topic that local subscribers have received.
    pub fn watermarks(&self) -> &RetainedWatermarks {
        &self.watermarks
    }

    /// Replaces the retained message on the message's topic. `connection` is the local publisher, or 0 if there is
    /// none.
    ///
    /// Deliver the message to subscribers only after the response, and keep the response's ordering permit until they
    /// all have it.
    pub fn retain(&self, message: &Message, connection: u64) -> RetainFuture {
        let retain = SetRetained {
            message: to_body(message),
            expires_in_ms: remaining_lifetime_ms(message),
            origin: None,
            limits: self.context.config.retained_limits_per_shard(&self.context.replica.roster()),
        };
        self.shards.retain(self.context.replica.shard_of(&message.topic), retain, connection)
    }

    /// Returns whether a message cannot be retained now, because its shard needs a node that is low on disk space. An
    /// empty payload, which deletes the retained message, is always allowed.
    pub fn is_disk_too_full_to_retain(&self, message: &Message) -> bool {
        let space = &self.context.disk_space;
        space.is_low_anywhere()
            && !message.payload.is_empty()
            && self.shards.is_low_on_disk(self.context.replica.shard_of(&message.topic))
    }

    /// Waits until [`Self::is_disk_too_full_to_retain`] is false for this message.
    pub async fn wait_for_disk_space_to_retain(&self, message: &Message) {
        if self.is_disk_too_full_to_retain(message) {
            self.shards.wait_for_disk_space(self.context.replica.shard_of(&message.topic)).await;
        }
    }

    /// Returns the current position in a shard's history of retained messages. Everything that is committed by now lies
    /// before it, and all later writes after it.
    ///
    /// # Errors
    /// [`ClusterError`] if the shard's leader or its replicas do not respond.
    pub async fn retained_read_point(&self, shard: GroupId) -> Result<RetainedReadPoint, ClusterError> {
        let reading = async {
            let index = self.shards.read_index(shard).await?;
            if let Some(replica) = self.shards.replica(shard)
                && replica.wait_until_readable(index).await
            {
                return Ok(RetainedReadPoint { index, before: replica.shard().retained_mark() });
            }
            // A request without a filter returns no messages, only the position.
            let request = ReadRetainedRequest { shard: shard.0, index: index.0, ..ReadRetainedRequest::default() };
            Ok(RetainedReadPoint { index, before: self.read_retained_from_replicas(request).await?.mark })
        };
        timeout(self.context.config.rpc_timeout, reading).await.unwrap_or(Err(ClusterError::Timeout))
    }

    /// Returns `false` if the local replica shows that [`Self::read_retained_page`] would find nothing.
    pub fn may_have_retained(&self, shard: GroupId, filter: &str, read_point: RetainedReadPoint) -> bool {
        let replica = self.shards.replica(shard).filter(|replica| *replica.applied().borrow() >= read_point.index);
        replica.is_none_or(|replica| {
            let now = replica.log_time_now();
            let page = replica.shard().find_retained(filter, None, 1, None, now);
            !page.items.is_empty() || page.next_cursor.is_some()
        })
    }

    /// Reads a page of a shard's retained messages that match `filter` and whose topics sort after `after`. Messages
    /// that were retained after `read_point` are left out.
    ///
    /// # Errors
    /// [`ClusterError`] if no replica can be read. It is returned after a short delay, so the caller may retry
    /// immediately.
    pub async fn read_retained_page(
        &self,
        shard: GroupId,
        filter: &str,
        after: Option<&str>,
        limit: ReadLimit,
        read_point: RetainedReadPoint,
    ) -> Result<RetainedMessagePage, ClusterError> {
        let read = self.try_read_retained_page(shard, filter, after, limit, read_point);
        let page = timeout(self.context.config.claim_timeout, read).await.unwrap_or(Err(ClusterError::Timeout));
        if page.is_err() {
            sleep(READ_RETRY_DELAY).await;
        }
        page
    }

    /// Reads the page from the local replica if there is one, and otherwise from another node.
    async fn try_read_retained_page(
        &self,
        shard: GroupId,
        filter: &str,
        after: Option<&str>,
        limit: ReadLimit,
        read_point: RetainedReadPoint,
    ) -> Result<RetainedMessagePage, ClusterError> {
        let RetainedReadPoint { index, before } = read_point;
        // Older versions respond without a position.
        let before = Some(before).filter(|before| *before != 0);
        if let Some(replica) = self.shards.replica(shard)
            && replica.wait_until_readable(index).await
        {
            return replica.read_retained(filter, after, limit, before).map_err(|error| {
                tracing::error!(%error, shard = shard.0, "failed to read retained messages");
                ClusterError::MessageUnreadable
            });
        }
        let request = ReadRetainedRequest {
            shard: shard.0,
            filter: filter.into(),
            after_topic: after.unwrap_or_default().into(),
            limit: limit.messages as u32,
            index: index.0,
            before_mark: before.unwrap_or_default(),
            max_bytes: limit.bytes as u64,
        };
        let _permit = self.shards.acquire_fetch_permit(limit.bytes.max(ASSUMED_PAGE_BYTES)).await;
        Ok(decode_retained_page(self.read_retained_from_replicas(request).await?, &self.shards.payloads))
    }

    /// Sends the request to the shard's replicas in turn, and returns the first response.
    async fn read_retained_from_replicas(&self, request: ReadRetainedRequest) -> Result<RetainedChunk, ClusterError> {
        for (replica, mut client) in self.shards.replica_clients(request.shard()) {
            match timeout(self.context.config.rpc_timeout, client.retained(request.clone())).await {
                Ok(Ok(chunk)) => return Ok(chunk.into_inner()),
                Ok(Err(error)) => tracing::debug!(%error, %replica, "failed to read retained messages from replica"),
                Err(_) => tracing::debug!(%replica, "timed out reading retained messages from replica"),
            }
        }
        Err(ClusterError::Timeout)
    }
}

fn decode_retained_page(chunk: RetainedChunk, payloads: &PayloadPool) -> RetainedMessagePage {
    let now = boottime();
    let messages = chunk.messages.into_iter().filter_map(|retained| {
        let message = from_wire(retained.message?, message::expires_at(retained.expires_in_ms, now))?;
        Some(Arc::new(payloads.share(message)))
    });
    RetainedMessagePage { messages: messages.collect(), lost_topics: chunk.lost_topics, next: chunk.next_cursor }
}
