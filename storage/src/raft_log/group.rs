//! The in-memory view of one Raft group's log: its vote, its positions, the location of each entry, and a cache of the
//! newest entries.
//!
//! It includes operations that are queued but not yet written.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

/// A Raft group's vote and log positions, as returned by [`RaftLog::group_state`](super::RaftLog::group_state).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// The last saved vote.
    pub vote: Option<Bytes>,
    /// The last saved commit position. After a crash it may be an older one.
    pub committed: Option<Bytes>,
    /// The highest purged index, and the metadata that was given with it.
    pub purged: Option<(u64, Bytes)>,
    /// The index of the last entry, or the purged index if no entries remain.
    pub last_index: Option<u64>,
}

/// Where an entry is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryLocation {
    /// Not written yet. `op` is the number of the queued operation, and the payload is in the cache.
    Queued {
        op: u64,
    },
    Disk {
        segment: u64,
        offset: u32,
    },
}

/// The location and payload length of one entry.
#[derive(Clone, Copy, Debug)]
struct EntrySlot {
    location: EntryLocation,
    len: u32,
}

/// Where to read an entry from: its cached payload, or its record on disk.
#[derive(Debug)]
pub(crate) enum EntrySource {
    Memory(Bytes),
    Disk { segment: u64, offset: u32, len: u32 },
}

/// One group's vote, positions and entries. The entries have consecutive indexes.
#[derive(Debug, Default)]
pub(crate) struct GroupLog {
    pub(crate) vote: Option<Bytes>,
    pub(crate) committed: Option<Bytes>,
    purged: Option<(u64, Bytes)>,
    /// The index of the first entry. If there is none and the group is `started`, the index of the next one.
    first_index: u64,
    /// Whether the next index is determined. A group that never had an entry or a purge may start at any index.
    started: bool,
    slots: VecDeque<EntrySlot>,
    /// The payloads of the last `cached.len()` entries, which always include those that are not written yet.
    cached: VecDeque<Bytes>,
    cached_bytes: u64,
    /// The total payload size of all entries.
    bytes: u64,
}

impl GroupLog {
    pub(crate) fn state(&self) -> GroupState {
        let last_index = match self.slots.len() {
            0 => self.purged.as_ref().map(|purged| purged.0),
            len => Some(self.first_index + len as u64 - 1),
        };
        GroupState {
            vote: self.vote.clone(),
            committed: self.committed.clone(),
            purged: self.purged.clone(),
            last_index,
        }
    }

    /// Returns the index that the next entry must have, or `None` if it may have any.
    pub(crate) fn next_index(&self) -> Option<u64> {
        self.started.then_some(self.first_index + self.slots.len() as u64)
    }

    /// Returns the lowest index that is not purged.
    pub(crate) fn first_index(&self) -> u64 {
        self.first_index
    }

    /// Returns the index of the first entry, if there is one.
    pub(crate) fn first_entry_index(&self) -> Option<u64> {
        (!self.slots.is_empty()).then_some(self.first_index)
    }

    /// Returns the highest purged index.
    pub(crate) fn purged_index(&self) -> Option<u64> {
        self.purged.as_ref().map(|purged| purged.0)
    }

    /// Returns the total payload size of the entries that are not purged.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the total payload size of the entries after `index`.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        let skipped_count = (index + 1).saturating_sub(self.first_index) as usize;
        self.slots.iter().skip(skipped_count).map(|slot| u64::from(slot.len)).sum()
    }

    pub(crate) fn cached_bytes(&self) -> u64 {
        self.cached_bytes
    }

    /// Returns whether all entries from `index` on are in memory.
    pub(crate) fn is_cached(&self, index: u64) -> bool {
        index.saturating_sub(self.first_index) >= (self.slots.len() - self.cached.len()) as u64
    }

    /// Adds an entry that operation `op` will write. The caller has checked that `index` is the next one.
    pub(crate) fn push(&mut self, index: u64, payload: Bytes, op: u64) {
        let len = payload.len() as u32;
        self.cached_bytes += u64::from(len);
        self.cached.push_back(payload);
        self.push_slot(index, EntrySlot { location: EntryLocation::Queued { op }, len });
    }

    /// Adds an entry that was read from disk while opening the log.
    pub(crate) fn push_replayed(&mut self, index: u64, segment: u64, offset: u32, len: u32) {
        self.push_slot(index, EntrySlot { location: EntryLocation::Disk { segment, offset }, len });
    }

    fn push_slot(&mut self, index: u64, slot: EntrySlot) {
        if !self.started {
            self.first_index = index;
            self.started = true;
        }
        self.bytes += u64::from(slot.len);
        self.slots.push_back(slot);
    }

    /// If the group has no entries, makes it continue at `index`, even if that leaves a gap.
    pub(crate) fn restart_at(&mut self, index: u64) {
        if self.slots.is_empty() {
            self.first_index = index;
            self.started = true;
        }
    }

    /// Records where an entry was written. Ignored if the entry has been removed or replaced since `op` queued it.
    pub(crate) fn mark_written(&mut self, index: u64, op: u64, segment: u64, offset: u32) {
        let slot = index.checked_sub(self.first_index).and_then(|slot_index| self.slots.get_mut(slot_index as usize));
        if let Some(slot) = slot.filter(|slot| slot.location == EntryLocation::Queued { op }) {
            slot.location = EntryLocation::Disk { segment, offset };
        }
    }

    /// Removes the entries from index `from` on.
    pub(crate) fn truncate_from(&mut self, from: u64) {
        while self.slots.len() as u64 > from.saturating_sub(self.first_index) {
            if let Some(slot) = self.slots.pop_back() {
                self.bytes -= u64::from(slot.len);
            }
            if let Some(payload) = self.cached.pop_back() {
                self.cached_bytes -= payload.len() as u64;
            }
        }
        if self.slots.is_empty() && self.started {
            self.first_index = self.first_index.min(from);
        }
    }

    /// Removes the entries up to and including `index`, and records the purge point.
    pub(crate) fn purge(&mut self, index: u64, meta: Bytes) {
        while self.first_index <= index {
            let Some(slot) = self.slots.pop_front() else { break };
            self.first_index += 1;
            self.bytes -= u64::from(slot.len);
            if self.cached.len() > self.slots.len() {
                self.pop_cached();
            }
        }
        if self.slots.is_empty() && self.first_index <= index || !self.started {
            self.first_index = index + 1;
            self.started = true;
        }
        if self.purged.as_ref().is_none_or(|purged| purged.0 <= index) {
            self.purged = Some((index, meta));
        }
    }

    /// Drops the oldest cached payload, and returns its size.
    fn pop_cached(&mut self) -> u64 {
        let len = self.cached.pop_front().map_or(0, |payload| payload.len() as u64);
        self.cached_bytes -= len;
        len
    }

    /// Drops the oldest written payloads from the cache until `wanted_bytes` are freed or none is left. Returns the
    /// bytes freed.
    pub(crate) fn evict(&mut self, wanted_bytes: u64) -> u64 {
        let mut freed = 0;
        while freed < wanted_bytes && !self.cached.is_empty() {
            match self.slots.get(self.slots.len() - self.cached.len()) {
                Some(EntrySlot { location: EntryLocation::Disk { .. }, .. }) => freed += self.pop_cached(),
                Some(EntrySlot { location: EntryLocation::Queued { .. }, .. }) | None => break,
            }
        }
        freed
    }

    /// Returns where to read the entries within `range`: as many as fit in `max_bytes`, but at least one.
    pub(crate) fn locate_entries(&self, range: Range<u64>, max_bytes: u64) -> Vec<(u64, EntrySource)> {
        let uncached = self.slots.len() - self.cached.len();
        let mut total = 0;
        let mut found = Vec::new();
        for index in range.start.max(self.first_index)..range.end.min(self.first_index + self.slots.len() as u64) {
            let slot_index = (index - self.first_index) as usize;
            let Some(slot) = self.slots.get(slot_index) else { break };
            total += u64::from(slot.len);
            if total > max_bytes && !found.is_empty() {
                break;
            }
            let cached = slot_index.checked_sub(uncached).and_then(|slot_index| self.cached.get(slot_index));
            match (cached, slot.location) {
                (Some(payload), _) => found.push((index, EntrySource::Memory(payload.clone()))),
                (None, EntryLocation::Disk { segment, offset }) => {
                    found.push((index, EntrySource::Disk { segment, offset, len: slot.len }));
                }
                (None, EntryLocation::Queued { .. }) => break,
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_of_truncated_entry_does_not_mark_its_replacement() {
        let mut group = GroupLog::default();
        group.push(5, Bytes::from_static(b"void"), 1);
        group.truncate_from(5);
        group.push(5, Bytes::from_static(b"valid"), 2);
        // The writer only now reports where the first entry was written.
        group.mark_written(5, 1, 1, 40);
        assert_eq!(group.evict(100), 0);
        assert!(
            matches!(&group.locate_entries(5..6, 100)[..], [(5, EntrySource::Memory(payload))] if payload == "valid")
        );
        group.mark_written(5, 2, 1, 80);
        assert_eq!(group.evict(100), 5);
        assert!(matches!(group.locate_entries(5..6, 100)[..], [(5, EntrySource::Disk { offset: 80, .. })]));
    }
}
