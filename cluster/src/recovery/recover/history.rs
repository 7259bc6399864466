//! Finds the splits and recoveries that a replica on a stopped node's disk has seen.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read};

use rollcall_schema::ids::{GroupId, LogIndex, LogTime};
use rollcall_schema::roster::RosterBatch;
use rollcall_schema::shard::ShardBatch;
use rollcall_state::inbox::Shard;
use rollcall_state::roster::Roster;
use rollcall_state::shard_map::ShardMap;
use rollcall_storage::SnapshotStore;

use super::{OfflineStorage, RecoverError};
use crate::consensus::raft::log::LogStore;

/// What one replica knows as of the end of its log.
pub(super) struct ReplicaHistory {
    pub map: ShardMap,
    /// The version of the map in its snapshot.
    pub snapshot_map_version: u32,
    /// The generation of the latest recovery.
    pub generation: u64,
    /// The remaining founders of each child. Only the roster knows them.
    pub founders: BTreeMap<u32, Vec<u64>>,
}

impl OfflineStorage {
    pub(super) async fn read_history(&self, group: GroupId) -> Result<ReplicaHistory, RecoverError> {
        let snapshot = self.snapshot(group)?.map(|file| file.open().map(BufReader::new)).transpose()?;
        if group == GroupId::ROSTER {
            self.read_roster_history(snapshot).await
        } else {
            self.read_shard_history(group, snapshot).await
        }
    }

    async fn read_roster_history(&self, snapshot: Option<impl Read>) -> Result<ReplicaHistory, RecoverError> {
        let roster = snapshot.map(|mut input| Roster::read_from(&mut input)).transpose();
        let mut roster = roster.map_err(io::Error::other)?.unwrap_or_default();
        let snapshot_map_version = roster.shards().map().version();
        self.replay(GroupId::ROSTER, |_, time, batch: RosterBatch| drop(roster.apply(time, &batch))).await?;
        Ok(ReplicaHistory {
            map: roster.shards().map().clone(),
            snapshot_map_version,
            generation: roster.generation(),
            founders: roster
                .shards()
                .founders()
                .iter()
                .map(|founders| (founders.shard, founders.remaining.clone()))
                .collect(),
        })
    }

    async fn read_shard_history(
        &self,
        group: GroupId,
        snapshot: Option<impl Read>,
    ) -> Result<ReplicaHistory, RecoverError> {
        let header = snapshot.map(|mut input| Shard::read_header(&mut input)).transpose();
        let header = header.map_err(io::Error::other)?.unwrap_or_default();
        let map = header.map.as_ref().map(ShardMap::from_wire).unwrap_or_default();
        let mut history = ReplicaHistory {
            snapshot_map_version: map.version(),
            map,
            generation: header.recovery.map_or(0, |recovery| recovery.generation),
            founders: BTreeMap::new(),
        };
        let keep_newest = |_, _, batch: ShardBatch| {
            if let Some(map) = batch.map.filter(|map| map.splits.len() > history.map.splits.len()) {
                history.map = ShardMap::from_wire(&map);
            }
            history.generation = history.generation.max(batch.recovery.map_or(0, |recovery| recovery.generation));
        };
        self.replay(group, keep_newest).await?;
        Ok(history)
    }

    /// Passes on each batch that follows a group's snapshot. Returns the index after the last entry.
    pub(super) async fn replay<B: prost::Message + Default>(
        &self,
        group: GroupId,
        apply: impl FnMut(LogIndex, LogTime, B),
    ) -> Result<LogIndex, RecoverError> {
        let snapshot = SnapshotStore::open(&self.dir.snapshots_dir(), group.0)?.latest();
        let first = LogIndex(snapshot.map_or(0, |snapshot| snapshot.index + 1));
        Ok(LogStore::new(self.log.clone(), group).replay(first..LogIndex(u64::MAX), apply).await?)
    }
}
