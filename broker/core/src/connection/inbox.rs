//! Reads a persistent session's inbox for its client, and gathers what the client has acknowledged.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;

use rollcall_cluster::{InboxMessage, InboxReader};
use rollcall_proto::ids::{Epoch, GroupId, LogIndex};
use rollcall_proto::packet::PacketId;
use rollcall_proto::schema::shard::Acknowledge;
use rollcall_state::inbox::{MAX_INBOX_PACKET_ID, packet_id};

/// Messages that are read in one turn.
const MAX_MESSAGES_PER_TURN: usize = 64;

pub(super) struct InboxCursor {
    reader: InboxReader,
    /// Messages up to this position may have been sent on an earlier connection.
    previously_sent: u64,
    /// Positions of messages that the client has not acknowledged, by packet id.
    in_flight: BTreeMap<PacketId, u64>,
    /// Read, but not sent yet, as no packet id was free.
    awaiting_packet_id: Vec<InboxMessage>,
    /// There may be more messages than the last turn has read.
    has_more: bool,
    /// The next record, as in [`Acknowledge`].
    done: Vec<u64>,
    received: Vec<u64>,
    sent: u64,
    events: Option<u64>,
    events_sent: u64,
    /// Whether there is anything to record.
    has_uncommitted: bool,
    /// A record is being committed; meanwhile the next one gathers.
    is_committing: bool,
    /// The shard and the index at which the last page of retained messages for this inbox was read.
    pub retained_page: Option<(GroupId, LogIndex)>,
}

impl InboxCursor {
    pub(super) fn new(reader: InboxReader) -> Self {
        let previously_sent = reader.state().sent_up_to;
        InboxCursor {
            reader,
            previously_sent,
            in_flight: BTreeMap::new(),
            awaiting_packet_id: Vec::new(),
            has_more: true,
            done: Vec::new(),
            received: Vec::new(),
            sent: previously_sent,
            events: None,
            events_sent: 0,
            has_uncommitted: false,
            is_committing: false,
            retained_page: None,
        }
    }

    pub(super) fn shard(&self) -> GroupId {
        self.reader.shard()
    }

    pub(super) fn incarnation(&self) -> Epoch {
        self.reader.incarnation()
    }

    /// Whether there may be messages that were not sent yet.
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

    /// The first position that has no packet id, because the oldest unacknowledged message still has it.
    fn first_position_without_id(&self, next: &InboxMessage) -> u64 {
        let mut positions = self.in_flight.values();
        // Positions rise with their packet ids, except where these have wrapped around.
        let oldest = match (positions.next(), positions.next_back()) {
            (Some(first), Some(last)) if first > last => self.in_flight.values().min(),
            (first, _) => first,
        };
        oldest.unwrap_or(&next.position) + MAX_INBOX_PACKET_ID
    }

    /// The next messages, at most `room`, with their packet ids.
    ///
    /// # Errors
    /// A message cannot be read from the disk.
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
            // Recorded at once, not with the next acknowledgement: a message that was sent does not expire
            // [MQTT-4.3.3-7].
            self.has_uncommitted |= message.message.as_ref().is_some_and(|message| message.expires_at.is_some());
            self.sent = self.sent.max(message.position);
            messages.push((id, message));
        }
        Ok(messages)
    }

    /// Whether the client may have been sent this message before.
    pub(super) fn is_redelivery(&self, position: u64) -> bool {
        position <= self.previously_sent
    }

    /// The client has sent a PUBREC.
    pub(super) fn on_received(&mut self, id: PacketId) {
        if let Some(position) = self.in_flight.get(&id) {
            self.received.push(*position);
            self.has_uncommitted = true;
        }
    }

    /// The client has acknowledged the message, or will never get it. Returns whether it was one from this inbox.
    pub(super) fn on_settled(&mut self, id: PacketId) -> bool {
        let Some(position) = self.in_flight.remove(&id) else { return false };
        self.done.push(position);
        self.has_uncommitted = true;
        true
    }

    /// The client has acknowledged all events up to `seq`, and may have been sent those up to `sent`.
    pub(super) fn set_event_progress(&mut self, seq: u64, sent: u64) {
        self.events = Some(seq);
        self.events_sent = sent;
        self.has_uncommitted = true;
    }

    /// What there is to record, unless an earlier record is still being committed; and the packet ids whose PUBREL can
    /// be sent after that.
    pub(super) fn begin_commit(&mut self, client_id: &str, epoch: Epoch) -> Option<(Vec<PacketId>, Acknowledge)> {
        if self.is_committing || !self.has_uncommitted {
            return None;
        }
        self.is_committing = true;
        let acks = self.take_acks(client_id, epoch);
        let received = acks.pubrec_received.iter().filter_map(|position| PacketId::new(packet_id(*position))).collect();
        Some((received, acks))
    }

    pub(super) fn finish_commit(&mut self) {
        self.is_committing = false;
    }

    /// Everything that was not recorded yet, when the connection ends.
    pub(super) fn into_final_acks(mut self, client_id: &str, epoch: Epoch) -> Acknowledge {
        Acknowledge { closed: true, ..self.take_acks(client_id, epoch) }
    }

    fn take_acks(&mut self, client_id: &str, epoch: Epoch) -> Acknowledge {
        self.has_uncommitted = false;
        Acknowledge {
            client_id: client_id.into(),
            incarnation: self.incarnation().0,
            epoch: epoch.0,
            completed: std::mem::take(&mut self.done),
            pubrec_received: std::mem::take(&mut self.received),
            sent_up_to: self.sent,
            events_acked_up_to: self.events,
            events_sent_up_to: self.events_sent,
            closed: false,
        }
    }
}
