//! Who proposed a batch, and what applying it brought about.

use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::ids::{Epoch, NodeEpoch, NodeId};
use rollcall_proto::schema::roster::{Conflict, Done, Event, Outcome, Reason, Stale, SubscriptionOptions, outcome};

use super::session::Owner;
use super::will::PendingWill;

/// A connection that no longer owns its session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lost {
    pub client_id: Arc<str>,
    pub owner: Owner,
    pub epoch: Epoch,
    pub reason: Reason,
}

/// How the tables of live and of kept subscriptions changed.
#[derive(Debug, Clone, PartialEq)]
pub enum RouteChange {
    /// A live session's was added, or given other options.
    Add {
        filter: Arc<str>,
        client_id: Arc<str>,
        owner: Owner,
        options: SubscriptionOptions,
        /// The session has an inbox for what comes at QoS 1 and 2.
        durable: bool,
        /// Where a subscription of this owner was there and only its options changed.
        before: Option<SubscriptionOptions>,
    },
    Remove {
        filter: Arc<str>,
        client_id: Arc<str>,
        owner: Owner,
        options: SubscriptionOptions,
        durable: bool,
    },
    /// A durable session's was added, or given other options: it is there whether or not anyone owns the session.
    Keep {
        filter: Arc<str>,
        client_id: Arc<str>,
        incarnation: Epoch,
        options: SubscriptionOptions,
    },
    Unkeep {
        filter: Arc<str>,
        client_id: Arc<str>,
    },
}

/// What applying one batch brought about, for the shell to carry out.
#[derive(Debug, Default)]
pub struct Effects {
    pub events: Vec<Event>,
    pub routes: Vec<RouteChange>,
    pub lost: Vec<Lost>,
    /// Node epochs that ended by this batch, through no wish of their node.
    pub fenced: Vec<(NodeId, NodeEpoch)>,
    /// Published by this batch, in order: every node gives them to its live sessions.
    pub wills: Vec<Arc<PendingWill>>,
    /// Wills have become due: the leader has to see to them.
    pub fired: bool,
    /// Placements have changed.
    pub placed: bool,
    /// What has changed in the registry.
    pub registered: Vec<Entered>,
    /// One per command.
    pub outcomes: Vec<Outcome>,
}

/// Who proposed the batch: the owner it speaks for, and the name its events bear when it speaks for the dead.
#[derive(Debug, Clone)]
pub(super) struct Proposer {
    pub node: NodeId,
    pub epoch: NodeEpoch,
    pub address: String,
    pub name: String,
}

/// An entry that was made, changed or removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entered {
    pub section: Arc<str>,
    pub name: Arc<str>,
    /// `None` where there was none.
    pub before: Option<Bytes>,
    /// `None` where there is none any more.
    pub after: Option<Bytes>,
}

pub(super) fn outcome_of(kind: outcome::Kind) -> Outcome {
    Outcome { kind: Some(kind) }
}

pub(super) fn done() -> outcome::Kind {
    outcome::Kind::Done(Done {})
}

pub(super) fn stale() -> outcome::Kind {
    outcome::Kind::Stale(Stale {})
}

/// As of a command that is not there in every version.
pub(super) fn unknown() -> outcome::Kind {
    conflict("a command that this version does not know")
}

pub(super) fn conflict(why: &str) -> outcome::Kind {
    outcome::Kind::Conflict(Conflict { why: why.into() })
}
