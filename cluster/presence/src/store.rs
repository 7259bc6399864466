//! Creates, opens and writes the database file.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use prost::Message as _;
use redb::{
    Database, Durability, ReadTransaction, ReadableDatabase as _, ReadableTableMetadata as _, WriteTransaction,
};
use rollcall_schema::ids::Seq;
use rollcall_schema::roster::LifecycleEvent;
use rollcall_state::roster::Roster;

use crate::error::Result;
use crate::rows::{ALL_TABLES, META_KEY, META_TABLE, STORE_FORMAT, StoreMeta, write_row};
use crate::verified_file::VerifiedFile;
use crate::{EventBatch, PresenceExport, PresenceImport, PresenceView, devices, index, prune};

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
    pub residue: FileResidue,
}

/// The deleted data that the free pages of the file may still have, until [`PresenceStore::rewrite`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileResidue {
    pub has_retired_clients: bool,
    /// The `pruned_before_ms` at which expired rows were first deleted.
    pub expired_since_ms: Option<u64>,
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
            residue: FileResidue {
                has_retired_clients: meta.has_retired_residue,
                expired_since_ms: meta.expired_residue_since_ms,
            },
        }
    }
}

/// One node's presence history. All methods block on the disk.
///
/// Changes are visible at once, and durable after [`Self::sync`]. After a crash the store is as of its last sync. After
/// an error it must be opened again.
pub struct PresenceStore {
    /// Exports share it, so that they outlive a store that has been replaced.
    database: Arc<Database>,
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
        let store = Self::with_file(dir, File::options().read(true).write(true).open(path)?)?;
        store.upgrade()?;
        Ok(Some(store))
    }

    fn with_file(dir: &Path, file: File) -> Result<Self> {
        let mut builder = Database::builder();
        builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true);
        let database = Arc::new(builder.create_with_backend(VerifiedFile::new(file))?);
        Ok(PresenceStore { database, dir: dir.to_owned() })
    }

    /// Checks the format, and adds what older versions do not write.
    pub(crate) fn upgrade(&self) -> Result<()> {
        if StoreMeta::read(&self.begin_read()?.open_table(META_TABLE)?)?.has_device_ids {
            return Ok(());
        }
        self.update(|txn, meta| {
            create_tables(txn)?;
            meta.has_device_ids = true;
            devices::link_stored_client_ids(txn)
        })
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
            has_device_ids: true,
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
        let store = Self::with_file(dir, File::create_new(path)?)?;
        let txn = store.begin_write()?;
        create_tables(&txn)?;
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

    /// Copies the rows to a new file, which has none of the deleted data, and still needs [`Self::install`]. After a
    /// client was retired or data has expired, a damaged file that was set aside is deleted too.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn rewrite(&self) -> Result<PresenceStore> {
        let mut export = self.export()?;
        if export.position().residue != FileResidue::default() {
            remove_if_present(&self.dir.join(DAMAGED_FILE))?;
        }
        let mut copy = || {
            let mut import = PresenceImport::begin(&self.dir)?;
            while let Some(chunk) = export.next_chunk()? {
                import.write(&chunk)?;
            }
            import.finish()
        };
        copy().inspect_err(|_| drop(remove_if_present(&self.dir.join(INCOMING_FILE))))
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

    /// Returns the size of the pages that hold the current rows. Those that only an export still reads do not count. It
    /// reads the whole file.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn used_bytes(&self) -> Result<u64> {
        let txn = self.begin_read()?;
        let table_bytes = |table| -> Result<u64> {
            let stats = txn.open_table(table)?.stats()?;
            Ok(stats.stored_bytes() + stats.metadata_bytes() + stats.fragmented_bytes())
        };
        ALL_TABLES.into_iter().map(table_bytes).sum()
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

    /// Begins an empty history with simulated events, which are protobuf messages with length prefixes.
    ///
    /// # Errors
    /// If the disk fails, or the events do not decode.
    pub fn add_simulated_history(&self, mut encoded: &[u8]) -> Result<()> {
        let mut batch = EventBatch::default();
        while !encoded.is_empty() {
            batch.push(&LifecycleEvent::decode_length_delimited(&mut encoded).map_err(io::Error::other)?);
        }
        self.update(|txn, meta| index::index_earlier_events(txn, meta, &batch))
    }

    /// Deletes what ended before `expired_before_ms`, and the clients that left before `forgotten_before_ms`. It reads all
    /// clients.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn prune(&self, expired_before_ms: u64, forgotten_before_ms: u64) -> Result<()> {
        self.update(|txn, meta| {
            // A damaged file has expired data too, and is deleted by the next rewrite.
            if self.dir.join(DAMAGED_FILE).exists() {
                meta.expired_residue_since_ms.get_or_insert(expired_before_ms);
            }
            prune::delete_expired(txn, meta, expired_before_ms, forgotten_before_ms)
        })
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
        PresenceExport::new(self.database.clone())
    }

    /// Runs `change` in a transaction, and stores the meta row that it leaves.
    pub(crate) fn update(&self, change: impl FnOnce(&WriteTransaction, &mut StoreMeta) -> Result<()>) -> Result<()> {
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

fn create_tables(txn: &WriteTransaction) -> Result<()> {
    ALL_TABLES.into_iter().try_for_each(|table| Ok(txn.open_table(table).map(drop)?))
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
