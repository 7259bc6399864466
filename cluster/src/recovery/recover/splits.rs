//! Completes the splits on a stopped node's disk whose children no survivor has stored.

use std::collections::BTreeMap;
use std::io::{self, BufReader};

use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::shard::ShardBatch;
use rollcall_state::inbox::Shard;
use rollcall_state::shard_map::ShardMap;
use rollcall_storage::{BodyFileSet, BodyFileStore, DiskSpace, SnapshotStore};

use super::{OfflineStorage, RecoverError};
use crate::consensus::raft::MemberInfo;
use crate::consensus::raft::machine::store_first_snapshot;
use crate::replica::body_storage::max_file_bytes;
use crate::replica::shard::children::PendingChild;

impl OfflineStorage {
    /// Stores a child's first state, which it takes from the local replica of its parent.
    pub(super) async fn create_child(&self, child: GroupId, map: &ShardMap, voter: NodeId) -> Result<(), RecoverError> {
        let missing = || io::Error::other(format!("no replica on this node contains shard {child}"));
        let parent_id = map.origin_of(child).ok_or_else(missing)?.parent();
        self.dir.raise_format()?;
        let (mut parent, files) = self.read_shard(parent_id)?;
        let mut children = Vec::new();
        let apply = |index, time, batch: ShardBatch| {
            children.extend(parent.prepare_for(&batch));
            parent.apply(index, time, &batch);
        };
        let end = self.replay(parent_id, apply).await?;
        // If the log ends before the split, the parent discards these keys with its next batch.
        children.extend(map.to_wire().iter().flat_map(|map| parent.adopt_map(map)));
        let state = children.into_iter().find(|state| state.group_id() == child).ok_or_else(missing)?;
        let voters = BTreeMap::from([(voter, MemberInfo::default())]);
        let max_file_bytes = max_file_bytes(DiskSpace::query(self.dir.path())?);
        Ok(store_first_snapshot(
            &self.dir.snapshots_dir(),
            PendingChild::new(state, files, end),
            voters,
            max_file_bytes,
        )?)
    }

    /// Returns the state in a shard's snapshot, with the files of its bodies.
    fn read_shard(&self, group: GroupId) -> Result<(Shard, BodyFileSet), RecoverError> {
        let store = BodyFileStore::open(&self.dir)?;
        let Some(stored) = SnapshotStore::open(&self.dir.snapshots_dir(), group.0)?.latest() else {
            return Ok((Shard::new(group), store.empty_set()));
        };
        let mut input = BufReader::new(stored.open()?);
        let shard =
            if stored.body_files.is_some() { Shard::read_detached(&mut input) } else { Shard::read_from(&mut input) };
        Ok((shard.map_err(io::Error::other)?, store.set_of(stored.body_files.as_deref().unwrap_or_default())?))
    }
}
