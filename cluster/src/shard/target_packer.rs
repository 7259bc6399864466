//! Replaces the long lists of targets in this node's batches by numbers, so that a broadcast does not repeat every client
//! id in the log. `target_tables` in `rollcall-state` restores them, and says why that is exact.

#[cfg(test)]
mod tests;

use std::collections::HashMap;

use bytes::Bytes;
use prost::Message as _;
use rollcall_platform::environment::simulator;
use rollcall_schema::ids::LogTime;
use rollcall_schema::shard::{InboxTarget, PackedTargetList, PackedTargets, ShardBatch, ShardCommand};
use rollcall_state::inbox::target_lists_mut;

/// Which lists are packed, and when a table is replaced.
#[derive(Debug, Clone, Copy)]
pub(super) struct PackingLimits {
    /// A shorter list stays as it is.
    min_targets: usize,
    /// How long the shard keeps a table.
    table_lifetime_ms: u64,
    /// The next batch replaces a table whose encoded targets are larger.
    max_table_bytes: usize,
}

impl PackingLimits {
    const DEFAULT: Self = PackingLimits { min_targets: 8, table_lifetime_ms: 3_600_000, max_table_bytes: 32 << 20 };
    /// A simulation has few sessions and lasts seconds, but must see tables expire and fill up too.
    const SIMULATED: Self = PackingLimits { min_targets: 2, table_lifetime_ms: 3_000, max_table_bytes: 4 << 10 };

    pub(super) fn for_environment() -> Self {
        if simulator().is_some() { Self::SIMULATED } else { Self::DEFAULT }
    }
}

/// Packs the batches that this node proposes to one shard. They must be proposed in the order in which they are packed.
pub(super) struct TargetPacker {
    limits: PackingLimits,
    table: Option<ProposerTable>,
}

/// The proposer's side of a target table.
#[derive(Default)]
struct ProposerTable {
    node_epoch: u64,
    /// The number of the last batch that added a target.
    version: u64,
    /// In the roster's log time.
    created_at: LogTime,
    /// The number of each encoded target.
    numbers: HashMap<Box<[u8]>, u32>,
    /// The total size of the encoded targets.
    bytes: usize,
}

/// The lists that were taken out of a batch, with an empty one for each that has stayed.
#[derive(Clone, Default)]
pub(super) struct RemovedTargets(Vec<Vec<InboxTarget>>);

impl TargetPacker {
    pub(super) fn new(limits: PackingLimits) -> Self {
        TargetPacker { limits, table: None }
    }

    /// Makes the next batch begin a new table.
    pub(super) fn reset(&mut self) {
        self.table = None;
    }

    /// Replaces the batch's long lists by numbers, and returns them. `now` is the roster's log time.
    pub(super) fn pack(&mut self, batch: &mut ShardBatch, now: LogTime) -> RemovedTargets {
        let PackingLimits { min_targets, table_lifetime_ms, max_table_bytes } = self.limits;
        // The shard decides when a table expires. The age only frees one that no batch has needed since.
        self.table.take_if(|table| {
            table.node_epoch != batch.node_epoch
                || table.bytes > max_table_bytes
                || table.created_at.after(2 * table_lifetime_ms) <= now
        });
        if target_lists_mut(&mut batch.commands).all(|targets| targets.len() < min_targets) {
            return RemovedTargets::default();
        }
        let new_table = || ProposerTable { node_epoch: batch.node_epoch, created_at: now, ..ProposerTable::default() };
        let table = self.table.get_or_insert_with(new_table);
        let mut packed =
            PackedTargets { base_version: table.version, lifetime_ms: table_lifetime_ms, ..PackedTargets::default() };
        let mut removed = RemovedTargets::default();
        for targets in target_lists_mut(&mut batch.commands) {
            let taken = if targets.len() < min_targets { Vec::new() } else { std::mem::take(targets) };
            packed.lists.push(table.pack_list(&taken, &mut packed.added));
            removed.0.push(taken);
        }
        if !packed.added.is_empty() {
            table.version = batch.number;
        }
        batch.packed_targets = Some(packed);
        removed
    }
}

impl ProposerTable {
    /// Returns the numbers of `targets` as ranges, and appends those that are new in the table to `added`.
    fn pack_list(&mut self, targets: &[InboxTarget], added: &mut Vec<Bytes>) -> PackedTargetList {
        let mut list = PackedTargetList::default();
        let mut encoded = Vec::new();
        let mut range_end = None;
        for target in targets {
            encoded.clear();
            target.encode_raw(&mut encoded);
            let number = self.find_or_add(&encoded, added);
            match list.lengths.last_mut() {
                Some(length) if range_end == Some(number) => *length += 1,
                Some(_) | None => {
                    list.starts.push(number);
                    list.lengths.push(1);
                }
            }
            range_end = Some(number + 1);
        }
        list
    }

    fn find_or_add(&mut self, encoded: &[u8], added: &mut Vec<Bytes>) -> u32 {
        if let Some(number) = self.numbers.get(encoded) {
            return *number;
        }
        let number = self.numbers.len() as u32;
        self.numbers.insert(encoded.into(), number);
        self.bytes += encoded.len();
        added.push(Bytes::copy_from_slice(encoded));
        number
    }
}

impl RemovedTargets {
    /// Puts the lists back into all commands of their batch.
    pub(super) fn restore(self, commands: &mut [ShardCommand]) {
        for (targets, removed) in target_lists_mut(commands).zip(self.0) {
            targets.extend(removed);
        }
    }
}
