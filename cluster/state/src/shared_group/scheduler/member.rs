//! What a scheduler knows about one member: its window, its unacknowledged messages and its timer.

use std::collections::VecDeque;

/// A member gets no further message while its unacknowledged ones have this size. Its node may have to buffer them all.
const MAX_UNACKNOWLEDGED_BYTES: usize = 8 << 20;

/// A message that a member was given.
#[derive(Debug, Clone, Copy)]
pub(super) struct HeldMessage {
    pub position: u64,
    pub key: u64,
    pub bytes: usize,
}

/// A message that was taken back from a member. It still occupies the window, and may still be acknowledged.
#[derive(Debug, Clone, Copy)]
struct RevokedMessage {
    position: u64,
    bytes: usize,
    /// Another member has acknowledged it, or it has left the queue in another way.
    is_finished: bool,
}

/// One connection's subscription to the group.
#[derive(Debug, Default)]
pub(super) struct Member {
    /// How many unacknowledged messages it accepts. 0 once it has unsubscribed.
    pub window: usize,
    /// Identifies a persistent session across its connections.
    pub session: Option<u64>,
    /// Whether it has subscribed with QoS 2.
    pub is_exactly_once: bool,
    /// The number of lanes that it holds.
    pub lane_count: usize,
    /// It has acknowledged nothing for a whole timeout. Until it does, it gets one message at a time, as the last choice.
    pub is_unresponsive: bool,
    /// When the stream to its node broke.
    pub detached_at_ms: Option<u64>,
    /// In the order in which they were assigned.
    held: VecDeque<HeldMessage>,
    revoked: VecDeque<RevokedMessage>,
    /// The size of the held and revoked messages.
    bytes: usize,
    /// When the oldest held message became the oldest. Time behind others does not count, or a slow member with a large
    /// window would time out.
    timer_started_at_ms: u64,
    /// Whether it has acknowledged a later message since then.
    has_acknowledged_later: bool,
}

impl Member {
    /// Returns whether it is connected and subscribed.
    pub fn is_active(&self) -> bool {
        self.window > 0 && self.detached_at_ms.is_none()
    }

    pub fn has_capacity(&self) -> bool {
        self.is_active()
            && self.held.len() + self.revoked.len() < self.window
            && self.bytes < MAX_UNACKNOWLEDGED_BYTES
            && (!self.is_unresponsive || self.held.is_empty())
    }

    /// Returns whether no timer runs for it.
    pub fn is_idle(&self) -> bool {
        self.held.is_empty() && self.detached_at_ms.is_none()
    }

    pub fn held(&self) -> impl Iterator<Item = &HeldMessage> {
        self.held.iter()
    }

    pub fn hold(&mut self, message: HeldMessage, now_ms: u64) {
        if self.held.is_empty() {
            self.restart_timer(now_ms);
        }
        self.bytes += message.bytes;
        self.held.push_back(message);
    }

    /// Removes a held message and returns it.
    pub fn release(&mut self, position: u64, now_ms: u64) -> Option<HeldMessage> {
        let index = self.held.iter().position(|message| message.position == position)?;
        if index == 0 {
            self.restart_timer(now_ms);
        } else {
            self.has_acknowledged_later = true;
        }
        let message = self.held.remove(index)?;
        self.bytes -= message.bytes;
        Some(message)
    }

    pub fn add_revoked(&mut self, position: u64, bytes: usize) {
        self.bytes += bytes;
        self.revoked.push_back(RevokedMessage { position, bytes, is_finished: false });
    }

    /// Removes a revoked message that the member has settled after all. That is progress, so its timer restarts.
    pub fn release_revoked(&mut self, position: u64, now_ms: u64) {
        let index = self.revoked.iter().position(|message| message.position == position);
        if let Some(message) = index.and_then(|index| self.revoked.remove(index)) {
            self.bytes -= message.bytes;
            self.restart_timer(now_ms);
        }
    }

    pub fn clear_revoked(&mut self) {
        self.bytes -= self.revoked.drain(..).map(|message| message.bytes).sum::<usize>();
    }

    pub fn has_revoked(&self, position: u64) -> bool {
        self.revoked.iter().any(|message| message.position == position)
    }

    pub fn mark_finished(&mut self, position: u64) {
        let copies = self.revoked.iter_mut().filter(|message| message.position == position);
        copies.for_each(|message| message.is_finished = true);
    }

    /// Returns the position of the oldest revoked message that is still in the queue.
    pub fn oldest_revoked(&self) -> Option<u64> {
        self.revoked.iter().find(|message| !message.is_finished).map(|message| message.position)
    }

    /// Returns the oldest held message if it has timed out, and whether the member has acknowledged others meanwhile.
    pub fn timed_out(&self, now_ms: u64, timeout_ms: u64) -> Option<(HeldMessage, bool)> {
        let oldest = self.held.front().filter(|_| now_ms >= self.timer_started_at_ms + timeout_ms)?;
        Some((*oldest, self.has_acknowledged_later))
    }

    fn restart_timer(&mut self, now_ms: u64) {
        self.timer_started_at_ms = now_ms;
        self.has_acknowledged_later = false;
    }
}
