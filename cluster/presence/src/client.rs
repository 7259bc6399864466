//! The record of one client, now or at an earlier time.

use std::sync::Arc;

use rollcall_proto::schema::roster::Reason;
use rollcall_state::roster::presence::GroupCandidate;

use crate::error::Result;
use crate::intervals::StoredInterval;
use crate::rows::{ClientRow, NameRow, RefusalRow, read_row};
use crate::view::{FlappingWindow, known_reason};
use crate::{PresenceView, RegisteredClient, RegisteredClients};

/// This many takeovers within the flapping window mean that two devices share a client id. One device causes a takeover
/// only when it reconnects before its old connection is found dead.
const MIN_CONFLICT_TAKEOVERS: u32 = 4;
/// How many intervals are examined for a conflict, unless `presence.flapping_connects` needs more.
const MAX_RECENT_INTERVALS: u32 = 100;

/// What is known about a client at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientPresence {
    pub client_id: String,
    pub online: bool,
    /// When it connected or disconnected. `None` if it has not connected within the retention.
    pub since_ms: Option<u64>,
    /// The reason of its last disconnect, also if it is online again.
    pub reason: Option<Reason>,
    /// The username of its latest connection, also in a record of an earlier time.
    pub username: Option<String>,
    pub peername: Option<String>,
    /// The name of the node that it connected to.
    pub node: Option<String>,
    pub groups: Vec<Arc<str>>,
    pub flapping: bool,
    pub conflict: Option<IdConflict>,
    pub last_refusal: Option<LastRefusal>,
}

/// Evidence that two devices use the same client id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdConflict {
    /// The addresses in the latest takeover: of the connection that took over, and of the one that it replaced.
    pub addresses: [String; 2],
    /// The number of recent takeovers.
    pub takeovers: u32,
}

/// The latest connection with a client's id or registered name that was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastRefusal {
    pub reason: Reason,
    /// The cause, if the reason alone is ambiguous.
    pub detail: Option<String>,
    pub at_ms: u64,
    pub username: Option<String>,
    pub peername: String,
    pub node: Option<String>,
}

/// Where the knowledge about a client comes from.
#[derive(Clone, Debug)]
pub(crate) enum KnownClient {
    /// It has connected. Its state is found by walking back from the interval with this id.
    Connected { from_interval_id: u64 },
    /// It is registered, but has not connected.
    Registered(RegisteredClient),
    /// Its client id was only ever refused.
    Refused,
}

impl ClientRow {
    pub(crate) fn candidate<'a>(&'a self, client_id: &'a str) -> GroupCandidate<'a> {
        GroupCandidate { client_id, username: self.username(), registered: self.profile.registered }
    }
}

impl PresenceView {
    /// Returns the record of a client at `at_ms`, or now. `name` is a client id, or the name of a registered client or
    /// device.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn client(
        &self,
        name: &str,
        at_ms: Option<u64>,
        registered: &dyn RegisteredClients,
    ) -> Result<Option<ClientPresence>> {
        if let Some((client_id, row)) = self.find_row(name, registered)? {
            let from_interval_id = row.status.last_interval_id;
            if let Some(found) = self.describe(&client_id, &KnownClient::Connected { from_interval_id }, at_ms)? {
                return Ok(Some(found));
            }
        }
        match registered.get(name).filter(|client| at_ms.is_none_or(|at_ms| client.created_at_ms <= at_ms)) {
            Some(client) => self.describe(&client.name.clone(), &KnownClient::Registered(client), at_ms),
            None => self.describe(name, &KnownClient::Refused, at_ms),
        }
    }

    /// Returns the client id and row for a client id, or else for the latest connection of a registered name.
    pub(crate) fn find_row(
        &self,
        name: &str,
        registered: &dyn RegisteredClients,
    ) -> Result<Option<(String, ClientRow)>> {
        let unexpired_row = |client_id: &str| -> Result<_> {
            let row = ClientRow::read(&self.clients, client_id)?;
            Ok(row.filter(|row| !row.status.is_expired(self.expired_before_ms)).map(|row| (client_id.to_owned(), row)))
        };
        if let Some(found) = unexpired_row(name)? {
            return Ok(Some(found));
        }
        let Some(client) = registered.get(name) else { return Ok(None) };
        let linked = read_row::<NameRow>(&self.names, client.key().as_bytes())?.and_then(|row| row.client_id);
        linked.map_or(Ok(None), |client_id| unexpired_row(&client_id))
    }

    /// Builds a client's record. Returns `None` if it had not connected, or been refused, by `at_ms`.
    pub(crate) fn describe(
        &self,
        client_id: &str,
        known: &KnownClient,
        at_ms: Option<u64>,
    ) -> Result<Option<ClientPresence>> {
        let mut record = ClientPresence { client_id: client_id.to_owned(), ..ClientPresence::default() };
        let group_names = |client| self.roster.groups_of(client).map(|group| group.name.clone()).collect();
        match known {
            KnownClient::Connected { from_interval_id } => {
                let Some(row) = &ClientRow::read(&self.clients, client_id)? else { return Ok(None) };
                self.fill_connection_state(&mut record, row, *from_interval_id, at_ms)?;
                let name = row.registered_key();
                record.username = row.username().map(Into::into);
                record.groups = group_names(row.candidate(client_id));
                record.last_refusal =
                    self.last_refusal(client_id, name.as_deref(), row.profile.refusal.clone(), at_ms)?;
                Ok(record.since_ms.is_some().then_some(record))
            }
            KnownClient::Registered(client) => {
                record.username = Some(client.name.clone());
                record.groups = group_names(client.candidate());
                record.last_refusal = self.last_refusal(client_id, Some(&client.key()), None, at_ms)?;
                Ok(Some(record))
            }
            KnownClient::Refused => {
                record.last_refusal = self.last_refusal(client_id, None, None, at_ms)?;
                Ok(record.last_refusal.is_some().then_some(record))
            }
        }
    }

    /// Fills in what follows from a client's connections up to `at_ms`. It leaves `since_ms` unset if there are none.
    fn fill_connection_state(
        &self,
        record: &mut ClientPresence,
        row: &ClientRow,
        from_interval_id: u64,
        at_ms: Option<u64>,
    ) -> Result<()> {
        let window = self.flapping_window(at_ms);
        let at_ms = at_ms.unwrap_or(u64::MAX);
        let mut recent = RecentConnections::new(window);
        if row.status.is_connected_since(at_ms) {
            record.online = true;
            record.since_ms = Some(row.status.since_ms);
            record.peername = Some(row.profile.peername.clone());
            record.node = self.meta.node_name(row.profile.node);
            recent.add_connect(row.status.since_ms, &row.profile.peername);
        }
        let mut has_reason = false;
        for found in self.intervals.walk_back(from_interval_id) {
            let (_, interval) = found?;
            let span = interval.span;
            let has_ended = span.end_ms <= at_ms;
            if !has_ended && span.start_ms > at_ms {
                continue;
            }
            if record.since_ms.is_none() {
                record.online = !has_ended;
                record.since_ms = Some(if has_ended { span.end_ms } else { span.start_ms });
                record.peername = Some(interval.peername.clone());
                record.node = self.meta.node_name(interval.node);
            }
            if has_ended && !has_reason {
                record.reason = known_reason(span.reason);
                has_reason = true;
            }
            let needs_more = recent.add_interval(&interval);
            if has_reason && !needs_more {
                break;
            }
        }
        record.flapping = recent.connects >= window.min_connects;
        record.conflict = recent.into_conflict();
        Ok(())
    }

    /// Returns the latest refusal up to `at_ms` of a client id or registered name. `in_row` is the one in its row.
    fn last_refusal(
        &self,
        client_id: &str,
        name: Option<&str>,
        in_row: Option<RefusalRow>,
        at_ms: Option<u64>,
    ) -> Result<Option<LastRefusal>> {
        let of_client_id = read_row::<RefusalRow>(&self.refusals, client_id.as_bytes())?;
        let name_row = name.map(|name| read_row::<NameRow>(&self.names, name.as_bytes())).transpose()?.flatten();
        let refusals = [in_row, of_client_id, name_row.and_then(|row| row.refusal)].into_iter().flatten();
        let latest =
            refusals.filter(|refusal| self.is_refusal_visible_at(refusal, at_ms)).max_by_key(|refusal| refusal.seq);
        Ok(latest.map(|refusal| LastRefusal {
            reason: known_reason(refusal.reason).unwrap_or(Reason::ServerInternalError),
            detail: Some(refusal.detail).filter(|detail| !detail.is_empty()),
            at_ms: refusal.at_ms,
            node: self.meta.node_name(refusal.node),
            username: refusal.username,
            peername: refusal.peername,
        }))
    }

    /// Returns whether a refusal has not expired, and had happened by `at_ms`.
    pub(crate) fn is_refusal_visible_at(&self, refusal: &RefusalRow, at_ms: Option<u64>) -> bool {
        (self.expired_before_ms..=at_ms.unwrap_or(u64::MAX)).contains(&refusal.at_ms)
    }
}

/// Counts a client's connects and takeovers within the flapping window, from the newest connection backwards.
struct RecentConnections {
    window: FlappingWindow,
    connects: u32,
    takeovers: u32,
    /// The address of the connection that was added last, which followed the next one to be added.
    successor: Option<String>,
    latest_takeover: Option<[String; 2]>,
}

impl RecentConnections {
    fn new(window: FlappingWindow) -> Self {
        RecentConnections { window, connects: 0, takeovers: 0, successor: None, latest_takeover: None }
    }

    fn add_connect(&mut self, start_ms: u64, peername: &str) {
        self.connects += u32::from(self.window.contains(start_ms));
        if self.latest_takeover.is_none() {
            self.successor = Some(peername.to_owned());
        }
    }

    /// Adds the next older interval. Returns whether even older ones may matter.
    fn add_interval(&mut self, interval: &StoredInterval) -> bool {
        let span = interval.span;
        if known_reason(span.reason) == Some(Reason::Takeovered) && self.window.contains(span.end_ms) {
            self.takeovers += 1;
            if let Some(successor) = self.successor.take() {
                self.latest_takeover = Some([successor, interval.peername.clone()]);
            }
        }
        self.add_connect(span.start_ms, &interval.peername);
        span.start_ms > self.window.after_ms && self.connects < self.window.min_connects.max(MAX_RECENT_INTERVALS)
    }

    fn into_conflict(self) -> Option<IdConflict> {
        let addresses = self.latest_takeover.filter(|_| self.takeovers >= MIN_CONFLICT_TAKEOVERS)?;
        Some(IdConflict { addresses, takeovers: self.takeovers })
    }
}
