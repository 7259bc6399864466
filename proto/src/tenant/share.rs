//! The rule that divides a queue of the platform among the tenants whose messages it gets.
//!
//! A tenant may hold a multiple of the room that is still free. So one alone can use most of the queue, and however many flood
//! it, some room is left for a tenant that has little in it.

/// How many times the free room one tenant may hold.
const FREE_ROOM_MULTIPLE: u64 = 7;

/// A number of messages with their size.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct QueueUse {
    pub messages: u64,
    pub bytes: u64,
}

impl QueueUse {
    /// Returns whether a tenant that holds this much of the `total` may add a message of `len` bytes. Its first one always fits.
    /// A limit of 0 is no limit.
    pub fn is_within_share(self, len: u64, total: QueueUse, limits: QueueUse) -> bool {
        let fits = |held: u64, used: u64, added: u64, limit: u64| {
            limit == 0 || held + added <= limit.saturating_sub(used + added).saturating_mul(FREE_ROOM_MULTIPLE)
        };
        self.messages == 0
            || (fits(self.messages, total.messages, 1, limits.messages)
                && fits(self.bytes, total.bytes, len, limits.bytes))
    }

    /// Counts a message of `len` bytes.
    pub fn add(&mut self, len: u64) {
        self.messages += 1;
        self.bytes += len;
    }

    /// Reverses [`Self::add`].
    pub fn remove(&mut self, len: u64) {
        self.messages -= 1;
        self.bytes -= len;
    }
}
