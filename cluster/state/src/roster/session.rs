//! A session, the connection that owns it, and how that connection ended.

use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::ids::{Epoch, LogTime, NodeEpoch, NodeId};
use rollcall_proto::schema::roster::{Claim, Reason, Release, SessionWill};

use super::effects::{ProposingNode, RouteChange};
use super::peer::PeerInfo;
use super::subscription_map::SubscriptionMap;

/// Never expires [MQTT 5.0 §3.1.2.11.2].
pub const NEVER_EXPIRES: u32 = u32::MAX;

/// The detail of a `too_many_connection` where the session's queue has overflowed.
pub const SESSION_OVERFLOW: &str = "session overflow";

/// The connection that holds a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct SessionOwner {
    pub node: NodeId,
    pub node_epoch: NodeEpoch,
    /// Number of the connection on its node.
    pub connection: u64,
}

#[derive(Debug, Clone, PartialEq)]
pub struct RosterSession {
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
    pub owner: Option<SessionOwner>,
    /// Milliseconds since 1970.
    pub connected_at_ms: u64,
    /// By the time of the log: [`Roster::wall_time_ms_at`] makes a date of it.
    pub disconnected_at: Option<LogTime>,
    /// Seconds after the disconnect; 0 ends with the connection, [`NEVER_EXPIRES`] never.
    pub session_expiry_secs: u32,
    pub protocol_level: u8,
    pub clean_start: bool,
    pub keep_alive_secs: u16,
    pub peer: PeerInfo,
    pub subscriptions: SubscriptionMap,
    /// The present connection's: once that has ended, its will is the roster's.
    pub will: Option<Arc<SessionWill>>,
}

impl RosterSession {
    /// Whether this very connection of the proposer has it.
    pub(super) fn is_owned_by(&self, proposer: &ProposingNode, epoch: Epoch) -> bool {
        let is_proposer = |owner: SessionOwner| owner.node == proposer.node && owner.node_epoch == proposer.epoch;
        self.epoch == epoch && self.owner.is_some_and(is_proposer)
    }

    pub fn is_expired(&self, now: LogTime) -> bool {
        match self.disconnected_at {
            Some(at) if self.session_expiry_secs != NEVER_EXPIRES => at.after(u64::from(self.session_expiry_secs) * 1000) <= now,
            Some(_) | None => false,
        }
    }

    pub(super) fn from_claim(claim: &Claim, owner: SessionOwner, epoch: Epoch, wall_time_ms: u64, resumed: Option<&RosterSession>) -> RosterSession {
        RosterSession {
            epoch,
            incarnation: resumed.map_or(epoch, |old| old.incarnation),
            registered: claim.registered,
            device: claim.device,
            durable: claim.session_expiry_secs > 0 || resumed.is_some_and(|old| old.durable),
            owner: Some(owner),
            connected_at_ms: wall_time_ms,
            disconnected_at: None,
            session_expiry_secs: claim.session_expiry_secs,
            protocol_level: claim.protocol_level as u8,
            clean_start: claim.clean_start,
            keep_alive_secs: claim.keep_alive_secs as u16,
            peer: PeerInfo::new(claim.username.as_deref(), &claim.peername, &claim.sockname),
            subscriptions: resumed.map(|old| old.subscriptions.clone()).unwrap_or_default(),
            will: claim.will.as_ref().map(copy_will),
        }
    }

    pub(super) fn live_routes(&self, client_id: Arc<str>, owner: SessionOwner) -> impl Iterator<Item = RouteChange> {
        self.subscriptions.iter().map(move |(filter, options)| RouteChange::AddLive {
            filter: filter.clone(),
            client_id: client_id.clone(),
            owner,
            options: *options,
            durable: self.durable,
            before: None,
        })
    }

    pub(super) fn durable_routes(&self, client_id: Arc<str>) -> impl Iterator<Item = RouteChange> {
        self.subscriptions.iter().map(move |(filter, options)| RouteChange::AddDurable {
            filter: filter.clone(),
            client_id: client_id.clone(),
            incarnation: self.incarnation,
            options: *options,
        })
    }
}

/// A connection that another takes the place of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplacedConnection {
    pub client_id: Arc<str>,
    pub epoch: Epoch,
    pub owner: SessionOwner,
}

/// How a connection ended.
pub(super) struct ConnectionEnd<'a> {
    pub reason: Reason,
    pub detail: &'a str,
    /// When a device was last heard, in milliseconds.
    pub last_seen_ms: Option<u64>,
    /// Seconds, as in [`RosterSession`], where that changes at the end.
    pub session_expiry_secs: Option<u32>,
    pub discard_will: bool,
}

impl ConnectionEnd<'_> {
    pub(super) fn new(reason: Reason) -> Self {
        ConnectionEnd { reason, detail: "", last_seen_ms: None, session_expiry_secs: None, discard_will: false }
    }

    /// Seconds for which a session outlives the connection. What ends with it is not revived: only what was claimed as durable
    /// is offline [MQTT-3.1.2-23].
    pub(super) fn session_expiry_secs_for(&self, session: &RosterSession) -> u32 {
        self.session_expiry_secs.filter(|_| session.session_expiry_secs > 0).unwrap_or(session.session_expiry_secs)
    }
}

impl<'a> From<&'a Release> for ConnectionEnd<'a> {
    fn from(release: &'a Release) -> Self {
        ConnectionEnd {
            reason: Reason::try_from(release.reason).unwrap_or(Reason::ServerInternalError),
            detail: &release.detail,
            last_seen_ms: release.last_seen_ms,
            session_expiry_secs: release.session_expiry_secs,
            discard_will: release.discard_will,
        }
    }
}

/// A copy of its own: what lives as long as the session must not keep the log entry alive that it came with.
fn copy_will(will: &SessionWill) -> Arc<SessionWill> {
    Arc::new(SessionWill { message: Bytes::copy_from_slice(&will.message), ..will.clone() })
}
