//! The roster's record of a session, its owner, and how a connection ended.

use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::client_id::SharedClientId;
use rollcall_schema::ids::{Epoch, LogTime, NodeEpoch, NodeId};
use rollcall_schema::roster::{Claim, Reason, Release, SessionWill, TakeoverKind};

use super::effects::{ProposingNode, RouteChange};
use super::peer::PeerInfo;
use super::subscription_map::SubscriptionMap;
use crate::cost;
use crate::page_map::PageEntry;

/// The session expiry interval that means "never expires" [MQTT 5.0 §3.1.2.11.2].
pub const NEVER_EXPIRES: u32 = u32::MAX;

/// The detail text of a `too_many_connection` disconnect that was caused by an inbox overflow.
pub const OVERFLOW_DISCONNECT_DETAIL: &str = "session overflow";

/// A session with its client id.
pub(super) type SessionEntry = PageEntry<RosterSession, SharedClientId>;

/// Identifies the connection that owns a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct SessionOwner {
    pub node: NodeId,
    pub node_epoch: NodeEpoch,
    /// The number of the connection on its node.
    pub connection: u64,
}

/// The replicated state of an MQTT session, online or offline. Its queued messages are in a shard.
#[derive(Debug, Clone, PartialEq)]
pub struct RosterSession {
    /// The epoch of its latest connection. It increases with each claim, which fences older connections.
    pub epoch: Epoch,
    /// The epoch at which this session began. A clean start begins a new incarnation.
    pub incarnation: Epoch,
    /// Whether the session belongs to the registered client that its username names.
    pub registered: bool,
    /// Whether this is the only session of the registered device that its username names.
    pub device: bool,
    /// Whether the login of its latest connection has proved a username or the client id.
    pub has_proved_name: bool,
    /// Whether its latest connection has an id that the server assigned, and no registered name.
    pub is_ephemeral: bool,
    /// Whether the session has an inbox. It does if this or an earlier connection of the same incarnation asked for a
    /// nonzero expiry.
    pub durable: bool,
    /// Whether the session is offline, and its inbox has committed all progress of its last connection.
    pub is_inbox_settled: bool,
    /// The connection that owns the session. `None` while it is offline.
    pub owner: Option<SessionOwner>,
    /// When its latest connection was granted, in milliseconds since the Unix epoch.
    pub connected_at_ms: u64,
    /// The earliest log time at which the CONNECT of its latest connection can have arrived.
    pub connect_received_at: LogTime,
    /// When the session went offline, in log time. [`super::Roster::wall_time_ms_at`] converts that to wall-clock time.
    pub disconnected_at: Option<LogTime>,
    /// How long the session outlives its connection. 0 ends it with the connection, and [`NEVER_EXPIRES`] keeps it
    /// forever. [`super::Roster::expiry_secs_of`] applies the cluster's limit to it.
    pub session_expiry_secs: u32,
    pub protocol_level: u8,
    pub clean_start: bool,
    pub keep_alive_secs: u16,
    /// The grace time of a connected client whose last settled event is `client.online`. Otherwise 0.
    pub grace_ms: u32,
    pub peer: PeerInfo,
    pub subscriptions: SubscriptionMap,
    /// The will of the current connection. When that ends, the will becomes a [`super::PendingWill`].
    pub will: Option<Arc<SessionWill>>,
}

impl RosterSession {
    /// Returns whether the proposer's connection with this epoch owns the session.
    pub(super) fn is_owned_by(&self, proposer: &ProposingNode, epoch: Epoch) -> bool {
        let is_proposer = |owner: SessionOwner| owner.node == proposer.node && owner.node_epoch == proposer.epoch;
        self.epoch == epoch && self.owner.is_some_and(is_proposer)
    }

    /// Returns whether the session has been offline since `time` or longer.
    pub fn is_offline_since(&self, time: LogTime) -> bool {
        self.disconnected_at.is_some_and(|at| at <= time)
    }

    /// Returns the message size of the connection's will, or 0 if it has none.
    pub fn will_bytes(&self) -> u64 {
        self.will.as_ref().map_or(0, |will| will.message.len() as u64)
    }

    /// Returns the size of the names that each of its events repeats.
    pub fn name_bytes(&self, client_id: &str) -> u64 {
        cost::name_bytes(client_id, self.peer.username())
    }

    /// Returns its [cost](crate::cost), without its subscriptions.
    pub fn cost_bytes(&self, client_id: &str) -> u64 {
        cost::session_bytes(1, self.name_bytes(client_id), self.will_bytes())
    }

    /// Creates the session for a granted claim. If one is `resumed`, its incarnation and subscriptions carry over.
    pub(super) fn from_claim(
        claim: &Claim,
        owner: SessionOwner,
        epoch: Epoch,
        wall_time_ms: u64,
        resumed: Option<&RosterSession>,
    ) -> RosterSession {
        RosterSession {
            epoch,
            incarnation: resumed.map_or(epoch, |old| old.incarnation),
            registered: claim.registered,
            device: claim.device,
            has_proved_name: claim.has_proved_name,
            is_ephemeral: claim.assigned_id && !claim.registered && !claim.device,
            durable: claim.session_expiry_secs > 0 || resumed.is_some_and(|old| old.durable),
            is_inbox_settled: false,
            owner: Some(owner),
            connected_at_ms: wall_time_ms,
            connect_received_at: LogTime(0),
            disconnected_at: None,
            session_expiry_secs: claim.session_expiry_secs,
            protocol_level: claim.protocol_level as u8,
            clean_start: claim.clean_start,
            keep_alive_secs: claim.keep_alive_secs as u16,
            grace_ms: 0,
            peer: PeerInfo::new(claim.username.as_deref(), &claim.peername, &claim.sockname),
            subscriptions: resumed.map(|old| old.subscriptions.clone()).unwrap_or_default(),
            will: claim.will.as_ref().map(copy_will),
        }
    }

    /// Returns the changes that add a live route for each subscription.
    pub(super) fn live_route_additions(
        &self,
        client_id: SharedClientId,
        owner: SessionOwner,
    ) -> impl Iterator<Item = RouteChange> {
        self.subscriptions.iter().map(move |(filter, options)| RouteChange::AddLive {
            filter: filter.clone(),
            client_id: client_id.clone(),
            owner,
            options: *options,
            durable: self.durable,
            before: None,
        })
    }

    /// Returns the changes that add a durable route for each subscription.
    pub(super) fn durable_route_additions(&self, client_id: SharedClientId) -> impl Iterator<Item = RouteChange> {
        self.subscriptions.iter().map(move |(filter, options)| RouteChange::AddDurable {
            filter: filter.clone(),
            client_id: client_id.clone(),
            incarnation: self.incarnation,
            options: *options,
        })
    }
}

/// A connection that must be closed before a claim can take over its session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplacedConnection {
    pub client_id: SharedClientId,
    pub epoch: Epoch,
    pub owner: SessionOwner,
}

/// How a connection ended, and what that means for its session and will.
#[derive(Clone, Copy)]
pub(super) struct ConnectionEnd<'a> {
    pub reason: Reason,
    pub detail: &'a str,
    /// When its last packet arrived, since the Unix epoch.
    pub last_seen_ms: Option<u64>,
    /// When it ended, by the same clock.
    pub ended_at_ms: Option<u64>,
    pub takeover: TakeoverKind,
    /// A new session expiry interval, if the end of the connection changes it.
    pub session_expiry_secs: Option<u32>,
    pub discard_will: bool,
    /// Whether the inbox has committed all progress of the connection.
    pub is_inbox_settled: bool,
}

impl ConnectionEnd<'_> {
    pub(super) fn new(reason: Reason) -> Self {
        ConnectionEnd {
            reason,
            detail: "",
            last_seen_ms: None,
            ended_at_ms: None,
            takeover: TakeoverKind::Unspecified,
            session_expiry_secs: None,
            discard_will: false,
            is_inbox_settled: false,
        }
    }

    /// Returns how long the session outlives this connection. An expiry of 0 cannot be extended, so only durable
    /// sessions are ever offline [MQTT-3.1.2-23].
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
            ended_at_ms: release.closed_at_ms,
            takeover: if release.node_unreachable { TakeoverKind::NodeUnreachable } else { TakeoverKind::Unspecified },
            session_expiry_secs: release.session_expiry_secs,
            discard_will: release.discard_will,
            is_inbox_settled: release.is_inbox_settled,
        }
    }
}

/// Copies a will into its own buffer, so that the long-lived session does not keep the whole log entry in memory.
fn copy_will(will: &SessionWill) -> Arc<SessionWill> {
    Arc::new(SessionWill { message: Bytes::copy_from_slice(&will.message), ..will.clone() })
}
