//! Stores and reads retained messages.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rollcall_proto::message::Message;
use rollcall_schema::ids::{GroupId, LogIndex, Slot};
use rollcall_schema::node::{ReadRetainedRequest, RetainedChunk};
use rollcall_schema::shard::{InboxTarget, RetainedCopies, SetRetained};
use rollcall_state::message::{self, from_wire, to_body};
use rollcall_state::shard_map::ShardRange;
use rollcall_util::clock::{boottime, wall_ms};
use rollcall_util::retry::wait_until;
use rollcall_util::watch::WatchExt as _;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::admit::StoragePermit;
use super::inboxes::remaining_lifetime_ms;
use crate::admission::ReachedLimit;
use crate::consensus::error::ClusterError;
use crate::node::config::ClusterNodeConfig;
use crate::node::payload_pool::PayloadPool;
use crate::replica::RosterReplica;
use crate::replica::retained_watermarks::RetainedWatermarks;
use crate::replica::shard::children::ANY_APPLIED_INDEX;
use crate::shard::{ReadLimit, RetainFuture, RetainedMessagePage, RetainedReadPoint, ShardReplica, ShardRouter};

/// How long a failed read of retained messages waits before it returns, so that callers can retry in a loop.
const READ_RETRY_DELAY: Duration = Duration::from_millis(100);
/// A page from another node counts as at least this large until it has arrived, because one message may exceed its limit.
const ASSUMED_PAGE_BYTES: usize = 128 << 10;

/// How far shards had committed when a subscription was requested.
#[derive(Debug, Default)]
pub struct EarlyReadIndexes {
    /// Stands for the nodes that were up before the indexes were requested.
    nodes_hash: u64,
    indexes: BTreeMap<GroupId, LogIndex>,
}

/// The retained messages of all shards.
pub struct RetainedStore {
    pub(crate) config: Arc<ClusterNodeConfig>,
    pub(crate) replica: Arc<RosterReplica>,
    pub(crate) shards: Arc<ShardRouter>,
    pub(crate) watermarks: RetainedWatermarks,
}

impl RetainedStore {
    /// Returns the tracker of the newest retained message per topic that local subscribers have received.
    pub fn watermarks(&self) -> &RetainedWatermarks {
        &self.watermarks
    }

    /// Notes a message from another node, if it is retained. Call it before the message is matched against the local routes.
    #[inline]
    pub fn record_arrival(&self, message: &Message) {
        if message.retained_index != 0 {
            let shard = self.replica.shard_of(&message.topic);
            self.replica.retained_progress.record_arrival(shard, LogIndex(message.retained_index));
        }
    }

    /// Replaces the retained message on the message's topic. `connection` is the local publisher, or 0 if there is
    /// none.
    ///
    /// Deliver the message to subscribers only after the response, and keep the response's ordering permit until they
    /// all have it.
    ///
    /// The shard may also add the message to the inboxes of sessions in `targets`. The response
    /// [says whether it has](crate::ShardResponse::has_copies).
    pub fn retain(
        &self,
        message: &Message,
        connection: u64,
        permit: StoragePermit,
        targets: Vec<InboxTarget>,
    ) -> RetainFuture {
        let room = permit.retained;
        let shard = self.replica.shard_of(&message.topic);
        // A further topic is kept out of the log if the local replica shows that it would replace none.
        let lacks_topic = |replica: Arc<ShardReplica>| !replica.shard().has_retained(&message.topic);
        if room.topic_limit == Some(ReachedLimit::State) && self.shards.replica(shard).is_some_and(lacks_topic) {
            return Box::pin(ready(Err(ReachedLimit::State.into())));
        }
        let retain = SetRetained {
            message: to_body(message),
            expires_in_ms: remaining_lifetime_ms(message),
            origin: None,
            limits: Some(room.restrict(self.replica.topology().retained_limits_of(shard, &self.config))),
            copies: (!targets.is_empty()).then(|| RetainedCopies { targets, queued_at_ms: wall_ms() }),
        };
        let response = self.shards.retain(shard, retain, connection);
        let Some(limit) = room.topic_limit.or(room.byte_limit) else { return response };
        Box::pin(async move {
            let is_full = |error| error == ClusterError::Refused(ReachedLimit::Retained);
            response.await.map_err(|error| if is_full(error) { limit.into() } else { error })
        })
    }

    /// Returns the range that has a topic. It can still be read after its shard has split.
    pub fn range_of(&self, topic: &str) -> ShardRange {
        let roster = self.replica.roster();
        roster.shards().map().range_of(roster.shards().shard_of(topic))
    }

    /// Returns the ranges that may have matches of a valid filter.
    pub fn ranges_for(&self, filter: &str) -> Vec<ShardRange> {
        if filter.contains(['+', '#']) {
            self.replica.roster().shards().map().ranges().collect()
        } else {
            vec![self.range_of(filter)]
        }
    }

    /// Returns the current position in a shard's history of retained messages. Everything that is committed by now lies
    /// before it, and all later writes after it.
    ///
    /// # Errors
    /// [`ClusterError`] if the shard's leader or its replicas do not respond.
    pub async fn retained_read_point(&self, shard: GroupId) -> Result<RetainedReadPoint, ClusterError> {
        self.read_point_from(shard, None).await
    }

    /// Asks the shards how far they have committed. Do that while a subscription is being committed. Those that do not
    /// respond are left out.
    pub async fn early_read_indexes(&self, shards: BTreeSet<GroupId>) -> EarlyReadIndexes {
        let nodes_hash = self.replica.roster().nodes().epochs_hash();
        let read_index = async |shard| Some((shard, self.shards.read_index(shard).await.ok()?));
        let indexes = join_all(shards.into_iter().map(read_index)).await;
        EarlyReadIndexes { nodes_hash, indexes: indexes.into_iter().flatten().collect() }
    }

    /// Like [`Self::retained_read_point`], for a subscription that has passed the barrier. A message that is committed by now
    /// may lie after the position, if it is routed to that subscription.
    ///
    /// # Errors
    /// As [`Self::retained_read_point`].
    pub async fn read_point_for_subscription(
        &self,
        shard: GroupId,
        early: &EarlyReadIndexes,
    ) -> Result<RetainedReadPoint, ClusterError> {
        // The early index covers the messages of nodes that are gone or have restarted, and the reports cover those that
        // were committed since. If a node has come or gone in between, neither may have its messages.
        let progress = &self.replica.retained_progress;
        let reported = progress.reported_index(shard, early.nodes_hash);
        let index = early.indexes.get(&shard).zip(reported).map(|(early, reported)| reported.max(*early));
        // Around a split, the index of an arrival may be that of another shard's log. So it is never waited for.
        self.read_point_from(shard, index.filter(|index| !progress.may_have_missed_after(shard, *index))).await
    }

    /// Returns a position that covers `index`, or without one all that is committed.
    async fn read_point_from(
        &self,
        shard: GroupId,
        index: Option<LogIndex>,
    ) -> Result<RetainedReadPoint, ClusterError> {
        let reading = async {
            let index = match index {
                Some(index) => index,
                None => self.shards.read_index(shard).await?,
            };
            if let Some(replica) = self.shards.replica(shard)
                && replica.wait_until_readable(index).await
            {
                let state = replica.shard();
                let end_slot = state.range().map(|range| range.end_slot);
                return Ok(RetainedReadPoint { index, before: state.retained_mark(), end_slot });
            }
            // A request without a filter returns no messages, only the position.
            let request = ReadRetainedRequest { shard: shard.0, index: index.0, ..ReadRetainedRequest::default() };
            let chunk = self.read_retained_from_replicas(request).await?;
            Ok(RetainedReadPoint { index, before: chunk.mark, end_slot: chunk.end_slot })
        };
        timeout(self.config.rpc_timeout, reading).await.unwrap_or(Err(ClusterError::Timeout))
    }

    /// Returns `false` if the local replica shows that [`Self::read_retained_page`] would find nothing.
    pub async fn may_have_retained(&self, range: ShardRange, filter: &str, read_point: RetainedReadPoint) -> bool {
        let replica = self.shards.replica(range.shard).filter(|replica| replica.applied().get() >= read_point.index);
        let Some(replica) = replica else { return true };
        let search = || {
            let now = replica.log_time_now();
            let page = replica.shard().find_retained(filter, None, 1, None, now);
            let has_split = replica.shard().range().is_some_and(|current| current.end_slot < range.end_slot);
            has_split || !page.items.is_empty() || page.next_cursor.is_some()
        };
        self.shards.long_work.run(search).await
    }

    /// Reads a page of a range's retained messages that match `filter` and whose topics sort after `after`. Messages
    /// that were retained after `read_point` are left out.
    ///
    /// # Errors
    /// [`ClusterError`] if no replica can be read. It is returned after a short delay, so the caller may retry
    /// immediately.
    pub async fn read_retained_page(
        &self,
        range: ShardRange,
        filter: &str,
        after: Option<&str>,
        limit: ReadLimit,
        read_point: RetainedReadPoint,
    ) -> Result<RetainedMessagePage, ClusterError> {
        let page = self.read_range(range, filter, after, limit, read_point).await;
        if page.is_err() {
            sleep(READ_RETRY_DELAY).await;
        }
        page
    }

    /// Reads a page from the range's shard, and from each child that has taken over a part of the range.
    async fn read_range(
        &self,
        range: ShardRange,
        filter: &str,
        after: Option<&str>,
        limit: ReadLimit,
        mut read_point: RetainedReadPoint,
    ) -> Result<RetainedMessagePage, ClusterError> {
        let mut pages = Vec::new();
        let mut shard = range.shard;
        loop {
            let (mut page, end_slot) = self.try_read_retained_page(shard, filter, after, limit, read_point).await?;
            // A replica that has yet to split has more than the range.
            page.messages.retain(|message| range.contains(&message.topic));
            pages.push(page);
            let Some(next_slot) = end_slot.filter(|end| *end < range.end_slot) else { break };
            shard = timeout(self.config.claim_timeout, self.wait_for_shard_at(next_slot))
                .await
                .map_err(|_| ClusterError::Timeout)?;
            read_point = if read_point.end_slot.is_none_or(|end| next_slot < end) {
                // The child has split off after the read point, and continues its parent's marks.
                RetainedReadPoint { index: ANY_APPLIED_INDEX, ..read_point }
            } else {
                Box::pin(self.retained_read_point(shard)).await?
            };
        }
        Ok(RetainedMessagePage::merge(pages, limit.messages))
    }

    /// Returns the shard that begins at a slot, once the local roster has its split.
    async fn wait_for_shard_at(&self, first_slot: u32) -> GroupId {
        let replica = &self.replica;
        let is_known = || replica.roster().shards().map().splits.iter().any(|split| split.first_slot == first_slot);
        wait_until(READ_RETRY_DELAY, is_known).await;
        replica.roster().shards().map().shard_of_slot(Slot(first_slot))
    }

    /// Reads the page from the local replica if there is one, and otherwise from another node. Also returns where that
    /// replica's slots end.
    async fn try_read_retained_page(
        &self,
        shard: GroupId,
        filter: &str,
        after: Option<&str>,
        limit: ReadLimit,
        read_point: RetainedReadPoint,
    ) -> Result<(RetainedMessagePage, Option<u32>), ClusterError> {
        let RetainedReadPoint { index, before, .. } = read_point;
        let before = Some(before).filter(|before| *before != 0);
        if let Some(replica) = self.shards.replica(shard)
            && timeout(self.config.claim_timeout, replica.wait_until_readable(index))
                .await
                .map_err(|_| ClusterError::Timeout)?
        {
            let page = self.shards.long_work.run(|| replica.read_retained(filter, after, limit, before)).await;
            return page.map_err(|error| {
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
        let chunk = self.read_retained_from_replicas(request).await?;
        let end_slot = chunk.end_slot;
        Ok((decode_retained_page(chunk, &self.shards.payloads), end_slot))
    }

    /// Sends the request to the shard's replicas in turn, and returns the first response.
    async fn read_retained_from_replicas(&self, request: ReadRetainedRequest) -> Result<RetainedChunk, ClusterError> {
        for (replica, mut client) in self.shards.replica_clients(request.shard()) {
            let reading = async {
                let opening = timeout(self.config.rpc_timeout, client.retained(request.clone())).await;
                let mut chunks = opening.map_err(|_| Status::deadline_exceeded("no response"))??.into_inner();
                // The transfer has no time limit. Its connection fails if it makes no progress.
                let chunk = chunks.message().await?.ok_or_else(|| Status::unavailable("the response is empty"))?;
                // HTTP/2 closes a connection on which many streams are reset, so read this one to its end.
                chunks.message().await.map(|_| chunk)
            };
            match reading.await {
                Ok(chunk) => return Ok(chunk),
                Err(error) => tracing::debug!(%error, %replica, "failed to read retained messages from replica"),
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
    RetainedMessagePage { messages: messages.collect(), next: chunk.next_cursor }
}
