//! A connection's cursor in the inbox of its persistent session: reads messages to send, and batches their
//! acknowledgements.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;

use rollcall_cluster::{InboxMessage, InboxReader};
use rollcall_proto::ids::{Epoch, GroupId, LogIndex};
use rollcall_proto::packet::PacketId;
use rollcall_proto::schema::shard::{Acknowledge, InboxLimits};
use rollcall_state::inbox::{MAX_INBOX_PACKET_ID, packet_id};

/// The maximum number of messages read in one turn.
const MAX_MESSAGES_PER_TURN: usize = 64;
/// The maximum number of messages that are committed lazily in a row, together with those in flight.
const MAX_LAZY_MESSAGES: u64 = 32;
/// Those messages still count against the inbox's limits, and may take at most this fraction (1/n) of them.
const LAZY_SHARE_OF_INBOX: u64 = 16;

/// A command that records the client's progress.
pub(super) enum InboxCommit {
    /// Nothing depends on it, so it may wait for other commands, and its response is not needed.
    Lazy(Acknowledge),
    /// Its response must be passed to [`InboxCursor::finish_commit`]. The PUBRELs for these packet ids wait for it.
    Urgent(Acknowledge, Vec<PacketId>),
}

/// Tracks which inbox messages have been read, sent and acknowledged on this connection.
pub(super) struct InboxCursor {
    reader: InboxReader,
    /// Messages up to this position may have been sent on an earlier connection.
    previously_sent: u64,
    /// The inbox positions of unacknowledged messages, by packet id.
    in_flight: BTreeMap<PacketId, u64>,
    /// Messages that were read but not sent, because their packet ids are in use or the window is full.
    awaiting_packet_id: Vec<InboxMessage>,
    /// Whether the last read filled its batch, so that more messages may be available.
    has_more: bool,
    /// The positions of the messages that were acknowledged or dropped since the last commit.
    completed: Vec<u64>,
    /// The positions of the QoS 2 messages whose PUBREC has arrived since the last commit.
    pubrec_received: Vec<u64>,
    /// The highest position that has been sent to the client.
    sent_up_to: u64,
    /// The sequence number up to which the client has acknowledged all events, once that is known.
    events_acked_up_to: Option<u64>,
    /// The sequence number up to which events may have been sent to the client.
    events_sent_up_to: u64,
    /// Whether there is progress to commit.
    has_uncommitted: bool,
    /// Whether more than small, completed messages depend on the next commit, so that it must not be lazy.
    is_commit_urgent: bool,
    /// Whether an urgent commit is in flight. Progress accumulates until it completes.
    is_committing: bool,
    /// The number of messages that were committed lazily since the last urgent commit.
    lazy_messages: u64,
    /// The maximum number and size of messages for which a commit may be lazy.
    max_lazy_messages: u64,
    max_lazy_message_bytes: u64,
    /// The shard and log index at which the last page of retained messages for this inbox was read.
    pub retained_read_point: Option<(GroupId, LogIndex)>,
}

impl InboxCursor {
    pub(super) fn new(reader: InboxReader, limits: &InboxLimits) -> Self {
        let previously_sent = reader.state().sent_up_to;
        InboxCursor {
            reader,
            previously_sent,
            in_flight: BTreeMap::new(),
            awaiting_packet_id: Vec::new(),
            has_more: true,
            completed: Vec::new(),
            pubrec_received: Vec::new(),
            sent_up_to: previously_sent,
            events_acked_up_to: None,
            events_sent_up_to: 0,
            has_uncommitted: false,
            is_commit_urgent: false,
            is_committing: false,
            lazy_messages: 0,
            max_lazy_messages: MAX_LAZY_MESSAGES.min(limits.max_messages / LAZY_SHARE_OF_INBOX),
            max_lazy_message_bytes: limits.max_bytes / LAZY_SHARE_OF_INBOX / MAX_LAZY_MESSAGES,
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
        self.has_more || !self.awaiting_packet_id.is_empty()
    }

    /// Waits until there may be messages to send.
    pub(super) async fn changed(&self) {
        match self.awaiting_packet_id.first() {
            Some(next) if next.position >= self.first_position_without_id(next) => pending().await,
            None if !self.has_more => self.reader.changed().await,
            Some(_) | None => {}
        }
    }

    /// Returns the first position whose packet id is still used by the oldest unacknowledged message.
    fn first_position_without_id(&self, next: &InboxMessage) -> u64 {
        let mut positions = self.in_flight.values();
        // The map is ordered by packet id, which is also position order unless the ids have wrapped around.
        let oldest = match (positions.next(), positions.next_back()) {
            (Some(first), Some(last)) if first > last => self.in_flight.values().min(),
            (first, _) => first,
        };
        oldest.unwrap_or(&next.position) + MAX_INBOX_PACKET_ID
    }

    /// Returns up to `capacity` messages to send, with their packet ids.
    ///
    /// # Errors
    /// Returns an error if a message cannot be read from disk.
    pub(super) fn next_messages(&mut self, capacity: usize) -> io::Result<Vec<(PacketId, InboxMessage)>> {
        let mut read = std::mem::take(&mut self.awaiting_packet_id);
        if read.is_empty() {
            read = self.reader.read(capacity.min(MAX_MESSAGES_PER_TURN))?;
            self.has_more = read.len() == capacity.min(MAX_MESSAGES_PER_TURN);
        }
        let end = read.first().map_or(0, |next| self.first_position_without_id(next));
        self.awaiting_packet_id = read.split_off(read.partition_point(|message| message.position < end).min(capacity));
        let mut messages = Vec::with_capacity(read.len());
        for message in read {
            let id = PacketId::new(packet_id(message.position)).unwrap_or(PacketId::MIN);
            self.in_flight.insert(id, message.position);
            if let Some(body) = &message.message {
                // Commit now instead of with the next acknowledgement, because a message must not expire once it was
                // sent [MQTT-4.3.3-7].
                self.has_uncommitted |= body.expires_at.is_some();
                self.is_commit_urgent |=
                    body.expires_at.is_some() || body.memory_bytes() as u64 > self.max_lazy_message_bytes;
            }
            self.sent_up_to = self.sent_up_to.max(message.position);
            messages.push((id, message));
        }
        Ok(messages)
    }

    /// Returns whether the message at `position` may have been sent on an earlier connection.
    pub(super) fn is_redelivery(&self, position: u64) -> bool {
        position <= self.previously_sent
    }

    /// Notes the client's PUBREC for the next commit.
    pub(super) fn on_pubrec(&mut self, id: PacketId) {
        if let Some(position) = self.in_flight.get(&id) {
            self.pubrec_received.push(*position);
            self.has_uncommitted = true;
        }
    }

    /// Notes that a message was acknowledged or dropped. Returns `false` if the packet id is not from this inbox.
    pub(super) fn on_settled(&mut self, id: PacketId) -> bool {
        let Some(position) = self.in_flight.remove(&id) else { return false };
        self.completed.push(position);
        self.has_uncommitted = true;
        true
    }

    /// Notes for the next commit that all events up to `seq` are acknowledged, and those up to `sent` may have been
    /// sent.
    pub(super) fn set_event_progress(&mut self, seq: u64, sent: u64) {
        self.events_acked_up_to = Some(seq);
        self.events_sent_up_to = sent;
        self.is_commit_urgent = true;
        self.has_uncommitted = true;
    }

    /// Starts a commit. Returns `None` if there is no progress or an urgent commit is in flight.
    pub(super) fn begin_commit(&mut self, client_id: &str, epoch: Epoch) -> Option<InboxCommit> {
        if self.is_committing || !self.has_uncommitted {
            return None;
        }
        self.lazy_messages += self.completed.len() as u64;
        if self.may_commit_lazily() {
            return Some(InboxCommit::Lazy(self.take_acks(client_id, epoch)));
        }
        self.is_committing = true;
        self.lazy_messages = 0;
        let acks = self.take_acks(client_id, epoch);
        let pubrec_ids =
            acks.pubrec_received.iter().filter_map(|position| PacketId::new(packet_id(*position))).collect();
        Some(InboxCommit::Urgent(acks, pubrec_ids))
    }

    /// Returns whether nothing waits for the commit, and the inbox does not need the space that it frees.
    fn may_commit_lazily(&self) -> bool {
        !self.is_commit_urgent
            && self.pubrec_received.is_empty()
            && !self.has_unsent()
            && self.lazy_messages + self.in_flight.len() as u64 <= self.max_lazy_messages
    }

    pub(super) fn finish_commit(&mut self) {
        self.is_committing = false;
    }

    /// Returns the command that commits all remaining progress when the connection closes.
    pub(super) fn into_final_acks(mut self, client_id: &str, epoch: Epoch) -> Acknowledge {
        Acknowledge { closed: true, ..self.take_acks(client_id, epoch) }
    }

    /// Builds the command that commits the accumulated progress, and resets that.
    fn take_acks(&mut self, client_id: &str, epoch: Epoch) -> Acknowledge {
        self.has_uncommitted = false;
        self.is_commit_urgent &= !self.in_flight.is_empty();
        Acknowledge {
            client_id: client_id.into(),
            incarnation: self.incarnation().0,
            epoch: epoch.0,
            completed: std::mem::take(&mut self.completed),
            pubrec_received: std::mem::take(&mut self.pubrec_received),
            sent_up_to: self.sent_up_to,
            events_acked_up_to: self.events_acked_up_to,
            events_sent_up_to: self.events_sent_up_to,
            closed: false,
        }
    }
}
