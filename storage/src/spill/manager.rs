//! The state that the spill store shares with its background thread, and that thread's work: deleting and compacting
//! generations.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use super::index::{BodyKey, BodyLocation, SpillIndex, estimate_disk_bytes};
use super::{SpillGeneration, SpillOptions, SpillStats};
use crate::failure::invalid_input;
use crate::worker_signal::WorkerSignal;

/// A generation is compacted once more than this many times its live bytes have been written to it.
const COMPACTION_RATIO: u64 = 4;
/// The maximum number of bytes moved in one compaction step. Puts wait while a step runs.
const COMPACTION_STEP_BYTES: u64 = 1 << 20;

/// Owns the generations and the index, and implements the operations of the spill store.
#[derive(Debug)]
pub(super) struct GenerationManager {
    dir: PathBuf,
    options: SpillOptions,
    /// Held while writing to a generation, or opening or closing one. Lock it before `state`.
    write_lock: Mutex<()>,
    /// The index and the generations. This lock is never held during a sled call.
    state: Mutex<ManagerState>,
    pub(super) work_available: WorkerSignal,
    /// Notified when the background thread has no more tasks.
    became_idle: Condvar,
}

#[derive(Debug, Default)]
struct ManagerState {
    index: SpillIndex,
    generations: BTreeMap<u32, Arc<SpillGeneration>>,
    /// The number of the generation that is written to. `None` if the next write must open a new one.
    current: Option<u32>,
    /// The number of the most recently opened generation.
    last_number: u32,
    /// The last key that compaction has examined.
    compaction_cursor: Option<BodyKey>,
    /// Compaction has failed, and is not retried until a put succeeds.
    compaction_failed: bool,
    /// The background thread is waiting for work.
    is_idle: bool,
    closing: bool,
}

/// A task for the background thread.
enum CleanupTask {
    /// Deletes a generation that has no live bodies.
    Delete(Arc<SpillGeneration>),
    /// Moves the live bodies of an old generation to the current one.
    Compact(Arc<SpillGeneration>),
}

impl ManagerState {
    /// Returns the next task. Deletions come before compactions.
    fn next_task(&self) -> Option<CleanupTask> {
        let live_in = |generation: &SpillGeneration| self.index.live_totals_in(generation.number);
        let dead = self.generations.values().find(|generation| live_in(generation).records == 0);
        if let Some(dead) = dead {
            return Some(CleanupTask::Delete(dead.clone()));
        }
        let old =
            |generation: &&Arc<SpillGeneration>| self.current != Some(generation.number) && !generation.is_broken();
        let old = self.generations.values().find(old).filter(|_| !self.compaction_failed)?;
        Some(CleanupTask::Compact(old.clone()))
    }

    /// Stops writing to the current generation if only a small part of it is live, which makes it eligible for
    /// compaction.
    fn seal_if_wasteful(&mut self, compact_above_bytes: u64) {
        let Some(current) = self.current.and_then(|number| self.generations.get(&number)) else { return };
        let live = self.index.live_totals_in(current.number);
        if current.written_bytes() > compact_above_bytes
            && estimate_disk_bytes(live.bytes, live.records) < current.written_bytes() / COMPACTION_RATIO
        {
            self.current = None;
        }
    }
}

impl GenerationManager {
    pub(super) fn new(dir: &Path, options: SpillOptions) -> GenerationManager {
        let state = ManagerState { is_idle: true, ..ManagerState::default() };
        GenerationManager {
            dir: dir.to_path_buf(),
            options,
            write_lock: Mutex::new(()),
            state: Mutex::new(state),
            work_available: WorkerSignal::default(),
            became_idle: Condvar::new(),
        }
    }

    pub(super) fn put(&self, group: u32, records: &[(u64, Bytes)]) -> io::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        if let Some((id, body)) = records.iter().find(|record| u32::try_from(record.1.len()).is_err()) {
            return Err(invalid_input(format!("body {id} has {} bytes, and must have less than 4 GiB", body.len())));
        }
        let _write_guard = self.write_lock.lock();
        let generation = self.write(records.iter().map(|(id, body)| (group, *id, body)))?;
        let mut state = self.state.lock();
        for (id, body) in records {
            // The length was checked above.
            state.index.insert((group, *id), BodyLocation { generation: generation.number, len: body.len() as u32 });
        }
        state.compaction_failed = false;
        self.schedule_cleanup(&mut state);
        Ok(())
    }

    /// Writes to the current generation, and returns it. The caller must hold `write_lock`.
    fn write<'a>(&self, records: impl Iterator<Item = (u32, u64, &'a Bytes)>) -> io::Result<Arc<SpillGeneration>> {
        let generation = self.current_generation()?;
        if let Err(error) = generation.put(records) {
            generation.mark_broken(&error);
            let mut state = self.state.lock();
            state.current = None;
            self.schedule_cleanup(&mut state);
            return Err(error);
        }
        Ok(generation)
    }

    /// Returns the generation to write to, opening a new one if there is none. The caller must hold `write_lock`.
    fn current_generation(&self) -> io::Result<Arc<SpillGeneration>> {
        let mut state = self.state.lock();
        if let Some(current) = state.current.and_then(|number| state.generations.get(&number)) {
            return Ok(current.clone());
        }
        state.last_number += 1;
        let number = state.last_number;
        drop(state);
        let opened = Arc::new(SpillGeneration::open(&self.dir, number, &self.options)?);
        let mut state = self.state.lock();
        state.generations.insert(number, opened.clone());
        state.current = Some(number);
        Ok(opened)
    }

    pub(super) fn get(&self, group: u32, id: u64) -> io::Result<Bytes> {
        let state = self.state.lock();
        let location = state.index.get((group, id));
        let found =
            location.and_then(|location| Some((location, state.generations.get(&location.generation)?.clone())));
        drop(state);
        let Some((location, generation)) = found else {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("no body {id} of group {group} is spilled")));
        };
        generation.get(group, id, location)
    }

    pub(super) fn remove(&self, group: u32, ids: impl IntoIterator<Item = u64>) {
        let mut state = self.state.lock();
        ids.into_iter().for_each(|id| state.index.remove((group, id)));
        self.schedule_cleanup(&mut state);
    }

    pub(super) fn remove_group(&self, group: u32) {
        let mut state = self.state.lock();
        state.index.remove_group(group);
        self.schedule_cleanup(&mut state);
    }

    /// Wakes the background thread if a generation needs to be deleted or compacted.
    fn schedule_cleanup(&self, state: &mut ManagerState) {
        state.seal_if_wasteful(self.options.compact_above_bytes);
        if state.is_idle && state.next_task().is_some() {
            state.is_idle = false;
            self.work_available.notify();
        }
    }

    pub(super) fn stats(&self) -> SpillStats {
        let live = self.state.lock().index.live_totals();
        SpillStats { live_bytes: live.bytes, live_records: live.records, disk_bytes: disk_bytes(&self.dir) }
    }

    /// Tells the background thread to exit.
    pub(super) fn close(&self) {
        self.state.lock().closing = true;
        self.work_available.notify();
    }

    /// Runs the background thread until [`Self::close`] is called.
    pub(super) fn run(&self) {
        loop {
            let mut state = self.state.lock();
            while !state.closing && state.next_task().is_none() {
                state.is_idle = true;
                self.became_idle.notify_all();
                self.work_available.wait(&mut state);
            }
            if state.closing {
                return;
            }
            drop(state);
            self.run_next_task();
        }
    }

    /// Like [`Self::run`], but returns once there is no task.
    pub(super) fn run_pending_tasks(&self) {
        while self.state.lock().next_task().is_some() {
            self.run_next_task();
        }
        self.state.lock().is_idle = true;
    }

    /// Runs one bounded task, if there still is one once no put is in progress.
    fn run_next_task(&self) {
        let write_lock = self.write_lock.lock();
        let mut state = self.state.lock();
        match state.next_task() {
            Some(CleanupTask::Delete(generation)) => {
                state.current = state.current.filter(|&number| number != generation.number);
                state.generations.remove(&generation.number);
                drop(state);
                // Deleting the files is slow, so release the lock first. Nothing writes to this generation any more.
                drop(write_lock);
                drop(generation);
            }
            Some(CleanupTask::Compact(generation)) => {
                drop(state);
                if let Err(error) = self.compact_step(&generation) {
                    tracing::warn!(%error, "failed to compact spilled bodies");
                    self.state.lock().compaction_failed = true;
                }
            }
            None => {}
        }
    }

    /// Moves some live bodies from an old generation to the current one.
    ///
    /// The caller holds `write_lock`, so no newer body can be overwritten. A body that is removed meanwhile stays
    /// removed.
    fn compact_step(&self, old: &SpillGeneration) -> io::Result<()> {
        let state = self.state.lock();
        let (keys, last) = state.index.next_keys_to_compact(old.number, state.compaction_cursor, COMPACTION_STEP_BYTES);
        let locations: Vec<_> = keys.into_iter().filter_map(|key| Some((key, state.index.get(key)?))).collect();
        drop(state);
        let mut records = Vec::new();
        for &((group, id), location) in &locations {
            match old.get(group, id, location) {
                Ok(body) => records.push((group, id, body)),
                Err(error) => {
                    old.mark_broken(&error);
                    return Err(error);
                }
            }
        }
        if records.is_empty() {
            self.state.lock().compaction_cursor = last;
            return Ok(());
        }
        let target = self.write(records.iter().map(|(group, id, body)| (*group, *id, body)))?;
        let mut state = self.state.lock();
        state.compaction_cursor = last;
        for (key, location) in locations {
            if state.index.get(key) == Some(location) {
                state.index.insert(key, BodyLocation { generation: target.number, ..location });
            }
        }
        Ok(())
    }

    /// Blocks until the background thread has no more tasks.
    #[cfg(test)]
    pub(super) fn wait_until_idle(&self) {
        let mut state = self.state.lock();
        while !state.is_idle || state.next_task().is_some() {
            self.became_idle.wait(&mut state);
        }
    }
}

/// Returns the disk space that the files under `dir` occupy.
fn disk_bytes(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    // Anything that cannot be read is being deleted right now.
    let Ok(items) = std::fs::read_dir(dir) else { return 0 };
    let size = |item: std::fs::DirEntry| match item.metadata() {
        Ok(found) if found.is_dir() => disk_bytes(&item.path()),
        Ok(found) => found.blocks() * 512,
        Err(_) => 0,
    };
    items.flatten().map(size).sum()
}
