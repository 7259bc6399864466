//! Applies lifecycle events to the tables.

use std::collections::HashMap;

use redb::{ReadableTable as _, ReadableTableMetadata as _, WriteTransaction};
use rollcall_proto::schema::roster::{ConnectedEvent, DisconnectedEvent, LifecycleEvent, lifecycle_event};
use rollcall_state::roster::presence::GroupCandidate;
use rollcall_state::roster::{Roster, RosterSession};

use crate::error::{PresenceError, Result};
use crate::intervals::{IntervalSpan, IntervalWriter};
use crate::rows::{
    CLIENTS_TABLE, ClientRow, FREE_NUMBERS_TABLE, NAMES_TABLE, NameRow, REFUSAL_ORDER_TABLE, REFUSALS_TABLE,
    RefusalRow, StoreMeta, WritableTable, key_as_number, read_row, write_row,
};

/// How many refused client ids are remembered apart from the rows of known clients. The oldest is dropped first.
pub(crate) const MAX_REFUSED_CLIENT_IDS: u64 = 10_000;

/// Indexes the events that follow `meta.seq`.
pub(crate) fn index_events(txn: &WriteTransaction, meta: &mut StoreMeta, events: &[&LifecycleEvent]) -> Result<()> {
    let mut clients = txn.open_table(CLIENTS_TABLE)?;
    // Each client's row is read and written once, and in key order, so that each page is loaded and copied once.
    let relevant = events.iter().filter_map(|event| GroupCandidate::of_event(event));
    let mut client_ids: Vec<&str> = relevant.map(|client| client.client_id).collect();
    client_ids.sort_unstable();
    client_ids.dedup();
    let mut rows: HashMap<&str, Option<ClientRow>> = HashMap::with_capacity(client_ids.len());
    for client_id in &client_ids {
        rows.insert(client_id, read_row(&clients, client_id.as_bytes())?);
    }

    let mut indexer = EventIndexer::open(txn, meta)?;
    for event in events {
        indexer.advance_to(event)?;
        if let Some(row) = GroupCandidate::of_event(event).and_then(|client| rows.get_mut(client.client_id)) {
            indexer.apply(event, row)?;
        }
    }
    indexer.finish()?;

    for client_id in client_ids {
        if let Some(row) = &rows[client_id] {
            write_row(&mut clients, client_id.as_bytes(), row)?;
        }
    }
    Ok(())
}

/// Adds a row for each session whose client has none, because it connected before the first indexed event.
pub(crate) fn index_sessions(txn: &WriteTransaction, meta: &mut StoreMeta, roster: &Roster) -> Result<()> {
    let mut clients = txn.open_table(CLIENTS_TABLE)?;
    meta.first_event_ms.get_or_insert(roster.wall_time_ms_at(roster.time()));
    let mut sessions: Vec<_> = roster.sessions_with_ids().filter(|(_, session)| !session.is_internal()).collect();
    sessions.sort_unstable_by_key(|(client_id, _)| *client_id);
    let mut indexer = EventIndexer::open(txn, meta)?;
    for (client_id, session) in sessions {
        if clients.get(client_id.as_bytes())?.is_none() {
            let row = indexer.row_of_session(roster, client_id, session)?;
            write_row(&mut clients, client_id.as_bytes(), &row)?;
        }
    }
    indexer.finish()
}

/// Updates everything except the table of clients, within one transaction.
struct EventIndexer<'txn> {
    meta: &'txn mut StoreMeta,
    intervals: IntervalWriter<'txn>,
    free_numbers: WritableTable<'txn>,
    names: WritableTable<'txn>,
    refusals: WritableTable<'txn>,
    refusal_order: WritableTable<'txn>,
}

impl<'txn> EventIndexer<'txn> {
    fn open(txn: &'txn WriteTransaction, meta: &'txn mut StoreMeta) -> Result<Self> {
        Ok(EventIndexer {
            intervals: IntervalWriter::open(txn, meta.last_interval_id)?,
            meta,
            free_numbers: txn.open_table(FREE_NUMBERS_TABLE)?,
            names: txn.open_table(NAMES_TABLE)?,
            refusals: txn.open_table(REFUSALS_TABLE)?,
            refusal_order: txn.open_table(REFUSAL_ORDER_TABLE)?,
        })
    }

    fn finish(self) -> Result<()> {
        self.meta.last_interval_id = self.intervals.finish()?;
        Ok(())
    }

    /// Records that the store includes `event`, which must be the next one.
    fn advance_to(&mut self, event: &LifecycleEvent) -> Result<()> {
        let expected = self.meta.seq + 1;
        if event.seq != expected {
            return Err(PresenceError::MissingEvents { expected, found: event.seq });
        }
        self.meta.seq = event.seq;
        self.meta.last_event_ms = event.time_ms;
        self.meta.max_event_ms = self.meta.max_event_ms.max(event.time_ms);
        self.meta.max_backward_step_ms = self.meta.max_backward_step_ms.max(self.meta.max_event_ms - event.time_ms);
        self.meta.first_event_ms =
            Some(self.meta.first_event_ms.map_or(event.time_ms, |first| first.min(event.time_ms)));
        Ok(())
    }

    /// Applies an event to the row of its client, which is `None` if the client has never connected.
    fn apply(&mut self, event: &LifecycleEvent, row: &mut Option<ClientRow>) -> Result<()> {
        match &event.body {
            Some(lifecycle_event::Body::Connected(connected)) => {
                let row = self.row_or_new(&event.client_id, row)?;
                self.begin_connection(row, event, connected)
            }
            Some(lifecycle_event::Body::Disconnected(refused)) if event.epoch == 0 => {
                self.record_refusal(row.as_mut(), event, refused)
            }
            Some(lifecycle_event::Body::Disconnected(disconnected)) => {
                let row = self.row_or_new(&event.client_id, row)?;
                if !row.online {
                    // It connected before the history begins.
                    let DisconnectedEvent { registered, device, .. } = *disconnected;
                    self.begin_connection(row, event, &ConnectedEvent { registered, device, ..Default::default() })?;
                    row.since_ms = self.meta.first_event_ms.unwrap_or(event.time_ms);
                }
                self.end_connection(row, event.time_ms, disconnected.reason)
            }
            Some(_) | None => Ok(()),
        }
    }

    fn row_or_new<'row>(&mut self, client_id: &str, row: &'row mut Option<ClientRow>) -> Result<&'row mut ClientRow> {
        match row {
            Some(row) => Ok(row),
            None => Ok(row.insert(self.new_row(client_id)?)),
        }
    }

    fn new_row(&mut self, client_id: &str) -> Result<ClientRow> {
        let number = match self.free_numbers.pop_first()? {
            Some((key, _)) => key_as_number(key.value())? as u32,
            None => {
                self.meta.client_number_count += 1;
                self.meta.client_number_count - 1
            }
        };
        // Copy an earlier refusal, which the refusals of other client ids would otherwise push out.
        let refusal = read_row(&self.refusals, client_id.as_bytes())?;
        Ok(ClientRow { number, refusal, ..ClientRow::default() })
    }

    fn begin_connection(
        &mut self,
        row: &mut ClientRow,
        event: &LifecycleEvent,
        connected: &ConnectedEvent,
    ) -> Result<()> {
        row.online = true;
        row.since_ms = event.time_ms;
        row.has_username = event.username.is_some();
        event.username().clone_into(&mut row.username);
        row.registered = connected.registered;
        row.device = connected.device;
        row.peername.clone_from(&event.peername);
        row.node = self.meta.node_number(&event.node_name);
        self.link_registered_name(&event.client_id, row)
    }

    fn end_connection(&mut self, row: &mut ClientRow, end_ms: u64, reason: i32) -> Result<()> {
        let span = IntervalSpan { client_number: row.number, start_ms: row.since_ms, end_ms, reason: reason as u8 };
        row.last_interval_id = self.intervals.push(span, row.last_interval_id, row.node, &row.peername)?;
        row.online = false;
        row.since_ms = end_ms;
        row.last_end_ms = end_ms;
        row.last_reason = reason;
        Ok(())
    }

    /// Makes the name of a registered client or device refer to this client id.
    fn link_registered_name(&mut self, client_id: &str, row: &ClientRow) -> Result<()> {
        let Some(name) = row.registered_key() else { return Ok(()) };
        let known: NameRow = read_row(&self.names, name.as_bytes())?.unwrap_or_default();
        if known.client_id.as_deref() == Some(client_id) {
            return Ok(());
        }
        write_row(&mut self.names, name.as_bytes(), &NameRow { client_id: Some(client_id.to_owned()), ..known })
    }

    /// Notes a refusal with its client id and its registered name. It never creates or otherwise changes a client.
    fn record_refusal(
        &mut self,
        row: Option<&mut ClientRow>,
        event: &LifecycleEvent,
        refused: &DisconnectedEvent,
    ) -> Result<()> {
        let refusal = RefusalRow {
            seq: event.seq,
            at_ms: event.time_ms,
            reason: refused.reason,
            username: event.username.clone(),
            peername: event.peername.clone(),
            node: self.meta.node_number(&event.node_name),
        };
        if !refused.registered_name.is_empty() {
            let name = refused.registered_name.as_bytes();
            let known: NameRow = read_row(&self.names, name)?.unwrap_or_default();
            write_row(&mut self.names, name, &NameRow { refusal: Some(refusal.clone()), ..known })?;
        }
        // Known clients are entered too. Whether an expired client still has its row differs between nodes, and must not
        // decide which refusals are dropped.
        if !event.client_id.is_empty() {
            self.remember_refused_client_id(event.client_id.as_bytes(), &refusal)?;
        }
        if let Some(row) = row {
            row.refusal = Some(refusal);
        }
        Ok(())
    }

    fn remember_refused_client_id(&mut self, client_id: &[u8], refusal: &RefusalRow) -> Result<()> {
        if let Some(earlier) = read_row::<RefusalRow>(&self.refusals, client_id)? {
            self.refusal_order.remove(earlier.seq.to_be_bytes().as_slice())?;
        }
        write_row(&mut self.refusals, client_id, refusal)?;
        self.refusal_order.insert(refusal.seq.to_be_bytes().as_slice(), client_id)?;
        if self.refusal_order.len()? > MAX_REFUSED_CLIENT_IDS
            && let Some((_, oldest)) = self.refusal_order.pop_first()?
        {
            self.refusals.remove(oldest.value())?;
        }
        Ok(())
    }

    fn row_of_session(&mut self, roster: &Roster, client_id: &str, session: &RosterSession) -> Result<ClientRow> {
        let node = session.owner.and_then(|owner| roster.node(owner.node));
        let mut row = ClientRow {
            online: true,
            since_ms: session.connected_at_ms,
            has_username: session.peer.username().is_some(),
            username: session.peer.username().unwrap_or_default().to_owned(),
            registered: session.registered,
            device: session.device,
            peername: session.peer.peername().to_owned(),
            node: node.map_or(0, |node| self.meta.node_number(&node.name)),
            ..self.new_row(client_id)?
        };
        self.link_registered_name(client_id, &row)?;
        if let Some(disconnected_at) = session.disconnected_at {
            // The roster does not know the reason.
            self.end_connection(&mut row, roster.wall_time_ms_at(disconnected_at), 0)?;
        }
        Ok(row)
    }
}
