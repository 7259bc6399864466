//! Replaces the restored snapshots of the shards by those of another number of shards.

use std::io::{self, BufReader};

use rollcall_schema::backup::BackupGroup;
use rollcall_schema::ids::GroupId;
use rollcall_state::inbox::{Resharded, Shard};
use rollcall_state::roster::Roster;
use rollcall_storage::{DataDir, SnapshotStore, SpillOptions, SpillStore};

use super::{RestoreError, SnapshotImporter};

/// How much memory the message bodies of all old shards may take. The others are spilled to disk.
const MAX_BODY_MEMORY_BYTES: u64 = 64 << 20;

/// Divides the shards that `snapshots` has imported among those of `roster`.
pub(super) fn reshard(dir: &DataDir, snapshots: &mut SnapshotImporter, roster: &Roster) -> Result<(), RestoreError> {
    let old_groups = snapshots.finished_groups.split_off(1);
    let spill = SpillStore::open(&dir.spill_dir(), SpillOptions::default()).map_err(io::Error::other)?;
    let mut old_shards = Vec::new();
    for group in &old_groups {
        let store = SnapshotStore::open(&dir.snapshots_dir(), group.number)?;
        let max_memory_bytes = MAX_BODY_MEMORY_BYTES / old_groups.len() as u64;
        old_shards.push(read_shard(&store, group.number, &spill, max_memory_bytes)?);
        store.remove()?;
    }
    let fetch = |shard: GroupId, id| spill.get(shard.0, id);
    let resharded = Resharded::new(old_shards, roster, &fetch)?;

    // Retained messages are ordered by their log index, so each new log continues after all old ones.
    let index = old_groups.iter().map(|group| group.index).max().unwrap_or_default();
    for number in 1..=roster.shard_count() {
        let writer = snapshots.begin(BackupGroup { number, index, seq: 0 })?;
        resharded.write_to(GroupId(number), writer, &fetch)?;
    }
    snapshots.finish_current_group()
}

fn read_shard(
    store: &SnapshotStore,
    group: u32,
    spill: &SpillStore,
    max_memory_bytes: u64,
) -> Result<Shard, RestoreError> {
    let stored = store.latest().ok_or(RestoreError::Inconsistent("a shard is missing"))?;
    let mut input = BufReader::new(stored.open()?);
    let shard = Shard::read_spilling(&mut input, max_memory_bytes, &mut |bodies| spill.put(group, bodies).is_ok());
    shard.map_err(|_| RestoreError::Inconsistent("a shard is unreadable"))
}
