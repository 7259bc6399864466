//! The writer of the write-ahead log. It takes all queued operations, writes them, syncs once and calls their
//! callbacks.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::ledger::SegmentLedger;
use super::mark::{WalMark, WalPosition};
use super::options::RaftLogOptions;
use super::record::{RecordKind, WalRecord};
use super::segment::{SEGMENT_HEADER_BYTES, WalSegment};
use super::shared::{SharedWal, WriteOp};
use crate::disk::remove_file;
use crate::failure::LogFailure;
use crate::reclaim::BackgroundReclaimer;

/// The capacity to which the write buffer shrinks back after a large batch.
const MAX_RETAINED_BUFFER_BYTES: usize = 4 << 20;

/// A write that reaches new blocks is followed by zeros for this many more writes of its size.
const ZERO_FILLED_WRITES: u64 = 32;
const MIN_ZERO_FILL_BYTES: u64 = 64 << 10;
/// The zeros delay the sync that they are part of.
const MAX_ZERO_FILL_BYTES: u64 = 1 << 20;
/// For a larger write, writing its blocks twice costs more than the journal does.
const MAX_WRITE_BYTES_FOR_ZERO_FILL: u64 = 64 << 10;

/// Each sync has this weight (1/N) in the typical sync time.
const AVERAGED_SYNC_COUNT: u32 = 8;

/// Where an entry was written: its group, index, operation number, segment and offset.
type WrittenEntry = (u32, u64, u64, u64, u32);

/// The only writer of the segment files.
pub(crate) struct WalWriter {
    pub(crate) shared: Arc<SharedWal>,
    pub(crate) dir: PathBuf,
    pub(crate) options: RaftLogOptions,
    pub(crate) ledger: SegmentLedger,
    /// The segment that is being written.
    pub(crate) active: Arc<WalSegment>,
    /// The offset after the active segment's last synced record.
    pub(crate) end: u64,
    pub(crate) end_mark: WalMark,
    pub(crate) size_mark: WalMark,
    /// The size to which the active segment may grow.
    pub(crate) capacity: u64,
    /// The current file size of the active segment.
    pub(crate) allocated_bytes: u64,
    /// The offset up to which this writer has written the active segment, with records or zeros.
    pub(crate) filled_end: u64,
    /// The sizes of all other segments, by number.
    pub(crate) sealed_sizes: BTreeMap<u64, u64>,
    /// Encoded records that will be written at `end`.
    pub(crate) buf: Vec<u8>,
    pub(crate) reclaimer: BackgroundReclaimer,
    pub(crate) syncs: u64,
    pub(crate) written_bytes: u64,
}

impl WalWriter {
    /// Processes batches until the log is closed or fails.
    pub(crate) fn run(mut self) {
        while let Some((ops, committed)) = self.shared.take_work() {
            if !self.process_batch(ops, &committed) {
                return;
            }
        }
        // A read may have failed the log, and the operations queued until then still need their callbacks.
        self.shared.fail_pending(Vec::new());
    }

    /// Like [`Self::run`], but returns after the operations that are queued now.
    pub(crate) fn write_pending(&mut self) {
        if let Some((ops, committed)) = self.shared.try_take_work() {
            self.process_batch(ops, &committed);
        }
        self.shared.fail_pending(Vec::new());
    }

    /// Writes one batch, calls its callbacks, and deletes unneeded segments. Returns false if that made the log fail.
    fn process_batch(&mut self, ops: Vec<WriteOp>, committed: &BTreeMap<u32, Bytes>) -> bool {
        let batch_bytes = ops.iter().map(WriteOp::size).sum();
        match self.write(&ops, committed) {
            Ok(written_entries) => {
                self.publish_progress(written_entries, batch_bytes);
                // `write` has synced, so the callers may now acknowledge these operations to other nodes.
                ops.into_iter().filter_map(WriteOp::into_done).for_each(|done| done(Ok(())));
            }
            Err(error) => {
                // There is no retry, because it is unknown what has reached the disk. Only a replay can tell.
                self.fail(ops, &error, "writing");
                return false;
            }
        }
        if let Err(error) = self.delete_unneeded_segments() {
            self.fail(Vec::new(), &error, "freeing old segments");
            return false;
        }
        true
    }

    /// Makes the log fail, and passes the error to `ops` and to all queued operations.
    fn fail(&self, ops: Vec<WriteOp>, error: &io::Error, operation: &str) {
        tracing::error!(dir = %self.dir.display(), operation, %error, "write-ahead log failed");
        self.shared.fail(LogFailure::new("write-ahead log", operation, error));
        self.shared.fail_pending(ops);
    }

    /// Writes and syncs the records of a batch. Returns where its entries were written.
    fn write(&mut self, ops: &[WriteOp], committed: &BTreeMap<u32, Bytes>) -> io::Result<Vec<WrittenEntry>> {
        let mut written_entries = Vec::new();
        for op in ops {
            match op {
                WriteOp::Append { number, group, entries, .. } => {
                    for (index, payload) in entries {
                        let (segment, offset) = self.buffer_record(RecordKind::Entry, *group, *index, payload)?;
                        written_entries.push((*group, *index, *number, segment, offset));
                    }
                }
                WriteOp::Vote { group, vote, .. } => _ = self.buffer_record(RecordKind::Vote, *group, 0, vote)?,
                WriteOp::Truncate { group, from } => {
                    _ = self.buffer_record(RecordKind::Truncate, *group, *from, &Bytes::new())?
                }
                WriteOp::RemoveGroup { group, .. } => {
                    _ = self.buffer_record(RecordKind::RemoveGroup, *group, 0, &Bytes::new())?
                }
                WriteOp::Purge { group, index, meta } => {
                    _ = self.buffer_record(RecordKind::Purge, *group, *index, meta)?
                }
                WriteOp::Rotate => {
                    self.flush()?;
                    self.rotate(0)?;
                }
            }
        }
        // These come last. A replay stops at the first invalid record, so a torn write cannot keep a commit position
        // and lose the entries of this batch.
        for (group, payload) in committed {
            self.buffer_record(RecordKind::Committed, *group, 0, payload)?;
        }
        self.flush()?;
        Ok(written_entries)
    }

    /// Adds a record to the buffer, first starting a new segment if it does not fit. Returns its segment and offset.
    fn buffer_record(&mut self, kind: RecordKind, group: u32, index: u64, payload: &Bytes) -> io::Result<(u64, u32)> {
        let record = WalRecord { kind, group, index, payload: payload.clone() };
        if self.end + (self.buf.len() + record.size()) as u64 > self.capacity {
            self.flush()?;
            self.rotate(record.size())?;
        }
        // A segment is smaller than 4 GiB.
        let offset = (self.end + self.buf.len() as u64) as u32;
        record.encode(&mut self.buf, self.active.salt, self.end as u32, offset);
        self.ledger.track_record(self.active.number, kind, group, index, || record.payload);
        Ok((self.active.number, offset))
    }

    /// Writes the buffer to the active segment, syncs it, and updates the marks.
    fn flush(&mut self) -> io::Result<()> {
        if self.buf.is_empty() {
            return Ok(());
        }
        let record_bytes = self.buf.len() as u64;
        let end = self.end + record_bytes;
        if end > self.allocated_bytes {
            self.allocated_bytes = self.active.grow(end, self.capacity)?;
        }
        if end > self.filled_end {
            // A replay takes zeros for the end of the log, so it does not matter how many of them survive a crash.
            self.filled_end = self.allocated_bytes.min(end + zero_fill_bytes(record_bytes));
            self.buf.resize((self.filled_end - self.end) as usize, 0);
        }
        self.active.file.write_all_at(&self.buf, self.end)?;
        let start = Instant::now();
        self.active.file.sync_data()?;
        self.record_sync(start.elapsed(), record_bytes);
        self.syncs += 1;
        self.written_bytes += record_bytes;
        self.end = end;
        // The marks follow the sync. One that was ahead of the log would make a torn write look like lost records.
        self.end_mark.write(WalPosition { segment: self.active.number, offset: end });
        self.size_mark.write_durably(WalPosition { segment: self.active.number, offset: self.allocated_bytes })?;
        self.buf.clear();
        self.buf.shrink_to(MAX_RETAINED_BUFFER_BYTES);
        Ok(())
    }

    fn record_sync(&self, took: Duration, record_bytes: u64) {
        if let Some(callback) = self.shared.sync_callback.get() {
            callback(took, record_bytes);
        }
        let typical = &mut self.shared.lock().typical_sync_time;
        *typical = (*typical * (AVERAGED_SYNC_COUNT - 1) + took) / AVERAGED_SYNC_COUNT;
    }

    /// Seals the active segment, and starts one that fits a record of `record_bytes`. The buffer must be empty.
    fn rotate(&mut self, record_bytes: usize) -> io::Result<()> {
        let capacity = self.options.capacity_for(record_bytes);
        let next = Arc::new(WalSegment::create(&self.dir, self.active.number + 1, self.end, capacity, &self.options)?);
        // This needs no sync: the new header durably records where this segment ends, and a replay reads no further.
        self.active.file.set_len(self.end)?;
        self.sealed_sizes.insert(self.active.number, self.end);
        self.shared.lock().segments.insert(next.number, next.clone());
        self.active = next;
        self.end = SEGMENT_HEADER_BYTES as u64;
        self.filled_end = self.end;
        self.capacity = capacity;
        self.allocated_bytes = self.active.file.len()?;
        Ok(())
    }

    /// Deletes the oldest segments that no group needs, after copying the votes and positions in them to the active
    /// segment.
    fn delete_unneeded_segments(&mut self) -> io::Result<()> {
        // All records that the ledger knows are synced by now, including the purges that have made these segments
        // unneeded.
        let needed = self.ledger.first_needed_segment().unwrap_or(self.active.number);
        let Some(&last) = self.sealed_sizes.range(..needed).next_back().map(|(number, _)| number) else {
            return Ok(());
        };
        for record in self.ledger.records_to_carry_forward(last) {
            self.buffer_record(record.kind, record.group, record.index, &record.payload)?;
        }
        self.flush()?;
        // The copies are durable now. The segments go oldest first, and each removal is synced, so a crash leaves no
        // gap in their numbers, which a replay would take for damage.
        let mut deleted_files = Vec::new();
        while let Some(oldest) = self.sealed_sizes.first_entry().filter(|oldest| *oldest.key() <= last) {
            let number = *oldest.key();
            oldest.remove();
            let segment = self.shared.lock().segments.remove(&number);
            remove_file(&WalSegment::path_of(&self.dir, number))?;
            // A segment that is being read must keep its content. Its reader closes it.
            deleted_files.extend(segment.and_then(Arc::into_inner).map(|segment| segment.file.into_file()));
        }
        self.reclaimer.reclaim(deleted_files);
        self.publish_progress(Vec::new(), 0);
        Ok(())
    }

    /// Updates the shared state after a write: entry locations, statistics and the cache. `batch_bytes` is the size of
    /// the operations that left the queue.
    pub(crate) fn publish_progress(&self, written_entries: Vec<WrittenEntry>, batch_bytes: u64) {
        let mut state = self.shared.lock();
        for (group, index, op, segment, offset) in written_entries {
            if let Some(group) = state.groups.get_mut(&group) {
                group.mark_written(index, op, segment, offset);
            }
        }
        state.pin = self
            .sealed_sizes
            .first_key_value()
            .and_then(|(&oldest, _)| self.ledger.find_pin(oldest, self.active.number));
        state.end = WalPosition { segment: self.active.number, offset: self.end };
        state.stats.syncs = self.syncs;
        state.stats.written_bytes = self.written_bytes;
        state.stats.segments = self.sealed_sizes.len() as u64 + 1;
        state.stats.disk_bytes = self.sealed_sizes.values().sum::<u64>() + self.allocated_bytes;
        state.stats.queued_bytes = state.stats.queued_bytes.saturating_sub(batch_bytes);
        state.evict(self.options.cache_bytes);
    }
}

/// Returns how many zeros to write after `record_bytes` that reach new blocks.
///
/// The first write into a reserved block changes the file's metadata, so its sync also waits for up to two writes of the file
/// system's journal. With the zeros, one sync pays that for many later ones.
fn zero_fill_bytes(record_bytes: u64) -> u64 {
    if record_bytes > MAX_WRITE_BYTES_FOR_ZERO_FILL {
        return 0;
    }
    (record_bytes * ZERO_FILLED_WRITES).clamp(MIN_ZERO_FILL_BYTES, MAX_ZERO_FILL_BYTES)
}
