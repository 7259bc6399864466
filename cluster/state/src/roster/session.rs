//! A session, the connection that owns it, and how that connection ended.

use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::ids::{Epoch, LogTime, NodeEpoch, NodeId};
use rollcall_proto::schema::roster::{Claim, Reason, Release, Will};

use super::effects::{Proposer, RouteChange};
use super::peer::Peer;
use super::subscription_map::SubscriptionMap;

/// Never expires [MQTT 5.0 §3.1.2.11.2].
pub const NEVER: u32 = u32::MAX;

/// The detail of a `too_many_connection` where the session's queue has overflowed.
pub const SESSION_OVERFLOW: &str = "session overflow";

/// The connection that holds a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Owner {
    pub node: NodeId,
    pub node_epoch: NodeEpoch,
    /// Number of the connection on its node.
    pub connection: u64,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Session {
    /// Numbers the client id's connections and fences the older.
    pub epoch: Epoch,
    /// The epoch at which this session began: a clean start begins another.
    pub incarnation: Epoch,
    /// It belongs to a client of the registry, whose name is its username.
    pub registered: bool,
    /// It is the one session of a device of the registry, whose name is its username.
    pub device: bool,
    /// It has an inbox: it was claimed to outlive its connection, then or before, so that something may still be due.
    pub durable: bool,
    pub owner: Option<Owner>,
    /// Milliseconds since 1970.
    pub connected_at: u64,
    /// By the time of the log: [`Roster::date_of`] makes a date of it.
    pub disconnected_at: Option<LogTime>,
    /// Seconds after the disconnect; 0 ends with the connection, [`NEVER`] never.
    pub session_expiry: u32,
    pub protocol_level: u8,
    pub clean_start: bool,
    pub keep_alive: u16,
    pub peer: Peer,
    pub subscriptions: SubscriptionMap,
    /// The present connection's: once that has ended, its will is the roster's.
    pub will: Option<Arc<Will>>,
}

impl Session {
    /// Whether this very connection of the proposer has it.
    pub(super) fn is_owned(&self, proposer: &Proposer, epoch: Epoch) -> bool {
        let is_its = |owner: Owner| owner.node == proposer.node && owner.node_epoch == proposer.epoch;
        self.epoch == epoch && self.owner.is_some_and(is_its)
    }

    pub fn is_expired(&self, now: LogTime) -> bool {
        match self.disconnected_at {
            Some(at) if self.session_expiry != NEVER => at.after(u64::from(self.session_expiry) * 1000) <= now,
            Some(_) | None => false,
        }
    }

    pub(super) fn begin(claim: &Claim, owner: Owner, epoch: Epoch, date: u64, resumed: Option<&Session>) -> Session {
        Session {
            epoch,
            incarnation: resumed.map_or(epoch, |old| old.incarnation),
            registered: claim.registered,
            device: claim.device,
            durable: claim.session_expiry > 0 || resumed.is_some_and(|old| old.durable),
            owner: Some(owner),
            connected_at: date,
            disconnected_at: None,
            session_expiry: claim.session_expiry,
            protocol_level: claim.protocol_level as u8,
            clean_start: claim.clean_start,
            keep_alive: claim.keep_alive as u16,
            peer: Peer::new(claim.username.as_deref(), &claim.peername, &claim.sockname),
            subscriptions: resumed.map(|old| old.subscriptions.clone()).unwrap_or_default(),
            will: claim.will.as_ref().map(detach),
        }
    }

    pub(super) fn live_routes(&self, client_id: Arc<str>, owner: Owner) -> impl Iterator<Item = RouteChange> {
        self.subscriptions.iter().map(move |(filter, options)| RouteChange::Add {
            filter: filter.clone(),
            client_id: client_id.clone(),
            owner,
            options: *options,
            durable: self.durable,
            before: None,
        })
    }

    pub(super) fn kept_routes(&self, client_id: Arc<str>) -> impl Iterator<Item = RouteChange> {
        self.subscriptions.iter().map(move |(filter, options)| RouteChange::Keep {
            filter: filter.clone(),
            client_id: client_id.clone(),
            incarnation: self.incarnation,
            options: *options,
        })
    }
}

/// A connection that another takes the place of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replaced {
    pub client_id: Arc<str>,
    pub epoch: Epoch,
    pub owner: Owner,
}

/// How a connection ended.
pub(super) struct Ending<'a> {
    pub reason: Reason,
    pub detail: &'a str,
    /// When a device was last heard, in milliseconds.
    pub heard_at: Option<u64>,
    /// Seconds, as in [`Session`], where that changes at the end.
    pub session_expiry: Option<u32>,
    pub without_will: bool,
}

impl Ending<'_> {
    pub(super) fn by(reason: Reason) -> Self {
        Ending { reason, detail: "", heard_at: None, session_expiry: None, without_will: false }
    }

    /// Seconds for which a session outlives the connection. What ends with it is not revived: only what was claimed as durable
    /// is offline [MQTT-3.1.2-23].
    pub(super) fn expiry_of(&self, session: &Session) -> u32 {
        self.session_expiry.filter(|_| session.session_expiry > 0).unwrap_or(session.session_expiry)
    }
}

impl<'a> From<&'a Release> for Ending<'a> {
    fn from(release: &'a Release) -> Self {
        Ending {
            reason: Reason::try_from(release.reason).unwrap_or(Reason::ServerInternalError),
            detail: &release.detail,
            heard_at: release.heard_at,
            session_expiry: release.session_expiry,
            without_will: release.without_will,
        }
    }
}

/// A copy of its own: what lives as long as the session must not keep the log entry alive that it came with.
fn detach(will: &Will) -> Arc<Will> {
    Arc::new(Will { message: Bytes::copy_from_slice(&will.message), ..will.clone() })
}
