//! The shards that a replica has split off, until they no longer depend on its log.
//!
//! Until a majority of a child's voters has stored it, only the parent's snapshot and log are sure to have its messages. So the
//! parent takes no snapshot meanwhile. A restart then repeats the split, and no follower can skip it.

use std::collections::BTreeMap;
use std::io;

use rollcall_schema::ids::{GroupId, LogIndex};
use rollcall_state::inbox::ChildShard;
use rollcall_storage::{BodyFileSet, SnapshotWriter};

use super::ShardReplica;

/// A child's log begins this far after the entry that has split its parent. Retained messages are ordered by their index,
/// and a node may still get an index from the parent some time after the split.
const CHILD_INDEX_OFFSET: u64 = 1_000_000_000;
/// A replica that has applied this index is not empty. If it is a child's, it has all that its parent had at the split.
pub(crate) const ANY_APPLIED_INDEX: LogIndex = LogIndex(1);

/// The first state of a child.
#[derive(Clone)]
pub(crate) struct PendingChild {
    state: ChildShard,
    /// The parent's files at the split.
    files: BodyFileSet,
    /// The index of this state in the child's log.
    pub index: LogIndex,
}

pub(super) type PendingChildren = BTreeMap<GroupId, PendingChild>;

impl PendingChild {
    pub(crate) fn new(state: ChildShard, files: BodyFileSet, split_index: LogIndex) -> Self {
        PendingChild { state, files, index: LogIndex(split_index.0 + CHILD_INDEX_OFFSET) }
    }

    pub(crate) fn shard_id(&self) -> GroupId {
        self.state.group_id()
    }

    /// Writes the state as a snapshot that refers to the parent's files. Only the bodies that were in none are written.
    pub(crate) fn write_to(self, snapshot: &mut SnapshotWriter, max_file_bytes: u64) -> io::Result<()> {
        let shard = self.state.into_shard();
        let mut files = self.files.writer(max_file_bytes);
        shard.bodies().unsaved().try_for_each(|(id, body)| files.append(id, body))?;
        snapshot.refer_to(files.finish()?);
        shard.write_detached_to(snapshot)
    }
}

impl ShardReplica {
    /// Keeps the children that the entry at `index` has split off. The caller holds the write lock of the state.
    pub(super) fn add_children(&self, children: Vec<ChildShard>, index: LogIndex) {
        for child in children {
            tracing::info!(
                shard = self.shard_id.0,
                child = child.group_id().0,
                index = index.0,
                "divided shard replica"
            );
            self.children.lock().insert(child.group_id(), PendingChild::new(child, self.bodies.files(), index));
            // Otherwise the child could take this shard's bodies for garbage.
            self.claim_whole_files();
            self.wake_all_readers();
        }
    }

    pub(crate) fn pending_children(&self) -> Vec<PendingChild> {
        self.children.lock().values().cloned().collect()
    }

    /// Forgets a child that no longer needs this replica.
    pub(crate) fn release_child(&self, child: GroupId) {
        self.children.lock().remove(&child);
    }

    /// Makes this replica's first retained messages wait for the last ones of its parent.
    pub(crate) fn inherit_retained_writers(&self, parent: &ShardReplica) {
        *self.retained_writers.lock() = parent.retained_writers.lock().for_child(parent.shard_id);
    }
}
