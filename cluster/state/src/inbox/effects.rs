//! The outcomes and side effects of applying a batch to a shard.

use std::sync::Arc;

use rollcall_schema::ids::Epoch;
use rollcall_schema::shard::{Done, PendingReceipt, ShardOutcome, Stale, shard_outcome};

/// The outcomes and side effects of applying one batch to a shard. The state machine does no I/O, so the caller acts on
/// them.
#[derive(Debug, Default, PartialEq)]
pub struct ShardEffects {
    /// One outcome per command, in order.
    pub outcomes: Vec<ShardOutcome>,
    /// Whether the batch has overtaken its predecessor, and so has no outcomes yet.
    pub is_early: bool,
    /// The client ids of inboxes that have new messages. May contain duplicates.
    pub woken_inboxes: Vec<Arc<str>>,
    /// Whether handoffs to other shards were queued.
    pub has_new_handoffs: bool,
    /// The topics whose retained message was set or removed, each with the index of its command in the batch.
    pub retained_changes: Vec<(u32, Arc<str>)>,
    /// The number of messages that overflow policies dropped.
    pub dropped_messages: u64,
    /// The client ids of the inboxes that dropped those messages, each with its share. May contain an id several times.
    pub full_inboxes: Vec<(Arc<str>, u64)>,
    /// The client id and incarnation of each session that must end because its inbox overflowed.
    pub overflowed_sessions: Vec<(Arc<str>, Epoch)>,
    /// The number of queued messages that have expired.
    pub expired_messages: u64,
    /// The client ids of the inboxes from which expired messages were swept, each with their number.
    pub expired_inboxes: Vec<(Arc<str>, u64)>,
    /// The number of dead letters that the groups have stored.
    pub stored_dead_letters: u64,
    /// The inboxes of ended groups that were deleted with messages, each with the number of those.
    pub deleted_queues: Vec<(Arc<str>, u64)>,
    /// The client ids of ended sessions, each with the number of messages that it will not get.
    pub ended_inboxes: Vec<(Arc<str>, u64)>,
    /// The client id for each message that an operator has cancelled.
    pub cancellations: Vec<Arc<str>>,
    pub cancelled_delayed_messages: u64,
    /// The number of deliveries, and of retained and delayed messages, that were given up, because no replica could read them.
    pub damaged_messages: u64,
    /// The client ids of the inboxes that have lost those deliveries, each with its share.
    pub damaged_inboxes: Vec<(Arc<str>, u64)>,
    pub has_new_receipts: bool,
    /// The number of receipts that did not fit into their queue.
    pub dropped_receipts: u64,
    /// The published receipts among `dropped_messages`.
    pub receipts_in_full_inboxes: u64,
    /// The messages in files that the arriving message has displaced.
    pub(super) dropped_from_files: u64,
    /// The receipts of the batch while it is applied, and their memory.
    pub(super) new_receipts: Vec<PendingReceipt>,
    pub(super) new_receipt_bytes: u64,
}

impl ShardEffects {
    /// Returns whether any message has left an inbox undelivered.
    pub fn has_undelivered(&self) -> bool {
        self.dropped_messages + self.expired_messages + self.stored_dead_letters + self.dropped_receipts > 0
            || self.deleted_queues.len() + self.ended_inboxes.len() + self.cancellations.len() > 0
            || self.damaged_messages + self.cancelled_delayed_messages > 0
    }

    /// Records that the client's inbox has a new message.
    pub(super) fn wake_inbox(&mut self, client_id: &Arc<str>) {
        // A burst of messages for one client needs only one wake-up.
        if self.woken_inboxes.last() != Some(client_id) {
            self.woken_inboxes.push(client_id.clone());
        }
    }

    /// Records that a message for the client's inbox was given up.
    pub(super) fn add_damaged(&mut self, client_id: &Arc<str>) {
        self.damaged_messages += 1;
        match self.damaged_inboxes.last_mut() {
            Some((last, count)) if *last == *client_id => *count += 1,
            Some(_) | None => self.damaged_inboxes.push((client_id.clone(), 1)),
        }
    }

    /// Records that the client's inbox has dropped `messages` messages.
    pub(super) fn add_full_inbox(&mut self, client_id: &Arc<str>, messages: u64) {
        match self.full_inboxes.last_mut() {
            Some((last, dropped)) if *last == *client_id => *dropped += messages,
            Some(_) | None => self.full_inboxes.push((client_id.clone(), messages)),
        }
    }
}

pub(super) fn wrap_outcome(kind: shard_outcome::Kind) -> ShardOutcome {
    ShardOutcome { kind: Some(kind) }
}

/// Returns the outcome of an applied command. What `count` counts depends on the command: see [`Done`].
pub(super) fn done(count: u64) -> shard_outcome::Kind {
    shard_outcome::Kind::Done(Done { count })
}

/// Returns the outcome of a command that changed nothing, because its epoch is outdated or it is invalid.
pub(super) fn stale() -> shard_outcome::Kind {
    shard_outcome::Kind::Stale(Stale {})
}
