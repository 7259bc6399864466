//! The write-ahead log (WAL), which all Raft groups of a node share.
//!
//! Callers queue operations, which are readable at once. One thread writes everything that is queued with a single
//! `fdatasync` (group commit), and then calls the operations' callbacks. Records are stored in segment files, which are
//! deleted once every group has purged its entries in them.
//!
//! After any failed write or sync the log rejects all operations, because the contents of the disk are unknown until a
//! restart reads them. A record that cannot be read back fails the log too: a replica that has lost what it
//! acknowledged must not vote or lead.

mod error;
mod group;
mod ledger;
mod mark;
mod options;
mod record;
mod replay;
mod scrub;
mod segment;
mod shared;
#[cfg(test)]
mod tests;
mod writer;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rollcall_platform::environment::simulator;

pub use error::RaftLogError;
pub use group::GroupState;
pub use ledger::SegmentPin;
pub use options::RaftLogOptions;
pub use shared::RaftLogStats;

use crate::disk::{create_dir, numbered_files};
use crate::failure::{LogFailure, invalid_input};
use crate::reclaim::BackgroundReclaimer;
use group::{EntrySource, GroupLog};
use mark::{END_MARK, SIZE_MARK, WalMark, WalPosition};
use record::RECORD_HEADER_BYTES;
use replay::WalReplay;
use segment::{SEGMENT_HEADER_BYTES, SEGMENT_SUFFIX, WalSegment};
use shared::{SharedWal, WalState, WriteOp};
use writer::WalWriter;

/// The largest entry, vote or purge metadata: 1 GiB minus the headers.
pub const MAX_PAYLOAD_BYTES: usize = (1 << 30) - RECORD_HEADER_BYTES - SEGMENT_HEADER_BYTES;

/// A handle to the write-ahead log. Dropping the last handle blocks until everything queued is durable.
#[derive(Clone)]
pub struct RaftLog {
    inner: Arc<RaftLogInner>,
}

struct RaftLogInner {
    shared: Arc<SharedWal>,
    options: RaftLogOptions,
    /// `None` in a simulation.
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl RaftLog {
    /// Opens the log in `dir`, creating it if necessary, and starts its writer thread. A torn write at the end is
    /// discarded.
    ///
    /// # Errors
    /// If the disk fails, or the files are damaged, incomplete or of a newer format. Such files are left unchanged.
    pub fn open(dir: &Path, options: RaftLogOptions) -> Result<RaftLog, RaftLogError> {
        let (log, mut writer) = Self::open_without_thread(dir, options)?;
        if let Some(simulator) = simulator() {
            let waker = simulator.spawn_disk_worker(Box::new(move || writer.write_pending()));
            log.inner.shared.work_available.redirect_to(waker);
        } else {
            let thread = std::thread::Builder::new().name("raft-log".into()).spawn(|| run_writer(writer));
            let thread = thread.map_err(|source| RaftLogError::Io { path: dir.to_path_buf(), source })?;
            *log.inner.thread.lock() = Some(thread);
        }
        Ok(log)
    }

    /// Returns whether `dir` holds a segment of a log.
    ///
    /// # Errors
    /// If the directory exists but cannot be read.
    pub fn exists_in(dir: &Path) -> io::Result<bool> {
        Ok(dir.try_exists()? && !numbered_files(dir, SEGMENT_SUFFIX)?.is_empty())
    }

    /// Returns whether the log in `dir` has an intact end mark. Without one, opening it may miss lost records.
    pub fn has_end_mark(dir: &Path) -> bool {
        WalMark::read(dir, END_MARK).is_some()
    }

    /// Returns the index from which on the log has a group's entries, or `None` if it has never had one.
    pub fn first_index(&self, group: u32) -> Option<u64> {
        let state = self.inner.shared.lock();
        let group_log = state.groups.get(&group)?;
        group_log.first_entry_index().or_else(|| Some(group_log.purged_index()? + 1))
    }

    /// Opens the log. Nothing is written until the caller runs the writer.
    fn open_without_thread(dir: &Path, options: RaftLogOptions) -> Result<(RaftLog, WalWriter), RaftLogError> {
        let writer = Self::recover_writer(dir, &options)?;
        let inner = RaftLogInner { shared: writer.shared.clone(), options, thread: Mutex::new(None) };
        Ok((RaftLog { inner: Arc::new(inner) }, writer))
    }

    /// Replays the segments in `dir`, and returns a writer that continues at their end.
    fn recover_writer(dir: &Path, options: &RaftLogOptions) -> Result<WalWriter, RaftLogError> {
        options.validate()?;
        let io_error = |source| RaftLogError::Io { path: dir.to_path_buf(), source };
        create_dir(dir).map_err(io_error)?;
        let (replay, tail) = WalReplay::run(dir, options)?;
        if !options.allow_shortened {
            let end = WalPosition { segment: tail.segment.number, offset: tail.end };
            let size = WalPosition { offset: tail.allocated_bytes, ..end };
            WalMark::create_if_missing(dir, END_MARK, end).map_err(io_error)?;
            WalMark::create_if_missing(dir, SIZE_MARK, size).map_err(io_error)?;
        }
        let state = WalState::new(replay.groups, replay.segments);
        let shared = Arc::new(SharedWal::new(state));
        let writer = WalWriter {
            shared,
            dir: dir.to_path_buf(),
            options: options.clone(),
            ledger: replay.ledger,
            active: tail.segment,
            end: tail.end,
            end_mark: WalMark::open(dir, END_MARK).map_err(io_error)?,
            size_mark: WalMark::open(dir, SIZE_MARK).map_err(io_error)?,
            capacity: tail.capacity,
            allocated_bytes: tail.allocated_bytes,
            filled_end: tail.end,
            sealed_sizes: replay.sealed_sizes,
            buf: Vec::new(),
            reclaimer: BackgroundReclaimer::default(),
            syncs: 0,
            written_bytes: 0,
        };
        writer.publish_progress(Vec::new(), 0);
        Ok(writer)
    }

    /// Queues entries with their indexes, which must continue the group's log. They are readable at once.
    ///
    /// `done` is called on the writer thread once they are durable, in call order. This method never blocks, so check
    /// [`Self::has_queue_capacity`] first.
    ///
    /// `done` gets an error, and nothing is appended, if an index is not the next one (a group's first entry may have
    /// any), a payload exceeds [`MAX_PAYLOAD_BYTES`], or the log has failed.
    pub fn append(&self, group: u32, entries: Vec<(u64, Bytes)>, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let mut state = self.inner.shared.lock();
        let checked = state.check_not_failed().and_then(|()| check_entries(state.groups.get(&group), group, &entries));
        if let Err(error) = checked {
            drop(state);
            return done(Err(error));
        }
        // The lock is held until the operation is queued, so the disk gets operations in the order in which memory did.
        let number = state.next_op_number();
        let group_log = state.groups.entry(group).or_default();
        for (index, payload) in &entries {
            group_log.push(*index, payload.clone(), number);
        }
        self.inner.shared.enqueue(state, WriteOp::Append { number, group, entries, done: Box::new(done) });
    }

    /// Queues the group's vote. `done` is called on the writer thread once it is durable.
    ///
    /// `done` gets an error if the vote exceeds [`MAX_PAYLOAD_BYTES`] or the log has failed.
    pub fn save_vote(&self, group: u32, vote: Bytes, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let mut state = self.inner.shared.lock();
        if let Err(error) = state.check_not_failed().and_then(|()| check_payload(&vote)) {
            drop(state);
            return done(Err(error));
        }
        state.groups.entry(group).or_default().vote = Some(vote.clone());
        self.inner.shared.enqueue(state, WriteOp::Vote { group, vote, done: Box::new(done) });
    }

    /// Tests the disk by writing the group's current vote again, which changes nothing.
    ///
    /// `done` is called once that and all earlier operations are durable, or immediately if the group has no vote.
    pub fn probe_disk(&self, group: u32, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let state = self.inner.shared.lock();
        let vote =
            state.check_not_failed().map(|()| state.groups.get(&group).and_then(|group_log| group_log.vote.clone()));
        match vote {
            Ok(Some(vote)) => self.inner.shared.enqueue(state, WriteOp::Vote { group, vote, done: Box::new(done) }),
            other => {
                drop(state);
                done(other.map(drop));
            }
        }
    }

    /// Returns whether the queue is smaller than `factor` times `max_queue_bytes`. Callers bound the queue by appending
    /// only while this holds.
    pub fn has_queue_capacity(&self, factor: u64) -> bool {
        self.inner.shared.lock().stats.queued_bytes < factor * self.inner.options.max_queue_bytes
    }

    /// Saves the group's commit position lazily: it is written with the next operation, or when the log is closed.
    /// After a crash, an older position may be read back.
    ///
    /// # Errors
    /// If it exceeds [`MAX_PAYLOAD_BYTES`], or the log has failed.
    pub fn save_committed(&self, group: u32, committed: Bytes) -> io::Result<()> {
        let mut state = self.inner.shared.lock();
        state.check_not_failed()?;
        check_payload(&committed)?;
        state.groups.entry(group).or_default().committed = Some(committed.clone());
        state.committed.insert(group, committed);
        Ok(())
    }

    /// Removes the group's entries after `index`, or all of them if it is `None`. This becomes durable no later than
    /// any subsequent append.
    ///
    /// # Errors
    /// If the log has failed.
    pub fn truncate_after(&self, group: u32, index: Option<u64>) -> io::Result<()> {
        let mut state = self.inner.shared.lock();
        state.check_not_failed()?;
        let Some(group_log) = state.groups.get_mut(&group) else { return Ok(()) };
        let from = index.map_or(0, |index| index.saturating_add(1)).max(group_log.first_index());
        if group_log.next_index().is_none_or(|next| from >= next) {
            return Ok(());
        }
        group_log.truncate_from(from);
        self.inner.shared.enqueue(state, WriteOp::Truncate { group, from });
        Ok(())
    }

    /// Removes the group's entries up to and including `index`, and deletes the oldest segments if no group needs them
    /// any more.
    ///
    /// `meta` describes the entry at `index`, which may be beyond the last entry. If no entries remain, the next one
    /// must be `index + 1`. Purging an already purged index has no effect.
    ///
    /// # Errors
    /// If `meta` exceeds [`MAX_PAYLOAD_BYTES`], `index` is `u64::MAX`, or the log has failed.
    pub fn purge(&self, group: u32, index: u64, meta: Bytes) -> io::Result<()> {
        let mut state = self.inner.shared.lock();
        state.check_not_failed()?;
        check_payload(&meta)?;
        check_index(index)?;
        let group_log = state.groups.entry(group).or_default();
        if group_log.purged_index().is_some_and(|purged| purged >= index) {
            return Ok(());
        }
        group_log.purge(index, meta.clone());
        self.inner.shared.enqueue(state, WriteOp::Purge { group, index, meta });
        Ok(())
    }

    /// Removes all data of a group, as if it had never been written.
    ///
    /// `done` is called on the writer thread once that is durable, or with an error if the log has failed.
    pub fn remove_group(&self, group: u32, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let mut state = self.inner.shared.lock();
        if let Err(error) = state.check_not_failed() {
            drop(state);
            return done(Err(error));
        }
        state.groups.remove(&group);
        state.committed.remove(&group);
        self.inner.shared.enqueue(state, WriteOp::RemoveGroup { group, done: Box::new(done) });
    }

    /// Returns the stored entries within `range`, in order: as many as fit in `max_bytes`, but at least one if there is
    /// any.
    ///
    /// # Errors
    /// If the log has failed. A disk error or a damaged record is returned too, and makes the whole log fail.
    pub fn read(&self, group: u32, range: Range<u64>, max_bytes: u64) -> io::Result<Vec<(u64, Bytes)>> {
        let state = self.inner.shared.lock();
        state.check_not_failed()?;
        let Some(group_log) = state.groups.get(&group) else { return Ok(Vec::new()) };
        let mut found = Vec::new();
        for (index, source) in group_log.locate_entries(range, max_bytes) {
            let file = match &source {
                EntrySource::Memory(_) => None,
                EntrySource::Disk { segment, .. } => state.segments.get(segment).cloned(),
            };
            found.push((index, source, file));
        }
        // Release the lock before reading from disk. The cloned handles keep the files open even if they are deleted.
        drop(state);
        let read = |(index, source, file): (u64, EntrySource, Option<Arc<WalSegment>>)| match (source, file) {
            (EntrySource::Memory(payload), _) => Ok((index, payload)),
            (EntrySource::Disk { offset, len, .. }, Some(file)) => match file.read(offset, len) {
                Ok(payload) => Ok((index, payload)),
                Err(error) => Err(self.fail_on_read_error(index, &error)),
            },
            (EntrySource::Disk { segment, .. }, None) => Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!("entry {index} was in segment {segment}, which has been deleted"),
            )),
        };
        found.into_iter().map(read).collect()
    }

    /// Returns whether all entries from `index` on are in memory, so that [`Self::read`] does not block on the disk.
    pub fn is_cached(&self, group: u32, index: u64) -> bool {
        self.inner.shared.lock().groups.get(&group).is_none_or(|group_log| group_log.is_cached(index))
    }

    /// Returns the ids of all groups that have data in the log.
    pub fn groups(&self) -> Vec<u32> {
        self.inner.shared.lock().groups.keys().copied().collect()
    }

    fn fail_on_read_error(&self, index: u64, error: &io::Error) -> io::Error {
        tracing::error!(index, %error, "failed to read write-ahead log entry");
        let failure = LogFailure::new("write-ahead log", "reading an entry back", error);
        self.inner.shared.fail(failure.clone());
        failure.to_error()
    }

    /// Makes the log fail because of a disk error that the caller met elsewhere, during `operation`.
    ///
    /// Without a working log the node cannot acknowledge anything.
    pub fn mark_failed(&self, operation: &str, error: &io::Error) {
        self.inner.shared.fail(LogFailure::new("node's disk", operation, error));
    }

    /// Returns the error message if the log has failed. It then rejects all operations, and the node should exit.
    pub fn failure_reason(&self) -> Option<String> {
        self.inner.shared.lock().failure.as_ref().map(|failure| failure.message().to_owned())
    }

    /// Registers a callback that gets the error message when the log fails, or immediately if it already has.
    ///
    /// It runs at most once, on the thread that met the failure, before the callbacks of the operations that fail with
    /// it.
    pub fn on_failure(&self, callback: impl FnOnce(String) + Send + 'static) {
        let mut state = self.inner.shared.lock();
        match state.failure.as_ref().map(|failure| failure.message().to_owned()) {
            Some(reason) => {
                drop(state);
                callback(reason);
            }
            None => state.failure_callbacks.push(Box::new(callback)),
        }
    }

    /// Returns the group's vote and log positions. They are all empty for a group that was never written.
    pub fn group_state(&self, group: u32) -> GroupState {
        self.inner.shared.lock().groups.get(&group).map(GroupLog::state).unwrap_or_default()
    }

    /// Returns the total payload size of the group's entries since its last purge.
    pub fn group_bytes(&self, group: u32) -> u64 {
        self.inner.shared.lock().groups.get(&group).map_or(0, GroupLog::bytes)
    }

    /// Returns the total payload size of the group's entries after `index`. It takes time in proportion to their number.
    pub fn group_bytes_after(&self, group: u32, index: u64) -> u64 {
        self.inner.shared.lock().groups.get(&group).map_or(0, |log| log.bytes_after(index))
    }

    /// Returns a group whose entries keep the oldest segment from being deleted. `None` if there is only one segment.
    pub fn oldest_segment_pin(&self) -> Option<SegmentPin> {
        self.inner.shared.lock().pin
    }

    /// Registers a callback that gets the duration and the bytes of every sync of records, on the writer thread. Only
    /// the first registration takes effect.
    pub fn on_sync(&self, callback: impl Fn(Duration, u64) + Send + Sync + 'static) {
        // A second registration would be a bug in the caller.
        let _ = self.inner.shared.sync_callback.set(Box::new(callback));
    }

    /// Returns how long the recent syncs have taken on average.
    pub fn typical_sync_time(&self) -> Duration {
        self.inner.shared.lock().typical_sync_time
    }

    /// Returns counters and sizes, for metrics.
    pub fn stats(&self) -> RaftLogStats {
        self.inner.shared.lock().stats
    }
}

impl Drop for RaftLogInner {
    fn drop(&mut self) {
        self.shared.close();
        let Some(thread) = self.thread.lock().take() else { return };
        // The last handle may be dropped by a callback on the writer thread, which cannot join itself.
        if thread.thread().id() != std::thread::current().id() && thread.join().is_err() {
            tracing::error!("write-ahead log thread panicked");
        }
    }
}

/// Runs the writer thread. A panic makes the log fail, so that no caller waits forever.
fn run_writer(writer: WalWriter) {
    let shared = writer.shared.clone();
    if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| writer.run())).is_err() {
        shared.fail(LogFailure::new("write-ahead log", "running callbacks", &io::Error::other("a callback panicked")));
        shared.fail_pending(Vec::new());
    }
}

fn check_payload(payload: &Bytes) -> io::Result<()> {
    if payload.len() > MAX_PAYLOAD_BYTES {
        return Err(invalid_input(format!(
            "a record of {} bytes exceeds the limit of {MAX_PAYLOAD_BYTES}",
            payload.len()
        )));
    }
    Ok(())
}

fn check_index(index: u64) -> io::Result<()> {
    if index == u64::MAX {
        return Err(invalid_input(format!("the index {index} has no successor")));
    }
    Ok(())
}

/// Checks that the entries are within the size limit, and continue the group's log without a gap.
fn check_entries(group_log: Option<&GroupLog>, group: u32, entries: &[(u64, Bytes)]) -> io::Result<()> {
    let mut next = group_log.and_then(GroupLog::next_index);
    for (index, payload) in entries {
        check_payload(payload)?;
        check_index(*index)?;
        if let Some(expected) = next.filter(|next| next != index) {
            return Err(invalid_input(format!("cannot append entry {index} to group {group}: expected {expected}")));
        }
        next = Some(index + 1);
    }
    Ok(())
}
