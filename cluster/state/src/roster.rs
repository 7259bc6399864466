//! The roster state machine, which every node replicates: nodes, sessions, subscriptions, limits, wills, shard
//! placements, presence groups, the queues of shared subscriptions and the registry.
//!
//! Nodes propose batches of commands to the roster's Raft log, and every node applies them to its own [`Roster`]. Two
//! kinds of epoch fence outdated proposers:
//!
//! - A *node epoch* starts with `NodeUp`, and ends with `NodeStopped`, `NodeDown` or the next `NodeUp`. Batches of an
//!   ended epoch are stale. The sessions that it still owns are *orphans* until `ReapOrphans` releases them.
//! - A *session epoch* starts when a connection's `Claim` is granted. Only that connection can subscribe, unsubscribe
//!   and `Release`. The epoch at which a session began is its *incarnation*.
//!
//! [`Roster::apply`] is a pure function of the log: the same entries give the same state and the same events on every
//! node. It uses no clock (time comes with the entry), no random numbers and no hash order. Changes to its behavior
//! need a new feature [`level`].

mod admission;
mod apply;
mod capacity;
mod claim;
mod clock;
mod effects;
mod event;
mod expiry;
mod internal;
mod legacy;
pub mod level;
mod list;
mod nodes;
mod peer;
mod plan;
pub mod presence;
mod recovery;
mod registry;
mod registry_commands;
mod release;
mod session;
mod sessions;
mod shards;
mod shared_groups;
mod snapshot;
mod sorted_list;
mod subscription_map;
mod tenants;
#[cfg(test)]
mod tests;
pub mod upgrade;
mod will;
mod zones;

use rollcall_schema::ids::{LogTime, Seq};
use rollcall_schema::roster::{ConnectionLimits, RecoveryRecord};

pub use capacity::{DiskCapacity, NodeRoom};
pub use effects::{LostConnection, QueueChange, RegistryChange, RosterEffects, RouteChange};
pub use internal::INTERNAL_USERNAME;
pub use list::{SessionFilter, SessionPage};
pub use nodes::NodeTable;
pub use peer::PeerInfo;
pub use plan::{plan_placements, plan_placements_in_zones};
pub use registry::Registry;
pub use session::{NEVER_EXPIRES, OVERFLOW_DISCONNECT_DETAIL, ReplacedConnection, RosterSession, SessionOwner};
pub use sessions::{SessionTable, TenantSessions};
pub use shards::{AUTOMATIC_SHARD_COUNT, ShardPlanner, ShardTable};
pub use shared_groups::SharedGroupIndex;
pub use sorted_list::{SessionOrder, SortKey, SortedPage};
pub use subscription_map::SubscriptionMap;
pub use tenants::NameConflict;
pub use will::{PendingWill, WillStore};
pub use zones::NodeZones;

pub use crate::cost::subscription_cost_bytes;
pub use crate::page_map::PageMap;
pub use crate::shard_map::{SLOT_COUNT, slot_of};
use crate::shared_group::{NoQueueReason, SharedGroup};
use admission::Admission;
use clock::RosterClock;
use effects::ProposingNode;
use presence::{PresenceGroupMembers, PresenceState, SettledEvents};
use shared_groups::{GroupQueues, QueueBuilder};
use upgrade::UpgradeProgress;

/// One node's copy of the roster. The large collections are copy-on-write, so it is cheap to clone for a snapshot or a
/// long query.
///
/// Each part keeps its own invariants, and knows the roster only through what it is given. The roster passes commands
/// to them, and orders the steps of those that change several.
#[derive(Debug, Clone, Default)]
pub struct Roster {
    /// The id of the cluster. 0 until the cluster is initialized.
    cluster_id: u64,
    /// The limits on client connections, for the cluster and for each node.
    limits: ConnectionLimits,
    clock: RosterClock,
    /// The sequence number of the last event.
    seq: Seq,
    /// How many times the feature level was raised.
    levels_above_initial: u32,
    /// The latest recovery, if it has begun a [generation](crate::generation).
    recovery: Option<RecoveryRecord>,
    nodes: NodeTable,
    sessions: SessionTable,
    /// The wills of connections that have ended.
    wills: WillStore,
    shards: ShardTable,
    registry: Registry,
    presence: PresenceState,
    shared_groups: SharedGroupIndex,
}

impl Roster {
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    pub fn limits(&self) -> ConnectionLimits {
        self.limits
    }

    /// Returns the log time of the last applied entry, by which all expiry is measured.
    pub fn time(&self) -> LogTime {
        self.clock.time
    }

    /// Converts a log time to milliseconds since the Unix epoch, using the current offset between the two clocks.
    pub fn wall_time_ms_at(&self, time: LogTime) -> u64 {
        (time.0 + self.clock.wall_time_ms).saturating_sub(self.clock.time.0)
    }

    /// Returns the sequence number of the last event.
    pub fn seq(&self) -> Seq {
        self.seq
    }

    pub fn nodes(&self) -> &NodeTable {
        &self.nodes
    }

    pub fn sessions(&self) -> &SessionTable {
        &self.sessions
    }

    pub fn wills(&self) -> &WillStore {
        &self.wills
    }

    pub fn shards(&self) -> &ShardTable {
        &self.shards
    }

    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    pub fn presence(&self) -> &PresenceState {
        &self.presence
    }

    pub fn shared_groups(&self) -> &SharedGroupIndex {
        &self.shared_groups
    }

    pub fn shard_planner(&self) -> ShardPlanner<'_> {
        ShardPlanner { shards: &self.shards, nodes: &self.nodes }
    }

    pub fn upgrade(&self) -> UpgradeProgress<'_> {
        UpgradeProgress { level: self.level(), time: self.clock.time, nodes: &self.nodes, registry: &self.registry }
    }

    pub fn presence_group_members(&self) -> PresenceGroupMembers<'_> {
        self.presence.groups().members(&self.registry)
    }

    /// Returns the total message size of all wills, including those of open connections and those that are delayed.
    pub fn total_will_bytes(&self) -> u64 {
        self.sessions.will_bytes() + self.wills.waiting_bytes() + self.wills.due_bytes()
    }

    /// Returns the [cost](crate::cost) of the sessions, subscriptions, groups, wills and registry entries. The routes come on top.
    pub fn cost_bytes(&self) -> u64 {
        let will_bytes = self.wills.waiting_bytes() + self.wills.due_bytes();
        self.sessions.cost_bytes() + self.shared_groups().cost_bytes() + will_bytes + self.registry.cost_bytes()
    }

    /// Returns why a group has no queue although it has a persistent member.
    pub fn no_queue_reason(&self, group: &SharedGroup) -> Option<NoQueueReason> {
        shared_groups::no_queue_reason(group, self.level())
    }

    /// Returns whether a node with connections has not been heard since the last outage. Whether they have outlasted it
    /// is unknown until the node reports or is declared down.
    pub fn has_node_unheard_since_outage(&self) -> bool {
        self.presence.has_node_unheard_since_outage(&self.nodes)
    }

    /// Returns whether the log has had no entry for so long that the next one will record an outage.
    pub fn has_unrecorded_outage(&self, since_last_entry_ms: u64) -> bool {
        self.presence.is_outage(since_last_entry_ms, &self.nodes)
    }

    /// Returns the longest presence retention of any node. One that has not reported its own keeps the current one.
    pub fn agreed_presence_retention_ms(&self, own_ms: u64) -> u64 {
        self.presence.agreed_retention_ms(&self.nodes, own_ms)
    }

    /// Returns an early wall-clock time at which the cluster was running. In a new cluster it precedes all clients.
    pub fn presence_started_at_ms(&self) -> u64 {
        self.presence.started_at_ms(&self.nodes, self.clock)
    }

    /// Replaces all shards by `count` others, without members. For a cluster that has data, this is only valid in a
    /// snapshot whose shards are [replaced](crate::inbox::Resharded) too.
    pub fn set_shard_count(&mut self, count: u32) {
        self.shards.reset(count);
    }

    /// Recomputes the counters and indexes from the sessions, and compares them with the stored ones. For tests.
    ///
    /// # Panics
    /// If an invariant that must hold between any two batches is violated.
    pub fn check_invariants(&self) {
        self.sessions.check_invariants();
        self.nodes.check_invariants(self.sessions.owners());
        self.wills.check_invariants();
        self.registry.check_invariants();
        self.presence.check_invariants(&self.registry, &self.sessions);
        self.shared_groups.check_invariants(&self.sessions, self.queue_builder());
    }

    fn admission(&self) -> Admission<'_> {
        let Roster { limits, nodes, sessions, presence, registry, .. } = self;
        Admission { limits: *limits, nodes, sessions, presence, registry }
    }

    fn settled_events<'a>(
        &'a mut self,
        proposer: &'a ProposingNode,
        effects: &'a mut RosterEffects,
    ) -> SettledEvents<'a> {
        let Roster { presence, sessions, nodes, registry, clock, .. } = self;
        SettledEvents { presence, sessions, nodes, registry, clock: *clock, proposer, effects }
    }

    fn group_queues(&mut self) -> GroupQueues<'_> {
        let level = self.level();
        let builder = QueueBuilder { registry: &self.registry, shard_map: self.shards.map() };
        GroupQueues { index: &mut self.shared_groups, sessions: &self.sessions, builder, time: self.clock.time, level }
    }

    fn queue_builder(&self) -> QueueBuilder<'_> {
        QueueBuilder { registry: &self.registry, shard_map: self.shards.map() }
    }
}
