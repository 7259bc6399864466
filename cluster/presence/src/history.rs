//! The connections of one client over time, and its uptime.

use rollcall_proto::schema::roster::Reason;

use crate::error::Result;
use crate::rows::ClientRow;
use crate::view::known_reason;
use crate::{PresenceView, RegisteredClients, TimeRange};

/// Selects a part of a client's history.
#[derive(Clone, Copy, Debug)]
pub struct HistoryRequest {
    /// `None` for its first known connect.
    pub since_ms: Option<u64>,
    /// `None` for the present.
    pub until_ms: Option<u64>,
    /// The [`ClientHistory::next`] of the previous page.
    pub cursor: Option<u64>,
    /// The maximum number of intervals.
    pub limit: usize,
}

/// One connection of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionInterval {
    pub connected_at_ms: u64,
    /// `None` while it lasts.
    pub disconnected_at_ms: Option<u64>,
    pub reason: Option<Reason>,
    /// The name of the node that the client connected to.
    pub node: Option<String>,
    pub peername: String,
}

/// The connections of a client that overlap a range of time.
#[derive(Clone, Debug, PartialEq)]
pub struct ClientHistory {
    pub client_id: String,
    /// The newest intervals of the range that fit the page, oldest first.
    pub intervals: Vec<ConnectionInterval>,
    /// The cursor for older intervals, if there are any.
    pub next: Option<u64>,
    /// The range, without any part before the oldest known time.
    pub range: TimeRange,
    /// The share of the whole range in which the client was online, from 0 to 1.
    pub uptime: f64,
}

/// The id that the current connection has in cursors. It follows all ended ones.
const OPEN_INTERVAL_ID: u64 = u64::MAX;

impl PresenceView {
    /// Returns the history of a client, or `None` if it is unknown. `name` is as for [`Self::client`].
    ///
    /// # Errors
    /// If the disk fails.
    pub fn history(
        &self,
        name: &str,
        request: HistoryRequest,
        registered: &dyn RegisteredClients,
    ) -> Result<Option<ClientHistory>> {
        let (client_id, row) = match self.find_row(name, registered)? {
            Some(found) => found,
            None => match self.client(name, None, registered)? {
                Some(never_connected) => (never_connected.client_id, ClientRow::default()),
                None => return Ok(None),
            },
        };
        let since_ms = request.since_ms.unwrap_or(0);
        let until_ms = request.until_ms.unwrap_or(self.now_ms());
        let widest = TimeRange { since_ms: since_ms.max(self.oldest_ms()), until_ms };
        let mut intervals = Vec::new();
        let mut next = None;
        let mut online_ms = 0;
        let mut first_connect_ms = None;
        let mut was_online_at_end = false;
        for found in self.connections_newest_first(&row) {
            let (id, interval) = found?;
            let end_ms = interval.disconnected_at_ms.unwrap_or(u64::MAX);
            // Earlier intervals can have later times only if the clock was set back.
            if end_ms.saturating_add(self.meta.max_backward_step_ms) < since_ms {
                break;
            }
            if end_ms < since_ms || request.until_ms.is_some_and(|until_ms| interval.connected_at_ms > until_ms) {
                continue;
            }
            online_ms += widest.clip(interval.connected_at_ms, end_ms).duration_ms();
            first_connect_ms = Some(interval.connected_at_ms.min(first_connect_ms.unwrap_or(u64::MAX)));
            was_online_at_end |= end_ms > until_ms;
            if request.cursor.is_some_and(|cursor| id > cursor) {
                continue;
            }
            if intervals.len() < request.limit {
                intervals.push(interval);
            } else {
                next.get_or_insert(id);
            }
        }
        intervals.reverse();
        let range = match request.since_ms {
            Some(_) => widest,
            None => widest.clip(first_connect_ms.unwrap_or(0), until_ms),
        };
        let uptime = match range.duration_ms() {
            0 => f64::from(was_online_at_end),
            duration_ms => (online_ms as f64 / duration_ms as f64).min(1.0),
        };
        Ok(Some(ClientHistory { client_id, intervals, next, range, uptime }))
    }

    /// Iterates over a client's current and ended connections, each with its id.
    fn connections_newest_first(&self, row: &ClientRow) -> impl Iterator<Item = Result<(u64, ConnectionInterval)>> {
        let open = row.status.online.then(|| ConnectionInterval {
            connected_at_ms: row.status.since_ms,
            disconnected_at_ms: None,
            reason: None,
            node: self.meta.node_name(row.profile.node),
            peername: row.profile.peername.clone(),
        });
        let ended = self.intervals.walk_back(row.status.last_interval_id).map(|found| {
            let (id, interval) = found?;
            let connection = ConnectionInterval {
                connected_at_ms: interval.span.start_ms,
                disconnected_at_ms: Some(interval.span.end_ms),
                reason: known_reason(interval.span.reason),
                node: self.meta.node_name(interval.node),
                peername: interval.peername,
            };
            Ok((id, connection))
        });
        open.map(|open| Ok((OPEN_INTERVAL_ID, open))).into_iter().chain(ended)
    }
}
