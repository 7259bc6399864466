//! What callers and the thread share, and the thread's work: deleting generations and moving what lives in old ones.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use super::index::{SpillIndex, BodyKey, BodyLocation, estimate_disk_bytes};
use super::{SpillOptions, SpillStats, SpillGeneration};
use crate::failure::invalid_input;

/// What lives is moved once it is less than this part of what was written.
const COMPACTION_RATIO: u64 = 4;
/// How much is moved at once; puts wait for it.
const COMPACTION_STEP_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct GenerationManager {
    dir: PathBuf,
    options: SpillOptions,
    /// Held by whoever writes to a generation, opens one or closes one. Taken before `state`.
    write_lock: Mutex<()>,
    /// Never locked while sled works.
    state: Mutex<ManagerState>,
    work_available: Condvar,
    /// Notified when the thread has nothing to do.
    became_idle: Condvar,
}

#[derive(Debug, Default)]
struct ManagerState {
    index: SpillIndex,
    generations: BTreeMap<u32, Arc<SpillGeneration>>,
    /// The one that is written to.
    current: Option<u32>,
    last_number: u32,
    /// The last record looked at for moving.
    compaction_cursor: Option<BodyKey>,
    /// Moving has failed: not tried again before a put has succeeded.
    compaction_failed: bool,
    is_idle: bool,
    closing: bool,
}

enum CleanupTask {
    /// Nothing lives in it.
    Delete(Arc<SpillGeneration>),
    /// What lives in it is to be moved.
    Compact(Arc<SpillGeneration>),
}

impl ManagerState {
    fn next_task(&self) -> Option<CleanupTask> {
        let live_in = |generation: &SpillGeneration| self.index.live_in(generation.number);
        let dead = self.generations.values().find(|generation| live_in(generation).records == 0);
        if let Some(dead) = dead {
            return Some(CleanupTask::Delete(dead.clone()));
        }
        let old = |generation: &&Arc<SpillGeneration>| self.current != Some(generation.number) && !generation.is_broken();
        let old = self.generations.values().find(old).filter(|_| !self.compaction_failed)?;
        Some(CleanupTask::Compact(old.clone()))
    }

    /// Gives up writing to the current generation if what lives is a small part of it.
    fn seal_if_wasteful(&mut self, compact_above_bytes: u64) {
        let Some(current) = self.current.and_then(|number| self.generations.get(&number)) else { return };
        let live = self.index.live_in(current.number);
        if current.written_bytes() > compact_above_bytes && estimate_disk_bytes(live.bytes, live.records) < current.written_bytes() / COMPACTION_RATIO {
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
            work_available: Condvar::new(),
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

    /// Writes to the current generation, or to a new one; the caller holds `writing`.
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
        let found = location.and_then(|location| Some((location, state.generations.get(&location.generation)?.clone())));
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

    /// Wakes the thread if there is something to do.
    fn schedule_cleanup(&self, state: &mut ManagerState) {
        state.seal_if_wasteful(self.options.compact_above_bytes);
        if state.is_idle && state.next_task().is_some() {
            state.is_idle = false;
            self.work_available.notify_one();
        }
    }

    pub(super) fn stats(&self) -> SpillStats {
        let live = self.state.lock().index.live();
        SpillStats { live_bytes: live.bytes, live_records: live.records, disk_bytes: disk_bytes(&self.dir) }
    }

    pub(super) fn close(&self) {
        self.state.lock().closing = true;
        self.work_available.notify_one();
    }

    /// The thread's life.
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

    /// One bounded piece of work, if there still is any once no put is under way.
    fn run_next_task(&self) {
        let write_lock = self.write_lock.lock();
        let mut state = self.state.lock();
        match state.next_task() {
            Some(CleanupTask::Delete(generation)) => {
                state.current = state.current.filter(|&number| number != generation.number);
                state.generations.remove(&generation.number);
                drop(state);
                // Deleting files takes its time; nobody writes to these any more.
                drop(write_lock);
                drop(generation);
            }
            Some(CleanupTask::Compact(generation)) => {
                drop(state);
                if let Err(error) = self.compact_step(&generation) {
                    tracing::warn!(%error, "spilled bodies stay where they are, and their disk space in use");
                    self.state.lock().compaction_failed = true;
                }
            }
            None => {}
        }
    }

    /// Moves some of what lives in the old generation. Nothing can be put meanwhile, so no newer record is overwritten;
    /// what is given up meanwhile stays given up.
    fn compact_step(&self, old: &SpillGeneration) -> io::Result<()> {
        let state = self.state.lock();
        let (keys, last) = state.index.page(old.number, state.compaction_cursor, COMPACTION_STEP_BYTES);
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

    /// Waits until the thread has done all it had to.
    #[cfg(test)]
    pub(super) fn wait_until_idle(&self) {
        let mut state = self.state.lock();
        while !state.is_idle || state.next_task().is_some() {
            self.became_idle.wait(&mut state);
        }
    }
}

fn disk_bytes(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    // What cannot be looked at is being deleted just now.
    let Ok(items) = std::fs::read_dir(dir) else { return 0 };
    let size = |item: std::fs::DirEntry| match item.metadata() {
        Ok(found) if found.is_dir() => disk_bytes(&item.path()),
        Ok(found) => found.blocks() * 512,
        Err(_) => 0,
    };
    items.flatten().map(size).sum()
}
