//! The in-memory index of live spilled bodies and their generations.
//!
//! It is kept outside sled, so that removing a body needs no disk access and works even if the disk fails.

use std::collections::BTreeMap;
use std::ops::Bound;

/// The approximate disk space that a record takes in addition to its body.
const RECORD_OVERHEAD_BYTES: u64 = 64;

/// Estimates the disk space of `records` bodies with a total size of `bytes`.
pub(super) fn estimate_disk_bytes(bytes: u64, records: u64) -> u64 {
    bytes + records * RECORD_OVERHEAD_BYTES
}

/// The generation that holds a body, and the body's length in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BodyLocation {
    pub(super) generation: u32,
    pub(super) len: u32,
}

/// The group and id of a body.
pub(super) type BodyKey = (u32, u64);

/// The total size and number of live bodies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LiveTotals {
    pub(super) bytes: u64,
    pub(super) records: u64,
}

/// The locations of all live bodies, by group and id.
#[derive(Debug, Default)]
pub(super) struct SpillIndex {
    groups: BTreeMap<u32, BTreeMap<u64, BodyLocation>>,
    /// The totals of each generation. One without live bodies has no entry.
    live: BTreeMap<u32, LiveTotals>,
}

impl SpillIndex {
    pub(super) fn get(&self, (group, id): BodyKey) -> Option<BodyLocation> {
        self.groups.get(&group)?.get(&id).copied()
    }

    pub(super) fn insert(&mut self, (group, id): BodyKey, location: BodyLocation) {
        let live = self.live.entry(location.generation).or_default();
        live.bytes += u64::from(location.len);
        live.records += 1;
        if let Some(old) = self.groups.entry(group).or_default().insert(id, location) {
            self.subtract_live(old);
        }
    }

    pub(super) fn remove(&mut self, (group, id): BodyKey) {
        let Some(records) = self.groups.get_mut(&group) else { return };
        let removed = records.remove(&id);
        if records.is_empty() {
            self.groups.remove(&group);
        }
        removed.into_iter().for_each(|location| self.subtract_live(location));
    }

    pub(super) fn remove_group(&mut self, group: u32) {
        let records = self.groups.remove(&group).unwrap_or_default();
        records.into_values().for_each(|location| self.subtract_live(location));
    }

    /// Subtracts a removed or replaced body from its generation's totals.
    fn subtract_live(&mut self, location: BodyLocation) {
        if let Some(live) = self.live.get_mut(&location.generation) {
            live.bytes -= u64::from(location.len);
            live.records -= 1;
            if live.records == 0 {
                self.live.remove(&location.generation);
            }
        }
    }

    /// Returns the totals of one generation.
    pub(super) fn live_totals_in(&self, generation: u32) -> LiveTotals {
        self.live.get(&generation).copied().unwrap_or_default()
    }

    /// Returns the totals of all generations.
    pub(super) fn live_totals(&self) -> LiveTotals {
        self.live.values().fold(LiveTotals::default(), |sum, live| LiveTotals {
            bytes: sum.bytes + live.bytes,
            records: sum.records + live.records,
        })
    }

    /// Returns the next keys after `after` whose bodies are in `generation`, up to about `max_bytes`, for one
    /// compaction step.
    ///
    /// Only a bounded number of keys is examined. The second value is the last of them, from which to continue, or
    /// `None` at the end.
    pub(super) fn next_keys_to_compact(
        &self,
        generation: u32,
        after: Option<BodyKey>,
        max_bytes: u64,
    ) -> (Vec<BodyKey>, Option<BodyKey>) {
        const MAX_RECORDS_SCANNED: usize = 10_000;
        let mut found = Vec::new();
        let mut bytes = 0;
        let mut scanned = 0;
        let mut last = None;
        let from = after.map_or(0, |after| after.0);
        for (&group, records) in self.groups.range(from..) {
            let beyond =
                after.filter(|after| after.0 == group).map_or(Bound::Unbounded, |after| Bound::Excluded(after.1));
            for (&id, location) in records.range((beyond, Bound::Unbounded)) {
                if bytes >= max_bytes || scanned == MAX_RECORDS_SCANNED {
                    return (found, last);
                }
                scanned += 1;
                last = Some((group, id));
                if location.generation == generation {
                    bytes += estimate_disk_bytes(u64::from(location.len), 1);
                    found.push((group, id));
                }
            }
        }
        (found, None)
    }
}
