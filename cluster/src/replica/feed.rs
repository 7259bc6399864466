//! The log of lifecycle events as readers see it: the latest from memory, and older ones from disk.
//!
//! Events are appended while the roster's log is applied, which must never wait for a sync. So when a segment is full,
//! new events stay in memory until a background task has synced it and started the next one. Only if they
//! arrive much faster than the disk takes them does the roster wait.

mod client_index;

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use prost::Message as _;
use rollcall_proto::client_id::ClientId;
use rollcall_schema::roster::{LifecycleEvent, lifecycle_event};
use rollcall_storage::EventLog;
use rollcall_util::watch::WatchExt as _;
use tokio::sync::{Notify, watch};

use client_index::ClientEventIndex;
use rollcall_schema::ids::{Epoch, Seq};

use crate::ReadLimit;
use crate::node::blocking::run_blocking;
use crate::node::disk_space::DiskSpaceMonitor;

/// An event with a cache for its rendered form, shared by all readers.
#[derive(Debug)]
pub struct RecordedEvent {
    pub event: LifecycleEvent,
    size_bytes: usize,
    rendered: OnceLock<Bytes>,
}

impl RecordedEvent {
    pub fn new(event: LifecycleEvent) -> Arc<Self> {
        Arc::new(RecordedEvent { size_bytes: event.encoded_len(), event, rendered: OnceLock::new() })
    }

    /// Returns the size of the encoded event.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Returns the rendered event. `render` runs only once, however many readers there are.
    pub fn rendered(&self, render: impl FnOnce(&LifecycleEvent) -> Bytes) -> &Bytes {
        self.rendered.get_or_init(|| render(&self.event))
    }
}

/// How many events are indexed or written to disk at a time.
const EVENTS_PER_READ: usize = 10_000;
/// A read or a write ends once its events have this size.
const MAX_BYTES_PER_READ: usize = 1 << 20;
/// The cache holds fewer events if they are larger than this on average.
const MAX_AVERAGE_CACHED_BYTES: usize = 2 << 10;
/// The disk holds fewer events if they are larger than this on average.
const MAX_AVERAGE_STORED_BYTES: u64 = 4 << 10;
/// No entry is applied while the events that wait for the disk take this much more than the cache.
const MAX_UNWRITTEN_BYTES: usize = 16 << 20;
/// The events may take this fraction (1/N) of the disk.
const DISK_DIVISOR: u64 = 4;
/// They may always take this much, which is a few segments.
const MIN_DISK_BYTES: u64 = 16 << 20;

/// How many events are read per connection in the search for disconnects. It bounds the work, because a client that is
/// rejected repeatedly has many other events.
const MAX_READS_PER_CONNECTION: usize = 50;

/// How often old events are pruned while a full retention's worth is appended.
const PRUNES_PER_RETENTION: u64 = 10;

/// How many events beyond the retention are kept at most, while the presence history still needs them.
const MAX_EVENTS_PAST_RETENTION: u64 = 2_000_000;

/// The append-only log of lifecycle events, with a cache of the latest and an index by client id.
pub struct EventFeed {
    log: EventLog,
    /// The latest events, including all that are not on disk yet.
    recent: RwLock<VecDeque<Arc<RecordedEvent>>>,
    /// The size of `recent`. It is written under its lock.
    recent_bytes: AtomicUsize,
    client_index: Mutex<ClientEventIndex>,
    /// Held while `last` changes, but never during a sync.
    append_lock: Mutex<()>,
    max_cached_events: usize,
    /// How many events are kept.
    retention: u64,
    /// The events after this sequence number are not pruned yet.
    pinned_after: AtomicU64,
    last: watch::Sender<Seq>,
    /// Notified when events wait to be written, or old ones to be pruned.
    has_backlog: Notify,
    disk_space: Option<Arc<DiskSpaceMonitor>>,
    /// The size of the log when half of the disk's reserve was used up. It does not grow until there is room again.
    bytes_on_full_disk: Mutex<Option<u64>>,
}

impl EventFeed {
    /// Creates a feed on an open event log. `retention` is a number of events.
    pub(crate) fn new(log: EventLog, max_cached_events: usize, retention: u64) -> Self {
        let last = watch::Sender::new(Seq(log.last_seq()));
        let recent = RwLock::default();
        let client_index = Mutex::default();
        let append_lock = Mutex::new(());
        EventFeed {
            log,
            recent,
            client_index,
            append_lock,
            max_cached_events,
            retention,
            pinned_after: AtomicU64::new(u64::MAX),
            last,
            has_backlog: Notify::new(),
            recent_bytes: AtomicUsize::new(0),
            disk_space: None,
            bytes_on_full_disk: Mutex::default(),
        }
    }

    /// Limits the log by the size and the free space of its disk too.
    pub(crate) fn on_disk(self, disk_space: Arc<DiskSpaceMonitor>) -> Self {
        EventFeed { disk_space: Some(disk_space), ..self }
    }

    /// Returns how much of the disk the events within the retention may take.
    pub(crate) fn max_bytes(&self) -> u64 {
        self.max_bytes_for(self.retention)
    }

    fn max_bytes_for(&self, event_count: u64) -> u64 {
        let share_of_disk = self.disk_space.as_ref().map_or(u64::MAX, |disk| disk.usage().total_bytes / DISK_DIVISOR);
        (event_count * MAX_AVERAGE_STORED_BYTES).min(share_of_disk).max(MIN_DISK_BYTES)
    }

    pub(crate) fn has_too_many_unwritten(&self) -> bool {
        self.recent_bytes.load(Ordering::Relaxed) > self.max_cached_bytes() + MAX_UNWRITTEN_BYTES
    }

    fn max_cached_bytes(&self) -> usize {
        self.max_cached_events * MAX_AVERAGE_CACHED_BYTES
    }

    /// Returns the sequence number of the oldest event within the retention, or one above [`Self::last`] if there is
    /// none. Only whole segments are deleted, so the disk may hold older ones.
    pub fn first(&self) -> Seq {
        Seq(self.log.first_seq().max((self.last().0 + 1).saturating_sub(self.retention)))
    }

    /// Returns the sequence number of the latest event.
    pub fn last(&self) -> Seq {
        self.last.get()
    }

    /// Watches the sequence number of the latest event.
    pub fn watch(&self) -> watch::Receiver<Seq> {
        self.last.subscribe()
    }

    /// Returns up to `limit` consecutive events after `after`. If those have been deleted, it starts with the oldest
    /// one.
    ///
    /// # Errors
    /// If the disk fails or a record is corrupt.
    pub fn read(&self, after: Seq, limit: usize) -> io::Result<Vec<Arc<RecordedEvent>>> {
        {
            let recent = self.recent.read();
            let next = after.0.saturating_add(1);
            if let Some(oldest) = recent.front().map(|record| record.event.seq).filter(|oldest| *oldest <= next) {
                let skip = (next - oldest) as usize;
                return Ok(one_read(recent.iter().skip(skip), limit).cloned().collect());
            }
        }
        let records = self.log.read(after.0, limit)?;
        records
            .into_iter()
            .map(|(_, bytes)| Ok(RecordedEvent::new(LifecycleEvent::decode(bytes).map_err(io::Error::other)?)))
            .collect()
    }

    /// Returns the events of one client, up to `limit`, whose sequence numbers are in `range`. If there may be more, it also
    /// returns the last number that was examined.
    ///
    /// The first call reads all stored events, to build the index.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_for_client(
        &self,
        client_id: &ClientId,
        range: Range<u64>,
        newest_first: bool,
        limit: ReadLimit,
    ) -> io::Result<(Vec<Arc<RecordedEvent>>, Option<u64>)> {
        let mut candidates = {
            let mut client_index = self.client_index.lock();
            self.update_client_index(&mut client_index)?;
            client_index.candidates(client_id, range)
        };
        if newest_first {
            candidates.reverse();
        }
        candidates.truncate(limit.messages);
        let last = candidates.last().copied().filter(|_| candidates.len() == limit.messages);
        let mut found = Vec::with_capacity(candidates.len());
        let mut bytes = 0;
        for seq in candidates {
            let record = self.read(Seq(seq - 1), 1)?.pop();
            bytes += record.as_ref().map_or(0, |record| record.size_bytes);
            found.extend(record.filter(|record| record.event.seq == seq && record.event.client_id == client_id));
            if bytes >= limit.bytes {
                return Ok((found, Some(seq)));
            }
        }
        Ok((found, last))
    }

    /// Finds the disconnect event of each connection, given by client id and epoch.
    ///
    /// An element is `None` if the event is no longer stored or too many others have followed it. The whole result is
    /// `None` while the index is in use or far behind: see [`Self::build_client_index`].
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn find_disconnects(
        &self,
        connections: &[(&str, Epoch)],
    ) -> io::Result<Option<Vec<Option<Arc<RecordedEvent>>>>> {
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

    /// Brings the index by client id up to date. The first call reads all stored events.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn build_client_index(&self) -> io::Result<()> {
        // If the lock is taken, another thread is updating the index already.
        self.client_index.try_lock().map_or(Ok(()), |mut client_index| self.update_client_index(&mut client_index))
    }

    /// Adds the events since the last update to the index, and removes the pruned ones.
    fn update_client_index(&self, client_index: &mut ClientEventIndex) -> io::Result<()> {
        client_index.forget_before(self.first().0);
        while client_index.next_seq() <= self.last().0 {
            let records = self.read(Seq(client_index.next_seq() - 1), EVENTS_PER_READ)?;
            let Some(first) = records.first() else { break };
            if first.event.seq > client_index.next_seq() {
                // The events in between have been deleted.
                client_index.forget_before(first.event.seq);
            }
            records.iter().for_each(|record| client_index.push(&record.event.client_id));
        }
        Ok(())
    }

    /// Appends events without waiting for the disk. Known ones are skipped, because replaying the Raft log generates
    /// them again.
    pub(crate) fn append(&self, events: Vec<LifecycleEvent>) -> io::Result<()> {
        let _append_guard = self.append_lock.lock();
        let known = self.last().0;
        let fresh: Vec<_> = events.into_iter().filter(|event| event.seq > known).map(RecordedEvent::new).collect();
        let Some(last) = fresh.last().map(|record| record.event.seq) else { return Ok(()) };
        if !fresh.iter().map(|record| record.event.seq).eq(known + 1..=last) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("events are missing after {known}")));
        }
        if self.log.last_seq() == known {
            let first = one_read(fresh.iter(), usize::MAX).map(|record| encode(&record.event));
            self.log.append_without_sync(&first.collect::<Vec<_>>())?;
        }
        {
            let mut recent = self.recent.write();
            self.recent_bytes.fetch_add(fresh.iter().map(|record| record.size_bytes).sum(), Ordering::Relaxed);
            recent.extend(fresh);
        }
        self.trim_recent();
        self.last.send_replace(Seq(last));
        let prune_every = (self.retention / PRUNES_PER_RETENTION).max(1);
        if self.log.last_seq() < last || last / prune_every > known / prune_every {
            self.has_backlog.notify_one();
        }
        Ok(())
    }

    /// Shrinks the cache to its limit, but keeps the events that are not on disk yet.
    fn trim_recent(&self) {
        let written = self.log.last_seq();
        let mut recent = self.recent.write();
        let mut bytes = self.recent_bytes.load(Ordering::Relaxed);
        while (recent.len() > self.max_cached_events || bytes > self.max_cached_bytes())
            && let Some(oldest) = recent.pop_front_if(|record| record.event.seq <= written)
        {
            bytes -= oldest.size_bytes;
        }
        self.recent_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Writes the events that are only in memory to disk, whenever there are any. It returns only when the disk has
    /// failed.
    pub(crate) async fn run_backlog_writer(replica: Arc<super::RosterReplica>) -> io::Error {
        loop {
            replica.feed().has_backlog.notified().await;
            let replica = replica.clone();
            if let Err(error) = run_blocking(move || replica.feed().write_backlog()).await.flatten() {
                return error;
            }
        }
    }

    /// Writes the events that are only in memory, and prunes those beyond the retention. It blocks on the disk.
    pub(super) fn write_backlog(&self) -> io::Result<()> {
        let last = self.last().0;
        while self.log.last_seq() < last {
            let written = self.log.last_seq();
            let records: Vec<(u64, Bytes)> = {
                let recent = self.recent.read();
                let unwritten = recent.range(recent.partition_point(|record| record.event.seq <= written)..);
                one_read(unwritten, EVENTS_PER_READ).map(|record| encode(&record.event)).collect()
            };
            self.log.append(&records)?;
            // A backlog can be larger than the room on the disk.
            self.trim_recent();
            self.prune()?;
        }
        self.trim_recent();
        self.prune()
    }

    /// Deletes the events beyond the retention, and the oldest ones for which the disk has no room.
    fn prune(&self) -> io::Result<()> {
        let pinned = self.log.last_seq().saturating_sub(self.pinned_after.load(Ordering::Acquire));
        let event_count = pinned.clamp(self.retention, self.retention + MAX_EVENTS_PAST_RETENTION);
        self.log.retain_last(event_count)?;
        let is_full = |disk: &Arc<DiskSpaceMonitor>| disk.usage().free_bytes < disk.min_free_bytes() / 2;
        let max_bytes = {
            let mut frozen = self.bytes_on_full_disk.lock();
            *frozen = self.disk_space.iter().any(is_full).then(|| frozen.unwrap_or_else(|| self.log.size_bytes()));
            self.max_bytes_for(event_count).min(frozen.unwrap_or(u64::MAX).max(MIN_DISK_BYTES))
        };
        self.log.retain_bytes(max_bytes)
    }

    /// Keeps the events after `seq` on disk even beyond the retention, up to [`MAX_EVENTS_PAST_RETENTION`] more. It
    /// replaces the previous pin.
    pub(crate) fn pin_after(&self, seq: Seq) {
        let previous = self.pinned_after.swap(seq.0, Ordering::AcqRel);
        if previous < seq.0 && previous < self.first().previous().0 {
            self.has_backlog.notify_one();
        }
    }

    /// Returns the files on disk, for the scrubber.
    pub(crate) fn log(&self) -> &EventLog {
        &self.log
    }

    /// Returns these events in their on-disk encoding, if all of them are cached.
    pub(crate) fn encoded_from_memory(&self, seqs: Range<u64>) -> Option<Vec<(u64, Bytes)>> {
        let recent = self.recent.read();
        let found = recent.iter().filter(|record| seqs.contains(&record.event.seq));
        let records: Vec<(u64, Bytes)> = found.map(|record| encode(&record.event)).collect();
        (records.len() == seqs.count()).then_some(records)
    }

    /// Reads events from disk without decoding them, for another node or a backup.
    pub(crate) fn read_raw(&self, after: Seq, limit: usize) -> io::Result<Vec<(u64, Bytes)>> {
        self.log.read(after.0, limit)
    }

    /// Appends encoded events from another node. If they start after a gap, the local events are older than the other
    /// nodes retain, and are deleted.
    pub(crate) fn import(&self, records: &[(u64, Bytes)]) -> io::Result<()> {
        let Some((first, _)) = records.first() else { return Ok(()) };
        self.write_backlog()?;
        if *first > self.log.last_seq() + 1 {
            self.log.reset(*first)?;
        }
        self.log.append(records)?;
        let _append_guard = self.append_lock.lock();
        if self.log.last_seq() > self.last().0 {
            let mut recent = self.recent.write();
            recent.clear();
            self.recent_bytes.store(0, Ordering::Relaxed);
            drop(recent);
            self.last.send_replace(Seq(self.log.last_seq()));
        }
        Ok(())
    }

    /// Removes the events after `seq`, which is where the replay of the Raft log has ended at startup.
    ///
    /// They come from entries that are no longer known to be committed. If those are committed again, so are the events.
    /// If the cluster was rolled back and commits others, the stored events would hide theirs.
    pub(crate) fn truncate_after(&self, seq: Seq) -> io::Result<()> {
        if self.last() > seq {
            self.log.set_last_seq(seq.0)?;
            self.last.send_replace(seq);
        }
        Ok(())
    }

    /// Makes all events durable. It must be called before the Raft log that they came from is purged.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.write_backlog()?;
        self.log.sync()
    }
}

/// Returns the first of the events, up to `limit` and about [`MAX_BYTES_PER_READ`].
fn one_read<'a>(
    events: impl Iterator<Item = &'a Arc<RecordedEvent>>,
    limit: usize,
) -> impl Iterator<Item = &'a Arc<RecordedEvent>> {
    let mut bytes = 0;
    events.take(limit).take_while(move |record| {
        let has_room = bytes < MAX_BYTES_PER_READ;
        bytes += record.size_bytes;
        has_room
    })
}

fn encode(event: &LifecycleEvent) -> (u64, Bytes) {
    (event.seq, event.encode_to_vec().into())
}

#[cfg(test)]
mod tests;
