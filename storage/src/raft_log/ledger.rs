//! Tracks which segments hold records that are still needed. It decides which segments can be deleted, and which
//! records must be copied forward first.
//!
//! It follows the records in the order in which they are written. Unlike the groups' in-memory logs, it never reflects
//! operations that are only queued.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::record::{RecordKind, WalRecord};

/// A group whose entries keep the oldest segment from being deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentPin {
    /// The group to snapshot and purge.
    pub group: u32,
    /// The group's last index in any segment but the newest. Purging up to here releases all of those at once.
    pub up_to: u64,
}

/// A range of consecutive entries of one group in one segment. Both ends are inclusive.
#[derive(Debug)]
struct EntryRun {
    segment: u64,
    first: u64,
    last: u64,
}

/// The latest vote, commit or purge record of a group, and the segment that holds it.
#[derive(Debug)]
struct MetadataRecord {
    segment: u64,
    index: u64,
    payload: Bytes,
}

/// The records of one group that are still needed.
#[derive(Debug, Default)]
struct GroupLedger {
    runs: VecDeque<EntryRun>,
    vote: Option<MetadataRecord>,
    committed: Option<MetadataRecord>,
    purged: Option<MetadataRecord>,
}

/// The records that each group still needs, and their segments.
#[derive(Debug, Default)]
pub(crate) struct SegmentLedger {
    groups: BTreeMap<u32, GroupLedger>,
}

impl SegmentLedger {
    /// Accounts for a record in `segment`. `payload` is called only for the kinds of record that may have to be copied
    /// forward.
    pub(crate) fn track_record(
        &mut self,
        segment: u64,
        kind: RecordKind,
        group: u32,
        index: u64,
        payload: impl FnOnce() -> Bytes,
    ) {
        let ledger = self.groups.entry(group).or_default();
        match kind {
            RecordKind::Entry => ledger.extend(segment, index),
            RecordKind::Vote => ledger.vote = Some(MetadataRecord { segment, index, payload: payload() }),
            RecordKind::Committed => ledger.committed = Some(MetadataRecord { segment, index, payload: payload() }),
            RecordKind::Truncate => ledger.truncate_from(index),
            RecordKind::Purge => {
                ledger.purge(index);
                ledger.purged = Some(MetadataRecord { segment, index, payload: payload() });
            }
            RecordKind::RemoveGroup => *ledger = GroupLedger::default(),
        }
    }

    /// Returns the oldest segment that holds an entry which some group still needs.
    pub(crate) fn first_needed_segment(&self) -> Option<u64> {
        self.groups.values().filter_map(|ledger| ledger.runs.front()).map(|run| run.segment).min()
    }

    /// Returns a group that needs `segment`, which must be the oldest one. `active` is the newest.
    pub(crate) fn find_pin(&self, segment: u64, active: u64) -> Option<SegmentPin> {
        self.groups.iter().find_map(|(&group, ledger)| {
            ledger.runs.front().filter(|run| run.segment == segment)?;
            let run = ledger.runs.iter().rfind(|run| run.segment < active)?;
            Some(SegmentPin { group, up_to: run.last })
        })
    }

    /// Returns the vote, commit and purge records that must be written again before the segments up to `segment` are
    /// deleted.
    pub(crate) fn records_to_carry_forward(&self, segment: u64) -> Vec<WalRecord> {
        let mut records = Vec::new();
        for (&group, ledger) in &self.groups {
            let records_of_group = [
                (RecordKind::Vote, &ledger.vote),
                (RecordKind::Committed, &ledger.committed),
                (RecordKind::Purge, &ledger.purged),
            ];
            for (kind, latest) in records_of_group {
                if let Some(record) = latest.as_ref().filter(|record| record.segment <= segment) {
                    records.push(WalRecord { kind, group, index: record.index, payload: record.payload.clone() });
                }
            }
        }
        records
    }
}

impl GroupLedger {
    fn extend(&mut self, segment: u64, index: u64) {
        match self.runs.back_mut() {
            Some(run) if run.segment == segment && run.last + 1 == index => run.last = index,
            Some(_) | None => self.runs.push_back(EntryRun { segment, first: index, last: index }),
        }
    }

    fn truncate_from(&mut self, from: u64) {
        while self.runs.back().is_some_and(|run| run.first >= from) {
            self.runs.pop_back();
        }
        if let Some(run) = self.runs.back_mut() {
            run.last = run.last.min(from.saturating_sub(1));
        }
    }

    fn purge(&mut self, index: u64) {
        while self.runs.front().is_some_and(|run| run.last <= index) {
            self.runs.pop_front();
        }
    }
}
