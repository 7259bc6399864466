//! What is on disk, by segment: it decides which segments may be deleted and what must be carried forward first.
//!
//! It follows the records in the order they are written, so it never runs ahead of the disk as the memory of a group
//! does.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::record::{RecordKind, WalRecord};

/// The group whose entries keep the oldest segment from being deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentPin {
    /// The group to snapshot and purge.
    pub group: u32,
    /// The last index of the group in the oldest segment: purged up to here, the group no longer needs it.
    pub up_to: u64,
}

#[derive(Debug)]
struct EntryRun {
    segment: u64,
    first: u64,
    last: u64,
}

#[derive(Debug)]
struct MetadataRecord {
    segment: u64,
    index: u64,
    payload: Bytes,
}

#[derive(Debug, Default)]
struct GroupLedger {
    runs: VecDeque<EntryRun>,
    vote: Option<MetadataRecord>,
    committed: Option<MetadataRecord>,
    purged: Option<MetadataRecord>,
}

/// All groups' records by segment.
#[derive(Debug, Default)]
pub(crate) struct SegmentLedger {
    groups: BTreeMap<u32, GroupLedger>,
}

impl SegmentLedger {
    /// Notes a record written to `segment`.
    pub(crate) fn track_record(&mut self, segment: u64, kind: RecordKind, group: u32, index: u64, payload: impl FnOnce() -> Bytes) {
        let ledger = self.groups.entry(group).or_default();
        match kind {
            RecordKind::Entry => ledger.extend(segment, index),
            RecordKind::Vote => ledger.vote = Some(MetadataRecord { segment, index, payload: payload() }),
            RecordKind::Committed => ledger.committed = Some(MetadataRecord { segment, index, payload: payload() }),
            RecordKind::Truncate => ledger.truncate(index),
            RecordKind::Purge => {
                ledger.purge(index);
                ledger.purged = Some(MetadataRecord { segment, index, payload: payload() });
            }
            RecordKind::RemoveGroup => *ledger = GroupLedger::default(),
        }
    }

    /// The oldest segment that holds an entry some group needs.
    pub(crate) fn first_needed_segment(&self) -> Option<u64> {
        self.groups.values().filter_map(|ledger| ledger.runs.front()).map(|run| run.segment).min()
    }

    /// The group that needs `segment`, the oldest.
    pub(crate) fn pin(&self, segment: u64) -> Option<SegmentPin> {
        self.groups.iter().find_map(|(&group, ledger)| {
            let run = ledger.runs.front().filter(|run| run.segment == segment)?;
            Some(SegmentPin { group, up_to: run.last })
        })
    }

    /// The votes and positions that stand in `segment` or before it, as records to be written anew.
    pub(crate) fn records_to_carry_forward(&self, segment: u64) -> Vec<WalRecord> {
        let mut records = Vec::new();
        for (&group, ledger) in &self.groups {
            let records_of_group =
                [(RecordKind::Vote, &ledger.vote), (RecordKind::Committed, &ledger.committed), (RecordKind::Purge, &ledger.purged)];
            for (kind, records_of_group) in records_of_group {
                if let Some(records_of_group) = records_of_group.as_ref().filter(|records_of_group| records_of_group.segment <= segment) {
                    records.push(WalRecord { kind, group, index: records_of_group.index, payload: records_of_group.payload.clone() });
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

    fn truncate(&mut self, from: u64) {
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
