//! Which records are live, and in which generation: in memory, so that neither giving up a record nor a failing disk
//! needs sled.

use std::collections::BTreeMap;
use std::ops::Bound;

/// Bytes of disk a record takes besides its body, about.
const RECORD_OVERHEAD_BYTES: u64 = 64;

/// What records cost on disk.
pub(super) fn estimate_disk_bytes(bytes: u64, records: u64) -> u64 {
    bytes + records * RECORD_OVERHEAD_BYTES
}

/// Where a record is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BodyLocation {
    pub(super) generation: u32,
    pub(super) len: u32,
}

/// A record by group and id.
pub(super) type BodyKey = (u32, u64);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LiveTotals {
    pub(super) bytes: u64,
    pub(super) records: u64,
}

/// All live records.
#[derive(Debug, Default)]
pub(super) struct SpillIndex {
    groups: BTreeMap<u32, BTreeMap<u64, BodyLocation>>,
    /// What lives in each generation; one in which nothing does is not here.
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

    fn subtract_live(&mut self, location: BodyLocation) {
        if let Some(live) = self.live.get_mut(&location.generation) {
            live.bytes -= u64::from(location.len);
            live.records -= 1;
            if live.records == 0 {
                self.live.remove(&location.generation);
            }
        }
    }

    /// What lives in the generation.
    pub(super) fn live_in(&self, generation: u32) -> LiveTotals {
        self.live.get(&generation).copied().unwrap_or_default()
    }

    /// What lives in all generations.
    pub(super) fn live(&self) -> LiveTotals {
        self.live.values().fold(LiveTotals::default(), |sum, live| LiveTotals {
            bytes: sum.bytes + live.bytes,
            records: sum.records + live.records,
        })
    }

    /// The first records after `after` that live in `generation`: some `max_bytes` of them, found among so many that
    /// looking takes bounded time. With them the last record looked at; `None` if there is no record after it.
    pub(super) fn page(&self, generation: u32, after: Option<BodyKey>, max_bytes: u64) -> (Vec<BodyKey>, Option<BodyKey>) {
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
