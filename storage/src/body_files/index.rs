//! The index from a body to its place in a file. It is kept in sled, so that it needs little memory.
//!
//! A file's table is added when one of its bodies is first read, so a backlog that nobody reads costs nothing here. The
//! files have all that the index has. It is therefore never synced, does not outlive the process, and starts afresh after
//! any failure.

use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use rollcall_platform::environment::simulator;

use super::file::{BodyPlace, BodyTable, find_in_block};
use crate::data_dir::DataDir;

/// The number of bodies in one sled value. sled keeps about sixteen values per page, and stores a page of more than
/// 128 KiB in a separate file. If creating that file fails, sled hangs forever.
const BODIES_PER_BLOCK: usize = 256;
const CACHE_BYTES: u64 = 8 << 20;
/// sled never returns disk space. So the index starts afresh once the entries of deleted files exceed both this size and
/// that of the others.
const MAX_STALE_BYTES: u64 = 2 << 20;

/// Finds the place of a body, by file id and body id.
#[derive(Debug)]
pub struct BodyIndex {
    dir: PathBuf,
    /// `None` while it is closed. Adding a table opens it.
    database: RwLock<Option<IndexDatabase>>,
}

#[derive(Debug)]
struct IndexDatabase {
    sled: sled::Db,
    /// The size of each file's entries, by file id.
    live_bytes: BTreeMap<u64, u64>,
    stale_bytes: u64,
}

impl BodyIndex {
    /// Creates an empty index in `dir`, and deletes that of an earlier process.
    pub(super) fn new(dir: PathBuf) -> BodyIndex {
        if let Err(error) = std::fs::remove_dir_all(&dir)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(dir = %dir.display(), %error, "failed to remove the old index of messages");
        }
        BodyIndex { dir, database: RwLock::default() }
    }

    /// Creates an empty index and opens its database at once. Call it before the process has freed much memory.
    ///
    /// sled allocates 27 MiB of zeros that it hardly touches. Fresh pages from the system then take no physical memory,
    /// while recycled ones must be cleared, and stay resident.
    pub fn open(data_dir: &DataDir) -> BodyIndex {
        let index = BodyIndex::new(data_dir.body_index_dir());
        // Simulated nodes share a process, and would gain nothing.
        if simulator().is_none() {
            // After a failure, adding the first table tries again.
            *index.database.write() = catch_sled_failure(|| index.open_database()).ok();
        }
        index
    }

    /// Returns the place of a body, unless its file has not been added or sled fails. A damaged index may return a wrong one.
    pub(super) fn find(&self, file_id: u64, body: u64) -> Option<BodyPlace> {
        let database = self.database.read();
        let sled = &database.as_ref()?.sled;
        let keys = block_key(file_id, body)..=block_key(file_id, u64::MAX);
        let (_, block) = catch_sled_failure(|| sled.range(keys).next().transpose()).ok()??;
        find_in_block(&block, body)
    }

    /// Adds or replaces the table of a file. If that fails, the index is emptied.
    pub(super) fn insert(&self, file_id: u64, table: &BodyTable) {
        let mut database = self.database.write();
        let inserted = catch_sled_failure(|| {
            let mut open = database.take().map_or_else(|| self.open_database(), Ok)?;
            let mut size_bytes = 0;
            for (last_body, block) in table.blocks(BODIES_PER_BLOCK) {
                size_bytes += block.len() as u64;
                open.sled.insert(block_key(file_id, last_body), block)?;
            }
            open.stale_bytes += open.live_bytes.insert(file_id, size_bytes).unwrap_or(0);
            Ok(open)
        });
        *database = inserted.inspect_err(|error| tracing::debug!(%error, "failed to index a file of messages")).ok();
    }

    /// Records that a file has been deleted.
    pub(super) fn forget(&self, file_id: u64) {
        let wasteful = self.database.write().take_if(|open| {
            open.stale_bytes += open.live_bytes.remove(&file_id).unwrap_or(0);
            open.stale_bytes > MAX_STALE_BYTES.max(open.live_bytes.values().sum())
        });
        // Dropping a database deletes its directory.
        if catch_unwind(AssertUnwindSafe(|| drop(wasteful))).is_err() {
            tracing::warn!("sled panicked while the index of messages was closed");
        }
    }

    fn open_database(&self) -> sled::Result<IndexDatabase> {
        // sled removes a dropped database's directory a moment later, so a process must never reuse a directory name.
        static NEXT_DIR_NUMBER: AtomicU64 = AtomicU64::new(0);
        let dir = self.dir.join(NEXT_DIR_NUMBER.fetch_add(1, Ordering::Relaxed).to_string());
        // A temporary database never syncs.
        let sled =
            sled::Config::new().path(dir).temporary(true).cache_capacity(CACHE_BYTES).flush_every_ms(None).open()?;
        Ok(IndexDatabase { sled, live_bytes: BTreeMap::new(), stale_bytes: 0 })
    }
}

/// Returns the key of the block that ends with `last_body`. It is big-endian, so that keys sort like the numbers.
fn block_key(file_id: u64, last_body: u64) -> [u8; 16] {
    (u128::from(file_id) << 64 | u128::from(last_body)).to_be_bytes()
}

/// Runs sled calls, and converts their error or panic to an I/O error. sled can panic on damaged files.
fn catch_sled_failure<T>(work: impl FnOnce() -> sled::Result<T>) -> io::Result<T> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => result.map_err(io::Error::from),
        Err(_) => Err(io::Error::other("sled panicked")),
    }
}
