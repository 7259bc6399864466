//! Replaces the restored snapshots of the shards by those of another number of shards.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, BufReader};

use bytes::Bytes;
use rollcall_schema::backup::BackupGroup;
use rollcall_schema::ids::GroupId;
use rollcall_state::inbox::{Resharded, Shard};
use rollcall_state::roster::Roster;
use rollcall_storage::{BodyFileSet, DataDir, SnapshotStore};

use super::{RestoreError, SnapshotImporter};

/// How much memory the message bodies of all old shards may take. The others are spilled to disk.
const MAX_BODY_MEMORY_BYTES: u64 = 64 << 20;

/// Divides the shards that `snapshots` has imported among those of `roster`.
pub(super) fn reshard(dir: &DataDir, snapshots: &mut SnapshotImporter, roster: &Roster) -> Result<(), RestoreError> {
    let old_groups = snapshots.finished_groups.split_off(1);
    let mut old_files = BTreeMap::new();
    let mut old_shards = Vec::new();
    for group in &old_groups {
        let store = SnapshotStore::open(&dir.snapshots_dir(), group.number)?;
        let max_memory_bytes = MAX_BODY_MEMORY_BYTES / old_groups.len() as u64;
        let (shard, files) = read_shard(&store, snapshots, max_memory_bytes)?;
        old_shards.push(shard);
        old_files.insert(GroupId(group.number), RefCell::new(files.reader()));
        store.remove()?;
    }
    let fetch = |shard: GroupId, id| old_files.get(&shard).ok_or(io::ErrorKind::NotFound)?.borrow_mut().read(id);
    let resharded = Resharded::new(old_shards, roster, &fetch)?;

    // Retained messages are ordered by their log index, so each new log continues after all old ones.
    let index = old_groups.iter().map(|group| group.index).max().unwrap_or_default();
    for number in 1..=roster.shard_count() {
        let writer = snapshots.begin(BackupGroup { number, index, seq: 0 })?;
        resharded.write_to(GroupId(number), writer, &fetch)?;
    }
    snapshots.finish_current_group()
}

/// Reads an old shard, and returns it with the files of the bodies that are not in memory.
fn read_shard(
    store: &SnapshotStore,
    importer: &SnapshotImporter,
    max_memory_bytes: u64,
) -> Result<(Shard, BodyFileSet), RestoreError> {
    let unreadable = |_| RestoreError::Inconsistent("a shard is unreadable");
    let stored = store.latest().ok_or(RestoreError::Inconsistent("a shard is missing"))?;
    let mut input = BufReader::new(stored.open()?);
    if let Some(listed) = &stored.body_files {
        return Ok((Shard::read_detached(&mut input).map_err(unreadable)?, importer.body_files.set_of(listed)?));
    }
    let mut writer = importer.body_files.empty_set().writer(importer.max_file_bytes);
    let mut written = Ok(());
    let mut spill = |bodies: &[(u64, Bytes)]| {
        written = bodies.iter().try_for_each(|(id, body)| writer.append(*id, body));
        written.is_ok()
    };
    let shard = Shard::read_spilling(&mut input, max_memory_bytes, &mut spill).map_err(unreadable)?;
    written?;
    Ok((shard, writer.finish()?))
}
