//! What the program asks of the shards: inboxes opened, filled and acknowledged; messages retained and read again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rollcall_proto::ids::{Epoch, GroupId, LogIndex};
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::PacketId;
use rollcall_proto::schema::node::{ReadRetainedRequest, RetainedChunk};
use rollcall_proto::schema::shard::{
    Acknowledge, Enqueue, OpenInbox, ReceiveQos2, SetRetained, ShardTargets, InboxTarget, shard_command, shard_outcome,
};
use rollcall_state::message::{self, QueueStamp, from_wire, to_body, to_stamped_body};
use rollcall_state::roster::{INTERNAL_USERNAME, RosterSession};
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::consensus::error::ClusterError;
use crate::node::clock::{boottime, wall_ms};
use crate::replica::RosterReplica;
use crate::shard::reader::InboxLocator;
use crate::shard::{ShardResponseFuture, InboxDepth, InboxReader, RetainedReadPoint, ReadLimit, RetainFuture, RetainedMessagePage};

/// Before a shard that cannot be read is tried again.
const READ_RETRY_DELAY: Duration = Duration::from_millis(100);

impl Cluster {
    /// The shard of a client's inbox, or of a topic's retained message.
    pub fn shard_of(&self, key: &str) -> GroupId {
        self.roster().shard_of(key)
    }

    pub fn all_shards(&self) -> Vec<GroupId> {
        (1..=self.roster().shard_count()).map(GroupId).collect()
    }

    /// A connection takes up its session's inbox; [`ClusterError::Superseded`] when a later one has.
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
        let address = InboxLocator { shard, client_id: client_id.into(), incarnation, index: response.index };
        // A replica that is new here may be behind the leader that answered.
        let reader = match self.shards().replica(shard) {
            Some(replica) if replica.wait_applied(response.index).await => {
                InboxReader::local(replica, address, Some(self.shards().clone()))
            }
            Some(_) | None => InboxReader::remote(self.shards().clone(), address).await,
        };
        reader.ok_or(ClusterError::ShardMoving)
    }

    /// How much waits for a session after that position. Only the node that leads its shard answers.
    pub fn inbox_depth(&self, client_id: &str, after: u64) -> Option<InboxDepth> {
        let shard = self.shard_of(client_id);
        let is_leader = self.inner.groups.get(shard)?.leader_term().is_some();
        self.shards().replica(shard).filter(|_| is_leader)?.inbox_depth(client_id, after)
    }

    /// One answer per shard.
    pub fn enqueue(&self, message: &Message, targets: Vec<ShardTargets>) -> Vec<ShardResponseFuture> {
        if targets.is_empty() {
            return Vec::new();
        }
        let body = self.inbox_body(message, targets.iter().flat_map(|shard| &shard.targets));
        let expires_in_ms = remaining_lifetime_ms(message);
        let enqueue = |ShardTargets { shard, targets }| {
            let enqueue = Enqueue { message: body.clone(), targets, expires_in_ms, origin: None, copy_as_of: 0 };
            self.shards().publish(GroupId(shard), shard_command::Kind::Enqueue(enqueue))
        };
        targets.into_iter().map(enqueue).collect()
    }

    /// For one session's inbox alone. A retained message that was read at `mark` is dropped if a newer one has overtaken it.
    pub fn enqueue_for(
        &self,
        shard: GroupId,
        client_id: &str,
        incarnation: Epoch,
        delivery: &Delivery,
        read_point: Option<RetainedReadPoint>,
    ) -> ShardResponseFuture {
        let target = InboxTarget {
            client_id: client_id.into(),
            incarnation: incarnation.0,
            qos: delivery.qos as u32,
            retain: delivery.retain,
            subscription_ids: delivery.subscription_ids.as_slice().to_vec(),
        };
        let message = self.inbox_body(&delivery.message, [&target]);
        let expires_in_ms = remaining_lifetime_ms(&delivery.message);
        let copy_as_of = read_point.map_or(0, |read_point| read_point.index.0);
        let enqueue = Enqueue { message, targets: vec![target], expires_in_ms, origin: None, copy_as_of };
        self.shards().submit(shard, shard_command::Kind::Enqueue(enqueue))
    }

    /// A persistent publisher's QoS 2 message, which its own shard hands on.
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
            message: self.inbox_body(message, targets.iter().flat_map(|shard| &shard.targets)),
            expires_in_ms: remaining_lifetime_ms(message),
            targets,
        };
        self.shards().submit(shard, shard_command::Kind::ReceiveQos2(receive_qos2))
    }

    fn inbox_body<'a>(&self, message: &Message, targets: impl IntoIterator<Item = &'a InboxTarget>) -> Bytes {
        let nonce = nonce_for(self.replica(), targets);
        to_stamped_body(message, QueueStamp { queued_at_ms: wall_ms(), nonce })
    }

    pub fn acknowledge(&self, shard: GroupId, record: Acknowledge) -> ShardResponseFuture {
        self.shards().submit(shard, shard_command::Kind::Acknowledge(record))
    }

    /// Replaces the retained message of its topic, for one of this node's connections, or 0. It is to be given to subscribers
    /// once that is answered, and the answer's turn to be kept until they have it.
    pub fn retain(&self, message: &Message, connection: u64) -> RetainFuture {
        let retain = SetRetained {
            message: to_body(message),
            expires_in_ms: remaining_lifetime_ms(message),
            origin: None,
            limits: self.config().retained_limits_per_shard(&self.roster()),
        };
        self.shards().retain(self.shard_of(&message.topic), retain, connection)
    }

    /// Whether a message is not to be retained now, as the disk of a node that would keep it is almost full. Removing one always
    /// may be.
    pub fn is_disk_too_full_to_retain(&self, message: &Message) -> bool {
        let space = self.disk_space();
        space.is_low_anywhere()
            && !message.payload.is_empty()
            && self.shards().is_low_on_disk(self.shard_of(&message.topic))
    }

    /// Waits until it may be.
    pub async fn wait_for_disk_space_to_retain(&self, message: &Message) {
        if self.is_disk_too_full_to_retain(message) {
            self.shards().wait_for_disk_space(self.shard_of(&message.topic)).await;
        }
    }

    /// The present moment of a shard: all that is committed by now is before it, and nothing that comes later.
    ///
    /// # Errors
    /// [`ClusterError`]
    pub async fn retained_read_point(&self, shard: GroupId) -> Result<RetainedReadPoint, ClusterError> {
        let reading = async {
            let index = self.shards().read_index(shard).await?;
            if let Some(replica) = self.shards().replica(shard)
                && replica.wait_applied(index).await
            {
                return Ok(RetainedReadPoint { index, before: replica.shard().retained_mark() });
            }
            // Without a filter there are no messages.
            let request = ReadRetainedRequest { shard: shard.0, index: index.0, ..ReadRetainedRequest::default() };
            Ok(RetainedReadPoint { index, before: self.read_retained_from_replicas(request).await?.mark })
        };
        timeout(self.config().rpc_timeout, reading).await.unwrap_or(Err(ClusterError::Timeout))
    }

    /// A page of one shard's retained messages, as they were at the mark: what was retained since is left out.
    ///
    /// # Errors
    /// [`ClusterError`], after a moment, so that who asks again may do so at once.
    pub async fn read_retained_page(
        &self,
        shard: GroupId,
        filter: &str,
        after: Option<&str>,
        limit: ReadLimit,
        read_point: RetainedReadPoint,
    ) -> Result<RetainedMessagePage, ClusterError> {
        let read = timeout(self.config().claim_timeout, self.try_read_retained_page(shard, filter, after, limit, read_point)).await;
        let page = read.unwrap_or(Err(ClusterError::Timeout));
        if page.is_err() {
            sleep(READ_RETRY_DELAY).await;
        }
        page
    }

    async fn try_read_retained_page(
        &self,
        shard: GroupId,
        filter: &str,
        after: Option<&str>,
        limit: ReadLimit,
        read_point: RetainedReadPoint,
    ) -> Result<RetainedMessagePage, ClusterError> {
        let RetainedReadPoint { index, before } = read_point;
        // What an earlier version answers has no mark.
        let before = Some(before).filter(|before| *before != 0);
        if let Some(replica) = self.shards().replica(shard)
            && replica.wait_applied(index).await
        {
            return replica.read_retained(filter, after, limit, before).map_err(|error| {
                tracing::error!(%error, shard = shard.0, "retained messages cannot be read");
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

    async fn read_retained_from_replicas(&self, request: ReadRetainedRequest) -> Result<RetainedChunk, ClusterError> {
        let (peers, replicas) = self.shards().replica_addresses(request.shard());
        for replica in replicas {
            let Ok(mut client) = peers.client(&replica) else { continue };
            match timeout(self.config().rpc_timeout, client.retained(request.clone())).await {
                Ok(Ok(chunk)) => return Ok(chunk.into_inner()),
                Ok(Err(error)) => tracing::debug!(%error, %replica, "retained messages cannot be read there"),
                Err(_) => tracing::debug!(%replica, "no answer about retained messages"),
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

/// The [`QueueStamp::nonce`] of a message for these inboxes. Only sinks need one, so other messages do not pay for it.
pub(crate) fn nonce_for<'a>(replica: &RosterReplica, targets: impl IntoIterator<Item = &'a InboxTarget>) -> u64 {
    let is_for_sink = targets.into_iter().any(|target| target.client_id.starts_with(INTERNAL_USERNAME));
    if is_for_sink && replica.roster().has_unique_ids() { rand::random::<u64>() | 1 } else { 0 }
}

/// Milliseconds; `None` never.
fn remaining_lifetime_ms(message: &Message) -> Option<u64> {
    message::expires_in_ms(message, boottime())
}
