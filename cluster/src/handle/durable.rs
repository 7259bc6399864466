//! The operations of [`Cluster`] on shards: opening, filling and acknowledging inboxes, and storing and reading
//! retained messages.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rollcall_proto::ids::{Epoch, GroupId, LogIndex};
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::PacketId;
use rollcall_proto::schema::node::{ReadRetainedRequest, RetainedChunk};
use rollcall_proto::schema::shard::{
    Acknowledge, Enqueue, InboxTarget, OpenInbox, ReceiveQos2, SetRetained, ShardTargets, shard_command, shard_outcome,
};
use rollcall_state::message::{self, QueueStamp, from_wire, to_body, to_stamped_body};
use rollcall_state::roster::RosterSession;
use rollcall_util::clock::{boottime, wall_ms};
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::consensus::error::ClusterError;
use crate::shard::nonce::nonce_for;
use crate::shard::reader::InboxLocator;
use crate::shard::{
    InboxDepth, InboxReader, ReadLimit, RetainFuture, RetainedMessagePage, RetainedReadPoint, ShardResponseFuture,
};

/// How long a failed read of retained messages waits before it returns, so that callers can retry in a loop.
const READ_RETRY_DELAY: Duration = Duration::from_millis(100);

impl Cluster {
    /// Returns the shard that stores a client id's inbox or a topic's retained message.
    pub fn shard_of(&self, key: &str) -> GroupId {
        self.roster().shard_of(key)
    }

    /// Returns the ids of all shards in the cluster.
    pub fn all_shards(&self) -> Vec<GroupId> {
        (1..=self.roster().shard_count()).map(GroupId).collect()
    }

    /// Opens a session's inbox for the connection at `epoch`. Fails with [`ClusterError::Superseded`] if a later
    /// connection has opened it.
    pub(crate) async fn open_inbox(
        &self,
        client_id: &str,
        incarnation: Epoch,
        epoch: Epoch,
        roster_index: LogIndex,
    ) -> Result<InboxReader, ClusterError> {
        let shard = self.shard_of(client_id);
        let is_internal = self.roster().session(client_id).is_some_and(RosterSession::is_internal);
        let limits = Some(if is_internal { self.config().internal_inbox_limits } else { self.config().inbox_limits });
        let open = OpenInbox {
            client_id: client_id.into(),
            incarnation: incarnation.0,
            epoch: epoch.0,
            roster_index: roster_index.0,
            limits,
        };
        let response = self.shards().submit(shard, shard_command::Kind::Open(open)).await?;
        if !matches!(response.outcome, shard_outcome::Kind::Opened(_)) {
            return Err(ClusterError::Superseded);
        }
        let locator = InboxLocator { shard, client_id: client_id.into(), incarnation, index: response.index };
        // A replica that was just placed here may lag behind the leader that responded.
        let reader = match self.shards().replica(shard) {
            Some(replica) if replica.wait_applied(response.index).await => {
                InboxReader::local(replica, locator, Some(self.shards().clone()))
            }
            Some(_) | None => InboxReader::remote(self.shards().clone(), locator).await,
        };
        reader.ok_or(ClusterError::ShardMoving)
    }

    /// Returns how much is queued for a session after the position `after`, or `None` unless this node leads its shard.
    pub fn inbox_depth(&self, client_id: &str, after: u64) -> Option<InboxDepth> {
        let shard = self.shard_of(client_id);
        let is_leader = self.inner.groups.get(shard)?.leader_term().is_some();
        self.shards().replica(shard).filter(|_| is_leader)?.inbox_depth(client_id, after)
    }

    /// Appends a message to inboxes with one command per shard, and returns a future for each command.
    pub fn enqueue(&self, message: &Message, targets: Vec<ShardTargets>) -> Vec<ShardResponseFuture> {
        if targets.is_empty() {
            return Vec::new();
        }
        let body = self.encode_inbox_body(message, targets.iter().flat_map(|shard| &shard.targets));
        let expires_in_ms = remaining_lifetime_ms(message);
        let enqueue = |ShardTargets { shard, targets }| {
            let enqueue = Enqueue { message: body.clone(), targets, expires_in_ms, origin: None, copy_as_of: 0 };
            self.shards().publish(GroupId(shard), shard_command::Kind::Enqueue(enqueue))
        };
        targets.into_iter().map(enqueue).collect()
    }

    /// Appends a message to the inbox of a single session.
    ///
    /// For a retained message, `read_point` is when it was read. The shard drops it if a newer one on its topic has
    /// overtaken it.
    pub fn enqueue_for_session(
        &self,
        shard: GroupId,
        client_id: &str,
        incarnation: Epoch,
        delivery: &Delivery,
        read_point: Option<RetainedReadPoint>,
    ) -> ShardResponseFuture {
        let target = InboxTarget::for_delivery(client_id, incarnation, delivery);
        let message = self.encode_inbox_body(&delivery.message, [&target]);
        let expires_in_ms = remaining_lifetime_ms(&delivery.message);
        let copy_as_of = read_point.map_or(0, |read_point| read_point.index.0);
        let enqueue = Enqueue { message, targets: vec![target], expires_in_ms, origin: None, copy_as_of };
        self.shards().submit(shard, shard_command::Kind::Enqueue(enqueue))
    }

    /// Stores a QoS 2 message of a persistent publisher in the publisher's own shard, whose leader hands it off to
    /// `targets`.
    pub fn receive_qos2(
        &self,
        shard: GroupId,
        incarnation: Epoch,
        epoch: Epoch,
        packet_id: PacketId,
        message: &Message,
        targets: Vec<ShardTargets>,
    ) -> ShardResponseFuture {
        let receive_qos2 = ReceiveQos2 {
            client_id: message.publisher.to_string(),
            incarnation: incarnation.0,
            epoch: epoch.0,
            packet_id: packet_id.get().into(),
            message: self.encode_inbox_body(message, targets.iter().flat_map(|shard| &shard.targets)),
            expires_in_ms: remaining_lifetime_ms(message),
            targets,
        };
        self.shards().submit(shard, shard_command::Kind::ReceiveQos2(receive_qos2))
    }

    /// Encodes a message for storage in inboxes, stamped with the current time.
    fn encode_inbox_body<'a>(&self, message: &Message, targets: impl IntoIterator<Item = &'a InboxTarget>) -> Bytes {
        let nonce = nonce_for(self.replica(), targets);
        to_stamped_body(message, QueueStamp { queued_at_ms: wall_ms(), nonce })
    }

    /// Records in a session's inbox how far its client has acknowledged messages and events.
    pub fn acknowledge(&self, shard: GroupId, record: Acknowledge) -> ShardResponseFuture {
        self.shards().submit(shard, shard_command::Kind::Acknowledge(record))
    }

    /// Like [`Self::acknowledge`], but the record may wait up to 200 ms to share a log entry, and has no response.
    pub fn acknowledge_lazily(&self, shard: GroupId, record: Acknowledge) {
        self.shards().submit_lazily(shard, shard_command::Kind::Acknowledge(record));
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
            limits: self.config().retained_limits_per_shard(&self.roster()),
        };
        self.shards().retain(self.shard_of(&message.topic), retain, connection)
    }

    /// Returns whether a message cannot be retained now, because a replica of its shard is low on disk space. An empty
    /// payload, which deletes the retained message, is always allowed.
    pub fn is_disk_too_full_to_retain(&self, message: &Message) -> bool {
        let space = self.disk_space();
        space.is_low_anywhere()
            && !message.payload.is_empty()
            && self.shards().is_low_on_disk(self.shard_of(&message.topic))
    }

    /// Waits until [`Self::is_disk_too_full_to_retain`] is false for this message.
    pub async fn wait_for_disk_space_to_retain(&self, message: &Message) {
        if self.is_disk_too_full_to_retain(message) {
            self.shards().wait_for_disk_space(self.shard_of(&message.topic)).await;
        }
    }

    /// Returns the current position in a shard's history of retained messages. Everything that is committed by now lies
    /// before it, and all later writes after it.
    ///
    /// # Errors
    /// [`ClusterError`] if the shard's leader or its replicas do not respond.
    pub async fn retained_read_point(&self, shard: GroupId) -> Result<RetainedReadPoint, ClusterError> {
        let reading = async {
            let index = self.shards().read_index(shard).await?;
            if let Some(replica) = self.shards().replica(shard)
                && replica.wait_applied(index).await
            {
                return Ok(RetainedReadPoint { index, before: replica.shard().retained_mark() });
            }
            // A request without a filter returns no messages, only the position.
            let request = ReadRetainedRequest { shard: shard.0, index: index.0, ..ReadRetainedRequest::default() };
            Ok(RetainedReadPoint { index, before: self.read_retained_from_replicas(request).await?.mark })
        };
        timeout(self.config().rpc_timeout, reading).await.unwrap_or(Err(ClusterError::Timeout))
    }

    /// Returns `false` if the local replica shows that [`Self::read_retained_page`] would find nothing.
    pub fn may_have_retained(&self, shard: GroupId, filter: &str, read_point: RetainedReadPoint) -> bool {
        let replica = self.shards().replica(shard).filter(|replica| *replica.applied().borrow() >= read_point.index);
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
        let read =
            timeout(self.config().claim_timeout, self.try_read_retained_page(shard, filter, after, limit, read_point))
                .await;
        let page = read.unwrap_or(Err(ClusterError::Timeout));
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
        if let Some(replica) = self.shards().replica(shard)
            && replica.wait_applied(index).await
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
        self.read_retained_from_replicas(request).await.map(decode_retained_page)
    }

    /// Sends the request to the shard's replicas in turn, and returns the first response.
    async fn read_retained_from_replicas(&self, request: ReadRetainedRequest) -> Result<RetainedChunk, ClusterError> {
        for (replica, mut client) in self.shards().replica_clients(request.shard()) {
            match timeout(self.config().rpc_timeout, client.retained(request.clone())).await {
                Ok(Ok(chunk)) => return Ok(chunk.into_inner()),
                Ok(Err(error)) => tracing::debug!(%error, %replica, "failed to read retained messages from replica"),
                Err(_) => tracing::debug!(%replica, "timed out reading retained messages from replica"),
            }
        }
        Err(ClusterError::Timeout)
    }
}

fn decode_retained_page(chunk: RetainedChunk) -> RetainedMessagePage {
    let now = boottime();
    let messages = chunk.messages.into_iter().filter_map(|retained| {
        from_wire(retained.message?, message::expires_at(retained.expires_in_ms, now)).map(Arc::new)
    });
    RetainedMessagePage { messages: messages.collect(), next: chunk.next_cursor }
}

/// Returns the time until the message expires, or `None` if it never does.
fn remaining_lifetime_ms(message: &Message) -> Option<u64> {
    message::expires_in_ms(message, boottime())
}
