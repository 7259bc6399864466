//! Creates the local replica of a shard that a split has added, from the local replica of its parent.

use std::collections::BTreeMap;
use std::io;

use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_util::watch::WatchExt as _;

use super::raft_member;
use crate::consensus::groups::RaftGroups;
use crate::consensus::raft::MemberInfo;
use crate::consensus::raft::machine::store_first_snapshot;
use crate::node::blocking::run_blocking;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::replica::RosterReplica;
use crate::replica::body_storage::max_file_bytes;
use crate::shard::ShardReplica;

/// Stores the first state of a child if that is this node's job. Returns whether its replica may start now. One that starts
/// empty gets its data from the child's leader.
pub(super) async fn prepare_child(
    groups: &RaftGroups,
    replica: &RosterReplica,
    disk_space: &DiskSpaceMonitor,
    parent: GroupId,
    child: GroupId,
) -> io::Result<bool> {
    // After a restart, the parent repeats a split that the child has long outgrown.
    if groups.has_files(child) {
        return Ok(true);
    }
    // A node that is not up may be replaying roster entries from before the child moved away.
    if !replica.is_up() {
        return Ok(false);
    }
    // Without first voters the replica starts empty. It then cannot campaign, and gets its state from the leader.
    let Some(voters) = first_voters(groups, replica, child) else { return Ok(true) };
    let Some(parent_replica) = groups.shard(parent) else {
        return Ok(!replica
            .roster()
            .shards()
            .placement(parent)
            .is_some_and(|placement| placement.is_on(replica.node_id())));
    };
    // The parent has not applied the split yet. Wait for that, unless it is paused and so receives no entries.
    if parent_replica.shard().map().origin_of(child).is_none() {
        return Ok(parent_replica.is_paused());
    }
    // There is none if a snapshot has taken the parent past the split.
    if let Some(pending) = parent_replica.pending_children().into_iter().find(|pending| pending.shard_id() == child) {
        let dir = groups.snapshot_dir();
        let max_file_bytes = max_file_bytes(disk_space.usage());
        run_blocking(move || store_first_snapshot(&dir, pending, voters, max_file_bytes)).await??;
        tracing::info!(shard = child.0, parent = parent.0, "stored new shard");
    }
    Ok(true)
}

/// Returns the child's first voters, if this node may start from that membership.
fn first_voters(groups: &RaftGroups, replica: &RosterReplica, child: GroupId) -> Option<BTreeMap<NodeId, MemberInfo>> {
    let roster = replica.roster();
    let founders = roster.shards().founders_with(child, replica.node_id())?;
    // A node that has lost its data could otherwise lead on a membership that the group has left behind.
    let is_unchanged = founders.remaining == founders.voters
        && roster.shards().placement(child)?.members.len() == founders.voters.len();
    if groups.vote_guard().is_repairing() && !is_unchanged {
        return None;
    }
    let voters = founders.voters.iter().copied().map(NodeId);
    Some(voters.map(|voter| (voter, raft_member(&roster, voter).unwrap_or_default())).collect())
}

/// Lets a replica forget the children that have committed an entry of their own, or that this node does not create.
pub(super) fn release_children(groups: &RaftGroups, replica: &RosterReplica, parent: &ShardReplica) {
    for child in parent.pending_children() {
        let shard = child.shard_id();
        // A paused replica has a leader, and its disk needs the parent's snapshots to free space.
        let is_established =
            groups.shard(shard).is_some_and(|replica| replica.applied().get() > child.index || replica.is_paused());
        let roster = replica.roster();
        let is_left_to_others =
            shard.0 <= roster.shards().count() && roster.shards().founders_with(shard, replica.node_id()).is_none();
        drop(roster);
        // An entry after the first state is committed only when a majority of the child has that state. The parent's
        // log is then no longer needed to repeat the split, so the parent may take snapshots again.
        if is_established || is_left_to_others {
            tracing::info!(shard = parent.shard_id().0, child = shard.0, "completed split of shard replica");
            parent.release_child(shard);
        }
    }
}
