//! What a scheduler knows about one member: its window, its unacknowledged messages and what it cannot take.

use std::collections::{HashSet, VecDeque};

use super::MessageRequirements;

/// A member gets no further message while its unacknowledged ones have this size. Its node may have to buffer them all.
pub const MAX_UNACKNOWLEDGED_BYTES: usize = 8 << 20;
/// How many missing permissions are remembered per member.
const MAX_MISSING_PERMISSIONS: usize = 50_000;
/// A member that has refused this many messages in a row counts as refusing all.
const MAX_REFUSALS_IN_A_ROW: usize = 16;

/// A message that a member was given.
#[derive(Debug, Clone, Copy)]
pub(super) struct HeldMessage {
    pub position: u64,
    pub key: u64,
    pub bytes: usize,
    pub is_retry: bool,
}

/// A message that was taken back from a member. It still occupies the window, and may still be acknowledged.
#[derive(Debug, Clone, Copy)]
struct RevokedMessage {
    message: HeldMessage,
    /// Another member has acknowledged it, or it has left the queue in another way.
    is_finished: bool,
}

/// One connection's subscription to the group.
#[derive(Debug, Default)]
pub(super) struct Member {
    /// How many unacknowledged messages it accepts. 0 once it has unsubscribed.
    pub window: usize,
    /// Replaces [`MAX_UNACKNOWLEDGED_BYTES`] once the group's memory has been divided.
    pub max_bytes: Option<usize>,
    /// Identifies a persistent session across its connections.
    pub session: Option<u64>,
    /// Whether it has subscribed with QoS 2.
    pub is_exactly_once: bool,
    pub max_packet_bytes: Option<usize>,
    /// The number of lanes that it holds.
    pub lane_count: usize,
    /// It has acknowledged nothing for a whole timeout. Until it does, it gets one message at a time, as the last choice.
    pub is_unresponsive: bool,
    /// The number of messages that it has refused since its last acknowledgement.
    pub refusals_in_a_row: usize,
    /// It gets nothing until the timers are checked next.
    pub is_paused: bool,
    /// When the stream to its node broke.
    pub detached_at_ms: Option<u64>,
    /// When it was last charged for a revoked message, or settled one.
    pub stuck_since_ms: u64,
    /// The [`MessageRequirements::permission`] of the messages that it was not allowed to receive.
    missing_permissions: HashSet<u64>,
    /// In the order in which they were assigned.
    held: VecDeque<HeldMessage>,
    revoked: VecDeque<RevokedMessage>,
    /// The size of the held and revoked messages.
    bytes: usize,
    held_retry_count: usize,
}

impl Member {
    /// Returns whether it is connected and subscribed.
    pub fn is_active(&self) -> bool {
        self.window > 0 && self.detached_at_ms.is_none()
    }

    /// Returns whether it is likely to process the next message that it is given.
    pub fn is_reliable(&self) -> bool {
        self.is_active() && !self.is_unresponsive && !self.refuses_all()
    }

    pub fn refuses_all(&self) -> bool {
        self.refusals_in_a_row >= MAX_REFUSALS_IN_A_ROW
    }

    pub fn has_capacity(&self) -> bool {
        self.is_active()
            && !self.is_paused
            && self.held.len() + self.revoked.len() < self.window
            && self.bytes < self.max_bytes.unwrap_or(MAX_UNACKNOWLEDGED_BYTES)
            && (!self.is_unresponsive || self.held.is_empty())
    }

    /// Like [`Self::has_capacity`], but retries get only half of the window.
    pub fn has_capacity_for(&self, is_retry: bool) -> bool {
        self.has_capacity() && (!is_retry || self.held_retry_count < (self.window / 2).max(1))
    }

    /// Returns false if it is known to refuse a message with these requirements.
    pub fn can_take(&self, requirements: impl FnOnce() -> MessageRequirements) -> bool {
        if self.max_packet_bytes.is_none() && self.missing_permissions.is_empty() {
            return true;
        }
        let MessageRequirements { permission, min_packet_bytes } = requirements();
        self.max_packet_bytes.is_none_or(|limit| min_packet_bytes <= limit)
            && !self.missing_permissions.contains(&permission)
    }

    pub fn add_missing_permission(&mut self, permission: u64) {
        if self.missing_permissions.len() < MAX_MISSING_PERMISSIONS {
            self.missing_permissions.insert(permission);
        }
    }

    pub fn forget_missing_permissions(&mut self) {
        self.missing_permissions = HashSet::new();
    }

    /// Returns whether no timer runs for it.
    pub fn is_idle(&self) -> bool {
        self.held.is_empty() && self.detached_at_ms.is_none() && !self.is_paused && self.oldest_revoked().is_none()
    }

    pub fn held(&self) -> impl Iterator<Item = &HeldMessage> {
        self.held.iter()
    }

    pub fn hold(&mut self, message: HeldMessage) {
        self.bytes += message.bytes;
        self.held_retry_count += usize::from(message.is_retry);
        self.held.push_back(message);
    }

    /// Removes a held message and returns it.
    pub fn release(&mut self, position: u64) -> Option<HeldMessage> {
        let index = self.held.iter().position(|message| message.position == position)?;
        let message = self.held.remove(index)?;
        self.bytes -= message.bytes;
        self.held_retry_count -= usize::from(message.is_retry);
        Some(message)
    }

    pub fn add_revoked(&mut self, message: HeldMessage, now_ms: u64) {
        if self.oldest_revoked().is_none() {
            self.stuck_since_ms = now_ms;
        }
        self.bytes += message.bytes;
        self.revoked.push_back(RevokedMessage { message, is_finished: false });
    }

    /// Removes a revoked message that the member has settled after all. That is progress, so its timer restarts.
    pub fn release_revoked(&mut self, position: u64, now_ms: u64) {
        let index = self.revoked.iter().position(|revoked| revoked.message.position == position);
        if let Some(revoked) = index.and_then(|index| self.revoked.remove(index)) {
            self.bytes -= revoked.message.bytes;
            self.stuck_since_ms = now_ms;
        }
    }

    pub fn clear_revoked(&mut self) {
        self.bytes -= self.revoked.drain(..).map(|revoked| revoked.message.bytes).sum::<usize>();
    }

    pub fn has_revoked(&self, position: u64) -> bool {
        self.revoked.iter().any(|revoked| revoked.message.position == position)
    }

    pub fn mark_finished(&mut self, position: u64) {
        let copies = self.revoked.iter_mut().filter(|revoked| revoked.message.position == position);
        copies.for_each(|revoked| revoked.is_finished = true);
    }

    /// Returns the oldest revoked message that is still in the queue.
    pub fn oldest_revoked(&self) -> Option<HeldMessage> {
        self.revoked.iter().find(|revoked| !revoked.is_finished).map(|revoked| revoked.message)
    }
}
