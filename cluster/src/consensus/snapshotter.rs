//! When a group's log gives way to a snapshot; one group at a time on a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::Fatal;
use rollcall_proto::ids::{GroupId, LogIndex};
use rollcall_storage::Pin;
use tokio::time::Instant;

use crate::consensus::groups::{Groups, RaftGroup};
use crate::consensus::raft::TypeConfig;
use crate::node::space::Space;

/// Entries older than a snapshot that stay in the log, so that a follower that lags a little needs no snapshot.
const KEPT_BEHIND_SNAPSHOT: u64 = 500;
/// Without new log for so long, a group counts as quiet.
const QUIET: Duration = Duration::from_secs(5);
/// What a quiet group's log may take on disk.
const QUIET_LOG: u64 = 1 << 20;
/// What its snapshot may take besides what is known to be in it.
const SHRUNK: u64 = 16 << 20;
/// Both of any group while the disk is almost full.
const SHORT: u64 = 1 << 20;
/// A snapshot that is not there by then is no longer waited for.
const PATIENCE: Duration = Duration::from_secs(600);
/// Between two requests to free the same entries: a follower may still be reading them.
const PURGE_AGAIN: Duration = Duration::from_secs(5);

/// What is known of one group's log.
struct Account {
    size: u64,
    /// Bytes of log that were there when the last snapshot was asked for, less what was freed since.
    covered: u64,
    changed: Instant,
    /// When a snapshot was last asked for.
    asked: Option<Instant>,
}

/// A snapshot that has been asked for.
struct UnderWay {
    group: GroupId,
    /// It holds at least that.
    index: LogIndex,
    /// Up to which entry the log is freed then, at least.
    purge: u64,
    asked: Instant,
    /// [`Snapshots::abandoned`] of the group before it.
    ///
    /// [`Snapshots::abandoned`]: rollcall_storage::Snapshots::abandoned
    abandoned: u64,
}

pub(crate) struct Snapshotter {
    groups: Arc<Groups>,
    space: Arc<Space>,
    /// Bytes of log that are kept before a snapshot replaces them.
    after: u64,
    accounts: BTreeMap<GroupId, Account>,
    under_way: Option<UnderWay>,
    purged: Option<(Pin, Instant)>,
}

impl Snapshotter {
    pub(crate) fn new(groups: Arc<Groups>, space: Arc<Space>, after: u64) -> Self {
        Snapshotter { groups, space, after, accounts: BTreeMap::new(), under_way: None, purged: None }
    }

    pub(crate) async fn look(&mut self) {
        let groups = self.groups.all();
        self.accounts.retain(|number, _| groups.iter().any(|group| group.number == *number));
        for group in &groups {
            self.measure(group.number);
        }
        if !self.finish().await {
            return;
        }
        for group in &groups {
            if let Some(purge) = self.due(group)
                && self.ask(group, purge).await
            {
                return;
            }
        }
    }

    fn measure(&mut self, number: GroupId) {
        let size = self.groups.log().size(number.0);
        let new = || Account { size: 0, covered: 0, changed: Instant::now(), asked: None };
        let account = self.accounts.entry(number).or_insert_with(new);
        account.covered = account.covered.min(size);
        if account.size != size {
            account.size = size;
            account.changed = Instant::now();
        }
    }

    /// Whether nothing is under way any more.
    async fn finish(&mut self) -> bool {
        let Some(under_way) = self.under_way.take() else { return true };
        let Some(group) = self.groups.get(under_way.group) else { return true };
        let latest = group.snapshots.latest().map_or(0, |snapshot| snapshot.index);
        if latest >= under_way.index.0 {
            purge(&group, under_way.purge.max(latest.saturating_sub(KEPT_BEHIND_SNAPSHOT))).await;
            return true;
        }
        if group.snapshots.abandoned() > under_way.abandoned {
            return true;
        }
        if under_way.asked.elapsed() > PATIENCE {
            tracing::warn!(group = group.number.0, "a snapshot has not come");
            return true;
        }
        self.under_way = Some(under_way);
        false
    }

    /// If a snapshot is due: up to which entry the log is to be freed with it, at least.
    fn due(&self, group: &RaftGroup) -> Option<u64> {
        let account = self.accounts.get(&group.number)?;
        let (index, state) = group.snapshots.latest().map_or((0, 0), |latest| (latest.index, latest.len));
        let applied = group.metrics().last_applied.map_or(0, |id| id.index);
        let fresh = account.size - account.covered;
        let is_short = self.space.is_short();
        // So that a large state is not written again and again.
        let bound = if is_short { SHORT.max(state / 4) } else { self.after.max(state) };
        // A damaged file of the log goes at once, however little the log takes.
        let max_log_bytes = if self.groups.log().has_retired_segment() { 0 } else { bound };
        if let Some(pin) = self.pin(group.number, max_log_bytes) {
            return Some(pin.up_to);
        }
        if applied <= index {
            return None;
        }
        if fresh > bound {
            return Some(0);
        }
        let since = if is_short { account.asked } else { Some(account.changed) };
        if since.is_some_and(|since| since.elapsed() < QUIET) {
            return None;
        }
        // The time to give disk back: log that a small snapshot replaces, or a snapshot of what is no longer there.
        let weight = group.replicated.weight();
        let small = fresh > QUIET_LOG.max(weight / 16);
        let shrunk = state > 4 * weight + if is_short { SHORT } else { SHRUNK };
        (small || shrunk).then_some(applied)
    }

    /// What the group keeps of the oldest file while all files take more than the bound, unless it was to be freed just
    /// now.
    fn pin(&self, group: GroupId, bound: u64) -> Option<Pin> {
        let pin = self.groups.log().oldest_pin().filter(|pin| pin.group == group.0)?;
        let tried = self.purged.is_some_and(|(last, at)| last == pin && at.elapsed() < PURGE_AGAIN);
        (!tried && self.groups.log().stats().disk_bytes > bound).then_some(pin)
    }

    /// Whether there was something to do, and room for it.
    async fn ask(&mut self, group: &RaftGroup, purge_to: u64) -> bool {
        if let Some(pin) = self.groups.log().oldest_pin().filter(|pin| pin.group == group.number.0) {
            self.purged = Some((pin, Instant::now()));
        }
        let latest = group.snapshots.latest().map_or(0, |snapshot| snapshot.index);
        if purge_to != 0 && purge_to <= latest {
            purge(group, purge_to).await;
            return true;
        }
        let index = group.metrics().last_applied.map_or(0, |id| id.index);
        if index <= latest || !self.space.take_room_for_snapshot(group.replicated.weight()) {
            return false;
        }
        let asked = Instant::now();
        if let Some(account) = self.accounts.get_mut(&group.number) {
            account.covered = account.size;
            account.asked = Some(asked);
        }
        let abandoned = group.snapshots.abandoned();
        self.under_way =
            Some(UnderWay { group: group.number, index: LogIndex(index), purge: purge_to, asked, abandoned });
        if let Err(fatal) = group.raft.trigger().snapshot().await {
            report(group, &fatal, "no snapshot can be taken");
            self.under_way = None;
        }
        true
    }
}

async fn purge(group: &RaftGroup, up_to: u64) {
    if up_to != 0
        && let Err(fatal) = group.raft.trigger().purge_log(up_to).await
    {
        report(group, &fatal, "the log cannot be freed");
    }
}

/// A group that was asked to stop has not failed.
fn report(group: &RaftGroup, fatal: &Fatal<TypeConfig>, what: &str) {
    if !matches!(fatal, Fatal::Stopped) {
        tracing::error!(group = group.number.0, %fatal, "{what}: Raft has stopped");
    }
}
