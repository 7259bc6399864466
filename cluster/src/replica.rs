//! The local replica of the roster. Applying an entry also updates the routing table, appends events, notifies the
//! broker and completes pending proposals.
//!
//! The submodules hold the local replicas of shards, the event log, and their helpers.

pub(crate) mod body_storage;
pub(crate) mod expiring_map;
pub mod feed;
pub(crate) mod in_flight_batches;
pub mod link_message;
pub(crate) mod observer;
pub(crate) mod pending;
pub(crate) mod presence_history;
pub(crate) mod progress;
pub(crate) mod qos0_connections;
pub(crate) mod replicated;
pub(crate) mod retained_reports;
pub(crate) mod retained_watermarks;
mod retained_writers;
pub(crate) mod shard;
pub(crate) mod shared_files;
pub(crate) mod snapshot_import;
pub(crate) mod spills;
pub(crate) mod state_lock;
pub(crate) mod ticker;
pub(crate) mod topology;

use std::io::{self, Read, Write};
use std::sync::atomic::AtomicU8;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use rollcall_platform::environment::simulator;
use rollcall_proto::message::Message;
use rollcall_proto::tenant;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::{GroupId, LogIndex, LogTime, NodeEpoch, NodeId, Seq};
use rollcall_schema::roster::{RosterBatch, RosterCommand, RosterOutcome, roster_command, roster_outcome};
use rollcall_state::batch_history::BatchHistory as _;
use rollcall_state::message::{self, from_body};
use rollcall_state::receipts::{RECEIPT_TOPICS_ENTRY, RECEIPTS_SECTION, parse_receipt_filters};
use rollcall_state::roster::level::MIN_LEVEL;
use rollcall_state::roster::{PendingWill, Roster, RosterEffects, RouteChange};
use rollcall_state::routes::{MIN_LOGGED_SESSIONS, RouteTable};
use rollcall_state::shared_group::SharedGroup;
use rollcall_state::tenants::{TENANTS_SECTION, TenantMode};
use rollcall_state::will_recipients::WillRecipients;
use rollcall_util::clock::boottime;
use rollcall_util::watch::WatchExt as _;
use tokio::sync::{Notify, watch};

use crate::node::clock::LogClock;
use crate::node::level::supported_level;
use crate::replica::feed::EventFeed;
use crate::replica::observer::{ClusterObserver, NoBroker};
use crate::replica::pending::PendingProposals;
use crate::replica::qos0_connections::Qos0Connections;
use crate::replica::replicated::{FrozenState, MemoryPressure, ReplicatedState};
use crate::replica::retained_reports::RetainedProgress;
use crate::replica::state_lock::{StateLock, StateReadGuard};
use crate::replica::ticker::AdaptiveTicker;
use crate::replica::topology::Topology;

/// The local copy of the roster, with the routing table and the event log that are derived from it.
///
/// Only the task that applies entries writes `roster`, `routes`, `applied` and `wills_delivered`, and it waits for one at a
/// time. Other tasks may therefore read-lock them in any order.
pub struct RosterReplica {
    me: NodeId,
    roster: StateLock<Roster>,
    /// Written under the write lock of `roster`, so it is never behind what a reader of that has seen.
    topology: StateLock<Topology>,
    /// The roster's [`TenantMode`], written under the same lock.
    tenant_mode: AtomicU8,
    /// Increases whenever the quotas of tenants or the nodes that share them may have changed.
    tenants_generation: AtomicU64,
    clock: Arc<LogClock>,
    /// The index of the last batch that was applied to `roster`. It is written under that lock.
    last_batch_index: AtomicU64,
    routes: StateLock<RouteTable>,
    /// Increases whenever the routes change. A match that was made under another generation may be stale.
    routes_generation: AtomicU64,
    feed: EventFeed,
    /// The [cost](rollcall_state::cost) of the roster and the routes. It is written before a proposal learns its outcome.
    cost_bytes: AtomicU64,
    /// The index of the last applied entry.
    applied: watch::Sender<LogIndex>,
    /// The index of the last entry that needs the barrier. Callers wait for the barrier only up to this index.
    route_index: AtomicU64,
    /// The number of the last will that was passed to local sessions.
    last_will: AtomicU64,
    will_recipients: Mutex<WillRecipients>,
    /// Notified when wills have become due.
    wills_fired: Notify,
    /// The number up to which all wills are in their inboxes.
    wills_delivered: watch::Sender<u64>,
    /// This node's epoch, or 0 while it is not up.
    epoch: watch::Sender<NodeEpoch>,
    /// The boot time at which that epoch began.
    up_since_ns: AtomicU64,
    pub(crate) pending: PendingProposals,
    pub(crate) retained_progress: RetainedProgress,
    /// Set before the node registers or serves other nodes. Until then it only replays its log.
    observer: OnceLock<Weak<dyn ClusterObserver>>,
}

impl RosterReplica {
    pub(crate) fn new(me: NodeId, feed: EventFeed) -> Self {
        // A simulation has few clients, and must reach the code for large routes too.
        let min_logged_sessions = if simulator().is_some() { 2 } else { MIN_LOGGED_SESSIONS };
        RosterReplica {
            me,
            roster: StateLock::default(),
            topology: StateLock::new(Topology::of(&Roster::default())),
            tenant_mode: AtomicU8::new(TenantMode::Off as u8),
            tenants_generation: AtomicU64::new(1),
            clock: Arc::default(),
            last_batch_index: AtomicU64::new(0),
            routes: StateLock::new(RouteTable::with_min_logged_sessions(me, min_logged_sessions)),
            routes_generation: AtomicU64::new(1),
            feed,
            cost_bytes: AtomicU64::new(0),
            applied: watch::Sender::new(LogIndex(0)),
            route_index: AtomicU64::new(0),
            last_will: AtomicU64::new(0),
            will_recipients: Mutex::default(),
            wills_fired: Notify::new(),
            wills_delivered: watch::Sender::new(0),
            epoch: watch::Sender::new(NodeEpoch(0)),
            up_since_ns: AtomicU64::new(0),
            pending: PendingProposals::default(),
            retained_progress: RetainedProgress::default(),
            observer: OnceLock::new(),
        }
    }

    /// Returns the shard that stores a client id's inbox or a topic's retained message.
    pub(crate) fn shard_of(&self, key: &str) -> GroupId {
        self.topology().shard_map.shard_of(key)
    }

    /// Read-locks the topology. The caller must not lock the roster meanwhile.
    pub(crate) fn topology(&self) -> StateReadGuard<'_, Topology> {
        self.topology.read()
    }

    fn update_topology(&self, roster: &Roster) {
        if !self.topology().matches(roster) {
            *self.topology.write() = Topology::of(roster);
            self.tenants_generation.fetch_add(1, Ordering::AcqRel);
        }
    }

    fn update_tenants(&self, roster: &Roster) {
        self.tenant_mode.store(roster.tenant_mode() as u8, Ordering::Release);
        self.tenants_generation.fetch_add(1, Ordering::AcqRel);
    }

    /// Like [`Roster::tenant_mode`], without a lock.
    #[inline]
    pub fn tenant_mode(&self) -> TenantMode {
        [TenantMode::Off, TenantMode::Reserved, TenantMode::On][usize::from(self.tenant_mode.load(Ordering::Acquire))]
    }

    /// Returns the name of the tenant that a topic or client id belongs to.
    #[inline]
    pub(crate) fn tenant_of<'a>(&self, full_name: &'a str) -> Option<&'a str> {
        tenant::name_in(full_name).filter(|_| self.tenant_mode() != TenantMode::Off)
    }

    #[inline]
    pub(crate) fn tenants_generation(&self) -> u64 {
        self.tenants_generation.load(Ordering::Acquire)
    }

    /// Returns the [cost](rollcall_state::cost) of the roster and the routes, without a lock.
    pub(crate) fn cost_bytes(&self) -> u64 {
        self.cost_bytes.load(Ordering::Acquire)
    }

    pub fn node_id(&self) -> NodeId {
        self.me
    }

    /// Returns a node's RPC address, or `None` if it is not in the roster. The caller must not hold the roster lock.
    pub(crate) fn rpc_address(&self, node: NodeId) -> Option<String> {
        self.roster().nodes().get(node).map(|node| node.rpc_address.clone())
    }

    /// Returns a node's name for logs, or its id if it is not in the roster. The caller must not hold the roster lock.
    pub(crate) fn node_name(&self, node: NodeId) -> String {
        self.roster().nodes().get(node).map_or_else(|| node.to_string(), |record| record.name.clone())
    }

    /// Read-locks the roster. Hold the guard briefly, because no log entry can be applied meanwhile.
    pub fn roster(&self) -> StateReadGuard<'_, Roster> {
        self.roster.read()
    }

    /// Returns the log clock of the roster, by which everything in the cluster expires.
    pub fn clock(&self) -> &Arc<LogClock> {
        &self.clock
    }

    /// Read-locks the routing table.
    pub fn routes(&self) -> StateReadGuard<'_, RouteTable> {
        self.routes.read()
    }

    /// Returns a counter that increases whenever the routes change. It can be read without a lock.
    #[inline]
    pub fn routes_generation(&self) -> u64 {
        self.routes_generation.load(Ordering::Acquire)
    }

    /// Returns the log of lifecycle events.
    pub fn feed(&self) -> &EventFeed {
        &self.feed
    }

    /// Watches the index of the last applied entry.
    pub fn applied(&self) -> watch::Receiver<LogIndex> {
        self.applied.subscribe()
    }

    /// Creates a ticker for a task that polls the roster: every `interval` while the roster changes, and rarely
    /// otherwise.
    pub fn ticker(&self, interval: Duration) -> AdaptiveTicker {
        AdaptiveTicker::new(interval, self.applied())
    }

    /// Returns the index of the last entry that [needs the barrier](Self::needs_barrier).
    pub(crate) fn route_index(&self) -> LogIndex {
        LogIndex(self.route_index.load(Ordering::Acquire))
    }

    /// Watches this node's epoch, which is 0 while it is not up.
    pub fn epoch(&self) -> watch::Receiver<NodeEpoch> {
        self.epoch.subscribe()
    }

    /// Returns when this node's latest epoch began.
    pub(crate) fn up_since(&self) -> BootTime {
        BootTime::from_nanos(self.up_since_ns.load(Ordering::Acquire))
    }

    /// Returns whether this node has an epoch.
    pub(crate) fn is_up(&self) -> bool {
        self.epoch.get() != NodeEpoch(0)
    }

    /// Watches the number up to which all wills are in their inboxes.
    pub(crate) fn wills_delivered(&self) -> watch::Receiver<u64> {
        self.wills_delivered.subscribe()
    }

    /// Returns the published wills with their recipients.
    pub(crate) fn will_recipients(&self) -> WillRecipients {
        self.will_recipients.lock().clone()
    }

    /// Waits until wills have become due since the last call.
    pub(crate) async fn wait_for_fired_wills(&self) {
        self.wills_fired.notified().await;
    }

    /// Notifies `observer` from now on.
    pub(crate) fn set_observer(&self, observer: Weak<dyn ClusterObserver>) {
        self.observer.get_or_init(|| observer);
        self.observer().on_roster_replaced(false);
    }

    pub(crate) fn observer(&self) -> Arc<dyn ClusterObserver> {
        self.observer.get().and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(NoBroker))
    }

    fn apply_batch(&self, index: LogIndex, time: LogTime, batch: &RosterBatch) -> io::Result<()> {
        let (effects, delivered, roster_bytes) = {
            let mut roster = self.roster.write();
            self.last_batch_index.store(index.0, Ordering::Release);
            let effects = roster.apply(time, batch);
            check_feature_level_supported(&roster)?;
            self.update_topology(&roster);
            let sections = [TenantMode::REGISTRY_ENTRY.0, TENANTS_SECTION];
            if effects.registry_changes.iter().any(|change| sections.contains(&&*change.section)) {
                self.update_tenants(&roster);
            }
            self.clock.observe(roster.time());
            (effects, roster.wills().delivered_up_to(), roster.cost_bytes())
        };
        self.apply_route_changes(&effects);
        self.cost_bytes.store(roster_bytes + self.routes().cost_bytes(), Ordering::Release);
        self.update_will_recipients(&effects);
        let epoch = self.epoch.get();
        let is_own = batch.node() == self.me && self.pending.is_in_flight(batch.node_epoch(), batch.number);
        self.observer().on_roster_changed(&effects, epoch, is_own);
        self.end_epoch_if_fenced(&effects);
        for will in &effects.published_wills {
            self.deliver_will(will, will.matched_at, None);
        }
        if Self::needs_barrier(batch, &effects) {
            self.route_index.store(index.0, Ordering::Release);
        }
        if effects.wills_fired {
            self.wills_fired.notify_one();
        }
        self.wills_delivered.send_if_modified(|last| std::mem::replace(last, delivered) != delivered);
        self.feed.append(effects.events)?;
        if batch.node() == self.me && !effects.is_early {
            self.adopt_granted_epoch(batch, &effects.outcomes);
            self.pending.settle(batch.node_epoch(), batch.number, index, &effects.outcomes);
        }
        Ok(())
    }

    fn apply_route_changes(&self, effects: &RosterEffects) {
        let receipts = effects
            .registry_changes
            .iter()
            .rfind(|change| (&*change.section, &*change.name) == (RECEIPTS_SECTION, RECEIPT_TOPICS_ENTRY));
        let has_new_mode = effects
            .registry_changes
            .iter()
            .any(|change| (&*change.section, &*change.name) == TenantMode::REGISTRY_ENTRY);
        if effects.route_changes.is_empty()
            && !has_new_mode
            && effects.queue_changes.is_empty()
            && !effects.shard_map_changed
            && receipts.is_none()
        {
            return;
        }
        let mut routes = self.routes.write();
        if effects.shard_map_changed {
            routes.invalidate_matches();
        }
        if has_new_mode {
            routes.set_has_tenants(self.tenant_mode() != TenantMode::Off);
        }
        if let Some(change) = receipts {
            routes.set_receipt_filters(parse_receipt_filters(change.after.as_ref()));
        }
        for change in &effects.route_changes {
            routes.apply_change(change);
        }
        for change in &effects.queue_changes {
            routes.set_queue(&change.subscription, change.queue.clone());
        }
        self.routes_generation.fetch_add(1, Ordering::AcqRel);
        self.retained_progress.record_route_change();
    }

    fn update_will_recipients(&self, effects: &RosterEffects) {
        let mut recipients = self.will_recipients.lock();
        if !effects.published_wills.is_empty() || !recipients.is_empty() {
            recipients.update(&self.roster(), &self.routes());
        }
    }

    /// Returns whether a caller may wait until all nodes have applied this batch. Nobody waits for the live routes of a
    /// connection that has ended to be removed.
    fn needs_barrier(batch: &RosterBatch, effects: &RosterEffects) -> bool {
        let changes_more_than_routes = !effects.queue_changes.is_empty()
            || !effects.registry_changes.is_empty()
            || !effects.published_wills.is_empty();
        if changes_more_than_routes || effects.route_changes.is_empty() {
            return changes_more_than_routes;
        }
        let is_live_removal = |change: &RouteChange| matches!(change, RouteChange::RemoveLive { .. });
        let is_unsubscribe =
            |command: &RosterCommand| matches!(command.kind, Some(roster_command::Kind::Unsubscribe(_)));
        let only_ends_connections =
            effects.route_changes.iter().all(is_live_removal) && !batch.commands.iter().any(is_unsubscribe);
        !only_ends_connections
    }

    /// Passes a will to the local live sessions, with its remaining lifetime as of the log time `now`.
    fn deliver_will(&self, pending: &PendingWill, now: LogTime, qos0_connections: Option<Qos0Connections>) {
        self.last_will.store(pending.number, Ordering::Release);
        // A node that is not up, such as one that replays its log after a restart, has no sessions.
        if !self.is_up() {
            return;
        }
        let age = now.since(pending.matched_at);
        let remaining_ms = pending.will.expires_in_ms.map(|lifetime_ms| lifetime_ms.saturating_sub(age));
        let expires_at = message::expires_at(remaining_ms, boottime());
        match from_body(pending.will.message.clone(), expires_at) {
            Some(message) => {
                let message = Message { retained_index: pending.retained_index, ..message };
                self.observer().on_will(Arc::new(message), qos0_connections);
            }
            None => tracing::error!(client_id = pending.client_id.as_str(), "failed to decode will"),
        }
    }

    /// Delivers the wills whose log entries a snapshot has replaced.
    fn deliver_skipped_wills(&self, roster: &Roster) {
        for matched in self.will_recipients().after(self.last_will.load(Ordering::Acquire)) {
            let local = Qos0Connections::by_node(roster, matched.qos0_sessions()).remove(&self.me);
            self.deliver_will(&matched.will, roster.time(), Some(local.unwrap_or_default()));
        }
    }

    fn end_epoch_if_fenced(&self, effects: &RosterEffects) {
        for (node, epoch) in &effects.fenced_nodes {
            if *node == self.me && self.epoch.get() == *epoch {
                tracing::warn!(epoch = epoch.0, "the cluster has declared this node down: closing its connections");
                self.end_epoch();
            }
        }
    }

    /// Ends this node's epoch: abandons its pending proposals and closes its connections.
    pub(crate) fn end_epoch(&self) {
        self.epoch.send_replace(NodeEpoch(0));
        self.pending.abandon();
        self.observer().on_fenced();
    }

    /// Adopts the epoch that this node's own `NodeUp` was granted. It must happen while that entry is applied, because
    /// the next one may end the epoch again.
    ///
    /// Below [`MIN_LEVEL`], that waits for the batch in which the node raises the level. Every other write needs the adopted
    /// epoch, so no other code ever meets a lower level.
    fn adopt_granted_epoch(&self, batch: &RosterBatch, outcomes: &[RosterOutcome]) {
        let Some(epoch) = epoch_started_by(batch, outcomes) else { return };
        let may_serve = {
            let roster = self.roster();
            roster.level() >= MIN_LEVEL && roster.nodes().is_current(self.me, epoch)
        };
        if may_serve && self.pending.is_in_flight(batch.node_epoch(), batch.number) {
            self.up_since_ns.store(boottime().as_nanos(), Ordering::Release);
            self.epoch.send_replace(epoch);
        }
    }

    /// Replaces the roster with one from a snapshot, and catches up on the effects of the skipped entries.
    fn install_roster(&self, roster: Roster, mut will_recipients: WillRecipients, index: LogIndex) {
        {
            let mut current = self.roster.write();
            self.last_batch_index.store(index.0, Ordering::Release);
            // Cloning is cheap, and the observer below reads the roster, so it must not stay locked.
            *current = roster.clone();
            self.update_topology(&current);
            self.update_tenants(&current);
            self.clock.observe(current.time());
        }
        let mut routes = self.routes.write();
        routes.clear();
        routes.set_has_tenants(roster.has_tenants());
        routes
            .set_receipt_filters(parse_receipt_filters(roster.registry().get(RECEIPTS_SECTION, RECEIPT_TOPICS_ENTRY)));
        for change in roster.sessions().initial_route_changes() {
            routes.apply_change(&change);
        }
        for queue in roster.shared_groups().iter().filter_map(SharedGroup::queue) {
            routes.set_queue(&queue.subscription, Some(queue.clone()));
        }
        will_recipients.update(&roster, &routes);
        *self.will_recipients.lock() = will_recipients;
        self.cost_bytes.store(roster.cost_bytes() + routes.cost_bytes(), Ordering::Release);
        drop(routes);
        self.routes_generation.fetch_add(1, Ordering::AcqRel);
        self.retained_progress.record_route_change();
        self.route_index.store(index.0, Ordering::Release);
        let epoch = self.epoch.get();
        let stays_up = epoch != NodeEpoch(0) && roster.nodes().is_current(self.me, epoch);
        self.observer().on_roster_replaced(stays_up);
        if epoch != NodeEpoch(0) {
            match roster.nodes().get(self.me) {
                Some(node) if stays_up => {
                    for (number, outcomes) in node.batches() {
                        self.pending.settle(epoch, number, index, outcomes);
                    }
                    self.deliver_skipped_wills(&roster);
                }
                Some(_) | None => self.end_epoch(),
            }
        }
        self.last_will.store(roster.wills().last_number(), Ordering::Release);
        self.wills_delivered.send_replace(roster.wills().delivered_up_to());
        self.wills_fired.notify_one();
        self.mark_applied(index);
    }
}

impl ReplicatedState for RosterReplica {
    fn apply(&self, index: LogIndex, time: LogTime, batch: &Bytes) -> io::Result<()> {
        let batch = RosterBatch::decode(batch.clone()).map_err(io::Error::other)?;
        self.apply_batch(index, time, &batch)
    }

    fn mark_applied(&self, index: LogIndex) {
        self.applied.send_replace(index);
    }

    fn last_batch_index(&self) -> LogIndex {
        LogIndex(self.last_batch_index.load(Ordering::Acquire))
    }

    fn time(&self) -> LogTime {
        self.roster().time()
    }

    fn clock(&self) -> &LogClock {
        &self.clock
    }

    fn estimated_snapshot_bytes(&self) -> u64 {
        /// The size of a session with a few subscriptions.
        const AVERAGE_SESSION_BYTES: u64 = 256;
        let roster = self.roster();
        roster.sessions().count() as u64 * AVERAGE_SESSION_BYTES + roster.total_will_bytes()
    }

    fn memory_pressure(&self) -> MemoryPressure {
        if self.feed.has_too_many_unwritten() { MemoryPressure::Exceeded } else { MemoryPressure::Low }
    }

    fn spill(&self) {
        // The feed's own task meets the same failure, and stops the node.
        if let Err(error) = self.feed.write_backlog() {
            tracing::debug!(%error, "failed to write events");
        }
    }

    fn check_invariants(&self) {
        self.roster().check_invariants();
    }

    fn freeze(self: Arc<Self>) -> Box<dyn FrozenState> {
        let roster = self.roster().clone();
        Box::new(FrozenRoster { roster, will_recipients: self.will_recipients(), replica: self })
    }

    fn restore(&self, mut reader: &mut dyn Read, index: LogIndex) -> io::Result<()> {
        let roster = Roster::read_from(&mut reader).map_err(io::Error::other)?;
        check_feature_level_supported(&roster)?;
        let will_recipients = WillRecipients::read_from(&roster, &mut reader).map_err(io::Error::other)?;
        io::copy(reader, &mut io::sink())?;
        self.install_roster(roster, will_recipients, index);
        Ok(())
    }
}

/// Returns the epoch that a batch has been granted, or in which it raises the level up to [`MIN_LEVEL`].
fn epoch_started_by(batch: &RosterBatch, outcomes: &[RosterOutcome]) -> Option<NodeEpoch> {
    if batch.node_epoch == 0 {
        return outcomes.iter().find_map(|outcome| match &outcome.kind {
            Some(roster_outcome::Kind::NodeEpoch(granted)) => Some(granted.epoch()),
            _ => None,
        });
    }
    let first = batch.commands.first()?.kind.as_ref()?;
    matches!(first, roster_command::Kind::RaiseLevel(raise) if raise.level <= MIN_LEVEL).then(|| batch.node_epoch())
}

/// Fails if the cluster's feature level is newer than this version, which would apply later entries differently from
/// the other nodes.
fn check_feature_level_supported(roster: &Roster) -> io::Result<()> {
    let level = roster.level();
    let known = supported_level();
    if level > known {
        return Err(io::Error::other(format!(
            "the cluster is at feature level {level}, this version knows {known}: start a newer version of the program"
        )));
    }
    Ok(())
}

/// A copy of the roster for a snapshot or a backup.
struct FrozenRoster {
    roster: Roster,
    will_recipients: WillRecipients,
    replica: Arc<RosterReplica>,
}

impl FrozenState for FrozenRoster {
    fn seq(&self) -> Seq {
        self.roster.seq()
    }

    /// Syncs the event log first, because the Raft entries from which the events could be rebuilt are about to be
    /// purged.
    fn write_to(&self, mut out: &mut dyn Write) -> io::Result<()> {
        self.replica.feed().sync()?;
        self.roster.write_to(&mut out)?;
        self.will_recipients.write_to(&self.roster, &mut out)
    }

    fn write_fingerprint(&self, mut out: &mut dyn Write) -> io::Result<()> {
        self.roster.write_to(&mut out)
    }
}

#[cfg(test)]
mod tests;
