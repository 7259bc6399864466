//! A replica's part in [repairing](crate::recovery::body_repair) damaged body files, its own and those of other replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;
use rollcall_schema::shard::LostBody;
use rollcall_state::inbox::{BodyRef, BodyTotals};
use rollcall_state::message::{is_valid_body, placeholder_for};

use super::ShardReplica;
use super::bodies::disk_bytes;
use crate::replica::body_storage::is_damaged_body;

/// No further fetched body is kept in memory once they take this much. Readers then wait for it.
const MAX_FETCHED_BYTES: usize = 16 << 20;
/// Once the placeholders of one file take this much, the further ones leave out the topic and the properties.
const MAX_PLACEHOLDER_BYTES: usize = 1 << 20;

/// What is known about the unreadable bodies of files that cannot be replaced, because some of their bodies are missing.
#[derive(Default)]
pub(super) struct PartialRepairs {
    /// The bodies that other replicas have sent.
    fetched: BTreeMap<u64, Bytes>,
}

impl PartialRepairs {
    pub fn fetched_body(&self, id: u64) -> Option<Bytes> {
        self.fetched.get(&id).cloned()
    }
}

impl ShardReplica {
    /// Finds the first damaged file that begins at or after the body id `from`, and returns its range of ids.
    pub(crate) fn next_damaged_range(&self, from: u64) -> Option<Range<u64>> {
        let shard = self.shard();
        let files = self.bodies.files();
        let mut ranges = files.ranges(shard.bodies().first_unsaved_id());
        ranges.find(|(ids, file)| ids.start >= from && file.is_damaged()).map(|(ids, _)| ids)
    }

    /// Returns the path of the file that begins at `first_id`, if there is no such file on the disk.
    pub(crate) fn path_of_missing_file(&self, first_id: u64) -> Option<PathBuf> {
        let files = self.bodies.files();
        let (_, file) = files.ranges(u64::MAX).find(|(ids, _)| ids.start == first_id)?;
        matches!(file.path().try_exists(), Ok(false)).then(|| file.path().to_owned())
    }

    /// Returns the id and size of each live body among `ids` that its file has lost. It does blocking I/O.
    pub(crate) fn unreadable_bodies(&self, ids: Range<u64>) -> BTreeMap<u64, usize> {
        let (shard, files) = self.clone_with_files();
        let mut reader = files.reader();
        shard.bodies().sizes_in(ids).filter(|(id, _)| reader.read(*id).is_err_and(|e| is_damaged_body(&e))).collect()
    }

    /// Returns those of the bodies `wanted` that are intact in a file which has lost its table. It does blocking I/O.
    ///
    /// # Errors
    /// If the file cannot be read for another reason than damage.
    pub(crate) fn salvage_bodies(&self, wanted: &BTreeMap<u64, usize>) -> io::Result<Vec<(u64, Bytes)>> {
        self.bodies.files().salvage(wanted, is_valid_body)
    }

    /// Returns the placeholders of bodies that are given up. It does blocking I/O.
    pub(crate) fn describe_lost_bodies(&self, ids: &BTreeSet<u64>) -> Vec<LostBody> {
        let mut reader = self.bodies.files().reader();
        let mut total_bytes = 0;
        let describe = |id: &u64| {
            let damaged = (total_bytes < MAX_PLACEHOLDER_BYTES).then(|| reader.read_unverified(*id)).flatten();
            let placeholder = placeholder_for(damaged);
            total_bytes += placeholder.len();
            LostBody { id: *id, placeholder }
        };
        ids.iter().map(describe).collect()
    }

    /// Serves these bodies from memory while their file cannot be replaced.
    pub(crate) fn keep_fetched(&self, fetched: &BTreeMap<u64, Bytes>) {
        let mut repairs = self.bodies.partial_repairs.lock();
        let count_before = repairs.fetched.len();
        let mut kept_bytes: usize = repairs.fetched.values().map(Bytes::len).sum();
        for (id, body) in fetched {
            if kept_bytes < MAX_FETCHED_BYTES && !repairs.fetched.contains_key(id) {
                kept_bytes += body.len();
                // A slice would keep the whole reply in memory.
                repairs.fetched.insert(*id, Bytes::copy_from_slice(body));
            }
        }
        let has_added = repairs.fetched.len() > count_before;
        drop(repairs);
        if has_added {
            self.wake_all_readers();
        }
    }

    /// Forgets the fetched bodies. Call it once no file is damaged.
    pub(crate) fn clear_partial_repairs(&self) {
        *self.bodies.partial_repairs.lock() = PartialRepairs::default();
    }

    /// Returns those of the bodies `ids` that this replica has and can read, until they add up to `max_bytes`. It does
    /// blocking I/O.
    ///
    /// # Errors
    /// If a read fails with a transient error, such as a lack of file descriptors. That body must not count as lost.
    pub(crate) fn read_bodies(&self, ids: &[u64], max_bytes: usize) -> io::Result<Vec<(u64, Bytes)>> {
        let mut found = Vec::new();
        let mut found_bytes = 0;
        for &id in ids {
            let body = match self.load_body(BodyRef::Spilled(id)) {
                Err(error) if is_damaged_body(&error) || error.kind() == io::ErrorKind::NotFound => continue,
                loaded => loaded?,
            };
            found_bytes += body.len();
            found.push((id, body));
            if found_bytes >= max_bytes {
                break;
            }
        }
        Ok(found)
    }

    /// Replaces the damaged file that begins at `first_id`, if there still is one. `supplied` has the bodies that it has lost.
    /// The caller holds the file lock, and may block.
    ///
    /// # Errors
    /// If a live body is neither readable nor supplied, or the disk fails or is almost full.
    pub(crate) fn repair_file(&self, first_id: u64, supplied: &BTreeMap<u64, Bytes>) -> io::Result<()> {
        let Some(ids) = self.next_damaged_range(first_id).filter(|ids| ids.start == first_id) else { return Ok(()) };
        let (shard, files) = self.clone_with_files();
        let live: BodyTotals = shard.bodies().sizes_in(ids.clone()).map(|(_, len)| len).collect();
        if !self.bodies.storage.disk.try_reserve(disk_bytes(live)) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let repaired = self.bodies.rewrite(&files, shard.bodies(), ids, supplied)?;
        self.bodies.replace_files(&mut self.shard.write(), repaired, shard.bodies().first_unsaved_id());
        self.wake_all_readers();
        Ok(())
    }
}
