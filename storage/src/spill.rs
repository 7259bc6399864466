//! Message bodies that no longer fit in memory, spilled to sled.
//!
//! A record is written once, given up once, and never the only copy: the Raft log and the snapshots have it too. So
//! nothing here is synced and nothing outlives the process; a failure is an error to whoever asked, who then builds
//! anew what was spilled.
//!
//! sled never gives disk back, so records live in generations, each a sled in a directory of its own. Giving up a
//! record touches memory alone. A thread deletes generations in which nothing lives, and when what lives has become a
//! small part of what was written it moves the rest into a new generation.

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

/// While sled has more than this in its buffers, a put waits until they are written.
const MAX_UNFLUSHED_BYTES: u64 = 4 << 20;
/// A body is cut into values of this size. sled keeps some sixteen values on a page, and a page of more than 128 KiB in
/// a file of its own; should making that file fail, sled waits for ever.
const CHUNK_BYTES: usize = 4 << 10;
/// Bytes before the chunk in a value: its checksum.
const VALUE_HEADER_BYTES: usize = 4;

/// Sizes of [`SpillStore`], in bytes.
#[derive(Clone, Debug)]
pub struct SpillOptions {
    /// What sled keeps in memory for reading; 8 MiB by default.
    pub cache_bytes: u64,
    /// Up to this much written, nothing is moved to give disk back; 64 MiB by default.
    pub compact_above_bytes: u64,
}

impl Default for SpillOptions {
    fn default() -> Self {
        SpillOptions { cache_bytes: 8 << 20, compact_above_bytes: 64 << 20 }
    }
}

/// Why no bodies can be spilled.
#[derive(Debug, thiserror::Error)]
pub enum SpillError {
    #[error("{path}: {source}; check that the disk is there, writable and not full", path = .path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// What is spilled, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpillStats {
    /// Bytes of the bodies that are live.
    pub live_bytes: u64,
    /// Records that are live; each takes about 20 bytes of memory.
    pub live_records: u64,
    /// Bytes the files take on disk.
    pub disk_bytes: u64,
}

/// The spilled bodies of all groups of a node.
#[derive(Debug)]
pub struct SpillStore {
    manager: Arc<GenerationManager>,
    thread: Option<JoinHandle<()>>,
}

impl SpillStore {
    /// Begins with nothing in `dir`, creating it if need be: what an earlier run has left is discarded unread.
    ///
    /// # Errors
    /// [`SpillError`] if that cannot be removed or the directory not be made.
    pub fn open(dir: &Path, options: SpillOptions) -> Result<SpillStore, SpillError> {
        let io_error = |source| SpillError::Io { path: dir.to_path_buf(), source };
        reset_dir(dir).map_err(io_error)?;
        let manager = Arc::new(GenerationManager::new(dir, options));
        let thread_manager = manager.clone();
        let thread = std::thread::Builder::new().name("bodies".into()).spawn(move || thread_manager.run()).map_err(io_error)?;
        Ok(SpillStore { manager, thread: Some(thread) })
    }

    /// Spills bodies, all or none; one that is there already is replaced.
    ///
    /// # Errors
    /// If the disk or sled fails. The bodies are then not here, those spilled before may be lost, and what is spilled
    /// next goes to a new generation.
    pub fn put(&self, group: u32, records: &[(u64, Bytes)]) -> io::Result<()> {
        self.manager.put(group, records)
    }

    /// A spilled body.
    ///
    /// # Errors
    /// `NotFound` if it is not here; anything else if the disk or sled fails or what they hold is damaged: the owner
    /// then builds its state anew.
    pub fn get(&self, group: u32, id: u64) -> io::Result<Bytes> {
        self.manager.get(group, id)
    }

    /// Gives bodies up; those that are not here are passed over.
    pub fn remove(&self, group: u32, ids: impl IntoIterator<Item = u64>) {
        self.manager.remove(group, ids);
    }

    /// Gives up all bodies of the group.
    pub fn remove_group(&self, group: u32) {
        self.manager.remove_group(group);
    }

    /// What is live, and what it takes on disk; looks at the files.
    pub fn stats(&self) -> SpillStats {
        self.manager.stats()
    }
}

impl Drop for SpillStore {
    fn drop(&mut self) {
        self.manager.close();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the thread that keeps spilled bodies panicked");
        }
    }
}

/// Empties `dir`, or makes it.
fn reset_dir(dir: &Path) -> io::Result<()> {
    match std::fs::symlink_metadata(dir) {
        Ok(found) if found.is_dir() => match remove_dir_contents(dir) {
            Ok(0) => return Ok(()),
            Ok(removed_entries) => {
                tracing::debug!(dir = %dir.display(), removed_entries, "discarded the spilled bodies of an earlier run");
                return Ok(());
            }
            Err(error) => {
                tracing::warn!(dir = %dir.display(), %error, "spilled bodies cannot be read, their directory is made anew");
                std::fs::remove_dir_all(dir)?;
            }
        },
        Ok(_) => {
            tracing::warn!(path = %dir.display(), "a file stands where spilled bodies belong, and is removed");
            std::fs::remove_file(dir)?;
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    std::fs::create_dir_all(dir)
}

/// Removes what is in `dir`; returns how much it was.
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

/// One generation: a sled, and how much was ever written to it. Its directory goes with it.
#[derive(Debug)]
struct SpillGeneration {
    number: u32,
    dir: PathBuf,
    /// None once it is being dropped.
    sled: Option<sled::Db>,
    written_bytes: AtomicU64,
    unflushed_bytes: AtomicU64,
    broken: AtomicBool,
}

impl SpillGeneration {
    fn open(parent: &Path, number: u32, options: &SpillOptions) -> io::Result<SpillGeneration> {
        // sled may hold on to a generation for a moment after it was dropped and then remove its directory, so that no
        // two of one process may have the same.
        static NEXT_DIR_NUMBER: AtomicU64 = AtomicU64::new(0);
        let dir = parent.join(format!("{:08}", NEXT_DIR_NUMBER.fetch_add(1, Ordering::Relaxed)));
        // A temporary sled syncs nothing.
        let config = sled::Config::new()
            .path(&dir)
            .temporary(true)
            .cache_capacity(options.cache_bytes.max(1 << 20))
            .flush_every_ms(None);
        let sled = catch_sled_failure("opening", || config.open())?;
        let written_bytes = AtomicU64::new(0);
        let unflushed_bytes = AtomicU64::new(0);
        Ok(SpillGeneration { number, dir, sled: Some(sled), written_bytes, unflushed_bytes, broken: AtomicBool::new(false) })
    }

    fn sled(&self) -> io::Result<&sled::Db> {
        self.sled.as_ref().ok_or_else(|| io::Error::other("this generation of spilled bodies is closed"))
    }

    fn put<'a>(&self, records: impl Iterator<Item = (u32, u64, &'a Bytes)>) -> io::Result<()> {
        let mut batch = sled::Batch::default();
        let mut size = 0;
        for (group, id, body) in records {
            for (number, chunk) in chunks(body) {
                let key = chunk_key(group, id, number);
                let mut value = Vec::with_capacity(VALUE_HEADER_BYTES + chunk.len());
                value.extend_from_slice(&checksum(&key, chunk).to_le_bytes());
                value.extend_from_slice(chunk);
                batch.insert(&key, value);
            }
            size += estimate_disk_bytes(body.len() as u64, 1);
        }
        let sled = self.sled()?;
        self.written_bytes.fetch_add(size, Ordering::Relaxed);
        catch_sled_failure("writing", || sled.apply_batch(batch))?;
        if self.unflushed_bytes.fetch_add(size, Ordering::Relaxed) + size > MAX_UNFLUSHED_BYTES {
            self.unflushed_bytes.store(0, Ordering::Relaxed);
            catch_sled_failure("writing", || sled.flush())?;
        }
        Ok(())
    }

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

    /// Nothing is written to it or moved out of it any more; what it holds is read as far as that still goes.
    fn mark_broken(&self, error: &io::Error) {
        if !self.broken.swap(true, Ordering::Relaxed) {
            tracing::warn!(dir = %self.dir.display(), %error, "spilling bodies failed, what comes next gets a new directory");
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
            tracing::warn!(dir = %self.dir.display(), "sled panicked while it was closed");
        }
        match std::fs::remove_dir_all(&self.dir) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(dir = %self.dir.display(), %error, "spilled bodies stay until the next start"),
        }
    }
}

fn chunk_key(group: u32, id: u64, chunk: u32) -> [u8; 16] {
    let mut key = [0; 16];
    key[..4].copy_from_slice(&group.to_be_bytes());
    key[4..12].copy_from_slice(&id.to_be_bytes());
    key[12..].copy_from_slice(&chunk.to_be_bytes());
    key
}

/// An empty body has none.
fn chunks(body: &Bytes) -> impl Iterator<Item = (u32, &[u8])> {
    (0..).zip(body.chunks(CHUNK_BYTES))
}

fn checksum(key: &[u8], body: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(key);
    crc.update(body);
    crc.finalize()
}

/// Lets sled work; whatever it meets there, also a panic on damaged files, comes back as an error.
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
