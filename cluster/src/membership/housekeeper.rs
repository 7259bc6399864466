//! What the roster's leader does for all: declare the dead, reap, expire, plan; and each node for itself:
//! snapshots, the fence.

use std::sync::Arc;
use std::time::Duration;

use metrics::Counter;
use rollcall_proto::ids::{LogTime, NodeEpoch};
use rollcall_proto::schema::roster::{Expire, NodeDown, Reap, SetZone, command};
use rollcall_state::pages::PAGES;
use rollcall_state::roster::level::ZONES;
use tokio::time::sleep;

use crate::consensus::leader_service::LeaderService;
use crate::consensus::lease::{Leases, is_lease};
use crate::consensus::propose::Proposals;
use crate::consensus::snapshotter::Snapshotter;
use crate::membership::placement::Planner;
use crate::membership::timekeeper::Timekeeper;
use crate::membership::upgrade::Upgrade;
use crate::node::clock::next_tick;
use crate::node::config::Config;
use crate::replica::Replica;

/// Between two looks at what there is to clean up.
const HOUSEKEEPING: Duration = Duration::from_millis(250);
/// Between two looks at whether a lease still runs. The runtime's timers stand still while the machine is suspended; leases do not.
const LOOK: Duration = Duration::from_millis(500);
/// Pages of the roster looked through for expired sessions at one look: all of them in half a minute.
const PAGES_PER_LOOK: usize = PAGES / 128;
/// Sessions ended by one command.
const EXPIRE_BATCH: usize = 1_000;

pub(crate) struct Housekeeper {
    pub config: Arc<Config>,
    pub replica: Arc<Replica>,
    pub leader_service: Arc<LeaderService>,
    pub proposals: Proposals,
    pub snapshotter: Snapshotter,
    pub planner: Planner,
    pub upgrade: Upgrade,
    pub timekeeper: Timekeeper,
}

impl Housekeeper {
    pub(crate) async fn run(mut self) {
        let mut page = 0;
        loop {
            next_tick(HOUSEKEEPING).await;
            self.snapshotter.look().await;
            self.report_zone().await;
            let Some(term) = self.leader_service.leading() else { continue };
            self.timekeeper.look().await;
            self.leader_service.judge_divisions(self.config.node_timeout);
            self.declare_dead().await;
            self.reap().await;
            let now = self.replica.clock().now();
            page = self.expire(page, now).await;
            self.planner.look(term).await;
            self.upgrade.look().await;
        }
    }

    /// Not a part of `NodeUp`, because a node comes up before the feature level rises.
    async fn report_zone(&self) {
        let zone = self.config.zone.as_deref().unwrap_or_default();
        let is_outdated = {
            let roster = self.replica.roster();
            roster.level() >= ZONES && roster.node(self.replica.me()).is_some_and(|node| node.zone != zone)
        };
        if is_outdated && *self.replica.epoch().borrow() != NodeEpoch(0) {
            self.command(command::Kind::SetZone(SetZone { zone: zone.to_owned() })).await;
        }
    }

    async fn declare_dead(&self) {
        for (node, epoch) in self.leader_service.overdue(self.config.node_timeout) {
            tracing::warn!(node = node.to_string(), epoch = epoch.0, "a node is gone: declaring it down");
            self.command(command::Kind::NodeDown(NodeDown { node: node.0, epoch: epoch.0 })).await;
        }
    }

    async fn reap(&self) {
        let orphans: Vec<_> = self.replica.roster().orphans().copied().collect();
        for orphans in orphans {
            tracing::info!(remaining = orphans.remaining, "releasing the sessions of a node that is gone");
            let reap = Reap { node: orphans.node, epoch: orphans.epoch, limit: self.config.reap_batch };
            while self.replica.roster().orphans().any(|left| (left.node, left.epoch) == (reap.node, reap.epoch)) {
                if !self.command(command::Kind::Reap(reap)).await {
                    return;
                }
            }
        }
    }

    /// Looks through some pages; where to go on.
    async fn expire(&self, page: usize, now: LogTime) -> usize {
        let pages = page..(page + PAGES_PER_LOOK).min(PAGES);
        let next = if pages.end == PAGES { 0 } else { pages.end };
        let client_ids = self.replica.roster().expired(pages, now, EXPIRE_BATCH);
        if !client_ids.is_empty() {
            self.command(command::Kind::Expire(Expire { client_ids })).await;
        }
        next
    }

    async fn command(&self, kind: command::Kind) -> bool {
        match self.proposals.ask(kind).await {
            Ok(_) => true,
            Err(error) => {
                tracing::warn!(%error, "housekeeping has to wait");
                false
            }
        }
    }
}

/// Closes this node's connections when its lease has run out.
pub(crate) async fn watch_fence(leases: Arc<Leases>, replica: Arc<Replica>, fences: Counter) {
    let mut granted = leases.watch();
    let mut epoch = replica.epoch();
    loop {
        if *epoch.borrow_and_update() == NodeEpoch(0) || !is_lease(*granted.borrow_and_update()) {
            leases.give_up();
            granted.mark_unchanged();
            tokio::select! {
                closed = granted.changed() => if closed.is_err() { return },
                closed = epoch.changed() => if closed.is_err() { return },
            }
            continue;
        }
        let left = leases.node_left();
        if left.is_zero() {
            tracing::warn!("no quorum has renewed this node's lease: closing its connections");
            fences.increment(1);
            leases.give_up();
            replica.observer().fenced();
            continue;
        }
        tokio::select! {
            () = sleep(left.min(LOOK)) => {}
            closed = granted.changed() => if closed.is_err() { return },
            closed = epoch.changed() => if closed.is_err() { return },
        }
    }
}
