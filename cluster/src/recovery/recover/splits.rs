//! Finds the splits on a stopped node's disk, and completes those whose children no survivor has stored.

use std::collections::BTreeMap;
use std::io::{self, BufReader};

use openraft::EntryPayload;
use rollcall_schema::ids::{GroupId, LogIndex, LogTime, NodeId};
use rollcall_schema::roster::RosterBatch;
use rollcall_schema::shard::ShardBatch;
use rollcall_state::inbox::Shard;
use rollcall_state::roster::Roster;
use rollcall_state::shard_map::ShardMap;
use rollcall_storage::{BodyFileSet, BodyFileStore, DiskSpace, SnapshotStore};

use super::{OfflineStorage, RecoverError};
use crate::consensus::raft::MemberInfo;
use crate::consensus::raft::log::LogStore;
use crate::consensus::raft::machine::store_first_snapshot;
use crate::replica::body_storage::max_file_bytes;
use crate::replica::shard::children::PendingChild;

/// What one replica knows of the shard map.
pub(super) struct StoredMaps {
    pub snapshot_version: u32,
    /// As of the end of its log.
    pub latest: ShardMap,
}

impl OfflineStorage {
    pub(super) async fn read_maps(&self, group: GroupId) -> Result<StoredMaps, RecoverError> {
        let snapshot = self.snapshot(group)?.map(|file| file.open().map(BufReader::new)).transpose()?;
        if group == GroupId::ROSTER {
            let roster = snapshot.map(|mut input| Roster::read_from(&mut input)).transpose();
            let mut roster = roster.map_err(io::Error::other)?.unwrap_or_default();
            let snapshot_version = roster.shard_map().version();
            self.replay(group, |time, batch: RosterBatch| drop(roster.apply(time, &batch))).await?;
            return Ok(StoredMaps { snapshot_version, latest: roster.shard_map().clone() });
        }
        let map = snapshot.map(|mut input| Shard::read_map(&mut input)).transpose();
        let mut latest = map.map_err(io::Error::other)?.unwrap_or_default();
        let snapshot_version = latest.version();
        let keep_newest = |_, batch: ShardBatch| {
            if let Some(map) = batch.map.filter(|map| map.splits.len() > latest.splits.len()) {
                latest = ShardMap::from_wire(&map);
            }
        };
        self.replay(group, keep_newest).await?;
        Ok(StoredMaps { snapshot_version, latest })
    }

    /// Stores a child's first state, which it takes from the local replica of its parent.
    pub(super) async fn create_child(&self, child: GroupId, map: &ShardMap, voter: NodeId) -> Result<(), RecoverError> {
        let missing = || io::Error::other(format!("no replica on this node contains shard {child}"));
        let parent_id = map.origin_of(child).ok_or_else(missing)?.parent();
        // A recovery finalizes an upgrade, so no older version will open the directory.
        self.dir.format().enable_body_files()?;
        let (mut parent, files) = self.read_shard(parent_id)?;
        let mut children = Vec::new();
        let apply = |time, batch: ShardBatch| {
            children.extend(batch.map.iter().flat_map(|map| parent.adopt_map(map)));
            parent.apply(time, &batch);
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

    /// Passes on each batch that follows a group's snapshot. Returns the index after the last entry.
    async fn replay<B: prost::Message + Default>(
        &self,
        group: GroupId,
        mut apply: impl FnMut(LogTime, B),
    ) -> Result<LogIndex, RecoverError> {
        let store = LogStore::new(self.log.clone(), group);
        let snapshot = SnapshotStore::open(&self.dir.snapshots_dir(), group.0)?.latest();
        let mut index = snapshot.map_or(0, |snapshot| snapshot.index + 1);
        while let Some(entry) = store.entry(index).await? {
            if let EntryPayload::Normal(stamped) = entry.payload {
                apply(stamped.time, B::decode(stamped.batch).map_err(io::Error::other)?);
            }
            index += 1;
        }
        Ok(LogIndex(index))
    }
}
