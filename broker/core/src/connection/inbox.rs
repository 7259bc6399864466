//! A connection's cursor in the inbox of its persistent session, which reads the messages to send.

use std::collections::BTreeSet;
use std::future::pending;
use std::io;

use futures_util::FutureExt as _;
use rollcall_cluster::{InboxMessage, InboxReader, MemoryBudget};
use rollcall_proto::client_id::ClientId;
use rollcall_proto::message::Message;
use rollcall_proto::packet::{PacketId, QoS};
use rollcall_schema::ids::{Epoch, GroupId, LogIndex};
use rollcall_schema::shard::{Acknowledge, CancelMessage, InboxLimits};
use rollcall_state::shard_map::ShardRange;
use rollcall_util::clock::boottime;
use tokio::task::coop::consume_budget;

use super::client::ClientState;
use super::inbox_progress::InboxProgress;
use crate::router::inbox_query::{InboxQuery, InboxQueryReply};

/// The maximum number of messages read in one turn.
const MAX_MESSAGES_PER_TURN: usize = 64;

/// Tracks which inbox messages have been read on this connection.
pub(super) struct InboxCursor {
    reader: InboxReader,
    pub progress: InboxProgress,
    /// Messages that were read but not sent, because their packet ids are in use, the window is full, or they
    /// wait for a commit.
    awaiting_packet_id: Vec<InboxMessage>,
    /// Whether the last read filled its batch, so that more messages may be available.
    has_more: bool,
    /// The positions of cancelled messages, which may have been read ahead.
    withheld: BTreeSet<u64>,
    /// The range and log index at which the last page of retained messages for this inbox was read.
    pub retained_read_point: Option<(ShardRange, LogIndex)>,
}

impl InboxCursor {
    pub(super) fn new(reader: InboxReader, limits: &InboxLimits) -> Self {
        let progress = InboxProgress::new(reader.state().sent_up_to, reader.state().presumed_sent, limits);
        InboxCursor {
            reader,
            progress,
            awaiting_packet_id: Vec::new(),
            has_more: true,
            withheld: BTreeSet::new(),
            retained_read_point: None,
        }
    }

    pub(super) fn shard(&self) -> GroupId {
        self.reader.shard()
    }

    pub(super) fn incarnation(&self) -> Epoch {
        self.reader.incarnation()
    }

    /// Returns whether the inbox may have messages that have not been sent.
    pub(super) fn has_unsent(&self) -> bool {
        self.has_more || !self.awaiting_packet_id.is_empty() || self.reader.has_deferred()
    }

    /// Waits until there may be messages to send.
    pub(super) async fn changed(&self) {
        match self.awaiting_packet_id.first() {
            Some(next) if next.position >= self.progress.first_position_without_id(next.position) => pending().await,
            // The response to the commit wakes the connection.
            Some(next) if self.needs_announcement(next) && self.progress.awaits_commit_of(next.position) => {
                pending().await
            }
            None if !self.has_more => self.reader.changed().await,
            // This yields now and then, so that a fast reader of a backlog cannot starve other tasks.
            Some(_) | None => consume_budget().await,
        }
    }

    /// Returns up to `capacity` messages to send, with their packet ids.
    ///
    /// # Errors
    /// Returns an error if a message cannot be read from disk.
    pub(super) fn next_messages(
        &mut self,
        capacity: usize,
        memory: &MemoryBudget,
    ) -> io::Result<Vec<(PacketId, InboxMessage)>> {
        let mut read = std::mem::take(&mut self.awaiting_packet_id);
        if read.is_empty() {
            read = self.reader.read_for_client(capacity.min(MAX_MESSAGES_PER_TURN), memory)?;
            self.has_more = read.len() == capacity.min(MAX_MESSAGES_PER_TURN);
        }
        if !self.withheld.is_empty()
            && let Some(last) = read.last().map(|last| last.position)
        {
            read.retain(|message| !self.withheld.contains(&message.position));
            self.withheld = self.withheld.split_off(&(last + 1));
        }
        let end = read.first().map_or(0, |next| self.progress.first_position_without_id(next.position));
        let mut count = read.partition_point(|message| message.position < end).min(capacity);
        if let Some(first) = read[..count].iter().position(|message| self.needs_announcement(message)) {
            // One commit announces the later messages too, but not an expired one, which would then count as sent.
            let now = boottime();
            let is_valid = |queued: &&InboxMessage| queued.message.as_ref().is_none_or(|body| !body.is_expired(now));
            let last = read[first..count].iter().take_while(is_valid).last().unwrap_or(&read[first]);
            self.progress.announce(last.position);
            count = first;
        }
        self.awaiting_packet_id = read.split_off(count);
        let send =
            |message: InboxMessage| (self.progress.on_send(message.position, message.message.as_deref()), message);
        Ok(read.into_iter().map(send).collect())
    }

    /// Returns whether the shard must mark a message as sent before it is sent. If this node crashed in between, a QoS 2
    /// message could expire. The client would keep its packet id, and take a later message with that id for a duplicate.
    fn needs_announcement(&self, queued: &InboxMessage) -> bool {
        let will_expire = |message: &Message| message.expires_at.is_some() && !message.is_expired(boottime());
        queued.qos == QoS::ExactlyOnce
            && self.progress.can_expire(queued.position)
            && queued.message.as_deref().is_some_and(will_expire)
    }

    /// Replies to an operator's query, and cancels its message unless that has been sent.
    #[cold]
    pub(super) fn answer(&mut self, query: InboxQuery, client: &ClientState) {
        if query.epoch != client.epoch {
            return;
        }
        let sent_up_to = self.progress.sent_up_to();
        let cancellation = query.position_to_cancel.filter(|position| *position > sent_up_to).map(|position| {
            self.withheld.insert(position);
            let cancel = CancelMessage {
                client_id: client.session.client_id().to_string(),
                incarnation: self.incarnation().0,
                epoch: client.epoch.0,
                position,
                is_withheld: true,
            };
            client.listener.cluster.inboxes().cancel(cancel).boxed()
        });
        // The operator may have given up.
        let _ = query.reply.send(InboxQueryReply { sent_up_to, cancellation });
    }

    /// Adds the inbox and its connection to a command of [`Self::progress`].
    pub(super) fn address(&self, acks: Acknowledge, client_id: &ClientId, epoch: Epoch) -> Acknowledge {
        Acknowledge { client_id: client_id.into(), incarnation: self.incarnation().0, epoch: epoch.0, ..acks }
    }

    /// Returns the command that commits all remaining progress when the connection closes.
    pub(super) fn into_final_acks(mut self, client_id: &ClientId, epoch: Epoch) -> Acknowledge {
        let acks = Acknowledge { closed: true, ..self.progress.take_acks() };
        self.address(acks, client_id, epoch)
    }
}
