//! Creates, opens and writes the database file.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use redb::{Database, Durability, ReadTransaction, ReadableDatabase as _, WriteTransaction};
use rollcall_proto::ids::Seq;
use rollcall_state::roster::Roster;

use crate::error::Result;
use crate::rows::{ALL_TABLES, META_KEY, META_TABLE, STORE_FORMAT, StoreMeta, write_row};
use crate::{EventBatch, PresenceExport, PresenceView, index, prune};

const STORE_FILE: &str = "history.redb";
/// A store that is being built or received. It replaces [`STORE_FILE`] when it is complete.
const INCOMING_FILE: &str = "incoming.redb";
/// The last store that was found damaged.
const DAMAGED_FILE: &str = "damaged.redb";
/// The database's own page cache. It mainly holds the inner pages of its trees; the operating system caches the rest.
const CACHE_BYTES: usize = 16 << 20;

/// Where a history begins. The lower of two origins knows at least as much, so all nodes adopt the lowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HistoryOrigin {
    /// The first event that was indexed.
    pub first_seq: Seq,
    /// The event after which the sessions of the roster were added, for the clients that the events do not mention.
    pub baseline_seq: Seq,
}

impl HistoryOrigin {
    /// The origin of a history that has seen every event of its cluster.
    pub const COMPLETE: Self = HistoryOrigin { first_seq: Seq(1), baseline_seq: Seq(0) };
}

/// Which history a store holds, and how far it has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StorePosition {
    pub cluster_id: u64,
    pub origin: HistoryOrigin,
    /// The last event that has been indexed.
    pub seq: Seq,
    /// What had expired before this time has been deleted.
    pub pruned_before_ms: u64,
}

impl From<&StoreMeta> for StorePosition {
    fn from(meta: &StoreMeta) -> Self {
        let origin =
            HistoryOrigin { first_seq: Seq(meta.origin_first_seq), baseline_seq: Seq(meta.origin_baseline_seq) };
        StorePosition {
            cluster_id: meta.cluster_id,
            origin,
            seq: Seq(meta.seq),
            pruned_before_ms: meta.pruned_before_ms,
        }
    }
}

/// One node's presence history. All methods block on the disk.
///
/// Changes are visible at once, and durable after [`Self::sync`]. After a crash the store is as of its last sync. After
/// an error it must be opened again.
pub struct PresenceStore {
    database: Database,
    dir: PathBuf,
}

impl PresenceStore {
    /// Opens the store in `dir` and verifies all its checksums. Returns `None` if there is none.
    ///
    /// # Errors
    /// If the disk fails, or the file is damaged or of a newer format.
    pub fn open(dir: &Path) -> Result<Option<Self>> {
        remove_if_present(&dir.join(INCOMING_FILE))?;
        let path = dir.join(STORE_FILE);
        if !path.try_exists()? {
            return Ok(None);
        }
        let database = Database::builder().set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true).open(path)?;
        let store = PresenceStore { database, dir: dir.to_owned() };
        store.position()?;
        Ok(Some(store))
    }

    /// Creates an empty store that expects the event `origin.first_seq` next. It replaces the one in `dir` only with
    /// [`Self::install`].
    ///
    /// # Errors
    /// If the disk fails.
    pub fn create(dir: &Path, cluster_id: u64, origin: HistoryOrigin) -> Result<Self> {
        let store = Self::create_incoming(dir)?;
        let meta = StoreMeta {
            format: STORE_FORMAT,
            cluster_id,
            seq: origin.first_seq.previous().0,
            origin_first_seq: origin.first_seq.0,
            origin_baseline_seq: origin.baseline_seq.0,
            ..StoreMeta::default()
        };
        let txn = store.begin_write()?;
        write_row(&mut txn.open_table(META_TABLE)?, META_KEY, &meta)?;
        txn.commit()?;
        Ok(store)
    }

    /// Creates a database with empty tables under the temporary name.
    pub(crate) fn create_incoming(dir: &Path) -> Result<Self> {
        fs::create_dir_all(dir)?;
        let path = dir.join(INCOMING_FILE);
        remove_if_present(&path)?;
        let database = Database::builder().set_cache_size(CACHE_BYTES).create(path)?;
        let store = PresenceStore { database, dir: dir.to_owned() };
        let txn = store.begin_write()?;
        for table in ALL_TABLES {
            txn.open_table(table)?;
        }
        txn.commit()?;
        Ok(store)
    }

    /// Makes a store that was created or imported durable, and atomically replaces the previous one with it.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn install(&self) -> Result<()> {
        self.sync()?;
        fs::rename(self.dir.join(INCOMING_FILE), self.dir.join(STORE_FILE))?;
        for dir in [Some(self.dir.as_path()), self.dir.parent()].into_iter().flatten() {
            File::open(dir)?.sync_all()?;
        }
        Ok(())
    }

    /// Renames the store in `dir`, so that a new one can be built. Returns its new path.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn set_aside_as_damaged(dir: &Path) -> io::Result<PathBuf> {
        let path = dir.join(DAMAGED_FILE);
        fs::rename(dir.join(STORE_FILE), &path)?;
        Ok(path)
    }

    /// Returns the disk space of the store in `dir`, including pages that are free for reuse.
    pub fn file_bytes(dir: &Path) -> u64 {
        /// The unit of `st_blocks`. The file is sparse, so its length says little.
        const BLOCK_BYTES: u64 = 512;
        fs::metadata(dir.join(STORE_FILE)).map_or(0, |metadata| metadata.blocks() * BLOCK_BYTES)
    }

    /// Returns the size of the pages that are in use. It reads the whole file.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn used_bytes(&self) -> Result<u64> {
        let stats = self.begin_write()?.stats()?;
        Ok(stats.allocated_pages() * stats.page_size() as u64)
    }

    /// # Errors
    /// If the disk fails.
    pub fn position(&self) -> Result<StorePosition> {
        Ok(StorePosition::from(&StoreMeta::read(&self.begin_read()?.open_table(META_TABLE)?)?))
    }

    /// Indexes consecutive events. Large batches cost much less per event than small ones.
    ///
    /// # Errors
    /// If the disk fails, or the first event is not the next one. Nothing is changed then.
    pub fn append(&self, batch: &EventBatch) -> Result<()> {
        self.update(|txn, meta| index::index_events(txn, meta, batch))
    }

    /// Adds the sessions whose clients no indexed event mentions. The roster must be as of the last indexed event.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn add_baseline(&self, roster: &Roster) -> Result<()> {
        self.update(|txn, meta| index::index_sessions(txn, meta, roster))
    }

    /// Deletes what ended before `expired_before_ms`. It reads all clients.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn prune(&self, expired_before_ms: u64) -> Result<()> {
        self.update(|txn, meta| prune::delete_expired(txn, meta, expired_before_ms))
    }

    /// Makes all changes durable.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn sync(&self) -> Result<()> {
        Ok(self.database.begin_write()?.commit()?)
    }

    /// Returns a consistent view for queries. `roster` supplies the groups and settings, and `now_ms` is the cluster's
    /// wall-clock time.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn view(&self, roster: Roster, now_ms: u64) -> Result<PresenceView> {
        PresenceView::open(&self.begin_read()?, roster, now_ms)
    }

    /// Starts a consistent copy of the store, for another node or a backup.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn export(&self) -> Result<PresenceExport> {
        PresenceExport::new(self.begin_read()?)
    }

    /// Runs `change` in a transaction, and stores the meta row that it leaves.
    fn update(&self, change: impl FnOnce(&WriteTransaction, &mut StoreMeta) -> Result<()>) -> Result<()> {
        let txn = self.begin_write()?;
        let mut meta = StoreMeta::read(&txn.open_table(META_TABLE)?)?;
        change(&txn, &mut meta)?;
        write_row(&mut txn.open_table(META_TABLE)?, META_KEY, &meta)?;
        Ok(txn.commit()?)
    }

    fn begin_read(&self) -> Result<ReadTransaction> {
        Ok(self.database.begin_read()?)
    }

    /// Begins a transaction whose commit does not wait for the disk.
    pub(crate) fn begin_write(&self) -> Result<WriteTransaction> {
        let mut txn = self.database.begin_write()?;
        txn.set_durability(Durability::None)?;
        Ok(txn)
    }
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
