//! Who proposed a batch, and what applying it brought about.

use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::ids::{Epoch, NodeEpoch, NodeId};
use rollcall_proto::schema::roster::{Conflict, Done, LifecycleEvent, RosterOutcome, Reason, Stale, SubscriptionOptions, roster_outcome};

use super::session::SessionOwner;
use super::will::PendingWill;

/// A connection that no longer owns its session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostConnection {
    pub client_id: Arc<str>,
    pub owner: SessionOwner,
    pub epoch: Epoch,
    pub reason: Reason,
}

/// How the tables of live and of kept subscriptions changed.
#[derive(Debug, Clone, PartialEq)]
pub enum RouteChange {
    /// A live session's was added, or given other options.
    AddLive {
        filter: Arc<str>,
        client_id: Arc<str>,
        owner: SessionOwner,
        options: SubscriptionOptions,
        /// The session has an inbox for what comes at QoS 1 and 2.
        durable: bool,
        /// Where a subscription of this owner was there and only its options changed.
        before: Option<SubscriptionOptions>,
    },
    RemoveLive {
        filter: Arc<str>,
        client_id: Arc<str>,
        owner: SessionOwner,
        options: SubscriptionOptions,
        durable: bool,
    },
    /// A durable session's was added, or given other options: it is there whether or not anyone owns the session.
    AddDurable {
        filter: Arc<str>,
        client_id: Arc<str>,
        incarnation: Epoch,
        options: SubscriptionOptions,
    },
    RemoveDurable {
        filter: Arc<str>,
        client_id: Arc<str>,
    },
}

/// What applying one batch brought about, for the shell to carry out.
#[derive(Debug, Default)]
pub struct RosterEffects {
    pub events: Vec<LifecycleEvent>,
    pub route_changes: Vec<RouteChange>,
    pub lost_connections: Vec<LostConnection>,
    /// Node epochs that ended by this batch, through no wish of their node.
    pub fenced_nodes: Vec<(NodeId, NodeEpoch)>,
    /// Published by this batch, in order: every node gives them to its live sessions.
    pub published_wills: Vec<Arc<PendingWill>>,
    /// Wills have become due: the leader has to see to them.
    pub wills_fired: bool,
    /// Placements have changed.
    pub placements_changed: bool,
    /// What has changed in the registry.
    pub registry_changes: Vec<RegistryChange>,
    /// One per command.
    pub outcomes: Vec<RosterOutcome>,
}

/// Who proposed the batch: the owner it speaks for, and the name its events bear when it speaks for the dead.
#[derive(Debug, Clone)]
pub(super) struct ProposingNode {
    pub node: NodeId,
    pub epoch: NodeEpoch,
    pub address: String,
    pub name: String,
}

/// An entry that was made, changed or removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryChange {
    pub section: Arc<str>,
    pub name: Arc<str>,
    /// `None` where there was none.
    pub before: Option<Bytes>,
    /// `None` where there is none any more.
    pub after: Option<Bytes>,
}

pub(super) fn wrap_outcome(kind: roster_outcome::Kind) -> RosterOutcome {
    RosterOutcome { kind: Some(kind) }
}

pub(super) fn done() -> roster_outcome::Kind {
    roster_outcome::Kind::Done(Done {})
}

pub(super) fn stale() -> roster_outcome::Kind {
    roster_outcome::Kind::Stale(Stale {})
}

/// As of a command that is not there in every version.
pub(super) fn unknown_command() -> roster_outcome::Kind {
    conflict("a command that this version does not know")
}

pub(super) fn conflict(reason: &str) -> roster_outcome::Kind {
    roster_outcome::Kind::Conflict(Conflict { reason: reason.into() })
}
