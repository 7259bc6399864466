//! One write-ahead log for all Raft groups of a node.
//!
//! Callers queue operations; one thread writes whatever waits with one `fdatasync` and then answers all of it. What is
//! queued can be read at once. After any failed write or sync nothing more is written: what the disk holds is then
//! unknown, and only a restart finds out. A record that reads back damaged, or not at all, fails the log as well: a
//! replica that cannot show what it has acknowledged must not vote or lead on the strength of it.

mod end_mark;
mod error;
mod group;
mod ledger;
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

pub use error::RaftLogError;
pub use group::GroupState;
pub use ledger::SegmentPin;
pub use options::RaftLogOptions;
pub use shared::RaftLogStats;

use crate::disk::create_dir;
use crate::failure::{LogFailure, invalid_input};
use end_mark::EndMark;
use group::{GroupLog, EntrySource};
use record::RECORD_HEADER_BYTES;
use replay::WalReplay;
use segment::{SEGMENT_HEADER_BYTES, WalSegment};
use shared::{WriteOp, SharedWal, WalState};
use writer::WalWriter;

/// The most bytes one entry, vote or purge description may have: a GiB less the headers.
pub const MAX_PAYLOAD_BYTES: usize = (1 << 30) - RECORD_HEADER_BYTES - SEGMENT_HEADER_BYTES;

/// A handle to the log; the last one dropped waits until everything queued is durable.
#[derive(Clone)]
pub struct RaftLog {
    inner: Arc<RaftLogInner>,
}

/// Writes a log that was opened by hand.
pub struct ManualWriter(WalWriter);

impl ManualWriter {
    /// Makes everything durable that waits, and answers it.
    pub fn write_pending(&mut self) {
        let waiting = self.0.shared.try_take_work();
        if let Some((ops, committed)) = waiting {
            self.0.process_batch(ops, &committed);
        }
    }
}

struct RaftLogInner {
    shared: Arc<SharedWal>,
    options: RaftLogOptions,
    /// None where a [`ManualWriter`] writes.
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl RaftLog {
    /// Opens the log in `dir`, creating both if need be. A torn tail is cut.
    ///
    /// # Errors
    /// [`RaftLogError`] if the disk fails, or what is on it is damaged, incomplete or of a newer format. Nothing is changed
    /// then.
    pub fn open(dir: &Path, options: RaftLogOptions) -> Result<RaftLog, RaftLogError> {
        let writer = Self::recover_writer(dir, &options)?;
        let shared = writer.shared.clone();
        let io_error = |source| RaftLogError::Io { path: dir.to_path_buf(), source };
        let thread = std::thread::Builder::new().name("raft-log".into()).spawn(|| run_writer(writer)).map_err(io_error)?;
        Ok(RaftLog { inner: Arc::new(RaftLogInner { shared, options, thread: Mutex::new(Some(thread)) }) })
    }

    /// As [`Self::open`], but nothing becomes durable unless the [`ManualWriter`] is told to write: for simulations, which have one
    /// thread and decide themselves how long a disk takes. What is not written when the log is dropped is lost.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_manual(dir: &Path, options: RaftLogOptions) -> Result<(RaftLog, ManualWriter), RaftLogError> {
        let writer = Self::recover_writer(dir, &options)?;
        let shared = writer.shared.clone();
        Ok((RaftLog { inner: Arc::new(RaftLogInner { shared, options, thread: Mutex::new(None) }) }, ManualWriter(writer)))
    }

    fn recover_writer(dir: &Path, options: &RaftLogOptions) -> Result<WalWriter, RaftLogError> {
        options.validate()?;
        create_dir(dir).map_err(|source| RaftLogError::Io { path: dir.to_path_buf(), source })?;
        let (replay, tail) = WalReplay::run(dir, options)?;
        let state = WalState::new(replay.groups, replay.segments);
        let shared = Arc::new(SharedWal::new(state));
        let writer = WalWriter {
            shared,
            dir: dir.to_path_buf(),
            options: options.clone(),
            ledger: replay.ledger,
            active: tail.segment,
            end: tail.end,
            end_mark: EndMark::open(dir).map_err(|source| RaftLogError::Io { path: dir.to_path_buf(), source })?,
            capacity: tail.capacity,
            allocated_bytes: tail.allocated_bytes,
            sealed_sizes: replay.sealed_sizes,
            buf: Vec::new(),
            syncs: 0,
            written_bytes: 0,
        };
        writer.publish_progress(Vec::new(), 0);
        Ok(writer)
    }

    /// Appends entries, whose indexes must follow the last one's; `done` is called on the log's thread when they are
    /// durable, in the order of the calls. They can be read at once. It never waits: see [`Self::has_queue_capacity`].
    ///
    /// `done` gets an error, and nothing is appended, if an index is not the next (the very first entry of a group may
    /// have any), a payload is larger than [`MAX_PAYLOAD_BYTES`], or the log has failed.
    pub fn append(&self, group: u32, entries: Vec<(u64, Bytes)>, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let mut state = self.inner.shared.lock();
        let checked = state.check_not_failed().and_then(|()| check_entries(state.groups.get(&group), group, &entries));
        if let Err(error) = checked {
            drop(state);
            return done(Err(error));
        }
        let number = state.next_op_number();
        let group_log = state.groups.entry(group).or_default();
        for (index, payload) in &entries {
            group_log.push(*index, payload.clone(), number);
        }
        self.inner.shared.enqueue(&mut state, WriteOp::Append { number, group, entries, done: Box::new(done) });
    }

    /// Saves the group's vote; `done` is called on the log's thread when it is durable, or with an error if it is
    /// larger than [`MAX_PAYLOAD_BYTES`] or the log has failed.
    pub fn save_vote(&self, group: u32, vote: Bytes, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let mut state = self.inner.shared.lock();
        if let Err(error) = state.check_not_failed().and_then(|()| check_payload(&vote)) {
            drop(state);
            return done(Err(error));
        }
        state.groups.entry(group).or_default().vote = Some(vote.clone());
        self.inner.shared.enqueue(&mut state, WriteOp::Vote { group, vote, done: Box::new(done) });
    }

    /// Writes and syncs a record that changes nothing: the group's vote again. `done` is called when that and all earlier
    /// operations are durable, or at once if the group has no vote.
    pub fn probe(&self, group: u32, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let mut state = self.inner.shared.lock();
        let vote = state.check_not_failed().map(|()| state.groups.get(&group).and_then(|group_log| group_log.vote.clone()));
        match vote {
            Ok(Some(vote)) => self.inner.shared.enqueue(&mut state, WriteOp::Vote { group, vote, done: Box::new(done) }),
            other => {
                drop(state);
                done(other.map(drop));
            }
        }
    }

    /// Whether less than `factor` times `queue_bytes` wait to be written. Callers bound the queue by appending only then.
    pub fn has_queue_capacity(&self, factor: u64) -> bool {
        self.inner.shared.lock().stats.queued_bytes < factor * self.inner.options.max_queue_bytes
    }

    /// Saves what is committed in the group. It is written along with the next operation, or when the log is closed: a
    /// crash may bring back an older one.
    ///
    /// # Errors
    /// If it is larger than [`MAX_PAYLOAD_BYTES`], or the log has failed.
    pub fn save_committed(&self, group: u32, committed: Bytes) -> io::Result<()> {
        let mut state = self.inner.shared.lock();
        state.check_not_failed()?;
        check_payload(&committed)?;
        state.groups.entry(group).or_default().committed = Some(committed.clone());
        state.committed.insert(group, committed);
        Ok(())
    }

    /// Drops the entries after `index`, all with `None`; on disk before anything that is appended later.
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
        group_log.truncate(from);
        self.inner.shared.enqueue(&mut state, WriteOp::Truncate { group, from });
        Ok(())
    }

    /// Drops the entries up to and including `index`, which may be beyond the last; `meta` describes the entry at
    /// `index`. The next entry after an emptied log is `index + 1`. An index that is already purged changes nothing.
    /// Files of the log's front that no group needs any longer are deleted.
    ///
    /// # Errors
    /// If `meta` is larger than [`MAX_PAYLOAD_BYTES`], `index` is `u64::MAX`, or the log has failed.
    pub fn purge(&self, group: u32, index: u64, meta: Bytes) -> io::Result<()> {
        let mut state = self.inner.shared.lock();
        state.check_not_failed()?;
        check_payload(&meta)?;
        check_index(index)?;
        let group_log = state.groups.entry(group).or_default();
        if group_log.purged().is_some_and(|purged| purged >= index) {
            return Ok(());
        }
        group_log.purge(index, meta.clone());
        self.inner.shared.enqueue(&mut state, WriteOp::Purge { group, index, meta });
        Ok(())
    }

    /// Drops everything of the group: it is then as if it had never been written to. `done` is called on the log's
    /// thread when that is durable, or with an error if the log has failed.
    pub fn remove_group(&self, group: u32, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let mut state = self.inner.shared.lock();
        if let Err(error) = state.check_not_failed() {
            drop(state);
            return done(Err(error));
        }
        state.groups.remove(&group);
        state.committed.remove(&group);
        self.inner.shared.enqueue(&mut state, WriteOp::RemoveGroup { group, done: Box::new(done) });
    }

    /// The entries within `range` that are there, in order: as many as fit in `max_bytes`, but at least one.
    ///
    /// # Errors
    /// If the disk fails or a record on it is damaged, which fails the whole log, or if the log has failed before.
    pub fn read(&self, group: u32, range: Range<u64>, max_bytes: u64) -> io::Result<Vec<(u64, Bytes)>> {
        let state = self.inner.shared.lock();
        state.check_not_failed()?;
        let Some(group_log) = state.groups.get(&group) else { return Ok(Vec::new()) };
        let mut found = Vec::new();
        for (index, source) in group_log.sources(range, max_bytes) {
            let file = match &source {
                EntrySource::Memory(_) => None,
                EntrySource::Disk { segment, .. } => state.segments.get(segment).cloned(),
            };
            found.push((index, source, file));
        }
        drop(state);
        let read = |(index, source, file): (u64, EntrySource, Option<Arc<WalSegment>>)| match (source, file) {
            (EntrySource::Memory(payload), _) => Ok((index, payload)),
            (EntrySource::Disk { offset, len, .. }, Some(file)) => match file.read(offset, len) {
                Ok(payload) => Ok((index, payload)),
                Err(error) => Err(self.fail_on_read_error(index, &error)),
            },
            (EntrySource::Disk { segment, .. }, None) => Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!("entry {index} was in segment {segment}, which is gone"),
            )),
        };
        found.into_iter().map(read).collect()
    }

    /// Whether [`Self::read`] finds all entries from `index` on in memory.
    pub fn is_cached(&self, group: u32, index: u64) -> bool {
        self.inner.shared.lock().groups.get(&group).is_none_or(|group_log| group_log.is_cached(index))
    }

    /// The groups that the log has anything of.
    pub fn groups(&self) -> Vec<u32> {
        self.inner.shared.lock().groups.keys().copied().collect()
    }

    fn fail_on_read_error(&self, index: u64, error: &io::Error) -> io::Error {
        tracing::error!(index, %error, "the write-ahead log cannot be read back");
        let failure = LogFailure::new("write-ahead log", "reading an entry back", error);
        self.inner.shared.fail(failure.clone());
        failure.to_error()
    }

    /// Fails the log for what its owner has met elsewhere on the disk, `what` being what it was doing then: the log is
    /// what lets a node promise anything.
    pub fn mark_failed(&self, operation: &str, error: &io::Error) {
        self.inner.shared.fail(LogFailure::new("node's disk", operation, error));
    }

    /// Why the log has failed, if it has: it takes nothing more then, and the node should end.
    pub fn failure_reason(&self) -> Option<String> {
        self.inner.shared.lock().failure.as_ref().map(|failure| failure.message().to_owned())
    }

    /// Calls `told` once with the reason when the log fails, or now if it has failed already: on the thread that met
    /// the failure, before those whose operations fail with it are answered. Never called if the log does not fail.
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

    /// What the group's log holds; empty for a group that was never written.
    pub fn group_state(&self, group: u32) -> GroupState {
        self.inner.shared.lock().groups.get(&group).map(GroupLog::state).unwrap_or_default()
    }

    /// Payload bytes of the group's entries since its purge point.
    pub fn group_bytes(&self, group: u32) -> u64 {
        self.inner.shared.lock().groups.get(&group).map_or(0, GroupLog::bytes)
    }

    /// A group whose entries keep the oldest file from being deleted; `None` while there is but one file.
    pub fn oldest_pin(&self) -> Option<SegmentPin> {
        self.inner.shared.lock().pin
    }

    /// `told` how long the disk took is called at each sync of records from now on, on the log's thread. Only the first to
    /// ask is told.
    pub fn on_sync(&self, callback: impl Fn(Duration) + Send + Sync + 'static) {
        // A second one would be a mistake of the caller.
        let _ = self.inner.shared.sync_callback.set(Box::new(callback));
    }

    /// Counters and sizes, for metrics.
    pub fn stats(&self) -> RaftLogStats {
        self.inner.shared.lock().stats
    }
}

impl Drop for RaftLogInner {
    fn drop(&mut self) {
        self.shared.close();
        let Some(thread) = self.thread.lock().take() else { return };
        // The last handle may be dropped by a callback, which runs on that very thread.
        if thread.thread().id() != std::thread::current().id() && thread.join().is_err() {
            tracing::error!("the write-ahead log's thread panicked");
        }
    }
}

fn run_writer(writer: WalWriter) {
    let shared = writer.shared.clone();
    if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| writer.run())).is_err() {
        shared.fail(LogFailure::new("write-ahead log", "answering", &io::Error::other("a callback panicked")));
        shared.fail_pending(Vec::new());
    }
}

fn check_payload(payload: &Bytes) -> io::Result<()> {
    if payload.len() > MAX_PAYLOAD_BYTES {
        return Err(invalid_input(format!("{} bytes are more than the {MAX_PAYLOAD_BYTES} one record may have", payload.len())));
    }
    Ok(())
}

fn check_index(index: u64) -> io::Result<()> {
    if index == u64::MAX {
        return Err(invalid_input(format!("the index {index} has no successor")));
    }
    Ok(())
}

fn check_entries(group_log: Option<&GroupLog>, group: u32, entries: &[(u64, Bytes)]) -> io::Result<()> {
    let mut next = group_log.and_then(GroupLog::next_index);
    for (index, payload) in entries {
        check_payload(payload)?;
        check_index(*index)?;
        if let Some(expected) = next.filter(|next| next != index) {
            return Err(invalid_input(format!("entry {index} of group {group} was appended where {expected} is due")));
        }
        next = Some(index + 1);
    }
    Ok(())
}
