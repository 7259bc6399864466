//! Opens, fills and acknowledges the inboxes of persistent sessions.

use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::client_id::ClientId;
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::PacketId;
use rollcall_schema::ids::{Epoch, GroupId, LogIndex};
use rollcall_schema::roster::ClaimGranted;
use rollcall_schema::shard::{
    Acknowledge, CancelMessage, Enqueue, InboxTarget, OpenInbox, ReceiveQos2, ShardTargets, shard_command,
    shard_outcome,
};
use rollcall_state::message::{self, QueueStamp, to_stamped_body};
use rollcall_state::roster::RosterSession;
use rollcall_util::clock::{boottime, wall_ms};
use tokio::time::timeout;

use crate::consensus::error::ClusterError;
use crate::consensus::groups::RaftGroups;
use crate::node::config::ClusterNodeConfig;
use crate::replica::RosterReplica;
use crate::shard::nonce::nonce_for;
use crate::shard::read::InboxLocator;
use crate::shard::{InboxDepth, InboxReader, PublishSource, RetainedReadPoint, ShardResponseFuture, ShardRouter};

/// What a granted claim entitles its connection to open.
#[derive(Debug, Clone, Copy)]
pub struct InboxGrant {
    pub(super) granted: ClaimGranted,
    /// The index of the claim in the roster's log.
    pub(super) roster_index: LogIndex,
}

/// The queues of persistent sessions, in whichever shard they are.
#[derive(Clone)]
pub struct Inboxes {
    pub(crate) config: Arc<ClusterNodeConfig>,
    pub(crate) replica: Arc<RosterReplica>,
    pub(crate) groups: Arc<RaftGroups>,
    pub(crate) shards: Arc<ShardRouter>,
}

impl Inboxes {
    /// Opens a session's inbox for a connection. Only the last one that has opened an inbox may change it, so late commands
    /// of earlier connections do no harm.
    ///
    /// # Errors
    /// [`ClusterError::Superseded`] if a later connection has opened it; another [`ClusterError`] if this node's epoch ends
    /// or the inbox is gone. It waits for as long as the shard is unavailable.
    pub async fn open(&self, client_id: &ClientId, grant: InboxGrant) -> Result<InboxReader, ClusterError> {
        let InboxGrant { granted, roster_index } = grant;
        let incarnation = granted.incarnation();
        let shard = self.replica.shard_of(client_id);
        let is_internal = self.replica.roster().sessions().get(client_id).is_some_and(RosterSession::is_internal);
        let limits = Some(if is_internal { self.config.internal_inbox_limits } else { self.config.inbox_limits });
        let open = OpenInbox {
            client_id: client_id.into(),
            incarnation: incarnation.0,
            epoch: granted.epoch,
            settled_epoch: granted.settled_epoch,
            roster_index: roster_index.0,
            limits,
            keeps_expiry: !is_internal,
        };
        let response = self.shards.submit(shard, shard_command::Kind::Open(open)).await?;
        if !matches!(response.outcome, shard_outcome::Kind::Opened(_)) {
            return Err(ClusterError::Superseded);
        }
        let shard = response.shard;
        let locator = InboxLocator { shard, client_id: client_id.as_str().into(), incarnation, index: response.index };
        if let Some(replica) = self.shards.replica(shard)
            && replica.wait_until_readable(response.index).await
        {
            let reader = InboxReader::local(replica.clone(), locator.clone(), Some(self.shards.clone()));
            if reader.is_some() || !replica.shard().has_split_off(client_id) {
                return reader.ok_or(ClusterError::ShardMoving);
            }
        }
        InboxReader::remote(self.shards.clone(), locator).await.ok_or(ClusterError::ShardMoving)
    }

    /// Returns how much is queued for a session after the position `after`, or `None` unless this node leads its shard.
    pub fn inbox_depth(&self, client_id: &str, after: u64) -> Option<InboxDepth> {
        let shard = self.replica.shard_of(client_id);
        let is_leader = self.groups.get(shard)?.leader_term().is_some();
        self.shards.replica(shard).filter(|_| is_leader)?.inbox_depth(client_id, after)
    }

    /// Returns how many messages a session's inbox holds or has dropped, or 0 if this node has no replica of it.
    pub fn local_undelivered_count(&self, client_id: &str) -> u64 {
        let Some(replica) = self.shards.replica(self.replica.shard_of(client_id)) else { return 0 };
        replica.shard().inbox(client_id).map_or(0, |inbox| inbox.len() as u64 + inbox.dropped_count())
    }

    /// Appends a message to inboxes with one command per shard, and returns a future for each command.
    pub fn enqueue(
        &self,
        message: &Message,
        targets: Vec<ShardTargets>,
        source: PublishSource,
    ) -> Vec<ShardResponseFuture> {
        if targets.is_empty() {
            return Vec::new();
        }
        let body = Self::encode_inbox_body(message, targets.iter().flat_map(|shard| &shard.targets));
        let expires_in_ms = remaining_lifetime_ms(message);
        let is_accepted = source == PublishSource::DelayQueue;
        let enqueue = |ShardTargets { shard, targets }| {
            let enqueue = Enqueue { message: body.clone(), targets, expires_in_ms, is_accepted, ..Enqueue::default() };
            self.shards.publish(GroupId(shard), shard_command::Kind::Enqueue(enqueue), source)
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
        let message = Self::encode_inbox_body(&delivery.message, [&target]);
        let expires_in_ms = remaining_lifetime_ms(&delivery.message);
        let copy_as_of = read_point.map_or(0, |read_point| read_point.index.0);
        let enqueue = Enqueue { message, targets: vec![target], expires_in_ms, copy_as_of, ..Enqueue::default() };
        self.shards.submit(shard, shard_command::Kind::Enqueue(enqueue))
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
        // Without targets, only the packet id is stored. A flood of such messages must not fill the log.
        let body = if targets.is_empty() {
            Bytes::new()
        } else {
            Self::encode_inbox_body(message, targets.iter().flat_map(|shard| &shard.targets))
        };
        let receive_qos2 = ReceiveQos2 {
            client_id: message.publisher.to_string(),
            incarnation: incarnation.0,
            epoch: epoch.0,
            packet_id: packet_id.get().into(),
            message: body,
            expires_in_ms: remaining_lifetime_ms(message),
            targets,
        };
        self.shards.submit(shard, shard_command::Kind::ReceiveQos2(receive_qos2))
    }

    /// Encodes a message for storage in inboxes, stamped with the current time.
    fn encode_inbox_body<'a>(message: &Message, targets: impl IntoIterator<Item = &'a InboxTarget>) -> Bytes {
        let nonce = nonce_for(targets);
        to_stamped_body(message, QueueStamp { queued_at_ms: wall_ms(), nonce, is_placeholder: false })
    }

    /// Cancels a queued message. The result is `false` if it is too late for that.
    ///
    /// The command is submitted by this call, so it precedes the acknowledgements of later messages.
    pub fn cancel(&self, cancel: CancelMessage) -> impl Future<Output = Result<bool, ClusterError>> + use<> {
        let shard = self.replica.shard_of(&cancel.client_id);
        let response =
            timeout(self.config.claim_timeout, self.shards.submit(shard, shard_command::Kind::Cancel(cancel)));
        async move { Ok(response.await.map_err(|_| ClusterError::Timeout)??.count()? > 0) }
    }

    /// Records in a session's inbox how far its client has acknowledged messages and events.
    pub fn acknowledge(&self, shard: GroupId, record: Acknowledge) -> ShardResponseFuture {
        self.shards.submit(shard, shard_command::Kind::Acknowledge(record))
    }

    /// Like [`Self::acknowledge`], but the record may wait up to 200 ms to share a log entry, and has no response.
    pub fn acknowledge_lazily(&self, shard: GroupId, record: Acknowledge) {
        self.shards.submit_lazily(shard, shard_command::Kind::Acknowledge(record));
    }
}

/// Returns the time until the message expires, or `None` if it never does.
pub(super) fn remaining_lifetime_ms(message: &Message) -> Option<u64> {
    message::expires_in_ms(message, boottime())
}
