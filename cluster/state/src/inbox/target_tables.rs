//! Restores the long lists of targets that a proposer has replaced by numbers.
//!
//! A broadcast names the same thousands of inboxes in every message. So a node sends each target to a shard once, both
//! keep it in a numbered *target table*, and later batches carry only ranges of numbers. This is lossless compression:
//! a batch is restored before any of its commands is applied, and no other state contains a number.
//!
//! A table's version is the number of the last batch that added to it, which is unique in the node's epoch. Each batch
//! names the version that it builds on, so equal versions mean equal tables. If they differ, the whole batch is refused,
//! and its proposer repeats it with a new table. The shard may therefore drop a table at any time.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use rollcall_schema::ids::LogTime;
use rollcall_schema::shard::{
    InboxTarget, PackedTargetList, PackedTargets, ShardBatch, ShardCommand, TargetTable, shard_command,
};

/// The target tables of one shard, by the id of their node.
#[derive(Debug, Clone, Default)]
pub(super) struct TargetTables(BTreeMap<u64, Arc<TargetTable>>);

impl TargetTables {
    /// Drops the tables whose lifetime has ended, and with them the targets of sessions that no longer exist.
    pub fn drop_expired(&mut self, now: LogTime) {
        self.0.retain(|_, table| now < LogTime(table.expires_at_ms));
    }

    /// Returns the commands of a batch with all their targets, or `None` if the shard lacks the table that it needs.
    pub fn unpack<'a>(&mut self, batch: &'a ShardBatch, now: LogTime) -> Option<Cow<'a, [ShardCommand]>> {
        let Some(packed) = &batch.packed_targets else { return Some(Cow::Borrowed(&batch.commands)) };
        let table = self.take_updated_table(batch, packed, now)?;
        let mut commands = batch.commands.clone();
        for (targets, list) in target_lists_mut(&mut commands).zip(&packed.lists) {
            append_targets(&table, list, targets)?;
        }
        self.0.insert(batch.node, table);
        Some(Cow::Owned(commands))
    }

    /// Removes the table of the batch's node, and returns it with the batch's new targets if it is the expected one.
    fn take_updated_table(
        &mut self,
        batch: &ShardBatch,
        packed: &PackedTargets,
        now: LogTime,
    ) -> Option<Arc<TargetTable>> {
        let previous = self.0.remove(&batch.node);
        let mut table = if packed.base_version == 0 {
            let expires_at_ms = now.after(packed.lifetime_ms).0;
            Arc::new(TargetTable {
                node: batch.node,
                node_epoch: batch.node_epoch,
                expires_at_ms,
                ..Default::default()
            })
        } else {
            previous.filter(|table| table.node_epoch == batch.node_epoch && table.version == packed.base_version)?
        };
        if !packed.added.is_empty() {
            let table = Arc::make_mut(&mut table);
            table.version = batch.number;
            // They are copied, so that the table does not keep the whole log entry in memory.
            table.targets.extend(packed.added.iter().map(|target| Bytes::copy_from_slice(target)));
        }
        Some(table)
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the tables as snapshot records.
    pub fn records(&self) -> impl Iterator<Item = &TargetTable> {
        self.0.values().map(Arc::as_ref)
    }

    /// Adds a table from a snapshot.
    pub fn restore(&mut self, table: TargetTable) {
        self.0.insert(table.node, Arc::new(table));
    }

    pub fn check_invariants(&self) {
        for (node, table) in &self.0 {
            assert_eq!(*node, table.node);
            assert_eq!(table.version == 0, table.targets.is_empty(), "target table of node {node}");
        }
    }
}

/// Appends the targets that `list` refers to. Returns `None` if the table does not have them all.
fn append_targets(table: &TargetTable, list: &PackedTargetList, targets: &mut Vec<InboxTarget>) -> Option<()> {
    for (start, length) in list.starts.iter().zip(&list.lengths) {
        let range = table.targets.get(*start as usize..)?.get(..*length as usize)?;
        targets.reserve(range.len());
        for encoded in range {
            targets.push(InboxTarget::decode(encoded.as_ref()).ok()?);
        }
    }
    Some(())
}

/// Iterates over the lists of targets that can be packed. Their order is that of [`PackedTargets::lists`], so it is part
/// of the log's format.
pub fn target_lists_mut(commands: &mut [ShardCommand]) -> impl Iterator<Item = &mut Vec<InboxTarget>> {
    commands.iter_mut().flat_map(|command| {
        let (in_this_shard, by_shard) = match &mut command.kind {
            Some(shard_command::Kind::Enqueue(enqueue)) => (Some(&mut enqueue.targets), &mut [][..]),
            Some(shard_command::Kind::ReceiveQos2(receive)) => (None, &mut receive.targets[..]),
            Some(_) | None => (None, &mut [][..]),
        };
        in_this_shard.into_iter().chain(by_shard.iter_mut().map(|shard| &mut shard.targets))
    })
}
