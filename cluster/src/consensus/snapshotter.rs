//! Decides when to take a snapshot of a group and purge its log. A node takes one snapshot at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::Fatal;
use rollcall_schema::ids::{GroupId, LogIndex};
use rollcall_storage::SegmentPin;
use tokio::time::Instant;

use crate::consensus::group_labels::group_name;
use crate::consensus::groups::{RaftGroup, RaftGroups};
use crate::consensus::raft::TypeConfig;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::node::low_disk::ReplicaAdmission;

/// How many entries before a snapshot stay in the log, so that a slightly lagging follower needs no snapshot.
const ENTRIES_KEPT_BEHIND_SNAPSHOT: u64 = 500;
/// Fewer entries are kept if they would exceed the snapshot threshold even at this size. Only the simulation has such a
/// low threshold.
const SMALL_ENTRY_BYTES: u64 = 128;
/// A group counts as idle when its log has not changed for this long.
const IDLE_THRESHOLD: Duration = Duration::from_secs(5);
/// An idle group gets a snapshot when its log exceeds this size.
const MAX_IDLE_LOG_BYTES: u64 = 1 << 20;
/// An idle group gets a new snapshot when the old one exceeds four times the current state by this much.
const MAX_SNAPSHOT_SLACK_BYTES: u64 = 16 << 20;
/// Replaces the thresholds for the log and snapshot sizes while the disk is almost full.
const LOW_DISK_THRESHOLD_BYTES: u64 = 1 << 20;
/// A snapshot is taken to free the space of deleted messages if that exceeds twice what it writes by this much.
const MIN_RECLAIMED_BYTES: u64 = 1 << 20;
/// The minimum time between two snapshots of a group that only free such space.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(1);
/// A leader keeps the entries that a follower lacks until it has been silent for this long, which covers a restart.
const MAX_FOLLOWER_SILENCE: Duration = Duration::from_secs(60);
/// How long a requested snapshot is waited for.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
/// The minimum time between two attempts to purge the same entries. A follower may still be reading them.
const PURGE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The size of one group's log, and when it last changed.
struct RaftGroupLogSize {
    size_bytes: u64,
    /// The size of the log when the last snapshot was requested, less what has been purged since.
    covered_bytes: u64,
    changed_at: Instant,
    /// When a snapshot was last requested.
    requested_at: Option<Instant>,
    /// Whether a snapshot has been postponed for lack of disk space since then.
    is_waiting_for_space: bool,
}

/// A snapshot that has been requested and is not complete yet.
struct PendingSnapshot {
    group: GroupId,
    /// The snapshot will cover at least this index.
    index: LogIndex,
    /// The log is then purged at least up to this index.
    purge_to: u64,
    requested_at: Instant,
    /// How many of the group's snapshots had been left unfinished before the request. If that count rises, this one has
    /// failed.
    abandoned_count_before: u64,
}

/// Requests snapshots and log purges for all groups of this node.
pub(crate) struct SnapshotScheduler {
    groups: Arc<RaftGroups>,
    disk_space: Arc<DiskSpaceMonitor>,
    admission: Arc<ReplicaAdmission>,
    /// `cluster.snapshot_threshold`: the size of log that triggers a snapshot.
    snapshot_after_bytes: u64,
    log_usage: BTreeMap<GroupId, RaftGroupLogSize>,
    pending: Option<PendingSnapshot>,
    /// The group that kept the oldest log segment alive at the last attempt to release it, and when that was.
    last_purge: Option<(SegmentPin, Instant)>,
}

impl SnapshotScheduler {
    pub(crate) fn new(
        groups: Arc<RaftGroups>,
        disk_space: Arc<DiskSpaceMonitor>,
        admission: Arc<ReplicaAdmission>,
        snapshot_after_bytes: u64,
    ) -> Self {
        SnapshotScheduler {
            groups,
            disk_space,
            admission,
            snapshot_after_bytes,
            log_usage: BTreeMap::new(),
            pending: None,
            last_purge: None,
        }
    }

    /// Completes the pending snapshot, if any, and then requests the next one that is due.
    pub(crate) async fn tick(&mut self) {
        let mut groups = self.groups.all();
        self.log_usage.retain(|group_id, _| groups.iter().any(|group| group.group_id == *group_id));
        for group in &groups {
            self.update_log_usage(group.group_id);
        }
        if !self.finish_pending().await {
            return;
        }
        // The group that has waited longest comes first, so that busy ones cannot take every turn.
        groups.sort_by_key(|group| self.log_usage.get(&group.group_id).and_then(|usage| usage.requested_at));
        for group in &groups {
            if let Some(purge_to) = self.snapshot_due(group)
                && self.request_snapshot(group, purge_to).await
            {
                return;
            }
            if self.is_worth_reclaiming(group) && self.trigger_snapshot(group, 0).await {
                return;
            }
        }
    }

    fn update_log_usage(&mut self, group_id: GroupId) {
        let size_bytes = self.groups.log().group_bytes(group_id.0);
        let new = || RaftGroupLogSize {
            size_bytes: 0,
            covered_bytes: 0,
            changed_at: Instant::now(),
            requested_at: None,
            is_waiting_for_space: false,
        };
        let usage = self.log_usage.entry(group_id).or_insert_with(new);
        usage.covered_bytes = usage.covered_bytes.min(size_bytes);
        if usage.size_bytes != size_bytes {
            usage.size_bytes = size_bytes;
            usage.changed_at = Instant::now();
        }
    }

    /// Purges the log if the pending snapshot is complete. Returns whether no snapshot is pending any more.
    async fn finish_pending(&mut self) -> bool {
        let Some(pending) = self.pending.take() else { return true };
        let Some(group) = self.groups.get(pending.group) else { return true };
        let latest = group.snapshots.latest().map_or(0, |snapshot| snapshot.index);
        if latest >= pending.index.0 {
            // A snapshot becomes the latest only once it is durable, so a restart no longer needs the entries that it
            // covers.
            let kept = ENTRIES_KEPT_BEHIND_SNAPSHOT.min(self.snapshot_after_bytes / SMALL_ENTRY_BYTES);
            self.purge_log(&group, pending.purge_to.max(latest.saturating_sub(kept))).await;
            return true;
        }
        if group.snapshots.abandoned_snapshot_count() > pending.abandoned_count_before {
            return true;
        }
        if pending.requested_at.elapsed() > SNAPSHOT_TIMEOUT {
            tracing::warn!(group = group_name(group.group_id), "timed out waiting for snapshot");
            return true;
        }
        // Raft ignores a request while it builds a snapshot, which may be an earlier one. An error shows in the next request.
        let _ = group.raft.trigger().snapshot().await;
        self.pending = Some(pending);
        false
    }

    /// If the group needs a snapshot, returns the index up to which its log must then be purged, or 0 for the default.
    fn snapshot_due(&self, group: &RaftGroup) -> Option<u64> {
        let usage = self.log_usage.get(&group.group_id)?;
        let (index, snapshot_bytes) = group.snapshots.latest().map_or((0, 0), |latest| (latest.index, latest.len));
        let applied = group.metrics().last_applied.map_or(0, |id| id.index);
        let cost = group.state.snapshot_cost();
        let uncovered_bytes = usage.size_bytes - usage.covered_bytes + cost.extra_log_bytes;
        let is_low_on_disk = self.disk_space.is_low();
        // Scale the threshold with the state, so that a large state is not rewritten too often.
        let threshold_bytes = if is_low_on_disk {
            LOW_DISK_THRESHOLD_BYTES.max(snapshot_bytes / 4)
        } else {
            self.snapshot_after_bytes.max(snapshot_bytes).max(cost.min_log_bytes)
        };
        // The oldest segment also has entries that the last snapshot covers. Without this allowance for them, each new
        // segment would cause a snapshot, however costly that is.
        let allowance_bytes = if is_low_on_disk { 0 } else { cost.min_log_bytes.min(self.snapshot_after_bytes) };
        // A corrupt segment is replaced immediately, however small the log is.
        let max_log_bytes = if self.groups.log().has_retired_segment() { 0 } else { threshold_bytes + allowance_bytes };
        if let Some(pin) = self.pin_to_release(group.group_id, max_log_bytes) {
            return Some(pin.up_to);
        }
        if self.is_log_too_large_to_copy(group) {
            return Some(applied);
        }
        if applied <= index {
            return None;
        }
        let is_due_early = cost.is_urgent && uncovered_bytes > snapshot_bytes.max(cost.min_log_bytes);
        if uncovered_bytes > threshold_bytes || is_due_early {
            return Some(0);
        }
        let since = if is_low_on_disk { usage.requested_at } else { Some(usage.changed_at) };
        if since.is_some_and(|since| since.elapsed() < IDLE_THRESHOLD) {
            return None;
        }
        // The group is idle, so reclaim disk space: from a log that a small snapshot can replace, or from a snapshot of
        // data that has been deleted.
        let state_bytes = group.state.estimated_snapshot_bytes();
        let is_log_oversized = uncovered_bytes > MAX_IDLE_LOG_BYTES.max(cost.write_bytes / 16);
        let max_slack_bytes = if is_low_on_disk { LOW_DISK_THRESHOLD_BYTES } else { MAX_SNAPSHOT_SLACK_BYTES };
        let is_snapshot_oversized = snapshot_bytes > 4 * state_bytes + max_slack_bytes;
        (is_log_oversized || is_snapshot_oversized).then_some(applied)
    }

    /// Returns whether a new replica had no room for a log that is still complete. Entries take twice the space of their
    /// messages, while the planner counts on a snapshot. After any purge, the next attempt gets one.
    fn is_log_too_large_to_copy(&self, group: &RaftGroup) -> bool {
        self.admission.peers_that_refused(group.group_id).iter().any(|node| !group.voters().contains(node))
            && group.leader_term().is_some()
            && group.metrics().purged.is_none()
            // Nothing can be purged while a follower waits for the first entry.
            && self.last_index_that_followers_have(group) != Some(0)
    }

    /// Returns whether a snapshot would free much more than it writes. That needs neither a quiet log nor a new entry.
    fn is_worth_reclaiming(&self, group: &RaftGroup) -> bool {
        let cost = group.state.snapshot_cost();
        let requested_at = self.log_usage.get(&group.group_id).and_then(|usage| usage.requested_at);
        cost.reclaimable_bytes > 2 * cost.write_bytes + MIN_RECLAIMED_BYTES.min(self.snapshot_after_bytes)
            && requested_at.is_none_or(|at| at.elapsed() >= RECLAIM_INTERVAL)
    }

    /// Returns the group's hold on the oldest log segment if the whole log is larger than `threshold_bytes`, unless
    /// releasing it was just attempted.
    fn pin_to_release(&self, group: GroupId, threshold_bytes: u64) -> Option<SegmentPin> {
        let pin = self.groups.log().oldest_segment_pin().filter(|pin| pin.group == group.0)?;
        let tried = self.last_purge.is_some_and(|(last, at)| last == pin && at.elapsed() < PURGE_RETRY_INTERVAL);
        (!tried && self.groups.log().stats().disk_bytes > threshold_bytes).then_some(pin)
    }

    /// Purges the log if an existing snapshot covers `purge_to`, and otherwise requests a snapshot. Returns false if
    /// there is nothing to do or no disk space.
    async fn request_snapshot(&mut self, group: &RaftGroup, purge_to: u64) -> bool {
        // The default purge keeps some entries, so it is no attempt to release the oldest segment.
        if purge_to != 0
            && let Some(pin) = self.groups.log().oldest_segment_pin().filter(|pin| pin.group == group.group_id.0)
        {
            self.last_purge = Some((pin, Instant::now()));
        }
        let latest = group.snapshots.latest().map_or(0, |snapshot| snapshot.index);
        if purge_to != 0 && purge_to <= latest {
            self.purge_log(group, purge_to).await;
            return true;
        }
        group.metrics().last_applied.is_some_and(|applied| applied.index > latest)
            && self.trigger_snapshot(group, purge_to).await
    }

    /// Starts a snapshot, after which the log is purged at least up to `purge_to`. Returns false if there is no disk space.
    async fn trigger_snapshot(&mut self, group: &RaftGroup, purge_to: u64) -> bool {
        let index = group.metrics().last_applied.map_or(0, |id| id.index);
        let needed_bytes = group.state.snapshot_cost().write_bytes;
        if !self.disk_space.try_reserve_for_snapshot(needed_bytes) {
            self.make_room_for_snapshot(group, needed_bytes).await;
            return false;
        }
        let requested_at = Instant::now();
        if let Some(usage) = self.log_usage.get_mut(&group.group_id) {
            usage.covered_bytes = usage.size_bytes;
            usage.requested_at = Some(requested_at);
            usage.is_waiting_for_space = false;
        }
        let abandoned_count_before = group.snapshots.abandoned_snapshot_count();
        self.pending = Some(PendingSnapshot {
            group: group.group_id,
            index: LogIndex(index),
            purge_to,
            requested_at,
            abandoned_count_before,
        });
        if let Err(fatal) = group.raft.trigger().snapshot().await {
            log_fatal(group, &fatal, "failed to trigger snapshot");
            self.pending = None;
        }
        true
    }

    /// Purges the entries that were kept behind the last snapshot, and warns once that the next one does not fit.
    async fn make_room_for_snapshot(&mut self, group: &RaftGroup, needed_bytes: u64) {
        if let Some(usage) = self.log_usage.get_mut(&group.group_id).filter(|usage| !usage.is_waiting_for_space) {
            usage.is_waiting_for_space = true;
            let group = group_name(group.group_id);
            let free_bytes = self.disk_space.usage().free_bytes;
            tracing::warn!(group, needed_bytes, free_bytes, "not enough disk space for a snapshot; will retry later");
        }
        self.purge_log(group, group.snapshots.latest().map_or(0, |snapshot| snapshot.index)).await;
    }

    async fn purge_log(&self, group: &RaftGroup, up_to: u64) {
        let up_to = up_to.min(self.last_index_that_followers_have(group).unwrap_or(u64::MAX));
        if up_to != 0
            && let Err(fatal) = group.raft.trigger().purge_log(up_to).await
        {
            log_fatal(group, &fatal, "failed to purge log");
        }
    }

    /// Returns the index after which a leader should keep its log for followers that are behind, if it can afford that.
    ///
    /// They would otherwise need the whole backlog, and fall behind the purged log again while they receive it.
    fn last_index_that_followers_have(&self, group: &RaftGroup) -> Option<u64> {
        // These entries also keep those of all other groups on the disk.
        let log_bytes = self.groups.log().stats().disk_bytes;
        let spare_bytes = self.disk_space.spare_bytes();
        if log_bytes > group.state.estimated_snapshot_bytes().min(spare_bytes)
            || self.groups.log().has_retired_segment()
        {
            return None;
        }
        let will_catch_up = |node| {
            self.groups.heartbeat_responses().has_responded_within(node, MAX_FOLLOWER_SILENCE)
                && !self.disk_space.is_low_on_any([node])
        };
        let followers = group.metrics().replication?.into_iter().filter(|(node, _)| will_catch_up(*node));
        followers.map(|(_, matched)| matched.map_or(0, |id| id.index)).min()
    }
}

/// Logs a fatal Raft error, unless the group was stopped on request.
fn log_fatal(group: &RaftGroup, fatal: &Fatal<TypeConfig>, message: &str) {
    if !matches!(fatal, Fatal::Stopped) {
        tracing::error!(group = group_name(group.group_id), %fatal, "{message}: Raft has stopped");
    }
}
