//! The rule that divides a queue of the platform among the tenants whose messages it gets.
//!
//! A tenant may hold a multiple of the room that is still free. So one alone can use most of the queue, and however many flood
//! it, some room is left for a tenant that has little in it. A queue that drops its oldest messages makes more room at the cost
//! of whoever holds the most.

use std::collections::BTreeMap;

/// How many times the free room one tenant may hold.
const FREE_ROOM_MULTIPLE: u64 = 7;

/// A number of messages with their size.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct QueueUse {
    pub messages: u64,
    pub bytes: u64,
}

impl QueueUse {
    /// Returns whether a tenant that holds this much of the `total` may add a message of `len` bytes. Its first one may take
    /// the last slot. A limit of 0 is no limit.
    pub fn is_within_share(self, len: u64, total: QueueUse, limits: QueueUse) -> bool {
        let fits = |held: u64, used: u64, added: u64, limit: u64| {
            limit == 0 || held + added <= limit.saturating_sub(used + added).saturating_mul(FREE_ROOM_MULTIPLE)
        };
        (self.messages == 0 || fits(self.messages, total.messages, 1, limits.messages))
            && fits(self.bytes, total.bytes, len, limits.bytes)
    }

    /// Returns whether nobody else can hold more of the `total`, which saves a search through all holders.
    pub fn is_majority_of(self, total: QueueUse) -> bool {
        2 * self.messages > total.messages && 2 * self.bytes > total.bytes
    }

    /// Returns who must drop a message, when this is the use of a queue and a message of `len` bytes does not fit. That is
    /// whoever would then hold the most. `None` stands for the platform's own messages, also as the one that is `arriving`.
    pub fn largest_holder<'a>(
        self,
        holders: impl Iterator<Item = (&'a str, QueueUse)>,
        arriving: Option<&'a str>,
        len: u64,
        limits: QueueUse,
    ) -> Option<&'a str> {
        // The nearer limit counts.
        let is_full_by_count = limits.messages != 0
            && (limits.bytes == 0
                || u128::from(self.messages + 1) * u128::from(limits.bytes)
                    >= u128::from(self.bytes + len) * u128::from(limits.messages));
        let amount = |held: QueueUse| if is_full_by_count { held.messages } else { held.bytes };
        let added = amount(QueueUse { messages: 1, bytes: len });
        let mut of_platform = amount(self) + if arriving.is_none() { added } else { 0 };
        // A holder wins a tie against the newcomer, so that a queue of single messages still takes new ones.
        let mut largest = (arriving, if arriving.is_some() { added } else { 0 });
        for (name, held) in holders {
            of_platform -= amount(held);
            let held = amount(held) + if arriving == Some(name) { added } else { 0 };
            if held >= largest.1 {
                largest = (Some(name), held);
            }
        }
        largest.0.filter(|_| largest.1 > of_platform)
    }

    /// Returns whether dropping from the [largest holders](Self::largest_holder) leads to room for a message of `len` bytes.
    /// Otherwise the message would end as the largest holder itself, after others have lost theirs in vain.
    ///
    /// `entries` has the holder and the size of each queued message, in the order in which they would be dropped.
    pub fn can_make_room<'a>(
        self,
        holders: impl Iterator<Item = (&'a str, QueueUse)>,
        entries: impl Iterator<Item = (Option<&'a str>, u64)>,
        arriving: Option<&'a str>,
        len: u64,
        limits: QueueUse,
    ) -> bool {
        let Some(room) = limits.bytes.checked_sub(len) else { return limits.bytes == 0 };
        // The arriving holder can drop all of its messages. Each other one drops until it holds less than `len`.
        let mut of_platform = self.bytes;
        let tenants =
            holders.inspect(|(_, held)| of_platform -= held.bytes).map(|(name, held)| (Some(name), held.bytes));
        let mut large_holders = BTreeMap::new();
        let mut of_small_holders = 0;
        let mut add = |(holder, bytes)| match holder {
            _ if holder == arriving => {}
            _ if bytes < len => of_small_holders += bytes,
            _ => drop(large_holders.insert(holder, bytes)),
        };
        tenants.for_each(&mut add);
        add((None, of_platform));
        // Usually the totals decide, and the entries need no visit.
        if of_small_holders > room || of_small_holders + large_holders.len() as u64 * len <= room {
            return of_small_holders <= room;
        }
        for (holder, size) in entries {
            if let Some(bytes) = large_holders.get_mut(&holder).filter(|bytes| **bytes >= len) {
                *bytes = bytes.saturating_sub(size);
            }
        }
        of_small_holders + large_holders.values().sum::<u64>() <= room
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_would_hold_the_most_makes_room() {
        let limits = QueueUse { messages: 100, bytes: 1_000 };
        let holder_for = |platform_bytes: u64, arriving, len| {
            let holders =
                [("noisy", QueueUse { messages: 5, bytes: 400 }), ("quiet", QueueUse { messages: 50, bytes: 50 })];
            QueueUse { messages: 60, bytes: 450 + platform_bytes }.largest_holder(
                holders.into_iter(),
                arriving,
                len,
                limits,
            )
        };
        assert_eq!(holder_for(300, Some("new"), 300), Some("noisy"));
        assert_eq!(holder_for(300, Some("quiet"), 300), Some("noisy"));
        assert_eq!(holder_for(0, Some("new"), 600), Some("new"));
        assert_eq!(holder_for(500, Some("quiet"), 100), None);
        assert_eq!(holder_for(300, None, 300), None);
    }
}
