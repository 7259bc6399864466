//! Copies a whole store in chunks of raw rows, to another node or into a backup.

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use prost::Message;
use redb::{Database, ReadTransaction, ReadableDatabase as _, ReadableTable as _};

use crate::error::{PresenceError, Result};
use crate::rows::{ALL_TABLES, META_TABLE, StoreMeta};
use crate::{PresenceStore, StorePosition};

/// A chunk ends with the row that brings it to this size.
const CHUNK_BYTES: usize = 256 << 10;
/// The `table` of the chunk that ends an export. The first versions had this many tables, and ignore higher numbers.
const END_MARKER: u32 = 8;

/// Consecutive rows of one table.
#[derive(Clone, PartialEq, Message)]
struct RowChunk {
    /// [`END_MARKER`], or a position in [`ALL_TABLES`]. Positions from the marker on are sent as one more.
    #[prost(uint32, tag = "1")]
    table: u32,
    #[prost(bytes = "vec", repeated, tag = "2")]
    keys: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "3")]
    values: Vec<Vec<u8>>,
}

/// A consistent copy of a store that is read chunk by chunk. While it exists, the store cannot reuse the pages that
/// it changes.
pub struct PresenceExport {
    txn: ReadTransaction,
    _database: Arc<Database>,
    position: StorePosition,
    table: usize,
    /// The last key of `table` that has been exported.
    last_key: Option<Vec<u8>>,
}

impl PresenceExport {
    pub(crate) fn new(database: Arc<Database>) -> Result<Self> {
        let txn = database.begin_read()?;
        let position = StorePosition::from(&StoreMeta::read(&txn.open_table(META_TABLE)?)?);
        Ok(PresenceExport { txn, _database: database, position, table: 0, last_key: None })
    }

    pub fn position(&self) -> StorePosition {
        self.position
    }

    /// Returns the next chunk for [`PresenceImport::write`], or `None` after the last.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>> {
        if self.table > ALL_TABLES.len() {
            return Ok(None);
        }
        let mut chunk = RowChunk { table: END_MARKER, ..RowChunk::default() };
        let mut chunk_bytes = 0;
        if let Some(definition) = ALL_TABLES.get(self.table) {
            chunk.table = self.table as u32 + u32::from(self.table as u32 >= END_MARKER);
            let table = self.txn.open_table(*definition)?;
            let start = self.last_key.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            for row in table.range((start, Bound::Unbounded))? {
                let (key, value) = row?;
                chunk_bytes += key.value().len() + value.value().len();
                chunk.keys.push(key.value().to_vec());
                chunk.values.push(value.value().to_vec());
                if chunk_bytes >= CHUNK_BYTES {
                    break;
                }
            }
        }
        self.last_key = chunk.keys.last().filter(|_| chunk_bytes >= CHUNK_BYTES).cloned();
        if self.last_key.is_none() {
            self.table += 1;
        }
        Ok(Some(chunk.encode_to_vec()))
    }
}

/// Builds a store from the chunks of a [`PresenceExport`].
pub struct PresenceImport {
    store: PresenceStore,
    is_complete: bool,
}

impl PresenceImport {
    /// Starts an import beside the store in `dir`, which stays as it is.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn begin(dir: &Path) -> Result<Self> {
        Ok(PresenceImport { store: PresenceStore::create_incoming(dir)?, is_complete: false })
    }

    /// # Errors
    /// If the disk fails, or the chunk is malformed.
    pub fn write(&mut self, chunk: &[u8]) -> Result<()> {
        let chunk = RowChunk::decode(chunk)?;
        self.is_complete = chunk.table == END_MARKER;
        let position = chunk.table - u32::from(chunk.table > END_MARKER);
        let Some(definition) = ALL_TABLES.get(position as usize).filter(|_| !self.is_complete) else { return Ok(()) };
        let txn = self.store.begin_write()?;
        let mut table = txn.open_table(*definition)?;
        for (key, value) in chunk.keys.iter().zip(&chunk.values) {
            table.insert(key.as_slice(), value.as_slice())?;
        }
        drop(table);
        Ok(txn.commit()?)
    }

    /// Returns the new store, which still needs [`PresenceStore::install`].
    ///
    /// # Errors
    /// If chunks are missing at the end, or the store is of a newer format.
    pub fn finish(self) -> Result<PresenceStore> {
        if !self.is_complete {
            return Err(PresenceError::Inconsistent("the copy is incomplete"));
        }
        self.store.upgrade()?;
        self.store.update(|_, meta| {
            meta.has_retired_residue = false;
            meta.expired_residue_since_ms = None;
            Ok(())
        })?;
        Ok(self.store)
    }
}
