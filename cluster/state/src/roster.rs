//! The roster: the replicated state machine of nodes, sessions, subscriptions, limits, wills and placements.
//!
//! `apply` is a pure function of the log: same entries, same state, same events, on every node. It reads no clock (time
//! comes with the entry), no random number and no hash order.

mod invariants;
mod claim;
mod effects;
mod event;
mod index;
pub mod level;
mod list;
mod node;
mod internal;
mod peer;
mod placement;
mod plan;
mod registry;
mod release;
mod session;
mod snapshot;
mod sorted_list;
mod subscription;
mod subscription_map;
#[cfg(test)]
mod tests;
mod will;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::schema::roster::{
    RosterBatch, RosterCommand, InitCluster, DeadlineExceeded, ConnectionLimits, NodeRecord, NodeState, OrphanedSessions, ShardPlacement, Stale, roster_command, roster_outcome,
};

pub use effects::{RosterEffects, RegistryChange, LostConnection, RouteChange};
pub use list::{SessionFilter, SessionPage};
pub use internal::INTERNAL_USERNAME;
pub use peer::PeerInfo;
pub use placement::{SLOT_COUNT, slot_of};
pub use plan::{plan_placements, plan_placements_in_zones};
pub use session::{NEVER_EXPIRES, SessionOwner, ReplacedConnection, SESSION_OVERFLOW, RosterSession};
pub use sorted_list::{SessionOrder, SortKey, SortedPage};
pub use subscription::is_events_filter;
pub use subscription_map::{SubscriptionMap, subscription_cost};
pub use will::PendingWill;
pub use zones::NodeZones;

pub use crate::page_map::PageMap;
use crate::sorted_map::SortedMap;
use effects::{ProposingNode, conflict, done, wrap_outcome, stale, unknown_command};
use index::{DeviceSessions, ClientSessionCounts};
use internal::InternalConnections;
use rollcall_proto::ids::{Epoch, LogTime, NodeEpoch, NodeId, Seq};
use will::WillStore;

#[derive(Debug, Clone, Default)]
pub struct Roster {
    cluster_id: u64,
    limits: ConnectionLimits,
    /// The time of the last entry, in milliseconds. It alone decides what has expired, whatever clocks say.
    time: LogTime,
    /// The date of the last entry, in milliseconds since 1970. People are told it; nothing is decided by it.
    wall_time_ms: u64,
    /// `seq` of the last event.
    seq: Seq,
    /// No forgotten client id ever had a higher epoch: an unknown one starts above it.
    forgotten_epoch: Epoch,
    /// Sessions with an owner, of living and of ended node epochs: what the limit counts.
    connections: u64,
    /// Those among them that are no client's.
    internal_connections: InternalConnections,
    nodes: BTreeMap<NodeId, NodeRecord>,
    /// By node and ended epoch: what still has to be released.
    orphans: BTreeMap<(NodeId, NodeEpoch), OrphanedSessions>,
    sessions: PageMap<RosterSession>,
    client_sessions: ClientSessionCounts,
    devices: DeviceSessions,
    /// Wills of connections that have ended.
    wills: WillStore,
    /// By shard number, which begins at 1.
    placements: Vec<ShardPlacement>,
    replicas: u32,
    /// Nodes that are members no more.
    removed: BTreeSet<NodeId>,
    /// How often the feature level was raised.
    levels_above_first: u32,
    /// By section and name.
    registry: SortedMap<Arc<str>, Bytes>,
}

impl Roster {
    /// `time` is the leader's stamp; the roster's own time never goes back.
    pub fn apply(&mut self, time: LogTime, batch: &RosterBatch) -> RosterEffects {
        self.time = self.time.max(time);
        self.wall_time_ms = if batch.wall_time_ms == 0 { self.time.0 } else { batch.wall_time_ms };
        let mut effects = RosterEffects::default();
        if batch.node_epoch == 0 {
            self.apply_startup_batch(batch, &mut effects);
            return effects;
        }
        let Some(node) = self.nodes.get(&batch.node()).filter(|_| self.is_current(batch.node(), batch.node_epoch()))
        else {
            effects.outcomes = batch.commands.iter().map(|_| wrap_outcome(roster_outcome::Kind::Stale(Stale {}))).collect();
            return effects;
        };
        if batch.number <= node.last_batch_number {
            if batch.number == node.last_batch_number {
                effects.outcomes.clone_from(&node.last_outcomes);
            }
            return effects;
        }
        let proposer = ProposingNode {
            node: batch.node(),
            epoch: batch.node_epoch(),
            address: node.mqtt_address.clone(),
            name: node.name.clone(),
        };
        if batch.commands.len() > 1 {
            self.sessions.prefetch(batch.commands.iter().filter_map(session_client_id));
        }
        // Most commands are told of once.
        effects.events.reserve(batch.commands.len());
        effects.outcomes.reserve_exact(batch.commands.len());
        let is_late = batch.deadline_ms != 0 && self.time > LogTime(batch.deadline_ms);
        for command in &batch.commands {
            // An earlier command of this very batch may have ended the proposer's epoch.
            let is_current = self.is_current(batch.node(), batch.node_epoch());
            let kind = match is_current {
                true if is_late && !ignores_deadline(command) => roster_outcome::Kind::DeadlineExceeded(DeadlineExceeded {}),
                true => self.apply_command(&proposer, command, &mut effects),
                false => stale(),
            };
            effects.outcomes.push(wrap_outcome(kind));
        }
        if let Some(node) = self.nodes.get_mut(&batch.node()) {
            node.last_batch_number = batch.number;
            node.last_outcomes.clone_from(&effects.outcomes);
        }
        effects
    }

    /// The batch of a node that has no epoch yet.
    fn apply_startup_batch(&mut self, batch: &RosterBatch, effects: &mut RosterEffects) {
        for command in &batch.commands {
            let kind = match &command.kind {
                Some(roster_command::Kind::InitCluster(found)) => self.init_cluster(found, effects),
                Some(roster_command::Kind::NodeUp(up)) => self.node_up(batch.node(), up, effects),
                Some(roster_command::Kind::Recovered(recovered)) => self.cluster_recovered(recovered, effects),
                Some(_) | None => roster_outcome::Kind::Stale(Stale {}),
            };
            effects.outcomes.push(wrap_outcome(kind));
        }
    }

    fn apply_command(&mut self, proposer: &ProposingNode, command: &RosterCommand, effects: &mut RosterEffects) -> roster_outcome::Kind {
        use roster_command::Kind;
        match &command.kind {
            Some(Kind::Claim(claim)) => self.claim(proposer, claim, effects),
            Some(Kind::Release(release)) => self.release(proposer, release, effects),
            Some(Kind::Subscribe(subscribe)) => self.subscribe(proposer, subscribe, effects),
            Some(Kind::Unsubscribe(unsubscribe)) => self.unsubscribe(proposer, unsubscribe, effects),
            Some(Kind::Kick(kick)) => self.kick(proposer, kick, effects),
            Some(Kind::Expire(expire)) => self.expire(expire, effects),
            Some(Kind::ConnectionRefused(turned_away)) => self.connection_refused(proposer, turned_away, effects),
            Some(Kind::Overflowed(overflowed)) => self.overflowed(proposer, overflowed, effects),
            Some(Kind::FireWills(fire)) => self.fire_wills(fire, effects),
            Some(Kind::MatchWills(committed)) => self.match_wills(committed, effects),
            Some(Kind::DeliveredWills(delivered)) => self.delivered_wills(delivered),
            Some(Kind::DropWills(everywhere)) => self.drop_wills(everywhere),
            Some(Kind::PlaceShards(place)) => self.place_shards(place, effects),
            Some(Kind::SetLimits(limits)) => {
                self.limits = *limits;
                done()
            }
            Some(Kind::NodeDraining(_)) => self.node_draining(proposer),
            Some(Kind::NodeStopped(_)) => self.node_stopped(proposer),
            Some(Kind::NodeDown(down)) => self.node_down(down, effects),
            Some(Kind::NodeLeaving(leaving_node)) => self.node_leaving(leaving_node.node()),
            Some(Kind::NodeRemoved(removed)) => self.node_removed(removed.node(), effects),
            Some(Kind::Reap(reap)) => self.reap(proposer, reap, effects),
            Some(Kind::InitCluster(found)) => self.init_cluster(found, effects),
            Some(Kind::RaiseLevel(raise)) => self.raise_level(raise),
            Some(Kind::SetRegistryEntry(register)) => self.set_registry_entry(proposer, register, effects),
            Some(Kind::CertificateRejected(rejected)) => self.certificate_rejected(proposer, rejected, effects),
            Some(Kind::SetZone(set)) => self.set_zone(proposer, set),
            Some(Kind::NodeUp(_)) => conflict("a node that is up cannot come up"),
            Some(Kind::Recovered(_)) => conflict("a cluster that is at work is not recovered"),
            None => unknown_command(),
        }
    }

    fn init_cluster(&mut self, init_cluster: &InitCluster, effects: &mut RosterEffects) -> roster_outcome::Kind {
        if self.cluster_id == 0 {
            self.cluster_id = init_cluster.cluster_id;
            self.limits = init_cluster.limits.unwrap_or_default();
            self.init_shards(init_cluster, effects);
        }
        done()
    }

    /// Whether that epoch of that node may still act.
    pub fn is_current(&self, node: NodeId, epoch: NodeEpoch) -> bool {
        self.nodes.get(&node).is_some_and(|record| {
            record.epoch() == epoch && matches!(record.state(), NodeState::Up | NodeState::Draining)
        })
    }

    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    pub fn limits(&self) -> ConnectionLimits {
        self.limits
    }

    /// As of the last entry, in milliseconds. Everything here is measured by it.
    pub fn time(&self) -> LogTime {
        self.time
    }

    /// Milliseconds since 1970 at that time of the log, by what the clocks say today.
    pub fn wall_time_ms_at(&self, time: LogTime) -> u64 {
        (time.0 + self.wall_time_ms).saturating_sub(self.time.0)
    }

    /// `seq` of the last event.
    pub fn seq(&self) -> Seq {
        self.seq
    }

    /// Connections that the limit counts.
    pub fn connections(&self) -> u64 {
        self.connections - self.internal_connections.count()
    }

    pub fn nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.values()
    }

    pub fn node(&self, id: NodeId) -> Option<&NodeRecord> {
        self.nodes.get(&id)
    }

    /// While a node is replaced there are two of its name: the newer one counts.
    pub fn node_named(&self, name: &str) -> Option<&NodeRecord> {
        self.nodes.values().filter(|node| node.name == name).min_by_key(|node| node.leaving)
    }

    pub fn was_removed(&self, id: NodeId) -> bool {
        self.removed.contains(&id)
    }

    /// The node that is on its way out of the cluster.
    pub fn leaving_node(&self) -> Option<&NodeRecord> {
        self.nodes.values().find(|node| node.leaving)
    }

    /// Ended node epochs whose sessions still have to be released.
    pub fn orphans(&self) -> impl Iterator<Item = &OrphanedSessions> {
        self.orphans.values()
    }

    pub fn session(&self, client_id: &str) -> Option<&RosterSession> {
        self.sessions.get(client_id)
    }

    /// Whether the connection that this epoch was granted to still has the session.
    pub fn is_owned_at(&self, client_id: &str, epoch: Epoch) -> bool {
        self.session(client_id).is_some_and(|session| session.epoch == epoch && session.owner.is_some())
    }

    /// That of a device of the registry, which has one, with its client id.
    pub fn session_of_device(&self, name: &str) -> Option<(&Arc<str>, &RosterSession)> {
        let entry = self.sessions.entry(self.devices.client_id(name)?)?;
        Some((&entry.key, &entry.value))
    }

    pub fn sessions(&self) -> impl Iterator<Item = &RosterSession> {
        self.sessions.iter().map(|entry| &entry.value)
    }

    /// Sessions, online and offline.
    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// The owner of every session that is online.
    pub fn owners(&self) -> impl Iterator<Item = SessionOwner> + '_ {
        self.sessions().filter_map(|session| session.owner)
    }

    /// All live and all kept subscriptions, to build a route table from.
    pub fn routes(&self) -> impl Iterator<Item = RouteChange> + '_ {
        self.sessions.iter().flat_map(|entry| {
            let client_id = &entry.key;
            let session = &entry.value;
            let live = session.owner.map(|owner| session.live_routes(client_id.clone(), owner));
            let durable_routes = session.durable.then(|| session.durable_routes(client_id.clone()));
            live.into_iter().flatten().chain(durable_routes.into_iter().flatten())
        })
    }
}

/// Whose session it is about, for the commands that come by the hundred.
fn session_client_id(command: &RosterCommand) -> Option<&str> {
    match command.kind.as_ref()? {
        roster_command::Kind::Claim(claim) => Some(&claim.client_id),
        roster_command::Kind::Release(release) => Some(&release.client_id),
        roster_command::Kind::Subscribe(subscribe) => Some(&subscribe.client_id),
        roster_command::Kind::Unsubscribe(unsubscribe) => Some(&unsubscribe.client_id),
        _ => None,
    }
}

/// Whether it only gives back what this very connection or node holds: that is never too late.
fn ignores_deadline(command: &RosterCommand) -> bool {
    matches!(command.kind, Some(roster_command::Kind::Release(_) | roster_command::Kind::NodeStopped(_)))
}
