//! Leases, which let a node act on its local copy of the roster without asking the leader.
//!
//! [`NodeLeases`] is the holder's side, and `LeaseTable` is the roster leader's record of all holders. A lease starts
//! when its request was *sent* and is measured with `CLOCK_BOOTTIME`, so it always expires on the holder before it does
//! in the leader's table. It is valid only once the holder has applied the index that came with the grant.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::{LogIndex, NodeEpoch, NodeId};
use rollcall_util::clock::boottime;
use rollcall_util::watch::WatchExt as _;
use tokio::sync::watch;

use crate::node::interruptions::InterruptionTracker;
pub use crate::node::interruptions::ServicePeriod;

/// The two leases of the local node: the route lease allows it to match publishes, and the longer node lease to keep
/// its connections.
#[derive(Debug)]
pub struct NodeLeases {
    route_lease: Duration,
    node_lease: Duration,
    /// The boot time at which the route lease expires, or [`REVOKED`] or [`NO_LEASE`].
    route_expiry_ns: AtomicU64,
    /// The boot time at which the node lease expires, or [`REVOKED`] or [`NO_LEASE`].
    node_expiry_ns: watch::Sender<u64>,
    /// How often a route lease was granted after the previous one had expired or been invalidated.
    lapse_count: AtomicU64,
    was_granted: AtomicBool,
    /// The boot time at which the last granted request was sent. Initially, the start of the node.
    last_quorum_contact_ns: AtomicU64,
    interruptions: Mutex<InterruptionTracker>,
}

/// The expiry of a lease that is permanently revoked.
const REVOKED: u64 = 0;
/// The expiry of a lease that is invalid until the next grant.
const NO_LEASE: u64 = 1;

impl NodeLeases {
    pub(crate) fn new(route_lease: Duration, node_lease: Duration) -> Self {
        NodeLeases {
            route_lease,
            node_lease,
            route_expiry_ns: AtomicU64::new(NO_LEASE),
            node_expiry_ns: watch::Sender::new(NO_LEASE),
            lapse_count: AtomicU64::new(0),
            was_granted: AtomicBool::new(false),
            last_quorum_contact_ns: AtomicU64::new(boottime().as_nanos()),
            interruptions: Mutex::default(),
        }
    }

    /// Returns whether the route lease is valid. Check it after reading a PUBLISH and before matching it.
    #[inline]
    pub fn may_route(&self) -> bool {
        boottime().as_nanos() < self.route_expiry_ns.load(Ordering::Acquire)
    }

    /// Waits until the route lease is valid.
    pub async fn wait_for_route_lease(&self) {
        let mut granted = self.node_expiry_ns.subscribe();
        while !self.may_route() {
            // The channel never closes, because `self` holds the sender.
            if granted.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until the route lease has been invalid at any time since the first poll.
    pub(crate) async fn wait_for_route_lease_lapse(&self) {
        // After a pause of the process, the lease may be valid again by the time that this task runs.
        let lapse_count = self.lapse_count();
        while self.may_route() && self.lapse_count() == lapse_count {
            tokio::time::sleep(self.route_lease_remaining()).await;
        }
    }

    /// Returns whether the node lease is valid. That of the roster's only voter does not expire.
    pub fn may_keep_connections(&self) -> bool {
        let expiry_ns = self.node_expiry_ns.get();
        boottime().as_nanos() < expiry_ns || (is_granted(expiry_ns) && self.interruptions.lock().is_only_voter)
    }

    /// Returns whether a lease was granted within the last route lease. Unlike [`Self::may_route`], it stays true after
    /// a drain has revoked the route lease.
    pub fn has_recent_quorum_contact(&self) -> bool {
        self.node_lease_remaining() + self.route_lease > self.node_lease
    }

    /// Returns the time since the last lease grant, if that is longer than a route lease.
    pub fn time_without_quorum(&self) -> Option<Duration> {
        let silence = boottime().since(BootTime::from_nanos(self.last_quorum_contact_ns.load(Ordering::Acquire)));
        Some(silence).filter(|silence| *silence > self.route_lease)
    }

    /// Returns the time until the route lease expires.
    pub fn route_lease_remaining(&self) -> Duration {
        Duration::from_nanos(self.route_expiry_ns.load(Ordering::Acquire).saturating_sub(boottime().as_nanos()))
    }

    /// Returns the time until the node lease expires.
    pub fn node_lease_remaining(&self) -> Duration {
        Duration::from_nanos(self.node_expiry_ns.get().saturating_sub(boottime().as_nanos()))
    }

    /// Starts the service of a connection. The router must know the connection already, so that a fence closes it.
    pub fn start_service_period(&self) -> ServicePeriod {
        self.interruptions().start_period()
    }

    /// Returns when a closing connection was last served, if it has lost the node lease or has not outlasted a pause.
    /// `alive_until` is when it was found closed, or its last input if it has timed out.
    pub fn served_until(&self, period: &ServicePeriod, alive_until: BootTime) -> Option<BootTime> {
        self.interruptions().served_until(period, alive_until)
    }

    /// Returns the record of pauses and expired node leases, brought up to date.
    pub(crate) fn interruptions(&self) -> MutexGuard<'_, InterruptionTracker> {
        let mut interruptions = self.interruptions.lock();
        // Read the clock first, so that a concurrent renewal cannot look like an expiry.
        let now = boottime();
        let expiry = Some(self.node_expiry_ns.get()).filter(|ns| is_granted(*ns)).map(BootTime::from_nanos);
        interruptions.observe(now, expiry.map(|expiry| expiry - self.node_lease..expiry));
        interruptions
    }

    /// Returns whether this node has had a lease since it started.
    pub(crate) fn was_granted(&self) -> bool {
        self.was_granted.load(Ordering::Acquire)
    }

    /// Returns a counter that increases each time the route lease is regained. Work queued before that may have been
    /// overtaken on other nodes.
    pub(crate) fn lapse_count(&self) -> u64 {
        self.lapse_count.load(Ordering::Acquire)
    }

    /// Watches the expiry of the node lease: see [`is_granted`].
    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.node_expiry_ns.subscribe()
    }

    /// Extends both leases for a grant that was requested at `requested_at` and whose index has been applied.
    pub(crate) fn renew(&self, requested_at: BootTime) {
        // Record an expiry before the renewal hides it.
        drop(self.interruptions());
        // The first grant is no lapse, because no work can have been queued before it.
        if self.was_granted.swap(true, Ordering::AcqRel) && !self.may_route() {
            self.lapse_count.fetch_add(1, Ordering::AcqRel);
        }
        self.last_quorum_contact_ns.fetch_max(requested_at.as_nanos(), Ordering::AcqRel);
        // Both run from the request, so a late response shortens the lease, and it never outlasts the leader's record.
        self.update_route_expiry(|last| extend_expiry(last, requested_at + self.route_lease));
        self.node_expiry_ns.send_modify(|last| *last = extend_expiry(*last, requested_at + self.node_lease));
    }

    /// Revokes both leases and ignores all future grants.
    pub(crate) fn revoke_permanently(&self) {
        self.revoke_route_lease_permanently();
        self.node_expiry_ns.send_replace(REVOKED);
    }

    /// Revokes the route lease and ignores future grants of it, so that the barrier need not wait for this node.
    pub(crate) fn revoke_route_lease_permanently(&self) {
        self.route_expiry_ns.store(REVOKED, Ordering::Release);
    }

    /// Invalidates both leases until the next grant.
    pub(crate) fn invalidate(&self) {
        let invalidated = |last| if last == REVOKED { REVOKED } else { NO_LEASE };
        self.update_route_expiry(invalidated);
        self.node_expiry_ns.send_modify(|last| *last = invalidated(*last));
    }

    fn update_route_expiry(&self, change: impl Fn(u64) -> u64) {
        // This cannot fail, because the closure always returns `Some`.
        let _ = self.route_expiry_ns.fetch_update(Ordering::AcqRel, Ordering::Acquire, |last| Some(change(last)));
    }
}

/// Returns whether an expiry from [`NodeLeases::watch`] belongs to a granted lease, which may have expired since.
pub(crate) fn is_granted(until: u64) -> bool {
    until > NO_LEASE
}

/// Returns the later of two expiries, unless the lease is revoked.
fn extend_expiry(last: u64, until: BootTime) -> u64 {
    if last == REVOKED { REVOKED } else { last.max(until.as_nanos()) }
}

/// The leader's record of one node's lease.
#[derive(Debug, Clone, Copy, Default)]
struct LeaseHolder {
    epoch: NodeEpoch,
    /// The latest time at which its route lease can expire.
    expires_at: BootTime,
    /// When it was last granted a lease, or when the leader first noticed its current epoch.
    last_granted_at: BootTime,
    /// The highest index that it has reported as applied.
    applied: LogIndex,
}

/// How often the leader samples its own applied index.
const PROGRESS_SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// The roster leader's record of all leases, from which it computes the barrier and detects failed nodes. It is pure:
/// the time is an argument.
#[derive(Debug)]
pub(crate) struct LeaseTable {
    route_lease: Duration,
    term: u64,
    /// Since when this leader has had a quorum without interruption. Node timeouts count from here at the earliest.
    observing_since: BootTime,
    holders: BTreeMap<NodeId, LeaseHolder>,
    /// The node epochs that are being declared down, and get no more leases.
    blocked: BTreeSet<(NodeId, NodeEpoch)>,
    announced_barrier: LogIndex,
    /// When the leader had applied which index, oldest first. Only the first sample may be older than the allowed lag.
    progress: VecDeque<(BootTime, LogIndex)>,
    /// The nodes whose leases are not renewed because they lag behind.
    lagging: BTreeSet<NodeId>,
}

impl LeaseTable {
    pub(crate) fn new(route_lease: Duration) -> Self {
        LeaseTable {
            route_lease,
            term: 0,
            observing_since: BootTime::default(),
            holders: BTreeMap::new(),
            blocked: BTreeSet::new(),
            announced_barrier: LogIndex(0),
            progress: VecDeque::new(),
            lagging: BTreeSet::new(),
        }
    }

    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    /// Resets the table for a new term. The leader does not know what its predecessor granted, so it assumes that every
    /// member holds a full route lease.
    pub(crate) fn start_term(&mut self, term: u64, members: impl IntoIterator<Item = NodeId>, now: BootTime) {
        if term <= self.term {
            return;
        }
        self.term = term;
        self.observing_since = now;
        self.blocked.clear();
        self.progress.clear();
        let expires_at = now + self.route_lease;
        self.holders = members
            .into_iter()
            .map(|node| {
                (node, LeaseHolder { epoch: NodeEpoch(0), expires_at, last_granted_at: now, applied: LogIndex(0) })
            })
            .collect();
    }

    /// Records a lease for `node`, and returns the index that it must apply first, or `None` if the node is blocked.
    ///
    /// `read_index` must have been confirmed by a quorum after the request arrived.
    pub(crate) fn grant(
        &mut self,
        node: NodeId,
        epoch: NodeEpoch,
        read_index: LogIndex,
        now: BootTime,
    ) -> Option<LogIndex> {
        if self.is_blocked(node, epoch) {
            return None;
        }
        let expires_at = now + self.route_lease;
        let holder = self.holders.entry(node).or_default();
        *holder = LeaseHolder { epoch, expires_at, last_granted_at: now, applied: holder.applied };
        // The barrier may have advanced without this node while it had no lease, so it must apply that much too.
        Some(read_index.max(self.announced_barrier))
    }

    /// Updates whether a node that has applied the log up to `applied` counts as lagging, and returns whether its lease
    /// may be renewed.
    ///
    /// Every SUBACK in the cluster waits for all lease holders, so a holder may lag by at most half a route lease. A
    /// node that has fallen behind stays excluded for as long as its disk is slow.
    pub(crate) fn check_keeps_up(
        &mut self,
        node: NodeId,
        applied: LogIndex,
        has_slow_disk: bool,
        requested_at: BootTime,
    ) -> bool {
        let max_lag = self.route_lease / 2;
        let due = self.progress.front().filter(|(at, _)| *at + max_lag <= requested_at);
        let is_behind = due.is_some_and(|(_, index)| applied < *index);
        if is_behind {
            self.lagging.insert(node);
        } else if !has_slow_disk {
            self.lagging.remove(&node);
        }
        !self.is_lagging(node)
    }

    pub(crate) fn is_lagging(&self, node: NodeId) -> bool {
        self.lagging.contains(&node)
    }

    /// Samples the leader's applied index, for [`Self::check_keeps_up`].
    pub(crate) fn record_progress(&mut self, applied: LogIndex, now: BootTime) {
        if self.progress.back().is_none_or(|(at, index)| applied > *index && *at + PROGRESS_SAMPLE_INTERVAL <= now) {
            self.progress.push_back((now, applied));
        }
        while self.progress.get(1).is_some_and(|(at, _)| *at + self.route_lease / 2 <= now) {
            self.progress.pop_front();
        }
    }

    /// Records how far a lease holder has applied the log.
    pub(crate) fn report_applied(&mut self, node: NodeId, applied: LogIndex) {
        if let Some(holder) = self.holders.get_mut(&node) {
            holder.applied = holder.applied.max(applied);
        }
    }

    /// Advances and returns the barrier: the index that the leader and every holder of a valid route lease have
    /// applied.
    ///
    /// Nodes for which `has_stopped` is true are ignored, because they gave up their route lease before they announced
    /// the stop.
    pub(crate) fn advance_barrier(
        &mut self,
        own_applied: LogIndex,
        has_stopped: impl Fn(NodeId) -> bool,
        now: BootTime,
    ) -> LogIndex {
        // A lease that has expired here has already expired on its holder, whose next grant will include this barrier.
        let holders = self.holders.iter().filter(|(node, holder)| holder.expires_at > now && !has_stopped(**node));
        let held_back = holders.map(|(_, holder)| holder.applied).min();
        let index = held_back.map_or(own_applied, |applied| applied.min(own_applied));
        self.announced_barrier = self.announced_barrier.max(index);
        self.announced_barrier
    }

    /// Returns when the next lease expires, which may let the barrier advance.
    pub(crate) fn next_expiry(&self, now: BootTime) -> Option<BootTime> {
        self.holders.values().map(|holder| holder.expires_at).filter(|until| *until > now).min()
    }

    /// Returns whether the leader itself holds a lease. Without one it cannot tell which nodes have failed, so this
    /// call then restarts all node timeouts.
    pub(crate) fn may_detect_failures(&mut self, me: NodeId, now: BootTime) -> bool {
        let confirmed = self.holders.get(&me).is_some_and(|holder| holder.expires_at > now);
        if !confirmed {
            self.observing_since = now;
        }
        confirmed
    }

    /// Returns whether a node that is up has had no lease for so long that it must have fenced itself.
    pub(crate) fn is_overdue(&mut self, node: NodeId, epoch: NodeEpoch, node_timeout: Duration, now: BootTime) -> bool {
        let holder = self.holders.entry(node).or_insert(LeaseHolder {
            epoch,
            expires_at: now,
            last_granted_at: now,
            applied: LogIndex(0),
        });
        // This is the first check since the node registered or since the election, so its timeout starts now.
        if holder.epoch != epoch {
            holder.epoch = epoch;
            holder.last_granted_at = now;
        }
        now >= holder.last_granted_at.max(self.observing_since) + node_timeout
    }

    /// Returns the best next leader: the other voter with a valid lease that has applied the most.
    pub(crate) fn successor(&self, me: NodeId, voters: &BTreeSet<NodeId>, now: BootTime) -> Option<NodeId> {
        let others = self.holders.iter().filter(|(node, holder)| **node != me && holder.expires_at > now);
        let others = others.filter(|(node, _)| voters.contains(node));
        others.max_by_key(|(_, holder)| holder.applied).map(|(node, _)| *node)
    }

    pub(crate) fn has_route_lease(&self, node: NodeId, now: BootTime) -> bool {
        self.holders.get(&node).is_some_and(|holder| holder.expires_at > now)
    }

    pub(crate) fn is_blocked(&self, node: NodeId, epoch: NodeEpoch) -> bool {
        self.blocked.contains(&(node, epoch))
    }

    /// Denies all further leases to this epoch of a node, because it is about to be declared down.
    pub(crate) fn block(&mut self, node: NodeId, epoch: NodeEpoch) {
        self.blocked.insert((node, epoch));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUTE_LEASE: Duration = Duration::from_secs(2);

    const NONE_STOPPED: fn(NodeId) -> bool = |_| false;

    fn at(millis: u64) -> BootTime {
        BootTime::from_millis(1_000_000 + millis)
    }

    fn table_after_election() -> LeaseTable {
        let mut table = LeaseTable::new(ROUTE_LEASE);
        table.start_term(5, [1, 2, 3].map(NodeId), at(0));
        table
    }

    #[test]
    fn new_leader_holds_barrier_until_all_report_or_leases_expire() {
        let mut table = table_after_election();
        assert_eq!(table.advance_barrier(LogIndex(100), NONE_STOPPED, at(1999)), LogIndex(0));
        assert_eq!(table.advance_barrier(LogIndex(100), NONE_STOPPED, at(2000)), LogIndex(100));
        let mut table = table_after_election();
        for node in [1, 2] {
            table.report_applied(NodeId(node), LogIndex(90));
        }
        assert_eq!(table.advance_barrier(LogIndex(100), NONE_STOPPED, at(10)), LogIndex(0));
        table.report_applied(NodeId(3), LogIndex(80));
        assert_eq!(table.advance_barrier(LogIndex(100), NONE_STOPPED, at(10)), LogIndex(80));
    }

    #[test]
    fn unresponsive_holder_delays_barrier_until_its_lease_expires() {
        let mut table = table_after_election();
        for node in [1, 2, 3] {
            table.report_applied(NodeId(node), LogIndex(10));
            assert_eq!(table.grant(NodeId(node), NodeEpoch(1), LogIndex(10), at(2500)), Some(LogIndex(10)));
        }
        table.report_applied(NodeId(1), LogIndex(20));
        table.report_applied(NodeId(2), LogIndex(20));
        assert_eq!(table.advance_barrier(LogIndex(20), NONE_STOPPED, at(4499)), LogIndex(10));
        assert_eq!(table.next_expiry(at(4499)), Some(at(4500)));
        assert_eq!(table.advance_barrier(LogIndex(20), NONE_STOPPED, at(4500)), LogIndex(20));
    }

    #[test]
    fn lagging_node_gets_no_lease_until_caught_up_with_fast_disk() {
        let mut table = table_after_election();
        let mut keeps_up = |millis: u64, leader: u64, follower: u64, has_slow_disk: bool| {
            table.record_progress(LogIndex(leader), at(millis));
            table.check_keeps_up(NodeId(2), LogIndex(follower), has_slow_disk, at(millis))
        };
        assert!(keeps_up(0, 10, 10, false));
        assert!(keeps_up(500, 20, 10, true));
        assert!(keeps_up(1_400, 30, 10, true), "it is less than a second behind");
        assert!(!keeps_up(1_500, 30, 10, true));
        assert!(!keeps_up(2_000, 30, 30, true));
        assert!(keeps_up(2_500, 30, 30, false));
        assert!(keeps_up(60_000, 30, 30, true), "nothing is committed while all disks hang");
    }

    #[test]
    fn stopped_node_does_not_delay_barrier() {
        let mut table = table_after_election();
        for node in [1, 2] {
            table.report_applied(NodeId(node), LogIndex(20));
        }
        assert_eq!(table.advance_barrier(LogIndex(20), NONE_STOPPED, at(10)), LogIndex(0));
        assert_eq!(table.advance_barrier(LogIndex(20), |node| node == NodeId(3), at(10)), LogIndex(20));
    }

    #[test]
    fn returning_node_must_apply_announced_barrier_first() {
        let mut table = table_after_election();
        assert_eq!(table.advance_barrier(LogIndex(50), NONE_STOPPED, at(3000)), LogIndex(50));
        assert_eq!(table.grant(NodeId(3), NodeEpoch(1), LogIndex(40), at(3001)), Some(LogIndex(50)));
        assert_eq!(
            table.advance_barrier(LogIndex(60), NONE_STOPPED, at(3002)),
            LogIndex(50),
            "it has reported nothing yet"
        );
    }

    #[test]
    fn blocked_node_gets_no_lease_until_its_next_epoch() {
        let mut table = table_after_election();
        assert!(!table.is_overdue(NodeId(2), NodeEpoch(4), Duration::from_secs(10), at(0)));
        assert!(!table.is_overdue(NodeId(2), NodeEpoch(4), Duration::from_secs(10), at(9_999)));
        assert!(table.is_overdue(NodeId(2), NodeEpoch(4), Duration::from_secs(10), at(10_000)));
        table.block(NodeId(2), NodeEpoch(4));
        assert_eq!(table.grant(NodeId(2), NodeEpoch(4), LogIndex(1), at(10_001)), None);
        assert_eq!(table.grant(NodeId(2), NodeEpoch(5), LogIndex(1), at(10_002)), Some(LogIndex(1)));
        assert!(!table.is_overdue(NodeId(2), NodeEpoch(5), Duration::from_secs(10), at(20_001)));
    }

    #[test]
    fn node_timeout_restarts_with_new_epoch() {
        let mut table = table_after_election();
        assert!(!table.is_overdue(NodeId(2), NodeEpoch(5), Duration::from_secs(10), at(20_000)));
        assert!(table.is_overdue(NodeId(2), NodeEpoch(5), Duration::from_secs(10), at(30_000)));
    }

    #[test]
    fn lease_starts_when_request_was_sent() {
        let leases = NodeLeases::new(Duration::from_millis(200), Duration::from_millis(700));
        assert!(!leases.may_route());
        leases.renew(boottime());
        assert!(leases.may_route() && leases.may_keep_connections());
        leases.invalidate();
        let lapses = leases.lapse_count();
        leases.renew(boottime());
        assert_eq!(leases.lapse_count(), lapses + 1, "others may have moved on meanwhile");
        leases.renew(boottime());
        assert_eq!(leases.lapse_count(), lapses + 1);
        leases.invalidate();
        leases.renew(boottime() - Duration::from_millis(300));
        assert!(!leases.may_route());
        assert!(leases.may_keep_connections());
        assert!(leases.node_lease_remaining() <= Duration::from_millis(400));
    }

    #[test]
    fn renewal_does_not_hide_an_expiry_from_the_fence() {
        let leases = NodeLeases::new(Duration::from_secs(2), Duration::from_secs(7));
        leases.renew(boottime() - Duration::from_secs(8));
        leases.renew(boottime());
        assert!(leases.interruptions().take_expiry());
    }

    #[test]
    fn permanently_revoked_lease_is_not_renewed() {
        let leases = NodeLeases::new(Duration::from_secs(200), Duration::from_secs(700));
        leases.renew(boottime());
        leases.invalidate();
        assert!(!leases.has_recent_quorum_contact());
        leases.renew(boottime());
        assert!(leases.may_route() && leases.has_recent_quorum_contact());
        leases.revoke_route_lease_permanently();
        leases.invalidate();
        leases.renew(boottime());
        assert!(!leases.may_route() && leases.has_recent_quorum_contact() && leases.may_keep_connections());
        leases.revoke_permanently();
        leases.renew(boottime());
        assert!(!leases.may_route() && !leases.has_recent_quorum_contact() && !leases.may_keep_connections());
    }
}
