//! The connections of one client over time, and its uptime.

use std::cmp::Reverse;

use rollcall_schema::roster::Reason;

use crate::coverage::{ConnectionTimes, Coverage};
use crate::devices::NamedRows;
use crate::error::Result;
use crate::rows::ClientRow;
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
    pub client_id: String,
    pub connected_at_ms: u64,
    /// `None` while it lasts.
    pub disconnected_at_ms: Option<u64>,
    pub reason: Option<Reason>,
    /// The kind of takeover, if it ended by one.
    pub detail: Option<&'static str>,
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
    /// The share of the whole range in which the client was online, from 0 to 1. The time before its first connect does
    /// not count.
    pub uptime: f64,
    /// From when the uptime counts: the start of the range, or the first connect if that is later.
    pub counted_since_ms: u64,
}

/// What the rows of a client have in the range of a request.
#[derive(Default)]
struct FoundConnections {
    /// The newest of each row after the cursor, with their ids. One more than a page shows that another follows.
    intervals: Vec<(u64, ConnectionInterval)>,
    /// All that count for the uptime.
    times: Vec<ConnectionTimes>,
    first_connect_ms: Option<u64>,
    was_online_at_end: bool,
}

impl PresenceView {
    /// Returns the history of a client, or `None` if it is unknown. A registered name stands for all its client ids.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn history(
        &self,
        name: &str,
        request: HistoryRequest,
        registered: &dyn RegisteredClients,
    ) -> Result<Option<ClientHistory>> {
        let Some(record) = self.client(name, None, registered)? else { return Ok(None) };
        let NamedRows { device, rows } = self.find_rows(name, registered)?;
        let mut found = FoundConnections::default();
        for (client_id, row) in &rows {
            self.collect_connections(client_id, row, device.as_deref(), request, &mut found)?;
        }
        if rows.len() > 1 {
            found.intervals.sort_by_key(|(id, _)| Reverse(*id));
            found.times.sort_by_key(|times| Reverse(times.end_ms));
        }
        let next = found.intervals.get(request.limit).map(|(id, _)| *id);
        let mut intervals: Vec<_> =
            found.intervals.into_iter().take(request.limit).map(|(_, interval)| interval).collect();
        intervals.reverse();
        if rows.len() > 1 {
            intervals.sort_by_key(|interval| interval.connected_at_ms);
        }
        let since_ms = request.since_ms.or(found.first_connect_ms).unwrap_or(0).max(self.oldest_ms());
        let range = TimeRange { since_ms, until_ms: request.until_ms.unwrap_or(self.now_ms()) };
        let tracked = found.times.iter().filter(|times| times.tracked_until_ms.max(times.end_ms) >= since_ms);
        let counted_since_ms = tracked.map(|times| times.start_ms).fold(range.until_ms, u64::min).max(since_ms);
        let mut coverage = Coverage::EMPTY;
        for times in found.times {
            coverage.add(range, times);
        }
        let uptime = coverage.uptime().unwrap_or(f64::from(found.was_online_at_end));
        Ok(Some(ClientHistory { client_id: record.client_id, intervals, next, range, uptime, counted_since_ms }))
    }

    /// Adds the connections of one row. With `device`, only those that it made under that registered name count.
    fn collect_connections(
        &self,
        client_id: &str,
        row: &ClientRow,
        device: Option<&str>,
        request: HistoryRequest,
        found: &mut FoundConnections,
    ) -> Result<()> {
        let since_ms = request.since_ms.unwrap_or(0).max(self.expired_before_ms);
        let until_ms = request.until_ms.unwrap_or(self.now_ms());
        let profiles = self.profiles_since(client_id, row, 0)?;
        // Returns the times of a connection as far as they belong to the device.
        let attribute = |times: ConnectionTimes| {
            let Some(device) = device else { return Some(times) };
            let (until_ms, profile) = profiles.iter().find(|(until_ms, _)| *until_ms > times.start_ms)?;
            (profile.registered_key().as_deref() == Some(device)).then_some(times.until(*until_ms))
        };
        let max_interval_count = found.intervals.len() + request.limit + 1;
        for connection in self.connections_newest_first(client_id, row) {
            let (id, interval) = connection?;
            let start_ms = interval.connected_at_ms;
            let end_ms = interval.disconnected_at_ms.unwrap_or(u64::MAX);
            let times = attribute(ConnectionTimes::new(start_ms, end_ms, self.retention_ms()));
            found.times.extend(times);
            // Earlier intervals can have later times only if the clock was set back.
            if end_ms.saturating_add(self.meta.max_backward_step_ms) < since_ms {
                break;
            }
            if times.is_none() || end_ms < since_ms || request.until_ms.is_some_and(|until_ms| start_ms > until_ms) {
                continue;
            }
            found.first_connect_ms = Some(start_ms.min(found.first_connect_ms.unwrap_or(u64::MAX)));
            found.was_online_at_end |= end_ms > until_ms;
            if request.cursor.is_none_or(|cursor| id <= cursor) && found.intervals.len() < max_interval_count {
                found.intervals.push((id, interval));
            }
        }
        found.times.extend(self.deleted_connections(&row.status).and_then(attribute));
        Ok(())
    }

    /// Iterates over a client's current and stored connections, each with an id. That of a current one is above all others.
    fn connections_newest_first(
        &self,
        client_id: &str,
        row: &ClientRow,
    ) -> impl Iterator<Item = Result<(u64, ConnectionInterval)>> {
        let open = row.status.online.then(|| ConnectionInterval {
            client_id: client_id.to_owned(),
            connected_at_ms: row.status.since_ms,
            disconnected_at_ms: None,
            reason: None,
            detail: None,
            node: self.meta.node_name(row.profile.node),
            peername: row.profile.peername.clone(),
        });
        let ended = self.tracking_intervals.walk_back(row.status.last_interval_id).map(|found| {
            let (id, interval) = found?;
            let connection = ConnectionInterval {
                client_id: client_id.to_owned(),
                connected_at_ms: interval.span.start_ms,
                disconnected_at_ms: Some(interval.span.end_ms),
                reason: interval.span.reason.reason(),
                detail: interval.span.reason.detail(),
                node: self.meta.node_name(interval.node),
                peername: interval.peername,
            };
            Ok((id, connection))
        });
        open.map(|open| Ok((u64::MAX - u64::from(row.status.number), open))).into_iter().chain(ended)
    }
}
