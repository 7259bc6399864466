//! The event log as readers see it: the latest events from memory, older ones from disk.
//!
//! Events are appended while the roster's log is applied, which must never wait for a sync. So when a file is full, they stay in
//! memory until a background task has synced it and begun the next one.

mod client_index;

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use prost::Message as _;
use rollcall_proto::schema::roster::{LifecycleEvent, lifecycle_event};
use rollcall_storage::EventLog;
use tokio::sync::{Notify, watch};

use client_index::ClientEventIndex;
use rollcall_proto::ids::{Epoch, Seq};

use crate::node::blocking::run_blocking;

/// One event, and its rendering once a reader has asked for it.
#[derive(Debug)]
pub struct RecordedEvent {
    pub event: LifecycleEvent,
    rendered: OnceLock<Bytes>,
}

impl RecordedEvent {
    pub fn new(event: LifecycleEvent) -> Arc<Self> {
        Arc::new(RecordedEvent { event, rendered: OnceLock::new() })
    }

    /// `render` runs once however many readers there are.
    pub fn rendered(&self, render: impl FnOnce(&LifecycleEvent) -> Bytes) -> &Bytes {
        self.rendered.get_or_init(|| render(&self.event))
    }
}

/// Events that are read at once to learn whom they are about.
const EVENTS_PER_READ: usize = 10_000;

/// Events that are read to find the ends of connections, for each of them: a client that is refused again and again makes many
/// that do not count.
const MAX_READS_PER_CONNECTION: usize = 50;

/// Looks at the retention while as many events are appended as are retained.
const PRUNES_PER_RETENTION: u64 = 10;

pub struct EventFeed {
    log: EventLog,
    recent: RwLock<VecDeque<Arc<RecordedEvent>>>,
    client_index: Mutex<ClientEventIndex>,
    /// Held while `last` changes, but never while the disk is synced.
    append_lock: Mutex<()>,
    max_cached_events: usize,
    retention: u64,
    last: watch::Sender<Seq>,
    /// Events wait to be written, or old ones to be dropped.
    has_backlog: Notify,
}

impl EventFeed {
    /// `memory` and `retention` in events.
    pub(crate) fn new(log: EventLog, max_cached_events: usize, retention: u64) -> Self {
        let last = watch::Sender::new(Seq(log.last_seq()));
        let recent = RwLock::default();
        let client_index = Mutex::default();
        let append_lock = Mutex::new(());
        EventFeed { log, recent, client_index, append_lock, max_cached_events, retention, last, has_backlog: Notify::new() }
    }

    /// `seq` of the oldest event that can still be read; one above [`Self::last`] when there is none. Files are dropped
    /// whole, so the disk may hold some that are older.
    pub fn first(&self) -> Seq {
        Seq(self.log.first_seq().max((self.last().0 + 1).saturating_sub(self.retention)))
    }

    pub fn last(&self) -> Seq {
        *self.last.borrow()
    }

    /// Changes with every append, to the last `seq`.
    pub fn watch(&self) -> watch::Receiver<Seq> {
        self.last.subscribe()
    }

    /// At most `limit` events after `after`, in order and without a gap; from the oldest there is, if `after` is older.
    ///
    /// # Errors
    /// When the disk fails or a record on it is damaged.
    pub fn read(&self, after: Seq, limit: usize) -> io::Result<Vec<Arc<RecordedEvent>>> {
        {
            let recent = self.recent.read();
            let next = after.0.saturating_add(1);
            if let Some(oldest) = recent.front().map(|record| record.event.seq).filter(|oldest| *oldest <= next) {
                let skip = (next - oldest) as usize;
                return Ok(recent.iter().skip(skip).take(limit).cloned().collect());
            }
        }
        let records = self.log.read(after.0, limit)?;
        records
            .into_iter()
            .map(|(_, bytes)| Ok(RecordedEvent::new(LifecycleEvent::decode(bytes).map_err(io::Error::other)?)))
            .collect()
    }

    /// Events about one client whose `seq` is in the range: at most `limit`, the newest first or the oldest; and, where there
    /// may be more, the `seq` of the last one looked at. When it is asked for the first time it reads all that is kept.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_for_client(
        &self,
        client_id: &str,
        range: Range<u64>,
        newest_first: bool,
        limit: usize,
    ) -> io::Result<(Vec<Arc<RecordedEvent>>, Option<u64>)> {
        let mut candidates = {
            let mut client_index = self.client_index.lock();
            self.update_client_index(&mut client_index)?;
            client_index.candidates(client_id, range)
        };
        if newest_first {
            candidates.reverse();
        }
        candidates.truncate(limit);
        let last = candidates.last().copied().filter(|_| candidates.len() == limit);
        let mut found = Vec::with_capacity(candidates.len());
        for seq in candidates {
            let record = self.read(Seq(seq - 1), 1)?.pop();
            found.extend(record.filter(|record| record.event.seq == seq && record.event.client_id == client_id));
        }
        Ok((found, last))
    }

    /// How these connections have ended, each given by its client id and epoch: the event, or `None` if it is no longer stored or
    /// too many others have come since. `None` for all of them while [`Self::build_client_index`] has much to read.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn find_disconnects(&self, connections: &[(&str, Epoch)]) -> io::Result<Option<Vec<Option<Arc<RecordedEvent>>>>> {
        let Some(mut client_index) = self.client_index.try_lock() else { return Ok(None) };
        if self.last().0 + 1 > client_index.next_seq().max(self.first().0) + EVENTS_PER_READ as u64 {
            return Ok(None);
        }
        self.update_client_index(&mut client_index)?;
        let mut disconnects = vec![None; connections.len()];
        let mut reads_left = connections.len() * MAX_READS_PER_CONNECTION;
        let client_ids: Vec<_> = connections.iter().map(|(client_id, _)| *client_id).collect();
        client_index.scan_backwards(&client_ids, |seq, client| {
            let (client_id, epoch) = connections[client];
            reads_left = reads_left.saturating_sub(1);
            let record = if reads_left > 0 { self.read(Seq(seq - 1), 1)?.pop() } else { return Ok(true) };
            let is_disconnect = |event: &LifecycleEvent| {
                event.client_id == client_id
                    && event.epoch == epoch.0
                    && matches!(event.body, Some(lifecycle_event::Body::Disconnected(_)))
            };
            disconnects[client] = record.filter(|record| record.event.seq == seq && is_disconnect(&record.event));
            io::Result::Ok(disconnects[client].is_some())
        })?;
        Ok(Some(disconnects))
    }

    /// Learns whom all events are about that are kept. Reads them all when it is called for the first time.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn build_client_index(&self) -> io::Result<()> {
        // Somebody else may be at it.
        self.client_index.try_lock().map_or(Ok(()), |mut client_index| self.update_client_index(&mut client_index))
    }

    /// Whom the events are about that have come since it was last asked.
    fn update_client_index(&self, client_index: &mut ClientEventIndex) -> io::Result<()> {
        client_index.forget_before(self.first().0);
        while client_index.next_seq() <= self.last().0 {
            let records = self.read(Seq(client_index.next_seq() - 1), EVENTS_PER_READ)?;
            let Some(first) = records.first() else { break };
            if first.event.seq > client_index.next_seq() {
                // What lay between is gone.
                client_index.forget_before(first.event.seq);
            }
            records.iter().for_each(|record| client_index.push(&record.event.client_id));
        }
        Ok(())
    }

    /// Events that are there already are passed over: a replay of the log makes the same ones again.
    pub(crate) fn append(&self, events: Vec<LifecycleEvent>) -> io::Result<()> {
        let _append_guard = self.append_lock.lock();
        let known = self.last().0;
        let fresh: Vec<LifecycleEvent> = events.into_iter().filter(|event| event.seq > known).collect();
        let Some(last) = fresh.last().map(|event| event.seq) else { return Ok(()) };
        if !fresh.iter().map(|event| event.seq).eq(known + 1..=last) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("events are missing after {known}")));
        }
        if self.log.last_seq() == known {
            self.log.append_without_sync(&fresh.iter().map(encode).collect::<Vec<_>>())?;
        }
        self.recent.write().extend(fresh.into_iter().map(RecordedEvent::new));
        self.trim_recent();
        self.last.send_replace(Seq(last));
        let prune_every = (self.retention / PRUNES_PER_RETENTION).max(1);
        if self.log.last_seq() < last || last / prune_every > known / prune_every {
            self.has_backlog.notify_one();
        }
        Ok(())
    }

    /// Events that are not on disk yet stay in memory.
    fn trim_recent(&self) {
        let written = self.log.last_seq();
        let mut recent = self.recent.write();
        let excess = recent.len().saturating_sub(self.max_cached_events);
        let droppable = recent.partition_point(|record| record.event.seq <= written);
        recent.drain(..excess.min(droppable));
    }

    /// Writes the backlog whenever there is one. Returns when the disk has failed.
    pub(crate) async fn run_backlog_writer(replica: Arc<super::RosterReplica>) -> io::Error {
        loop {
            replica.feed().has_backlog.notified().await;
            let replica = replica.clone();
            if let Err(error) = run_blocking(move || replica.feed().write_backlog()).await.flatten() {
                return error;
            }
        }
    }

    /// Writes the events that are only in memory, and drops those beyond the retention. It waits for the disk.
    fn write_backlog(&self) -> io::Result<()> {
        let last = self.last().0;
        while self.log.last_seq() < last {
            let written = self.log.last_seq();
            let records: Vec<(u64, Bytes)> = {
                let recent = self.recent.read();
                let unwritten = recent.range(recent.partition_point(|record| record.event.seq <= written)..);
                unwritten.take(EVENTS_PER_READ).map(|record| encode(&record.event)).collect()
            };
            self.log.append(&records)?;
        }
        self.trim_recent();
        self.log.retain(self.retention)
    }

    /// The files, for the scrubber.
    pub(crate) fn log(&self) -> &EventLog {
        &self.log
    }

    /// These events as they are on disk, if all of them are in memory.
    pub(crate) fn encoded_from_memory(&self, seqs: Range<u64>) -> Option<Vec<(u64, Bytes)>> {
        let recent = self.recent.read();
        let found = recent.iter().filter(|record| seqs.contains(&record.event.seq));
        let records: Vec<(u64, Bytes)> = found.map(|record| encode(&record.event)).collect();
        (records.len() == seqs.count()).then_some(records)
    }

    /// As they are on disk, for a node that is given a snapshot.
    pub(crate) fn read_raw(&self, after: Seq, limit: usize) -> io::Result<Vec<(u64, Bytes)>> {
        self.log.read(after.0, limit)
    }

    /// Takes over records of another node. Where they begin after a gap, what was here is older than what the others
    /// retain, and goes.
    pub(crate) fn import(&self, records: &[(u64, Bytes)]) -> io::Result<()> {
        let Some((first, _)) = records.first() else { return Ok(()) };
        self.write_backlog()?;
        if *first > self.log.last_seq() + 1 {
            self.log.reset(*first)?;
        }
        self.log.append(records)?;
        let _append_guard = self.append_lock.lock();
        if self.log.last_seq() > self.last().0 {
            self.recent.write().clear();
            self.last.send_replace(Seq(self.log.last_seq()));
        }
        Ok(())
    }

    /// Before the Raft log that the events came from is freed.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.write_backlog()?;
        self.log.sync()
    }
}

fn encode(event: &LifecycleEvent) -> (u64, Bytes) {
    (event.seq, event.encode_to_vec().into())
}

#[cfg(test)]
mod tests;
