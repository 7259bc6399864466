//! What a client has been sent from its inbox and has acknowledged, and when that is committed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rollcall_proto::message::Message;
use rollcall_proto::packet::PacketId;
use rollcall_schema::shard::{Acknowledge, DeliveryEnd, DeliveryEndKind, FailedDelivery, InboxLimits};
use rollcall_state::inbox::{MAX_INBOX_PACKET_ID, packet_id};

/// The maximum number of messages that are committed lazily in a row, together with those in flight.
const MAX_LAZY_MESSAGES: u64 = 32;
/// Those messages still count against the inbox's limits, and may take at most this fraction (1/n) of them.
const LAZY_SHARE_OF_INBOX: u64 = 16;
/// Unacknowledged retained messages take at most this fraction (1/n) of the inbox, which leaves the rest to live ones.
const RETAINED_SHARE_OF_INBOX: u64 = 4;
/// About what the stored form of a message adds to its content and its publisher's names.
const STORED_OVERHEAD_BYTES: usize = 32;

/// How many urgent commits of one connection may be in flight. Further PUBRECs then share the next one.
const MAX_COMMITS_IN_FLIGHT: usize = 16;

/// A command that records the client's progress.
#[derive(Debug, PartialEq)]
pub(super) enum InboxCommit {
    /// Nothing depends on it, so it may wait for other commands, and its response is not needed.
    Lazy(Acknowledge),
    /// Its response must be passed to [`InboxProgress::finish_commit`].
    Urgent(Acknowledge),
}

/// What waits for an urgent commit.
#[derive(Default)]
struct PendingCommit {
    /// The packet ids whose PUBRELs can be sent afterwards.
    pubrec_ids: Vec<PacketId>,
    sent_up_to: u64,
}

#[derive(Clone, Copy)]
struct SentMessage {
    position: u64,
    size_bytes: u64,
    is_retained: bool,
}

#[derive(Clone, Copy, Default)]
struct SentTotals {
    bytes: u64,
    retained_messages: u64,
    retained_bytes: u64,
}

impl SentTotals {
    fn add(&mut self, message: SentMessage) {
        self.bytes += message.size_bytes;
        if message.is_retained {
            self.retained_messages += 1;
            self.retained_bytes += message.size_bytes;
        }
    }

    fn subtract(&mut self, part: SentTotals) {
        self.bytes -= part.bytes;
        self.retained_messages -= part.retained_messages;
        self.retained_bytes -= part.retained_bytes;
    }
}

/// Tracks which inbox messages have been sent and acknowledged on this connection. Its commands do not name the inbox.
#[derive(Default)]
pub(super) struct InboxProgress {
    /// Messages up to this position may have been sent on an earlier connection.
    previously_sent: u64,
    /// The shard is known to let no message up to this position expire.
    committed_sent: u64,
    /// The unacknowledged messages, by packet id.
    in_flight: BTreeMap<PacketId, SentMessage>,
    /// What the messages in `in_flight` and `completed` take, and the latter alone.
    sent: SentTotals,
    completed_totals: SentTotals,
    /// The size of the retained message that did not fit last.
    awaited_bytes: u64,
    /// The positions of the messages that were acknowledged or dropped since the last commit.
    completed: Vec<u64>,
    /// Those of them that the client has not accepted.
    failed: Vec<FailedDelivery>,
    /// The positions of the QoS 2 messages whose PUBREC has arrived since the last commit.
    pubrec_received: Vec<u64>,
    /// The highest position that has been sent to the client, or is about to be.
    sent_up_to: u64,
    /// The sequence number up to which the client has acknowledged all events, once that is known.
    events_acked_up_to: Option<u64>,
    /// The sequence number up to which events may have been sent to the client.
    events_sent_up_to: u64,
    /// Whether there is progress to commit.
    has_uncommitted: bool,
    /// Whether more than small, completed messages depend on the next commit, so that it must not be lazy.
    is_commit_urgent: bool,
    /// The urgent commits in flight, oldest first.
    commits: VecDeque<PendingCommit>,
    /// Whether a message was sent or a commit was lazy since the last urgent commit began, or one has failed.
    has_unconfirmed: bool,
    /// The number of messages that were committed lazily since the last urgent commit.
    lazy_messages: u64,
    /// The maximum number and size of messages for which a commit may be lazy.
    max_lazy_messages: u64,
    max_lazy_message_bytes: u64,
}

impl InboxProgress {
    /// The last `presumed_sent` positions up to `previously_sent` count as sent only because a connection has crashed.
    pub(super) fn new(previously_sent: u64, presumed_sent: u32, limits: &InboxLimits) -> Self {
        let committed_sent = previously_sent.saturating_sub(presumed_sent.into());
        InboxProgress {
            previously_sent,
            committed_sent,
            sent_up_to: committed_sent,
            max_lazy_messages: MAX_LAZY_MESSAGES.min(limits.max_messages / LAZY_SHARE_OF_INBOX),
            max_lazy_message_bytes: limits.max_bytes / LAZY_SHARE_OF_INBOX / MAX_LAZY_MESSAGES,
            ..InboxProgress::default()
        }
    }

    /// Returns the first position whose packet id is still used by the oldest unacknowledged message.
    pub(super) fn first_position_without_id(&self, next_position: u64) -> u64 {
        let mut positions = self.in_flight.values().map(|sent| sent.position);
        // The map is ordered by packet id, which is also position order unless the ids have wrapped around.
        let oldest = match (positions.next(), positions.next_back()) {
            (Some(first), Some(last)) if first > last => self.in_flight.values().map(|sent| sent.position).min(),
            (first, _) => first,
        };
        oldest.unwrap_or(next_position) + MAX_INBOX_PACKET_ID
    }

    /// Notes that the message at `position` is sent, and returns its packet id. A PUBREL has no `message`.
    pub(super) fn on_send(&mut self, position: u64, message: Option<&Message>) -> PacketId {
        let id = PacketId::new(packet_id(position)).unwrap_or(PacketId::MIN);
        let size_bytes = message.map_or(0, stored_bytes);
        // A live message has the index at which it was retained, and a copy for a new subscription has none.
        let is_retained = message.is_some_and(|message| message.retain && message.retained_index == 0);
        let sent = SentMessage { position, size_bytes, is_retained };
        self.in_flight.insert(id, sent);
        self.sent.add(sent);
        self.has_unconfirmed = true;
        if let Some(message) = message {
            // Commit now instead of with the next acknowledgement, because a message must not expire once it was sent
            // [MQTT-4.3.3-7].
            let can_expire = message.expires_at.is_some() && self.can_expire(position);
            self.has_uncommitted |= can_expire;
            self.is_commit_urgent |= can_expire || message.memory_bytes() as u64 > self.max_lazy_message_bytes;
        }
        self.sent_up_to = self.sent_up_to.max(position);
        id
    }

    /// Returns whether the shard would remove the message at `position` when its expiry interval has passed.
    pub(super) fn can_expire(&self, position: u64) -> bool {
        position > self.committed_sent
    }

    /// Has the next commit mark the messages up to `position` as sent, before they are.
    pub(super) fn announce(&mut self, position: u64) {
        if position > self.sent_up_to || self.commits.is_empty() {
            self.sent_up_to = self.sent_up_to.max(position);
            self.has_uncommitted = true;
            self.is_commit_urgent = true;
        }
    }

    /// Returns whether the message at `position` is announced, and waits for that commit.
    pub(super) fn awaits_commit_of(&self, position: u64) -> bool {
        self.can_expire(position) && position <= self.sent_up_to && !self.commits.is_empty()
    }

    /// Returns whether `count` more retained messages of `bytes` fit beside the sent ones. Those whose commit has begun do not
    /// count, because the shard applies that commit first. A single message is within any limit.
    fn has_room_for(&self, count: usize, bytes: u64, limits: &InboxLimits) -> bool {
        let is_within = |count: u64, bytes: u64, divisor: u64| {
            count == 1 || (count <= limits.max_messages / divisor && bytes <= limits.max_bytes / divisor)
        };
        let SentTotals { retained_messages, retained_bytes, .. } = self.sent;
        is_within((self.in_flight.len() + self.completed.len() + count) as u64, self.sent.bytes + bytes, 1)
            && is_within(retained_messages + count as u64, retained_bytes + bytes, RETAINED_SHARE_OF_INBOX)
    }

    /// Call this when a scan is cancelled, because its next message may be the one that did not fit.
    pub(super) fn forget_awaited_message(&mut self) {
        self.awaited_bytes = 0;
    }

    /// Returns how many of the first retained messages of a page fit. The shard would drop the others.
    pub(super) fn count_fitting(&mut self, messages: &[Arc<Message>], limits: &InboxLimits) -> usize {
        let mut bytes = 0;
        let is_too_much = |(index, message): (usize, &Arc<Message>)| {
            bytes += stored_bytes(message);
            !self.has_room_for(index + 1, bytes, limits)
        };
        let count = messages.iter().enumerate().position(is_too_much).unwrap_or(messages.len());
        self.awaited_bytes = messages.get(count).map_or(0, |next| stored_bytes(next));
        count
    }

    /// Returns whether the next retained message fits, as far as its size is known.
    pub(super) fn leaves_room_for_page(&self, limits: &InboxLimits) -> bool {
        self.has_room_for(1, self.awaited_bytes, limits)
    }

    /// Returns whether the client must acknowledge messages before there can be room for such a page.
    pub(super) fn awaits_acks_for_page(&self, limits: &InboxLimits) -> bool {
        self.completed.is_empty() && !self.leaves_room_for_page(limits)
    }

    /// Returns whether the message at `position` may have been sent on an earlier connection.
    pub(super) fn is_redelivery(&self, position: u64) -> bool {
        position <= self.previously_sent
    }

    /// Notes the client's PUBREC for the next commit.
    pub(super) fn on_pubrec(&mut self, id: PacketId) {
        if let Some(sent) = self.in_flight.get(&id) {
            self.pubrec_received.push(sent.position);
            self.has_uncommitted = true;
        }
    }

    pub(super) fn sent_up_to(&self) -> u64 {
        self.sent_up_to.max(self.previously_sent)
    }

    /// Notes why the client has not accepted a message. [`Self::on_settled`] must follow.
    pub(super) fn on_failed(&mut self, id: PacketId, kind: DeliveryEndKind, reason_code: u8) {
        if let Some(&SentMessage { position, .. }) = self.in_flight.get(&id) {
            let may_have_been_sent = kind == DeliveryEndKind::Refused || self.is_redelivery(position);
            let end = DeliveryEnd { reason_code: reason_code.into(), ..DeliveryEnd::new(kind, may_have_been_sent) };
            self.failed.push(FailedDelivery { position, end: Some(end) });
        }
    }

    /// Notes that a message was acknowledged or dropped. Returns `false` if the packet id is not from this inbox.
    pub(super) fn on_settled(&mut self, id: PacketId) -> bool {
        let Some(sent) = self.in_flight.remove(&id) else { return false };
        self.completed.push(sent.position);
        self.completed_totals.add(sent);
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

    /// Starts a commit. Returns `None` if there is no progress, or it can wait for the urgent commits in flight. While the
    /// inbox `has_unsent` messages, it may need the space soon.
    pub(super) fn begin_commit(&mut self, has_unsent: bool) -> Option<InboxCommit> {
        // The client waits for each PUBREL, which should not take two commits.
        let max_commits = if self.pubrec_received.is_empty() { 1 } else { MAX_COMMITS_IN_FLIGHT };
        if !self.has_uncommitted || self.commits.len() >= max_commits {
            return None;
        }
        self.lazy_messages += self.completed.len() as u64;
        if !has_unsent && self.may_commit_lazily() {
            self.has_unconfirmed = true;
            return Some(InboxCommit::Lazy(self.take_acks()));
        }
        // The shard applies this after all lazy commits so far.
        self.has_unconfirmed = false;
        self.lazy_messages = 0;
        let acks = self.take_acks();
        let pubrec_ids =
            acks.pubrec_received.iter().filter_map(|position| PacketId::new(packet_id(*position))).collect();
        self.commits.push_back(PendingCommit { pubrec_ids, sent_up_to: acks.sent_up_to });
        Some(InboxCommit::Urgent(acks))
    }

    /// Returns whether nothing waits for the commit, and the inbox does not need the space that it frees.
    fn may_commit_lazily(&self) -> bool {
        !self.is_commit_urgent
            && self.pubrec_received.is_empty()
            && self.lazy_messages + self.in_flight.len() as u64 <= self.max_lazy_messages
    }

    /// Ends the oldest urgent commit, and returns the packet ids whose PUBRELs can be sent. The shard applies commits in
    /// order, so it does not matter whose response has arrived.
    pub(super) fn finish_commit(&mut self, has_succeeded: bool) -> Vec<PacketId> {
        if !has_succeeded {
            self.has_unconfirmed = true;
            self.commits.iter_mut().for_each(|commit| *commit = PendingCommit::default());
        }
        let PendingCommit { pubrec_ids, sent_up_to } = self.commits.pop_front().unwrap_or_default();
        self.committed_sent = self.committed_sent.max(sent_up_to);
        if self.commits.is_empty() {
            // An idle connection keeps no buffer.
            self.commits = VecDeque::new();
        }
        pubrec_ids
    }

    /// Returns whether the inbox is known to have committed all progress.
    pub(super) fn is_settled(&self) -> bool {
        !self.has_uncommitted && !self.has_unconfirmed && self.commits.is_empty()
    }

    /// Builds the command that commits the accumulated progress, and resets that.
    pub(super) fn take_acks(&mut self) -> Acknowledge {
        self.has_uncommitted = false;
        self.sent.subtract(std::mem::take(&mut self.completed_totals));
        self.is_commit_urgent &= !self.in_flight.is_empty();
        Acknowledge {
            completed: std::mem::take(&mut self.completed),
            failed: std::mem::take(&mut self.failed),
            pubrec_received: std::mem::take(&mut self.pubrec_received),
            sent_up_to: self.sent_up_to,
            events_acked_up_to: self.events_acked_up_to,
            events_sent_up_to: self.events_sent_up_to,
            ..Acknowledge::default()
        }
    }
}

fn stored_bytes(message: &Message) -> u64 {
    let names_len = message.publisher.len() + message.username.len();
    (message.content_len() + names_len + STORED_OVERHEAD_BYTES) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress_after(previously_sent: u64) -> InboxProgress {
        let limits = InboxLimits { max_messages: 64, max_bytes: 1 << 20, ..InboxLimits::default() };
        InboxProgress::new(previously_sent, 0, &limits)
    }

    fn send_and_settle(progress: &mut InboxProgress, position: u64) {
        let id = progress.on_send(position, None);
        assert!(progress.on_settled(id));
    }

    #[test]
    fn announced_message_can_expire_until_its_commit_has_succeeded() {
        let mut progress = progress_after(0);
        for has_succeeded in [false, true] {
            progress.announce(2);
            let acks = Acknowledge { sent_up_to: 2, ..Acknowledge::default() };
            assert_eq!(progress.begin_commit(true), Some(InboxCommit::Urgent(acks)));
            assert!(progress.awaits_commit_of(1));
            progress.finish_commit(has_succeeded);
            assert_eq!([progress.can_expire(2), progress.can_expire(3)], [!has_succeeded, true]);
        }
    }

    #[test]
    fn commits_are_lazy_until_they_hold_a_sixteenth_of_the_inbox() {
        let mut progress = progress_after(0);
        let is_lazy = [1, 2, 3, 4, 5].map(|position| {
            send_and_settle(&mut progress, position);
            matches!(progress.begin_commit(false), Some(InboxCommit::Lazy(_)))
        });
        assert_eq!(is_lazy, [true, true, true, true, false]);
    }

    #[test]
    fn pubrel_waits_for_an_urgent_commit_and_later_progress_for_its_end() {
        let mut progress = progress_after(0);
        let id = progress.on_send(1, None);
        progress.on_pubrec(id);
        let acks = Acknowledge { pubrec_received: vec![1], sent_up_to: 1, ..Acknowledge::default() };
        assert_eq!(progress.begin_commit(false), Some(InboxCommit::Urgent(acks)));
        send_and_settle(&mut progress, 2);
        assert_eq!(progress.begin_commit(false), None);
        assert_eq!(progress.finish_commit(true), [id]);
        let acks = Acknowledge { completed: vec![2], sent_up_to: 2, ..Acknowledge::default() };
        assert_eq!(progress.begin_commit(true), Some(InboxCommit::Urgent(acks)));
    }

    #[test]
    fn pubrec_does_not_wait_for_the_commit_in_flight() {
        let mut progress = progress_after(0);
        let ids = [1, 2, 3].map(|position| {
            let id = progress.on_send(position, None);
            progress.on_pubrec(id);
            assert!(matches!(progress.begin_commit(false), Some(InboxCommit::Urgent(_))));
            id
        });
        assert_eq!(progress.finish_commit(true), [ids[0]]);
        assert_eq!(
            [progress.finish_commit(false), progress.finish_commit(true)],
            [[], []],
            "no PUBREL after a failure"
        );
    }

    #[test]
    fn progress_is_settled_only_when_its_commit_is_confirmed() {
        let mut progress = progress_after(7);
        assert!(progress.is_settled());
        let id = progress.on_send(8, None);
        assert!(!progress.is_settled(), "the inbox does not know that the message was sent");
        progress.on_settled(id);
        assert!(matches!(progress.begin_commit(false), Some(InboxCommit::Lazy(_))) && !progress.is_settled());
        send_and_settle(&mut progress, 9);
        assert!(matches!(progress.begin_commit(true), Some(InboxCommit::Urgent(_))) && !progress.is_settled());
        progress.finish_commit(true);
        assert!(progress.is_settled());
    }

    #[test]
    fn packet_id_is_not_reused_while_its_message_is_in_flight() {
        let mut progress = progress_after(0);
        let oldest = MAX_INBOX_PACKET_ID - 1;
        let ids = [oldest, oldest + 1, oldest + 2].map(|position| progress.on_send(position, None));
        assert!(ids[2] < ids[0], "the ids have wrapped around");
        assert_eq!(progress.first_position_without_id(oldest + 3), oldest + MAX_INBOX_PACKET_ID);
        assert!(progress.on_settled(ids[0]) && !progress.on_settled(ids[0]));
        assert_eq!(progress.first_position_without_id(oldest + 3), oldest + 1 + MAX_INBOX_PACKET_ID);
    }

    #[test]
    fn only_messages_of_earlier_connections_are_redeliveries() {
        let mut progress = progress_after(7);
        progress.on_send(8, None);
        assert!(progress.is_redelivery(7) && !progress.is_redelivery(8));
    }
}
