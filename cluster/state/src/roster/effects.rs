//! The outcomes and side effects of applying a batch to the roster.

use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::client_id::SharedClientId;
use rollcall_schema::ids::{Epoch, NodeEpoch, NodeId};
use rollcall_schema::roster::{
    Conflict, Done, LifecycleEvent, Reason, RosterOutcome, Stale, SubscriptionOptions, roster_outcome,
};

use super::session::SessionOwner;
use super::will::PendingWill;
use crate::shared_group::GroupQueue;

/// A connection that no longer owns its session. Its node must close it if it is still open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostConnection {
    pub client_id: SharedClientId,
    pub owner: SessionOwner,
    pub epoch: Epoch,
    pub reason: Reason,
}

/// A change to the route table.
///
/// A subscription has a *live* route while its session is connected. If the session has an inbox, it also has a
/// *durable* route, whether or not the session is connected.
#[derive(Debug, Clone, PartialEq)]
pub enum RouteChange {
    /// Adds a live route, or changes its options.
    AddLive {
        filter: Arc<str>,
        client_id: SharedClientId,
        owner: SessionOwner,
        options: SubscriptionOptions,
        /// The session has an inbox, which receives its QoS 1 and 2 messages.
        durable: bool,
        /// The previous options, if this owner already had the subscription.
        before: Option<SubscriptionOptions>,
    },
    /// Removes a live route.
    RemoveLive {
        filter: Arc<str>,
        client_id: SharedClientId,
        owner: SessionOwner,
        options: SubscriptionOptions,
        durable: bool,
    },
    /// Adds a durable route, or changes its options.
    AddDurable { filter: Arc<str>, client_id: SharedClientId, incarnation: Epoch, options: SubscriptionOptions },
    /// Removes a durable route.
    RemoveDurable { filter: Arc<str>, client_id: SharedClientId },
}

impl RouteChange {
    /// Returns the whole filter of the subscription, including any `$share/` and group name.
    pub fn filter(&self) -> &Arc<str> {
        let (RouteChange::AddLive { filter, .. }
        | RouteChange::RemoveLive { filter, .. }
        | RouteChange::AddDurable { filter, .. }
        | RouteChange::RemoveDurable { filter, .. }) = self;
        filter
    }

    pub fn client_id(&self) -> &SharedClientId {
        let (RouteChange::AddLive { client_id, .. }
        | RouteChange::RemoveLive { client_id, .. }
        | RouteChange::AddDurable { client_id, .. }
        | RouteChange::RemoveDurable { client_id, .. }) = self;
        client_id
    }
}

/// The queue of a shared subscription was created or changed, or has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueChange {
    pub subscription: Arc<str>,
    /// `None` if the queue has ended.
    pub queue: Option<Arc<GroupQueue>>,
    /// Whether the group had no queue before.
    pub is_new: bool,
    /// The queue that has ended, unless it is suspended and may resume.
    pub deleted: Option<Arc<GroupQueue>>,
}

/// The outcomes and side effects of applying one batch to the roster. The state machine does no I/O, so the caller acts
/// on them.
#[derive(Debug, Default)]
pub struct RosterEffects {
    /// New lifecycle events, in order.
    pub events: Vec<LifecycleEvent>,
    /// The size of the names that the events about subscriptions repeat.
    pub repeated_name_bytes: u64,
    pub route_changes: Vec<RouteChange>,
    pub queue_changes: Vec<QueueChange>,
    /// The shared subscriptions that a persistent member has joined, but that a limit has left without a queue.
    pub groups_without_queue: Vec<Arc<str>>,
    pub lost_connections: Vec<LostConnection>,
    /// Node epochs that this batch ended other than by a graceful stop.
    pub fenced_nodes: Vec<(NodeId, NodeEpoch)>,
    /// The wills that this batch published, in order. Every node delivers them to its live sessions.
    pub published_wills: Vec<Arc<PendingWill>>,
    /// Whether wills have become due, which the leader must now retain or add to inboxes.
    pub wills_fired: bool,
    /// Whether a client was kicked, even one that is not connected.
    pub has_kick: bool,
    /// Whether shard placements or the set of nodes have changed.
    pub placements_changed: bool,
    /// Whether keys have moved to another shard.
    pub shard_map_changed: bool,
    /// The registry entries that were created, changed or removed.
    pub registry_changes: Vec<RegistryChange>,
    /// One outcome per command, in order.
    pub outcomes: Vec<RosterOutcome>,
    /// Whether the batch has overtaken its predecessor, and so has no outcomes yet.
    pub is_early: bool,
}

/// The node that proposed a batch. It owns the sessions that the batch claims, and events name it in place of a dead
/// node.
#[derive(Debug, Clone)]
pub(super) struct ProposingNode {
    pub node: NodeId,
    pub epoch: NodeEpoch,
    /// The MQTT address of the proposing node.
    pub address: String,
    pub name: String,
}

/// A registry entry that was created, changed or removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryChange {
    pub section: Arc<str>,
    pub name: Arc<str>,
    /// The registry entry's previous value. `None` if the entry was created.
    pub before: Option<Bytes>,
    /// The registry entry's new value. `None` if the entry was removed.
    pub after: Option<Bytes>,
}

pub(super) fn wrap_outcome(kind: roster_outcome::Kind) -> RosterOutcome {
    RosterOutcome { kind: Some(kind) }
}

pub(super) fn done() -> roster_outcome::Kind {
    roster_outcome::Kind::Done(Done {})
}

/// Returns the outcome of a command that changed nothing, because its epoch, session or node is not current.
pub(super) fn stale() -> roster_outcome::Kind {
    roster_outcome::Kind::Stale(Stale {})
}

/// Returns the outcome of a command that this version does not know. Commands above the current feature level must get
/// the same one.
pub(super) fn unknown_command() -> roster_outcome::Kind {
    conflict("a command that this version does not know")
}

/// Returns the outcome of a command that is not possible in the current state.
///
/// Do not reword a `reason`: each node's last outcomes are stored in the roster, so replicas of different versions
/// would disagree about its state.
pub(super) fn conflict(reason: &str) -> roster_outcome::Kind {
    roster_outcome::Kind::Conflict(Conflict { reason: reason.into() })
}
