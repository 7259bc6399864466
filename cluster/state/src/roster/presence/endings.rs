//! Decides when a connection really ended, and what its takeover means.
//!
//! The cluster may learn of an end much later: when a dead node is declared down, or when the majority returns. So each
//! release says when its connection was closed, and the roster remembers when each node was last heard from.

use rollcall_schema::ids::{LogTime, NodeId};
use rollcall_schema::roster::{Reason, TakeoverKind};

use crate::roster::session::ConnectionEnd;
use crate::roster::{Roster, RosterSession, SessionOwner, level};

/// The `detail` of a takeover in which the node of the previous connection did not answer.
pub const NODE_UNREACHABLE_DETAIL: &str = "node unreachable";
/// The `detail` of a takeover of a connection that had fallen silent.
pub const STALE_CONNECTION_DETAIL: &str = "stale connection";

/// A release that is logged sooner than this after its connection was closed has the time of its event.
const MIN_REPORTED_DELAY_MS: u64 = 1_000;
/// A connection that is replaced from its own IP address is stale after this much silence. Two devices with one id take
/// turns faster, because most libraries reconnect after a second.
const MIN_STALE_SILENCE_MS: u64 = 2_000;

/// Returns the `detail` of a takeover, if it has one.
pub fn takeover_detail(kind: TakeoverKind) -> Option<&'static str> {
    match kind {
        TakeoverKind::Unspecified => None,
        TakeoverKind::NodeUnreachable => Some(NODE_UNREACHABLE_DETAIL),
        TakeoverKind::StaleConnection => Some(STALE_CONNECTION_DETAIL),
    }
}

impl ConnectionEnd<'_> {
    /// Returns how long the client had sent nothing, if its node has reported that.
    fn silence_ms(&self) -> Option<u64> {
        Some(self.ended_at_ms?.saturating_sub(self.last_seen_ms?))
    }

    /// Returns whether the connection had missed a ping, or was silent and is replaced from the same IP address.
    pub(in crate::roster) fn is_stale_connection(&self, session: &RosterSession, successor_peername: &str) -> bool {
        let Some(silence_ms) = self.silence_ms() else { return false };
        let keep_alive_ms = u64::from(session.keep_alive_secs) * 1_000;
        let is_same_host = host_of(session.peer.peername()) == host_of(successor_peername);
        (keep_alive_ms > 0 && silence_ms > keep_alive_ms) || (is_same_host && silence_ms >= MIN_STALE_SILENCE_MS)
    }
}

fn host_of(peername: &str) -> &str {
    peername.rsplit_once(':').map_or(peername, |(host, _)| host)
}

impl Roster {
    /// Records that a node, and so its connections, were alive when it proposed the oldest command of a batch.
    ///
    /// That may be seconds before the batch is logged, and a node that was cut off may have closed them meanwhile.
    pub(in crate::roster) fn mark_alive(&mut self, node: NodeId, proposed_at: LogTime) {
        let delay_ms = self.time.since(proposed_at);
        let now_ms = self.wall_time_ms;
        if self.level() >= level::DEVICE_PRESENCE
            && let Some(node) = self.nodes.get_mut(&node)
        {
            node.alive_at_ms = if delay_ms < MIN_REPORTED_DELAY_MS {
                now_ms
            } else {
                now_ms.saturating_sub(delay_ms).max(node.alive_at_ms)
            };
        }
    }

    /// Converts what is known about the end of a connection to what its events say.
    pub(in crate::roster) fn to_reported_end<'a>(
        &self,
        session: &RosterSession,
        owner: SessionOwner,
        ending: ConnectionEnd<'a>,
    ) -> ConnectionEnd<'a> {
        if self.level() < level::DEVICE_PRESENCE {
            let last_seen_ms = ending.last_seen_ms.filter(|_| session.device);
            return ConnectionEnd { last_seen_ms, ended_at_ms: None, takeover: TakeoverKind::Unspecified, ..ending };
        }
        let within_connection = |time_ms: u64| time_ms.max(session.connected_at_ms).min(self.wall_time_ms);
        let closed_at_ms = ending.ended_at_ms.map(within_connection);
        let ended_at_ms = match closed_at_ms {
            Some(at_ms) => Some(at_ms).filter(|at_ms| at_ms + MIN_REPORTED_DELAY_MS <= self.wall_time_ms),
            None => self.lost_node_alive_at_ms(owner, ending.takeover).map(within_connection),
        };
        let last_seen_ms = closed_at_ms.zip(ending.silence_ms()).map(|(at_ms, silence)| at_ms.saturating_sub(silence));
        let takeover = if ending.reason == Reason::Takeovered { ending.takeover } else { TakeoverKind::Unspecified };
        ConnectionEnd {
            detail: takeover_detail(takeover).unwrap_or(ending.detail),
            last_seen_ms: last_seen_ms.map(within_connection).or(ending.last_seen_ms),
            ended_at_ms,
            takeover,
            ..ending
        }
    }

    /// Returns when the node of a connection was last alive, if its epoch has ended or it does not answer.
    fn lost_node_alive_at_ms(&self, owner: SessionOwner, takeover: TakeoverKind) -> Option<u64> {
        let alive_at_ms = match self.orphans.get(&(owner.node, owner.node_epoch)) {
            Some(orphans) => orphans.alive_at_ms,
            None if takeover == TakeoverKind::NodeUnreachable => self.nodes.get(&owner.node)?.alive_at_ms,
            None => return None,
        };
        Some(alive_at_ms).filter(|at_ms| *at_ms > 0)
    }
}
