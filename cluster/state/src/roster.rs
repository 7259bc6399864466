//! The roster: the replicated state machine of nodes, sessions, subscriptions, limits, wills and placements.
//!
//! `apply` is a pure function of the log: same entries, same state, same events, on every node. It reads no clock (time
//! comes with the entry), no random number and no hash order.

mod check;
mod claim;
mod effects;
mod event;
mod index;
pub mod level;
mod list;
mod node;
mod own;
mod peer;
mod placement;
mod plan;
mod registry;
mod release;
mod session;
mod snapshot;
mod sorted;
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
    Batch, Command, Found, Late, Limits, Node, NodeState, Orphans, Placement, Stale, command, outcome,
};

pub use effects::{Effects, Entered, Lost, RouteChange};
pub use list::{SessionFilter, SessionPage};
pub use own::CLUSTERS_OWN;
pub use peer::Peer;
pub use placement::{SLOTS, slot_of};
pub use plan::{plan, plan_in_zones};
pub use session::{NEVER, Owner, Replaced, SESSION_OVERFLOW, Session};
pub use sorted::{SessionOrder, SortKey, SortedPage};
pub use subscription::is_to_events;
pub use subscription_map::{SubscriptionMap, subscription_cost};
pub use will::PendingWill;
pub use zones::Zones;

pub use crate::pages::PageMap;
use crate::sorted::SortedMap;
use effects::{Proposer, conflict, done, outcome_of, stale, unknown};
use index::{DeviceSessions, SessionsOfClients};
use own::OwnConnections;
use rollcall_proto::ids::{Epoch, LogTime, NodeEpoch, NodeId, Seq};
use will::Wills;

#[derive(Debug, Clone, Default)]
pub struct Roster {
    cluster_id: u64,
    limits: Limits,
    /// The time of the last entry, in milliseconds. It alone decides what has expired, whatever clocks say.
    time: LogTime,
    /// The date of the last entry, in milliseconds since 1970. People are told it; nothing is decided by it.
    date: u64,
    /// `seq` of the last event.
    seq: Seq,
    /// No forgotten client id ever had a higher epoch: an unknown one starts above it.
    forgotten_epoch: Epoch,
    /// Sessions with an owner, of living and of ended node epochs: what the limit counts.
    connections: u64,
    /// Those among them that are no client's.
    own_connections: OwnConnections,
    nodes: BTreeMap<NodeId, Node>,
    /// By node and ended epoch: what still has to be released.
    orphans: BTreeMap<(NodeId, NodeEpoch), Orphans>,
    sessions: PageMap<Session>,
    belongings: SessionsOfClients,
    devices: DeviceSessions,
    /// Wills of connections that have ended.
    wills: Wills,
    /// By shard number, which begins at 1.
    placements: Vec<Placement>,
    replicas: u32,
    /// Nodes that are members no more.
    removed: BTreeSet<NodeId>,
    /// How often the feature level was raised.
    raised: u32,
    /// By section and name.
    registry: SortedMap<Arc<str>, Bytes>,
}

impl Roster {
    /// `time` is the leader's stamp; the roster's own time never goes back.
    pub fn apply(&mut self, time: LogTime, batch: &Batch) -> Effects {
        self.time = self.time.max(time);
        self.date = if batch.date == 0 { self.time.0 } else { batch.date };
        let mut effects = Effects::default();
        if batch.node_epoch == 0 {
            self.apply_arrival(batch, &mut effects);
            return effects;
        }
        let Some(node) = self.nodes.get(&batch.node()).filter(|_| self.is_current(batch.node(), batch.node_epoch()))
        else {
            effects.outcomes = batch.commands.iter().map(|_| outcome_of(outcome::Kind::Stale(Stale {}))).collect();
            return effects;
        };
        if batch.number <= node.last_number {
            if batch.number == node.last_number {
                effects.outcomes.clone_from(&node.last_outcomes);
            }
            return effects;
        }
        let proposer = Proposer {
            node: batch.node(),
            epoch: batch.node_epoch(),
            address: node.mqtt_address.clone(),
            name: node.name.clone(),
        };
        if batch.commands.len() > 1 {
            self.sessions.fetch(batch.commands.iter().filter_map(client_id));
        }
        // Most commands are told of once.
        effects.events.reserve(batch.commands.len());
        effects.outcomes.reserve_exact(batch.commands.len());
        let is_late = batch.until != 0 && self.time > LogTime(batch.until);
        for command in &batch.commands {
            // An earlier command of this very batch may have ended the proposer's epoch.
            let living = self.is_current(batch.node(), batch.node_epoch());
            let kind = match living {
                true if is_late && !gives_back(command) => outcome::Kind::Late(Late {}),
                true => self.apply_command(&proposer, command, &mut effects),
                false => stale(),
            };
            effects.outcomes.push(outcome_of(kind));
        }
        if let Some(node) = self.nodes.get_mut(&batch.node()) {
            node.last_number = batch.number;
            node.last_outcomes.clone_from(&effects.outcomes);
        }
        effects
    }

    /// The batch of a node that has no epoch yet.
    fn apply_arrival(&mut self, batch: &Batch, effects: &mut Effects) {
        for command in &batch.commands {
            let kind = match &command.kind {
                Some(command::Kind::Found(found)) => self.found(found, effects),
                Some(command::Kind::NodeUp(up)) => self.node_up(batch.node(), up, effects),
                Some(command::Kind::Recovered(recovered)) => self.recovered(recovered, effects),
                Some(_) | None => outcome::Kind::Stale(Stale {}),
            };
            effects.outcomes.push(outcome_of(kind));
        }
    }

    fn apply_command(&mut self, proposer: &Proposer, command: &Command, effects: &mut Effects) -> outcome::Kind {
        use command::Kind;
        match &command.kind {
            Some(Kind::Claim(claim)) => self.claim(proposer, claim, effects),
            Some(Kind::Release(release)) => self.release(proposer, release, effects),
            Some(Kind::Subscribe(subscribe)) => self.subscribe(proposer, subscribe, effects),
            Some(Kind::Unsubscribe(unsubscribe)) => self.unsubscribe(proposer, unsubscribe, effects),
            Some(Kind::Kick(kick)) => self.kick(proposer, kick, effects),
            Some(Kind::Expire(expire)) => self.expire(expire, effects),
            Some(Kind::TurnedAway(turned_away)) => self.turned_away(proposer, turned_away, effects),
            Some(Kind::Overflowed(overflowed)) => self.overflowed(proposer, overflowed, effects),
            Some(Kind::FireWills(fire)) => self.fire_wills(fire, effects),
            Some(Kind::MatchWills(committed)) => self.match_wills(committed, effects),
            Some(Kind::DeliveredWills(delivered)) => self.delivered_wills(delivered),
            Some(Kind::DropWills(everywhere)) => self.drop_wills(everywhere),
            Some(Kind::Place(place)) => self.place(place, effects),
            Some(Kind::SetLimits(limits)) => {
                self.limits = *limits;
                done()
            }
            Some(Kind::NodeDraining(_)) => self.node_draining(proposer),
            Some(Kind::NodeStopped(_)) => self.node_stopped(proposer),
            Some(Kind::NodeDown(down)) => self.node_down(down, effects),
            Some(Kind::NodeLeaving(leaving)) => self.node_leaving(leaving.node()),
            Some(Kind::NodeRemoved(removed)) => self.node_removed(removed.node(), effects),
            Some(Kind::Reap(reap)) => self.reap(proposer, reap, effects),
            Some(Kind::Found(found)) => self.found(found, effects),
            Some(Kind::RaiseLevel(raise)) => self.raise_level(raise),
            Some(Kind::Register(register)) => self.register(proposer, register, effects),
            Some(Kind::CertificateRejected(rejected)) => self.certificate_rejected(proposer, rejected, effects),
            Some(Kind::SetZone(set)) => self.set_zone(proposer, set),
            Some(Kind::NodeUp(_)) => conflict("a node that is up cannot come up"),
            Some(Kind::Recovered(_)) => conflict("a cluster that is at work is not recovered"),
            None => unknown(),
        }
    }

    fn found(&mut self, found: &Found, effects: &mut Effects) -> outcome::Kind {
        if self.cluster_id == 0 {
            self.cluster_id = found.cluster_id;
            self.limits = found.limits.unwrap_or_default();
            self.found_shards(found, effects);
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

    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// As of the last entry, in milliseconds. Everything here is measured by it.
    pub fn time(&self) -> LogTime {
        self.time
    }

    /// Milliseconds since 1970 at that time of the log, by what the clocks say today.
    pub fn date_of(&self, time: LogTime) -> u64 {
        (time.0 + self.date).saturating_sub(self.time.0)
    }

    /// `seq` of the last event.
    pub fn seq(&self) -> Seq {
        self.seq
    }

    /// Connections that the limit counts.
    pub fn connections(&self) -> u64 {
        self.connections - self.own_connections.count()
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values()
    }

    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.get(&id)
    }

    /// While a node is replaced there are two of its name: the newer one counts.
    pub fn node_named(&self, name: &str) -> Option<&Node> {
        self.nodes.values().filter(|node| node.name == name).min_by_key(|node| node.leaving)
    }

    pub fn was_removed(&self, id: NodeId) -> bool {
        self.removed.contains(&id)
    }

    /// The node that is on its way out of the cluster.
    pub fn leaving(&self) -> Option<&Node> {
        self.nodes.values().find(|node| node.leaving)
    }

    /// Ended node epochs whose sessions still have to be released.
    pub fn orphans(&self) -> impl Iterator<Item = &Orphans> {
        self.orphans.values()
    }

    pub fn session(&self, client_id: &str) -> Option<&Session> {
        self.sessions.get(client_id)
    }

    /// Whether the connection that this epoch was granted to still has the session.
    pub fn is_held(&self, client_id: &str, epoch: Epoch) -> bool {
        self.session(client_id).is_some_and(|session| session.epoch == epoch && session.owner.is_some())
    }

    /// That of a device of the registry, which has one, with its client id.
    pub fn session_of_device(&self, name: &str) -> Option<(&Arc<str>, &Session)> {
        let entry = self.sessions.entry(self.devices.client_id(name)?)?;
        Some((&entry.key, &entry.value))
    }

    pub fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.sessions.iter().map(|entry| &entry.value)
    }

    /// Sessions, online and offline.
    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// The owner of every session that is online.
    pub fn owners(&self) -> impl Iterator<Item = Owner> + '_ {
        self.sessions().filter_map(|session| session.owner)
    }

    /// All live and all kept subscriptions, to build a route table from.
    pub fn routes(&self) -> impl Iterator<Item = RouteChange> + '_ {
        self.sessions.iter().flat_map(|entry| {
            let client_id = &entry.key;
            let session = &entry.value;
            let live = session.owner.map(|owner| session.live_routes(client_id.clone(), owner));
            let kept = session.durable.then(|| session.kept_routes(client_id.clone()));
            live.into_iter().flatten().chain(kept.into_iter().flatten())
        })
    }
}

/// Whose session it is about, for the commands that come by the hundred.
fn client_id(command: &Command) -> Option<&str> {
    match command.kind.as_ref()? {
        command::Kind::Claim(claim) => Some(&claim.client_id),
        command::Kind::Release(release) => Some(&release.client_id),
        command::Kind::Subscribe(subscribe) => Some(&subscribe.client_id),
        command::Kind::Unsubscribe(unsubscribe) => Some(&unsubscribe.client_id),
        _ => None,
    }
}

/// Whether it only gives back what this very connection or node holds: that is never too late.
fn gives_back(command: &Command) -> bool {
    matches!(command.kind, Some(command::Kind::Release(_) | command::Kind::NodeStopped(_)))
}
