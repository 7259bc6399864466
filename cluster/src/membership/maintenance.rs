//! Periodic maintenance, and fencing a node whose lease has expired.
//!
//! Every node schedules its snapshots, and reports its zone, its version and `session.expiry_max`. The roster leader also
//! declares failed nodes down, reaps their sessions, expires sessions, places shards, raises the feature level, and settles
//! and expires presence.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::client_id::ClientId;
use rollcall_schema::ids::{GroupId, LogTime, NodeEpoch};
use rollcall_schema::roster::{
    ExpirePresence, ExpireSessions, NodeDown, PresenceSettings, ReapOrphans, ReportExpiryLimit, SetZone,
    SettlePresence, roster_command,
};
use rollcall_state::page_map::PAGE_COUNT;
use rollcall_util::watch::WatchReceiverExt as _;
use tokio::time::{sleep, timeout};
use tracing::Instrument as _;

use crate::consensus::group_labels::group_span;
use crate::consensus::groups::RaftGroups;
use crate::consensus::leader_service::LeaderService;
use crate::consensus::lease::{NodeLeases, is_granted};
use crate::consensus::roster_queue::RosterClient;
use crate::consensus::snapshotter::SnapshotScheduler;
use crate::membership::placement::PlacementController;
use crate::membership::time_sync::TimeSync;
use crate::membership::upgrade::FeatureLevelUpgrader;
use crate::node::clock::next_tick;
use crate::node::config::ClusterNodeConfig;
use crate::node::interruptions::OBSERVE_INTERVAL;
use crate::replica::RosterReplica;

/// The time between two rounds of maintenance.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(250);
/// How many roster pages are scanned for expired sessions per tick. A full scan takes about half a minute.
const PAGES_PER_TICK: usize = PAGE_COUNT / 128;
/// The maximum number of sessions that one `Expire` command ends.
const MAX_SESSIONS_PER_EXPIRE: usize = 1_000;
/// How many clients one `SettlePresence` command handles.
const CLIENTS_PER_SETTLE: u32 = 1_000;
/// How many `SettlePresence` commands are proposed per tick, so that a large outage does not delay the other work.
const MAX_SETTLES_PER_TICK: usize = 50;

/// The task that runs all periodic maintenance of a node.
pub(crate) struct MaintenanceTask {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub leader_service: Arc<LeaderService>,
    pub proposals: RosterClient,
    pub session_expiry_max: Arc<Mutex<Option<Duration>>>,
    /// How many sessions the current scan has ended earlier than their clients were told.
    pub sessions_ended_by_limit: usize,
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
            self.upgrade.report_version().await;
            self.report_expiry_limit().await;
            let Some(term) = self.leader_service.leader_term() else { continue };
            page = self.tick_as_leader(term, page).instrument(roster_span.clone()).await;
        }
    }

    /// Does one round of the roster leader's work. The scan for expired sessions starts at `page`, and the page for the
    /// next round is returned.
    async fn tick_as_leader(&mut self, term: u64, page: usize) -> usize {
        if !self.time_sync.tick().await {
            return page;
        }
        self.declare_overdue_nodes_down().await;
        self.reap_orphans().await;
        let now = self.replica.clock().now();
        let next_page = self.expire_sessions(page, now).await;
        self.planner.tick(term).await;
        self.upgrade.tick().await;
        self.maintain_presence().await;
        next_page
    }

    /// Records this node's zone in the roster if it has changed.
    async fn report_zone(&self) {
        let zone = self.config.zone.as_deref().unwrap_or_default();
        let is_outdated = {
            let roster = self.replica.roster();
            roster.nodes().get(self.replica.node_id()).is_some_and(|node| node.zone != zone)
        };
        if is_outdated && self.replica.is_up() {
            self.try_propose(roster_command::Kind::SetZone(SetZone { zone: zone.to_owned() })).await;
        }
    }

    /// Records this node's `session.expiry_max` in the roster if it has changed.
    async fn report_expiry_limit(&self) {
        // The key's range fits.
        let max_secs = self.session_expiry_max.lock().map(|max| max.as_secs() as u32);
        let is_outdated = {
            let roster = self.replica.roster();
            let node = roster.nodes().get(self.replica.node_id());
            node.is_some_and(|node| node.session_expiry_max_secs != max_secs)
        };
        if is_outdated && self.replica.is_up() {
            self.try_propose(roster_command::Kind::ReportExpiryLimit(ReportExpiryLimit { max_secs })).await;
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
        let orphans: Vec<_> = self.replica.roster().nodes().orphans().copied().collect();
        for orphans in orphans {
            let node = self.replica.node_name(orphans.node());
            tracing::info!(node, remaining = orphans.remaining, "releasing sessions of dead node");
            let reap = ReapOrphans { node: orphans.node, epoch: orphans.epoch, limit: self.config.reap_batch_size };
            while self.replica.roster().nodes().orphans().any(|left| (left.node, left.epoch) == (reap.node, reap.epoch))
            {
                if !self.try_propose(roster_command::Kind::Reap(reap)).await {
                    return;
                }
            }
        }
    }

    /// Ends the expired sessions in the roster pages from `page` on, and returns the page at which to continue.
    async fn expire_sessions(&mut self, page: usize, now: LogTime) -> usize {
        let pages = page..(page + PAGES_PER_TICK).min(PAGE_COUNT);
        let next = if pages.end == PAGE_COUNT { 0 } else { pages.end };
        let client_ids = self.replica.roster().expired_sessions(pages, now, MAX_SESSIONS_PER_EXPIRE);
        let limited_count = self.count_limited_sessions(&client_ids);
        if !client_ids.is_empty() && self.try_propose(roster_command::Kind::Expire(ExpireSessions { client_ids })).await
        {
            self.sessions_ended_by_limit += limited_count;
        }
        if next == 0 && self.sessions_ended_by_limit > 0 {
            let sessions = std::mem::take(&mut self.sessions_ended_by_limit);
            tracing::warn!(sessions, "ended sessions that were offline for longer than session.expiry_max");
        }
        next
    }

    /// Counts those of the sessions whose expiry the cluster's limit has shortened.
    fn count_limited_sessions(&self, client_ids: &[String]) -> usize {
        let roster = self.replica.roster();
        let sessions = client_ids.iter().filter_map(|id| roster.sessions().get(ClientId::from_validated(id)));
        sessions.filter(|session| roster.expiry_secs_of(session) < session.session_expiry_secs).count()
    }

    /// Copies this node's presence settings into the roster, with the longest retention of any node. It also emits the settled events that are due, and advances the
    /// oldest time of the history.
    async fn maintain_presence(&self) {
        if !self.replica.is_up() {
            return;
        }
        let own = self.config.presence.settings;
        let retention_ms = self.replica.roster().agreed_presence_retention_ms(own.retention_ms);
        let settings = PresenceSettings { retention_ms, ..own };
        let current = self.replica.roster().presence().settings();
        if current != Some(settings) {
            if current.is_some_and(|current| retention_ms < current.retention_ms) {
                let retention = Duration::from_millis(retention_ms);
                tracing::warn!(?retention, "all nodes have a shorter presence.retention now; dropping older history");
            }
            self.try_propose(roster_command::Kind::SetPresence(settings)).await;
        }
        let now = self.replica.clock().now();
        let settle = SettlePresence { limit: CLIENTS_PER_SETTLE };
        for _ in 0..MAX_SETTLES_PER_TICK {
            let has_work = self.replica.roster().presence().is_unsettled(now);
            if !has_work || !self.try_propose(roster_command::Kind::SettlePresence(settle)).await {
                break;
            }
        }
        if self.replica.roster().presence().is_expiry_due(now) {
            self.try_propose(roster_command::Kind::ExpirePresence(ExpirePresence::default())).await;
        }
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

/// Waits until the roster has a default grace time, so that the first clients of a new cluster get their settled events.
///
/// The leader may have no `presence.grace`, so the wait ends after `max_wait`.
pub(crate) async fn wait_for_presence_grace(replica: &RosterReplica, max_wait: Duration) {
    let mut applied = replica.applied();
    let has_grace =
        applied.wait_for(|_| replica.roster().presence().settings().is_some_and(|settings| settings.grace_ms > 0));
    drop(timeout(max_wait, has_grace).await);
}

/// Closes all of this node's connections whenever its node lease expires, unless it is the roster's only voter.
pub(crate) async fn fence_on_lease_expiry(
    config: Arc<ClusterNodeConfig>,
    replica: Arc<RosterReplica>,
    groups: Arc<RaftGroups>,
    leases: Arc<NodeLeases>,
) {
    let mut granted = leases.watch();
    let mut epoch = replica.epoch();
    loop {
        let voters = groups.get(GroupId::ROSTER).map(|roster| roster.voters()).unwrap_or_default();
        let is_only_voter = voters.iter().eq([&replica.node_id()]);
        leases.interruptions().is_only_voter = is_only_voter;
        let has_expired = leases.interruptions().take_expiry();
        if has_expired {
            tracing::warn!("node lease expired without a quorum; closing all connections");
            config.meters.fences.increment(1);
            leases.invalidate();
            replica.observer().on_fenced();
        }
        if epoch.get_and_update() == NodeEpoch(0) || !is_granted(granted.get_and_update()) {
            leases.invalidate();
            granted.mark_unchanged();
            tokio::select! {
                closed = granted.changed() => if closed.is_err() { return },
                closed = epoch.changed() => if closed.is_err() { return },
            }
            continue;
        }
        let until_expiry = if is_only_voter { Duration::MAX } else { leases.node_lease_remaining() };
        // Timers stand still while the machine is suspended, but the lease does not.
        tokio::select! {
            () = sleep(until_expiry.min(OBSERVE_INTERVAL)) => {}
            closed = granted.changed() => if closed.is_err() { return },
            closed = epoch.changed() => if closed.is_err() { return },
        }
    }
}
