//! Copies a whole store in chunks of raw rows, to another node or into a backup.

use std::ops::Bound;
use std::path::Path;

use prost::Message;
use redb::{ReadTransaction, ReadableTable as _};

use crate::error::{PresenceError, Result};
use crate::rows::{ALL_TABLES, META_TABLE, StoreMeta};
use crate::{PresenceStore, StorePosition};

/// A chunk ends with the row that brings it to this size.
const CHUNK_BYTES: usize = 256 << 10;

/// Consecutive rows of one table.
#[derive(Clone, PartialEq, Message)]
struct RowChunk {
    /// A position in [`ALL_TABLES`]. The one after the last marks the end of the export.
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
    position: StorePosition,
    table: usize,
    /// The last key of `table` that has been exported.
    last_key: Option<Vec<u8>>,
}

impl PresenceExport {
    pub(crate) fn new(txn: ReadTransaction) -> Result<Self> {
        let position = StorePosition::from(&StoreMeta::read(&txn.open_table(META_TABLE)?)?);
        Ok(PresenceExport { txn, position, table: 0, last_key: None })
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
        let mut chunk = RowChunk { table: self.table as u32, ..RowChunk::default() };
        let mut chunk_bytes = 0;
        if let Some(definition) = ALL_TABLES.get(self.table) {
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
        let Some(definition) = ALL_TABLES.get(chunk.table as usize) else {
            self.is_complete = true;
            return Ok(());
        };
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
        self.store.position()?;
        Ok(self.store)
    }
}
