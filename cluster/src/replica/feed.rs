//! The event log as readers see it: the latest events from memory, older ones from disk.
//!
//! Events are appended while the roster's log is applied, which must never wait for a sync. So when a file is full, they stay in
//! memory until a background task has synced it and begun the next one.

mod about;

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use prost::Message as _;
use rollcall_proto::schema::roster::{Event, event};
use rollcall_storage::EventLog;
use tokio::sync::{Notify, watch};

use about::About;
use rollcall_proto::ids::{Epoch, Seq};

use crate::node::blocking::blocking;

/// One event, and its rendering once a reader has asked for it.
#[derive(Debug)]
pub struct Recorded {
    pub event: Event,
    rendered: OnceLock<Bytes>,
}

impl Recorded {
    pub fn new(event: Event) -> Arc<Self> {
        Arc::new(Recorded { event, rendered: OnceLock::new() })
    }

    /// `render` runs once however many readers there are.
    pub fn rendered(&self, render: impl FnOnce(&Event) -> Bytes) -> &Bytes {
        self.rendered.get_or_init(|| render(&self.event))
    }
}

/// Events that are read at once to learn whom they are about.
const PIECE: usize = 10_000;

/// Events that are read to find the ends of connections, for each of them: a client that is refused again and again makes many
/// that do not count.
const READ_FOR_EACH: usize = 50;

/// Looks at the retention while as many events are appended as are retained.
const LOOKS: u64 = 10;

pub struct EventFeed {
    log: EventLog,
    recent: RwLock<VecDeque<Arc<Recorded>>>,
    about: Mutex<About>,
    /// Held while `last` changes, but never while the disk is synced.
    adding: Mutex<()>,
    memory: usize,
    retention: u64,
    last: watch::Sender<Seq>,
    /// Events wait to be written, or old ones to be dropped.
    has_backlog: Notify,
}

impl EventFeed {
    /// `memory` and `retention` in events.
    pub(crate) fn new(log: EventLog, memory: usize, retention: u64) -> Self {
        let last = watch::Sender::new(Seq(log.last()));
        let recent = RwLock::default();
        let about = Mutex::default();
        let adding = Mutex::new(());
        EventFeed { log, recent, about, adding, memory, retention, last, has_backlog: Notify::new() }
    }

    /// `seq` of the oldest event that can still be read; one above [`Self::last`] when there is none. Files are dropped
    /// whole, so the disk may hold some that are older.
    pub fn first(&self) -> Seq {
        Seq(self.log.first().max((self.last().0 + 1).saturating_sub(self.retention)))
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
    pub fn read(&self, after: Seq, limit: usize) -> io::Result<Vec<Arc<Recorded>>> {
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
            .map(|(_, bytes)| Ok(Recorded::new(Event::decode(bytes).map_err(io::Error::other)?)))
            .collect()
    }

    /// Events about one client whose `seq` is in the range: at most `limit`, the newest first or the oldest; and, where there
    /// may be more, the `seq` of the last one looked at. When it is asked for the first time it reads all that is kept.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn of_client(
        &self,
        client_id: &str,
        range: Range<u64>,
        newest_first: bool,
        limit: usize,
    ) -> io::Result<(Vec<Arc<Recorded>>, Option<u64>)> {
        let mut candidates = {
            let mut about = self.about.lock();
            self.learn(&mut about)?;
            about.of(client_id, range)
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
    /// too many others have come since. `None` for all of them while [`Self::index`] has much to read.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn ends(&self, connections: &[(&str, Epoch)]) -> io::Result<Option<Vec<Option<Arc<Recorded>>>>> {
        let Some(mut about) = self.about.try_lock() else { return Ok(None) };
        if self.last().0 + 1 > about.next().max(self.first().0) + PIECE as u64 {
            return Ok(None);
        }
        self.learn(&mut about)?;
        let mut ends = vec![None; connections.len()];
        let mut left = connections.len() * READ_FOR_EACH;
        let client_ids: Vec<_> = connections.iter().map(|(client_id, _)| *client_id).collect();
        about.look_back(&client_ids, |seq, client| {
            let (client_id, epoch) = connections[client];
            left = left.saturating_sub(1);
            let record = if left > 0 { self.read(Seq(seq - 1), 1)?.pop() } else { return Ok(true) };
            let is_end = |event: &Event| {
                event.client_id == client_id
                    && event.epoch == epoch.0
                    && matches!(event.body, Some(event::Body::Disconnected(_)))
            };
            ends[client] = record.filter(|record| record.event.seq == seq && is_end(&record.event));
            io::Result::Ok(ends[client].is_some())
        })?;
        Ok(Some(ends))
    }

    /// Learns whom all events are about that are kept. Reads them all when it is called for the first time.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn index(&self) -> io::Result<()> {
        // Somebody else may be at it.
        self.about.try_lock().map_or(Ok(()), |mut about| self.learn(&mut about))
    }

    /// Whom the events are about that have come since it was last asked.
    fn learn(&self, about: &mut About) -> io::Result<()> {
        about.forget_before(self.first().0);
        while about.next() <= self.last().0 {
            let records = self.read(Seq(about.next() - 1), PIECE)?;
            let Some(first) = records.first() else { break };
            if first.event.seq > about.next() {
                // What lay between is gone.
                about.forget_before(first.event.seq);
            }
            records.iter().for_each(|record| about.add(&record.event.client_id));
        }
        Ok(())
    }

    /// Events that are there already are passed over: a replay of the log makes the same ones again.
    pub(crate) fn append(&self, events: Vec<Event>) -> io::Result<()> {
        let _adding = self.adding.lock();
        let known = self.last().0;
        let fresh: Vec<Event> = events.into_iter().filter(|event| event.seq > known).collect();
        let Some(last) = fresh.last().map(|event| event.seq) else { return Ok(()) };
        if !fresh.iter().map(|event| event.seq).eq(known + 1..=last) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("events are missing after {known}")));
        }
        if self.log.last() == known {
            self.log.append_without_sync(&fresh.iter().map(encode).collect::<Vec<_>>())?;
        }
        self.recent.write().extend(fresh.into_iter().map(Recorded::new));
        self.trim_recent();
        self.last.send_replace(Seq(last));
        let every = (self.retention / LOOKS).max(1);
        if self.log.last() < last || last / every > known / every {
            self.has_backlog.notify_one();
        }
        Ok(())
    }

    /// Events that are not on disk yet stay in memory.
    fn trim_recent(&self) {
        let written = self.log.last();
        let mut recent = self.recent.write();
        let excess = recent.len().saturating_sub(self.memory);
        let droppable = recent.partition_point(|record| record.event.seq <= written);
        recent.drain(..excess.min(droppable));
    }

    /// Writes the backlog whenever there is one. Returns when the disk has failed.
    pub(crate) async fn keep_writing(replica: Arc<super::Replica>) -> io::Error {
        loop {
            replica.feed().has_backlog.notified().await;
            let replica = replica.clone();
            if let Err(error) = blocking(move || replica.feed().write_backlog()).await.flatten() {
                return error;
            }
        }
    }

    /// Writes the events that are only in memory, and drops those beyond the retention. It waits for the disk.
    fn write_backlog(&self) -> io::Result<()> {
        let last = self.last().0;
        while self.log.last() < last {
            let written = self.log.last();
            let records: Vec<(u64, Bytes)> = {
                let recent = self.recent.read();
                let unwritten = recent.range(recent.partition_point(|record| record.event.seq <= written)..);
                unwritten.take(PIECE).map(|record| encode(&record.event)).collect()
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
    pub(crate) fn adopt(&self, records: &[(u64, Bytes)]) -> io::Result<()> {
        let Some((first, _)) = records.first() else { return Ok(()) };
        self.write_backlog()?;
        if *first > self.log.last() + 1 {
            self.log.reset(*first)?;
        }
        self.log.append(records)?;
        let _adding = self.adding.lock();
        if self.log.last() > self.last().0 {
            self.recent.write().clear();
            self.last.send_replace(Seq(self.log.last()));
        }
        Ok(())
    }

    /// Before the Raft log that the events came from is freed.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.write_backlog()?;
        self.log.sync()
    }
}

fn encode(event: &Event) -> (u64, Bytes) {
    (event.seq, event.encode_to_vec().into())
}

#[cfg(test)]
mod tests;
