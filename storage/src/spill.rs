//! The spill store: a disk cache for message bodies that no longer fit in memory, built on sled.
//!
//! A spilled body is written once, removed once, and is never the only copy: the Raft log or a snapshot has it too. So
//! nothing here is synced, and nothing outlives the process. A failure is returned to the caller, which then rebuilds
//! its state.
//!
//! sled never returns disk space, so bodies are stored in *generations*, each a sled database in its own directory.
//! Removing a body only updates an index in memory. A background thread deletes generations that have no live bodies,
//! and compacts those that have few by moving them to a new generation.

mod index;
mod manager;
#[cfg(test)]
mod tests;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use bytes::{Bytes, BytesMut};

use index::{BodyLocation, estimate_disk_bytes};
use manager::GenerationManager;

/// The maximum size of sled's unwritten data. A put that exceeds it waits for a flush.
const MAX_UNFLUSHED_BYTES: u64 = 4 << 20;
/// Bodies are split into values of this size. sled keeps about sixteen values per page, and stores a page of more than
/// 128 KiB in a separate file. If creating that file fails, sled hangs forever.
const CHUNK_BYTES: usize = 4 << 10;
/// The size of the checksum that precedes the chunk in each value.
const VALUE_HEADER_BYTES: usize = 4;

/// The configuration of a [`SpillStore`].
#[derive(Clone, Debug)]
pub struct SpillOptions {
    /// The size of sled's read cache. The default is 8 MiB.
    pub cache_bytes: u64,
    /// A generation is not compacted until more than this was written to it. The default is 64 MiB.
    pub compact_above_bytes: u64,
}

impl Default for SpillOptions {
    fn default() -> Self {
        SpillOptions { cache_bytes: 8 << 20, compact_above_bytes: 64 << 20 }
    }
}

/// An error opening a [`SpillStore`].
#[derive(Debug, thiserror::Error)]
pub enum SpillError {
    #[error("{path}: {source}; check that the disk is there, writable and not full", path = .path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// The size of a [`SpillStore`], for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpillStats {
    /// The total size of the bodies that have not been removed.
    pub live_bytes: u64,
    /// The number of those bodies. Each takes about 20 bytes of memory.
    pub live_records: u64,
    /// The disk space that the files occupy.
    pub disk_bytes: u64,
}

/// Stores the spilled message bodies of all Raft groups of a node, by group and body id.
#[derive(Debug)]
pub struct SpillStore {
    manager: Arc<GenerationManager>,
    thread: Option<JoinHandle<()>>,
}

impl SpillStore {
    /// Opens an empty store in `dir`, creating the directory if necessary. Files of an earlier run are deleted unread.
    ///
    /// # Errors
    /// If the directory cannot be emptied or created.
    pub fn open(dir: &Path, options: SpillOptions) -> Result<SpillStore, SpillError> {
        let io_error = |source| SpillError::Io { path: dir.to_path_buf(), source };
        reset_dir(dir).map_err(io_error)?;
        let manager = Arc::new(GenerationManager::new(dir, options));
        let thread_manager = manager.clone();
        if let Some(simulator) = rollcall_platform::environment::simulator() {
            let waker = simulator.spawn_disk_worker(Box::new(move || thread_manager.run_pending_tasks()));
            manager.work_available.redirect_to(waker);
            return Ok(SpillStore { manager, thread: None });
        }
        let thread =
            std::thread::Builder::new().name("bodies".into()).spawn(move || thread_manager.run()).map_err(io_error)?;
        Ok(SpillStore { manager, thread: Some(thread) })
    }

    /// Stores bodies under their ids, either all or none. An existing body with the same id is replaced.
    ///
    /// # Errors
    /// If the disk or sled fails. These bodies are then not stored, earlier ones may be lost, and the next put starts a
    /// new generation.
    pub fn put(&self, group: u32, records: &[(u64, Bytes)]) -> io::Result<()> {
        self.manager.put(group, records)
    }

    /// Reads a spilled body.
    ///
    /// # Errors
    /// `NotFound` if it is not stored. Any other error means that the disk or sled has failed or that the data is
    /// damaged, and the caller must rebuild its state.
    pub fn get(&self, group: u32, id: u64) -> io::Result<Bytes> {
        self.manager.get(group, id)
    }

    /// Removes bodies. Unknown ids are ignored.
    pub fn remove(&self, group: u32, ids: impl IntoIterator<Item = u64>) {
        self.manager.remove(group, ids);
    }

    /// Removes all bodies of a group.
    pub fn remove_group(&self, group: u32) {
        self.manager.remove_group(group);
    }

    /// Returns the size of the live bodies and of the files. This lists the directory.
    pub fn stats(&self) -> SpillStats {
        self.manager.stats()
    }
}

impl Drop for SpillStore {
    fn drop(&mut self) {
        self.manager.close();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("spill store thread panicked");
        }
    }
}

/// Makes `dir` an empty directory, whatever is at that path now.
fn reset_dir(dir: &Path) -> io::Result<()> {
    match std::fs::symlink_metadata(dir) {
        Ok(found) if found.is_dir() => match remove_dir_contents(dir) {
            Ok(0) => return Ok(()),
            Ok(removed_entries) => {
                tracing::debug!(dir = %dir.display(), removed_entries, "removed spilled bodies of an earlier run");
                return Ok(());
            }
            Err(error) => {
                tracing::warn!(dir = %dir.display(), %error, "failed to empty spill directory, recreating it");
                std::fs::remove_dir_all(dir)?;
            }
        },
        Ok(_) => {
            tracing::warn!(path = %dir.display(), "removing file at the path of the spill directory");
            std::fs::remove_file(dir)?;
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    std::fs::create_dir_all(dir)
}

/// Removes everything in `dir`, and returns the number of directory entries removed.
fn remove_dir_contents(dir: &Path) -> io::Result<usize> {
    let mut removed = 0;
    for item in std::fs::read_dir(dir)? {
        let item = item?;
        if item.file_type()?.is_dir() {
            std::fs::remove_dir_all(item.path())?;
        } else {
            std::fs::remove_file(item.path())?;
        }
        removed += 1;
    }
    Ok(removed)
}

/// One sled database of spilled bodies. Dropping it deletes its directory.
#[derive(Debug)]
struct SpillGeneration {
    number: u32,
    dir: PathBuf,
    /// The database. `None` while the generation is being dropped.
    sled: Option<sled::Db>,
    /// The estimated disk usage of everything ever written to it, including removed bodies.
    written_bytes: AtomicU64,
    /// The bytes written since the last flush.
    unflushed_bytes: AtomicU64,
    /// Whether a read or write has failed. See [`Self::mark_broken`].
    broken: AtomicBool,
}

impl SpillGeneration {
    fn open(parent: &Path, number: u32, options: &SpillOptions) -> io::Result<SpillGeneration> {
        // sled may keep a dropped database for a moment and then remove its directory, so a process must never reuse a
        // directory name.
        static NEXT_DIR_NUMBER: AtomicU64 = AtomicU64::new(0);
        let dir = parent.join(format!("{:08}", NEXT_DIR_NUMBER.fetch_add(1, Ordering::Relaxed)));
        // A temporary sled database never syncs.
        let config = sled::Config::new()
            .path(&dir)
            .temporary(true)
            .cache_capacity(options.cache_bytes.max(1 << 20))
            .flush_every_ms(None);
        let sled = catch_sled_failure("opening", || config.open())?;
        let written_bytes = AtomicU64::new(0);
        let unflushed_bytes = AtomicU64::new(0);
        Ok(SpillGeneration {
            number,
            dir,
            sled: Some(sled),
            written_bytes,
            unflushed_bytes,
            broken: AtomicBool::new(false),
        })
    }

    fn sled(&self) -> io::Result<&sled::Db> {
        self.sled.as_ref().ok_or_else(|| io::Error::other("this generation of spilled bodies is closed"))
    }

    /// Writes bodies, given with their group and id, as checksummed chunks.
    ///
    /// Each chunk is inserted on its own. With `apply_batch`, sled frees the pages that it replaces so late that they
    /// take several times the memory of the bodies.
    fn put<'a>(&self, records: impl Iterator<Item = (u32, u64, &'a Bytes)>) -> io::Result<()> {
        let sled = self.sled()?;
        let mut size = 0;
        for (group, id, body) in records {
            for (number, chunk) in chunks(body) {
                let key = chunk_key(group, id, number);
                let mut value = Vec::with_capacity(VALUE_HEADER_BYTES + chunk.len());
                value.extend_from_slice(&checksum(&key, chunk).to_le_bytes());
                value.extend_from_slice(chunk);
                catch_sled_failure("writing", || sled.insert(key, value))?;
            }
            size += estimate_disk_bytes(body.len() as u64, 1);
        }
        self.written_bytes.fetch_add(size, Ordering::Relaxed);
        if self.unflushed_bytes.fetch_add(size, Ordering::Relaxed) + size > MAX_UNFLUSHED_BYTES {
            self.unflushed_bytes.store(0, Ordering::Relaxed);
            catch_sled_failure("writing", || sled.flush())?;
        }
        Ok(())
    }

    /// Reads a body, and verifies the checksum of each chunk.
    fn get(&self, group: u32, id: u64, location: BodyLocation) -> io::Result<Bytes> {
        let sled = self.sled()?;
        let mut body = BytesMut::zeroed(location.len as usize);
        for (number, chunk) in (0..).zip(body.chunks_mut(CHUNK_BYTES)) {
            let key = chunk_key(group, id, number);
            let value = catch_sled_failure("reading", || sled.get(key))?;
            let found = value.as_deref().and_then(|value| value.split_first_chunk()).filter(|(crc, found)| {
                found.len() == chunk.len() && u32::from_le_bytes(**crc) == checksum(&key, found)
            });
            let Some((_, found)) = found else {
                let text = format!("the spilled body {id} of group {group} in {} is damaged", self.dir.display());
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            };
            chunk.copy_from_slice(found);
        }
        Ok(body.freeze())
    }

    fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// Excludes the generation from writes and compaction. Its bodies can still be read, as far as that works.
    fn mark_broken(&self, error: &io::Error) {
        if !self.broken.swap(true, Ordering::Relaxed) {
            tracing::warn!(dir = %self.dir.display(), %error, "spill directory failed, switching to a new one");
        }
    }

    fn is_broken(&self) -> bool {
        self.broken.load(Ordering::Relaxed)
    }
}

impl Drop for SpillGeneration {
    fn drop(&mut self) {
        let sled = self.sled.take();
        if catch_unwind(AssertUnwindSafe(|| drop(sled))).is_err() {
            tracing::warn!(dir = %self.dir.display(), "sled panicked while closing");
        }
        match std::fs::remove_dir_all(&self.dir) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(dir = %self.dir.display(), %error, "failed to remove spill directory"),
        }
    }
}

/// Returns the sled key of one chunk. It is big-endian, so that the chunks of a body are adjacent.
fn chunk_key(group: u32, id: u64, chunk: u32) -> [u8; 16] {
    let mut key = [0; 16];
    key[..4].copy_from_slice(&group.to_be_bytes());
    key[4..12].copy_from_slice(&id.to_be_bytes());
    key[12..].copy_from_slice(&chunk.to_be_bytes());
    key
}

/// Splits a body into numbered chunks. An empty body has none.
fn chunks(body: &Bytes) -> impl Iterator<Item = (u32, &[u8])> {
    (0..).zip(body.chunks(CHUNK_BYTES))
}

fn checksum(key: &[u8], body: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(key);
    crc.update(body);
    crc.finalize()
}

/// Runs a sled call, and converts its error or panic to an I/O error. sled can panic on damaged files.
fn catch_sled_failure<T>(operation: &str, work: impl FnOnce() -> sled::Result<T>) -> io::Result<T> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(error)) => {
            let error = io::Error::from(error);
            Err(io::Error::new(error.kind(), format!("{operation} spilled bodies: {error}")))
        }
        Err(_) => Err(io::Error::other(format!("{operation} spilled bodies: sled panicked"))),
    }
}
