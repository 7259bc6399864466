//! Periodic maintenance, and fencing a node whose lease has expired.
//!
//! Every node schedules its snapshots and reports its zone. The roster leader also declares failed nodes down, reaps
//! their sessions, expires sessions, places shards and raises the feature level.

use std::sync::Arc;
use std::time::Duration;

use metrics::Counter;
use rollcall_proto::ids::{GroupId, LogTime, NodeEpoch};
use rollcall_proto::schema::roster::{ExpireSessions, NodeDown, ReapOrphans, SetZone, roster_command};
use rollcall_state::page_map::PAGE_COUNT;
use rollcall_state::roster::level::ZONES;
use tokio::time::sleep;
use tracing::Instrument as _;

use crate::consensus::groups::group_span;
use crate::consensus::leader_service::LeaderService;
use crate::consensus::lease::{NodeLeases, is_granted};
use crate::consensus::propose::RosterClient;
use crate::consensus::snapshotter::SnapshotScheduler;
use crate::membership::placement::PlacementController;
use crate::membership::time_sync::TimeSync;
use crate::membership::upgrade::FeatureLevelUpgrader;
use crate::node::clock::next_tick;
use crate::node::config::ClusterNodeConfig;
use crate::replica::RosterReplica;

/// The time between two rounds of maintenance.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(250);
/// The longest sleep between two checks of the node lease. Tokio's timers stop while the machine is suspended, but
/// leases keep running.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How many roster pages are scanned for expired sessions per tick. A full scan takes about half a minute.
const PAGES_PER_TICK: usize = PAGE_COUNT / 128;
/// The maximum number of sessions that one `Expire` command ends.
const MAX_SESSIONS_PER_EXPIRE: usize = 1_000;

/// The task that runs all periodic maintenance of a node.
pub(crate) struct MaintenanceTask {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub leader_service: Arc<LeaderService>,
    pub proposals: RosterClient,
    pub snapshotter: SnapshotScheduler,
    pub planner: PlacementController,
    pub upgrade: FeatureLevelUpgrader,
    pub time_sync: TimeSync,
}

impl MaintenanceTask {
    pub(crate) async fn run(mut self) {
        let roster_span = group_span(GroupId::ROSTER);
        let mut page = 0;
        loop {
            next_tick(MAINTENANCE_INTERVAL).await;
            self.snapshotter.tick().await;
            self.report_zone().await;
            let Some(term) = self.leader_service.leader_term() else { continue };
            page = self.tick_as_leader(term, page).instrument(roster_span.clone()).await;
        }
    }

    /// Does one round of the roster leader's work. The scan for expired sessions starts at `page`, and the page for the
    /// next round is returned.
    async fn tick_as_leader(&mut self, term: u64, page: usize) -> usize {
        self.time_sync.tick().await;
        self.leader_service.evaluate_partitions(self.config.node_timeout);
        self.declare_overdue_nodes_down().await;
        self.reap_orphans().await;
        let now = self.replica.clock().now();
        let next_page = self.expire_sessions(page, now).await;
        self.planner.tick(term).await;
        self.upgrade.tick().await;
        next_page
    }

    /// Records this node's zone in the roster if it has changed. It is not part of `NodeUp`, because a node registers
    /// before the feature level allows zones.
    async fn report_zone(&self) {
        let zone = self.config.zone.as_deref().unwrap_or_default();
        let is_outdated = {
            let roster = self.replica.roster();
            roster.level() >= ZONES && roster.node(self.replica.node_id()).is_some_and(|node| node.zone != zone)
        };
        if is_outdated && *self.replica.epoch().borrow() != NodeEpoch(0) {
            self.try_propose(roster_command::Kind::SetZone(SetZone { zone: zone.to_owned() })).await;
        }
    }

    async fn declare_overdue_nodes_down(&self) {
        for (node, epoch) in self.leader_service.block_overdue_nodes(self.config.node_timeout) {
            tracing::warn!(node = self.replica.node_name(node), epoch = epoch.0, "node timed out; declaring it down");
            self.try_propose(roster_command::Kind::NodeDown(NodeDown { node: node.0, epoch: epoch.0 })).await;
        }
    }

    /// Releases the sessions of dead nodes, in batches of `cluster.reap_batch_size`.
    async fn reap_orphans(&self) {
        let orphans: Vec<_> = self.replica.roster().orphans().copied().collect();
        for orphans in orphans {
            let node = self.replica.node_name(orphans.node());
            tracing::info!(node, remaining = orphans.remaining, "releasing sessions of dead node");
            let reap = ReapOrphans { node: orphans.node, epoch: orphans.epoch, limit: self.config.reap_batch_size };
            while self.replica.roster().orphans().any(|left| (left.node, left.epoch) == (reap.node, reap.epoch)) {
                if !self.try_propose(roster_command::Kind::Reap(reap)).await {
                    return;
                }
            }
        }
    }

    /// Ends the expired sessions in the roster pages from `page` on, and returns the page at which to continue.
    async fn expire_sessions(&self, page: usize, now: LogTime) -> usize {
        let pages = page..(page + PAGES_PER_TICK).min(PAGE_COUNT);
        let next = if pages.end == PAGE_COUNT { 0 } else { pages.end };
        let client_ids = self.replica.roster().expired_sessions(pages, now, MAX_SESSIONS_PER_EXPIRE);
        if !client_ids.is_empty() {
            self.try_propose(roster_command::Kind::Expire(ExpireSessions { client_ids })).await;
        }
        next
    }

    /// Proposes a command, and returns whether it was applied. A failure is only logged, because the next tick retries.
    async fn try_propose(&self, kind: roster_command::Kind) -> bool {
        match self.proposals.propose(kind).await {
            Ok(_) => true,
            Err(error) => {
                tracing::warn!(%error, "maintenance command failed; will retry");
                false
            }
        }
    }
}

/// Closes all of this node's connections whenever its node lease expires.
pub(crate) async fn fence_on_lease_expiry(leases: Arc<NodeLeases>, replica: Arc<RosterReplica>, fences: Counter) {
    let mut granted = leases.watch();
    let mut epoch = replica.epoch();
    loop {
        if *epoch.borrow_and_update() == NodeEpoch(0) || !is_granted(*granted.borrow_and_update()) {
            leases.invalidate();
            granted.mark_unchanged();
            tokio::select! {
                closed = granted.changed() => if closed.is_err() { return },
                closed = epoch.changed() => if closed.is_err() { return },
            }
            continue;
        }
        let remaining = leases.node_lease_remaining();
        if remaining.is_zero() {
            tracing::warn!("node lease expired without a quorum; closing all connections");
            fences.increment(1);
            leases.invalidate();
            replica.observer().on_fenced();
            continue;
        }
        tokio::select! {
            () = sleep(remaining.min(LEASE_POLL_INTERVAL)) => {}
            closed = granted.changed() => if closed.is_err() { return },
            closed = epoch.changed() => if closed.is_err() { return },
        }
    }
}
