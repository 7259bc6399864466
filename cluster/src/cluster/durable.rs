//! What the program asks of the shards: inboxes opened, filled and acknowledged; messages retained and read again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rollcall_proto::ids::{Epoch, GroupId, LogIndex};
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::PacketId;
use rollcall_proto::schema::node::{ReadRetained, RetainedChunk};
use rollcall_proto::schema::shard::{
    Acknowledge, Enqueue, Open, Receive, Retain, ShardTargets, Target, command, outcome,
};
use rollcall_state::message::{self, QueueStamp, from_wire, to_body, to_stamped_body};
use rollcall_state::roster::{CLUSTERS_OWN, Session};
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::consensus::unavailable::Unavailable;
use crate::node::clock::{boottime, wall_ms};
use crate::replica::Replica;
use crate::shard::reader::Address;
use crate::shard::{Answer, InboxDepth, InboxReader, Mark, Most, Retained, RetainedMessages};

/// Before a shard that cannot be read is tried again.
const RETRY: Duration = Duration::from_millis(100);

impl Cluster {
    /// The shard of a client's inbox, or of a topic's retained message.
    pub fn shard_of(&self, key: &str) -> GroupId {
        self.roster().shard_of(key)
    }

    pub fn all_shards(&self) -> Vec<GroupId> {
        (1..=self.roster().shard_count()).map(GroupId).collect()
    }

    /// A connection takes up its session's inbox; [`Unavailable::Superseded`] when a later one has.
    pub(crate) async fn open_inbox(
        &self,
        client_id: &str,
        incarnation: Epoch,
        epoch: Epoch,
        roster_index: LogIndex,
    ) -> Result<InboxReader, Unavailable> {
        let shard = self.shard_of(client_id);
        let is_own = self.roster().session(client_id).is_some_and(Session::is_clusters_own);
        let limits = Some(if is_own { self.config().own_inbox_limits } else { self.config().inbox_limits });
        let open = Open {
            client_id: client_id.into(),
            incarnation: incarnation.0,
            epoch: epoch.0,
            roster_index: roster_index.0,
            limits,
        };
        let answer = self.shards().submit(shard, command::Kind::Open(open)).await?;
        if !matches!(answer.outcome, outcome::Kind::Opened(_)) {
            return Err(Unavailable::Superseded);
        }
        let address = Address { shard, client_id: client_id.into(), incarnation, index: answer.index };
        // A replica that is new here may be behind the leader that answered.
        let reader = match self.shards().replica(shard) {
            Some(replica) if replica.wait_applied(answer.index).await => {
                InboxReader::local(replica, address, Some(self.shards().clone()))
            }
            Some(_) | None => InboxReader::remote(self.shards().clone(), address).await,
        };
        reader.ok_or(Unavailable::ShardMoves)
    }

    /// How much waits for a session after that position. Only the node that leads its shard answers.
    pub fn inbox_depth(&self, client_id: &str, after: u64) -> Option<InboxDepth> {
        let shard = self.shard_of(client_id);
        let leads = self.inner.groups.get(shard)?.leading().is_some();
        self.shards().replica(shard).filter(|_| leads)?.inbox_depth(client_id, after)
    }

    /// One answer per shard.
    pub fn enqueue(&self, message: &Message, targets: Vec<ShardTargets>) -> Vec<Answer> {
        if targets.is_empty() {
            return Vec::new();
        }
        let body = self.inbox_body(message, targets.iter().flat_map(|shard| &shard.targets));
        let expires_in = expires_in(message);
        let enqueue = |ShardTargets { shard, targets }| {
            let enqueue = Enqueue { message: body.clone(), targets, expires_in, origin: None, copy_as_of: 0 };
            self.shards().publish(GroupId(shard), command::Kind::Enqueue(enqueue))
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
        mark: Option<Mark>,
    ) -> Answer {
        let target = Target {
            client_id: client_id.into(),
            incarnation: incarnation.0,
            qos: delivery.qos as u32,
            retain: delivery.retain,
            subscription_ids: delivery.subscription_ids.as_slice().to_vec(),
        };
        let message = self.inbox_body(&delivery.message, [&target]);
        let expires_in = expires_in(&delivery.message);
        let copy_as_of = mark.map_or(0, |mark| mark.index.0);
        let enqueue = Enqueue { message, targets: vec![target], expires_in, origin: None, copy_as_of };
        self.shards().submit(shard, command::Kind::Enqueue(enqueue))
    }

    /// A persistent publisher's QoS 2 message, which its own shard hands on.
    pub fn receive(
        &self,
        shard: GroupId,
        incarnation: Epoch,
        epoch: Epoch,
        packet_id: PacketId,
        message: &Message,
        targets: Vec<ShardTargets>,
    ) -> Answer {
        let receive = Receive {
            client_id: message.publisher.to_string(),
            incarnation: incarnation.0,
            epoch: epoch.0,
            packet_id: packet_id.get().into(),
            message: self.inbox_body(message, targets.iter().flat_map(|shard| &shard.targets)),
            expires_in: expires_in(message),
            targets,
        };
        self.shards().submit(shard, command::Kind::Receive(receive))
    }

    fn inbox_body<'a>(&self, message: &Message, targets: impl IntoIterator<Item = &'a Target>) -> Bytes {
        let nonce = nonce_for(self.replica(), targets);
        to_stamped_body(message, QueueStamp { queued_at: wall_ms(), nonce })
    }

    pub fn acknowledge(&self, shard: GroupId, record: Acknowledge) -> Answer {
        self.shards().submit(shard, command::Kind::Acknowledge(record))
    }

    /// Replaces the retained message of its topic, for one of this node's connections, or 0. It is to be given to subscribers
    /// once that is answered, and the answer's turn to be kept until they have it.
    pub fn retain(&self, message: &Message, connection: u64) -> Retained {
        let retain = Retain {
            message: to_body(message),
            expires_in: expires_in(message),
            origin: None,
            limits: self.config().retained_limits_of(&self.roster()),
        };
        self.shards().retain(self.shard_of(&message.topic), retain, connection)
    }

    /// Whether a message is not to be retained now, as the disk of a node that would keep it is almost full. Removing one always
    /// may be.
    pub fn has_no_room_for(&self, message: &Message) -> bool {
        let space = self.space();
        space.is_short_anywhere()
            && !message.payload.is_empty()
            && self.shards().is_short_of_disk(self.shard_of(&message.topic))
    }

    /// Waits until it may be.
    pub async fn room_for(&self, message: &Message) {
        if self.has_no_room_for(message) {
            self.shards().disk_room(self.shard_of(&message.topic)).await;
        }
    }

    /// The present moment of a shard: all that is committed by now is before it, and nothing that comes later.
    ///
    /// # Errors
    /// [`Unavailable`]
    pub async fn retained_mark(&self, shard: GroupId) -> Result<Mark, Unavailable> {
        let marking = async {
            let index = self.shards().confirm(shard).await?;
            if let Some(replica) = self.shards().replica(shard)
                && replica.wait_applied(index).await
            {
                return Ok(Mark { index, before: replica.shard().retained_mark() });
            }
            // Without a filter there are no messages.
            let asked = ReadRetained { shard: shard.0, index: index.0, ..ReadRetained::default() };
            Ok(Mark { index, before: self.ask_replicas(asked).await?.mark })
        };
        timeout(self.config().rpc_timeout, marking).await.unwrap_or(Err(Unavailable::Timeout))
    }

    /// A page of one shard's retained messages, as they were at the mark: what was retained since is left out.
    ///
    /// # Errors
    /// [`Unavailable`], after a moment, so that who asks again may do so at once.
    pub async fn retained(
        &self,
        shard: GroupId,
        filter: &str,
        after: Option<&str>,
        most: Most,
        mark: Mark,
    ) -> Result<RetainedMessages, Unavailable> {
        let read = timeout(self.config().claim_timeout, self.read_retained(shard, filter, after, most, mark)).await;
        let page = read.unwrap_or(Err(Unavailable::Timeout));
        if page.is_err() {
            sleep(RETRY).await;
        }
        page
    }

    async fn read_retained(
        &self,
        shard: GroupId,
        filter: &str,
        after: Option<&str>,
        most: Most,
        mark: Mark,
    ) -> Result<RetainedMessages, Unavailable> {
        let Mark { index, before } = mark;
        // What an earlier version answers has no mark.
        let before = Some(before).filter(|before| *before != 0);
        if let Some(replica) = self.shards().replica(shard)
            && replica.wait_applied(index).await
        {
            return replica.read_retained(filter, after, most, before).map_err(|error| {
                tracing::error!(%error, shard = shard.0, "retained messages cannot be read");
                Unavailable::Unreadable
            });
        }
        let asked = ReadRetained {
            shard: shard.0,
            filter: filter.into(),
            after: after.unwrap_or_default().into(),
            limit: most.messages as u32,
            index: index.0,
            before: before.unwrap_or_default(),
            bytes: most.bytes as u64,
        };
        self.ask_replicas(asked).await.map(page_of)
    }

    async fn ask_replicas(&self, asked: ReadRetained) -> Result<RetainedChunk, Unavailable> {
        let (peers, replicas) = self.shards().ways_to(asked.shard());
        for replica in replicas {
            let Ok(mut client) = peers.client(&replica) else { continue };
            match timeout(self.config().rpc_timeout, client.retained(asked.clone())).await {
                Ok(Ok(chunk)) => return Ok(chunk.into_inner()),
                Ok(Err(error)) => tracing::debug!(%error, %replica, "retained messages cannot be read there"),
                Err(_) => tracing::debug!(%replica, "no answer about retained messages"),
            }
        }
        Err(Unavailable::Timeout)
    }
}

fn page_of(chunk: RetainedChunk) -> RetainedMessages {
    let now = boottime();
    let messages = chunk.messages.into_iter().filter_map(|retained| {
        from_wire(retained.message?, message::expires_at(retained.expires_in, now)).map(Arc::new)
    });
    RetainedMessages { messages: messages.collect(), next: chunk.next }
}

/// The [`QueueStamp::nonce`] of a message for these inboxes. Only sinks need one, so other messages do not pay for it.
pub(crate) fn nonce_for<'a>(replica: &Replica, targets: impl IntoIterator<Item = &'a Target>) -> u64 {
    let is_for_sink = targets.into_iter().any(|target| target.client_id.starts_with(CLUSTERS_OWN));
    if is_for_sink && replica.roster().has_unique_ids() { rand::random::<u64>() | 1 } else { 0 }
}

/// Milliseconds; `None` never.
fn expires_in(message: &Message) -> Option<u64> {
    message::expires_in(message, boottime())
}
