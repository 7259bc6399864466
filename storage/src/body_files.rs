//! Immutable, checksummed files of message bodies, which snapshots refer to instead of containing the bodies.
//!
//! A Raft group finds its bodies through a [`BodyFileSet`]. A file belongs to no group: any number of sets and snapshots
//! may refer to it, and it is deleted once none does. Its name is random and never reused, so a directory that was rolled
//! back cannot hold another file under the same name.

mod file;
mod index;
mod salvage;
mod set;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use lru::LruCache;
use parking_lot::Mutex;

pub use file::{BODY_OVERHEAD_BYTES, WritePace};
pub use index::BodyIndex;
pub use set::{BodyFileReader, BodyFileRef, BodyFileSet, BodyFileWriter};

use crate::data_dir::DataDir;
use crate::disk::{create_dir, is_unreadable_content, open_uncached, random_salt, sync_dir};
use crate::disk_space::DiskSpace;
use crate::reclaim::reclaim_space;
use crate::snapshot::{SnapshotStore, SnapshotStoreError};
use file::{BodyPlace, BodyTable};

const FILE_SUFFIX: &str = ".bodies";
/// The index grows only while this fraction (1/N) of the disk is free, or [`MAX_INDEX_HEADROOM_BYTES`].
const INDEX_HEADROOM_DIVISOR: u64 = 6;
const MAX_INDEX_HEADROOM_BYTES: u64 = 256 << 20;
/// How many files stay open for reading single bodies.
const MAX_OPEN_FILES: NonZeroUsize = NonZeroUsize::new(16).unwrap();

/// One file of bodies. It is not deleted while a handle to it exists.
#[derive(Debug)]
pub struct BodyFile {
    id: u64,
    path: PathBuf,
    /// 0 until the file is complete.
    size_bytes: AtomicU64,
    is_damaged: AtomicBool,
}

impl BodyFile {
    fn new(dir: &Path, id: u64, size_bytes: u64) -> Arc<BodyFile> {
        let path = file_path(dir, id);
        Arc::new(BodyFile { id, path, size_bytes: size_bytes.into(), is_damaged: false.into() })
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
    }

    /// Returns whether a read has found wrong or missing content.
    pub fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    /// Reads the whole file from disk, bypassing the page cache, and verifies every checksum. Returns its size.
    ///
    /// # Errors
    /// `InvalidData` if it is damaged.
    pub fn verify(&self) -> io::Result<u64> {
        self.checked(|| {
            let file = open_uncached(&self.path)?;
            let table = BodyTable::read(&file, self.id, self.size_bytes())?;
            file::verify_records(file, self.id, &table)?;
            Ok(self.size_bytes())
        })
    }

    /// Runs a read. If it shows damage, the file is marked, and the error becomes `InvalidData` with the file's path.
    fn checked<T>(&self, read: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        read().map_err(|error| {
            if !is_unreadable_content(&error) {
                return error;
            }
            self.is_damaged.store(true, Ordering::Relaxed);
            io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged: {error}", self.path.display()))
        })
    }

    /// Opens the file, and reads its table.
    fn open_with_table(&self) -> io::Result<(File, BodyTable)> {
        self.checked(|| {
            let file = File::open(&self.path)?;
            let table = BodyTable::read(&file, self.id, self.size_bytes())?;
            Ok((file, table))
        })
    }

    /// Reads a body that must be in `table`.
    fn read_listed(&self, file: &File, table: &BodyTable, body: u64) -> io::Result<Bytes> {
        self.checked(|| {
            let missing = || io::Error::new(io::ErrorKind::InvalidData, format!("it lacks message {body}"));
            file::read_body(file, self.id, body, table.find(body).ok_or_else(missing)?)
        })
    }
}

/// The body files of all Raft groups of a node. Clones share their state.
#[derive(Clone, Debug)]
pub struct BodyFileStore(Arc<BodyFileStoreInner>);

#[derive(Debug)]
struct BodyFileStoreInner {
    dir: PathBuf,
    snapshots_dir: PathBuf,
    /// Every file in `dir`, by id. A file is in use while it has another handle than this one.
    files: Mutex<BTreeMap<u64, Arc<BodyFile>>>,
    open_files: Mutex<LruCache<u64, Arc<File>>>,
    index: BodyIndex,
}

impl BodyFileStore {
    /// Checks that each file that a snapshot refers to exists. It reads no bodies, and changes nothing.
    ///
    /// A truncated file is repaired like any other damage. A missing one may only be misplaced, and an operator can bring
    /// it back.
    ///
    /// # Errors
    /// If one does not exist, or the disk fails.
    pub fn check(data_dir: &DataDir) -> Result<(), SnapshotStoreError> {
        let listed = SnapshotStore::listed_body_files(&data_dir.snapshots_dir())?;
        match Self::find_missing(data_dir, &listed)?.into_iter().next() {
            Some(path) => Err(SnapshotStoreError::BodyFileMissing { path }),
            None => Ok(()),
        }
    }

    /// Returns the paths of those of the `listed` files that do not exist.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn find_missing(data_dir: &DataDir, listed: &[BodyFileRef]) -> Result<Vec<PathBuf>, SnapshotStoreError> {
        let mut missing = Vec::new();
        for path in listed.iter().map(|file| file_path(&data_dir.bodies_dir(), file.id)) {
            match std::fs::metadata(&path) {
                Ok(_) => {}
                Err(source) if is_unreadable_content(&source) => missing.push(path),
                Err(source) => return Err(SnapshotStoreError::Io { path, source }),
            }
        }
        Ok(missing)
    }

    /// Replaces each missing file by an empty one. The node then starts, and fetches or gives up the bodies.
    ///
    /// # Errors
    /// If the disk fails, or a snapshot is damaged.
    pub fn replace_missing(data_dir: &DataDir) -> Result<(), SnapshotStoreError> {
        let listed = SnapshotStore::listed_body_files(&data_dir.snapshots_dir())?;
        let missing = Self::find_missing(data_dir, &listed)?;
        let dir = data_dir.bodies_dir();
        let create = || {
            create_dir(&dir)?;
            missing.iter().try_for_each(|path| File::create(path)?.sync_all())?;
            sync_dir(&dir)
        };
        create().map_err(|source| SnapshotStoreError::Io { path: data_dir.bodies_dir(), source })
    }

    /// Opens the store, and deletes whatever is in its directory that no snapshot refers to.
    ///
    /// # Errors
    /// If the disk fails, or a snapshot is damaged.
    pub fn open(data_dir: &DataDir) -> Result<BodyFileStore, SnapshotStoreError> {
        Self::open_with_index(data_dir, BodyIndex::new(data_dir.body_index_dir()))
    }

    /// Like [`Self::open`], with an index that was opened earlier.
    ///
    /// # Errors
    /// If the disk fails, or a snapshot is damaged.
    pub fn open_with_index(data_dir: &DataDir, index: BodyIndex) -> Result<BodyFileStore, SnapshotStoreError> {
        let dir = data_dir.bodies_dir();
        let snapshots_dir = data_dir.snapshots_dir();
        let listed = SnapshotStore::listed_body_files(&snapshots_dir)?;
        let files: BTreeMap<_, _> =
            listed.iter().map(|file| (file.id, BodyFile::new(&dir, file.id, file.size_bytes))).collect();
        for file in files.values() {
            let is_truncated = std::fs::metadata(file.path()).is_ok_and(|found| found.len() < file.size_bytes());
            file.is_damaged.store(is_truncated, Ordering::Relaxed);
        }
        let kept: BTreeSet<&Path> = files.values().map(|file| file.path()).collect();
        // The process that wrote the newest snapshot may have ended before its name was durable.
        let cleaned = sync_dir(&snapshots_dir).and_then(|()| remove_all_except(&dir, &kept));
        cleaned.map_err(|source| SnapshotStoreError::Io { path: dir.clone(), source })?;
        Ok(BodyFileStore(Arc::new(BodyFileStoreInner {
            dir,
            snapshots_dir,
            files: Mutex::new(files),
            open_files: Mutex::new(LruCache::new(MAX_OPEN_FILES)),
            index,
        })))
    }

    pub fn empty_set(&self) -> BodyFileSet {
        BodyFileSet::new(self.clone(), BTreeMap::new())
    }

    /// Returns the set that a snapshot lists.
    ///
    /// # Errors
    /// `NotFound` if a newer snapshot has replaced it, and one of its files has been deleted since.
    pub fn set_of(&self, listed: &[BodyFileRef]) -> io::Result<BodyFileSet> {
        let files = self.0.files.lock();
        let found = listed.iter().map(|file| Some((file.first_body, files.get(&file.id)?.clone())));
        let replaced = || io::Error::new(io::ErrorKind::NotFound, "the snapshot has been replaced");
        Ok(BodyFileSet::new(self.clone(), found.collect::<Option<_>>().ok_or_else(replaced)?))
    }

    /// Returns the complete file that follows `after`, or the first one, in an order that does not change.
    pub fn next_file(&self, after: Option<&Path>) -> Option<Arc<BodyFile>> {
        let files = self.0.files.lock();
        files.values().find(|file| file.size_bytes() > 0 && Some(file.path()) > after).cloned()
    }

    /// Returns the path of a file that is known to be damaged.
    pub fn find_damaged(&self) -> Option<PathBuf> {
        self.0.files.lock().values().find(|file| file.is_damaged()).map(|file| file.path.clone())
    }

    /// Returns the total size of the complete files.
    pub fn size_bytes(&self) -> u64 {
        self.0.files.lock().values().map(|file| file.size_bytes()).sum()
    }

    /// Returns whether [`Self::delete_unused`] may find something to delete.
    pub fn has_files_without_handle(&self) -> bool {
        self.0.files.lock().values().any(|file| Arc::strong_count(file) == 1)
    }

    /// Deletes the files that no set and no snapshot on disk refers to.
    ///
    /// # Errors
    /// If the disk fails, or a snapshot cannot be read. The next call tries again.
    pub fn delete_unused(&self) -> io::Result<()> {
        // The handles must be examined first: a snapshot that is being written has a handle to each of its files until it
        // is on disk.
        let has_no_handle = |file: &Arc<BodyFile>| Arc::strong_count(file) == 1;
        let mut unused: BTreeSet<u64> =
            self.0.files.lock().values().filter(|file| has_no_handle(file)).map(|file| file.id).collect();
        for listed in SnapshotStore::listed_body_files(&self.0.snapshots_dir).map_err(io::Error::other)? {
            unused.remove(&listed.id);
        }
        if unused.is_empty() {
            return Ok(());
        }
        // A power cut must not bring back a snapshot that refers to them.
        sync_dir(&self.0.snapshots_dir)?;
        for id in unused {
            let removed = self.0.files.lock().extract_if(id..=id, |_, file| has_no_handle(file)).next();
            let Some((_, file)) = removed else { continue };
            self.0.open_files.lock().pop(&id);
            self.0.index.forget(id);
            let opened = File::options().write(true).open(&file.path);
            if let Err(error) = std::fs::remove_file(&file.path)
                && error.kind() != io::ErrorKind::NotFound
            {
                self.0.files.lock().insert(id, file);
                return Err(error);
            }
            if let Ok(deleted) = opened {
                reclaim_space(deleted);
            }
        }
        Ok(())
    }

    /// Registers a file that is about to be written.
    fn new_file(&self) -> Arc<BodyFile> {
        let mut files = self.0.files.lock();
        let file = BodyFile::new(&self.0.dir, random_salt(files.len() as u64), 0);
        files.insert(file.id, file.clone());
        file
    }

    /// Reads one body. The file's own table decides if the index has no place for it, or a wrong one.
    fn read(&self, file: &BodyFile, body: u64) -> io::Result<Bytes> {
        if let Some(bytes) = self.0.index.find(file.id, body).and_then(|place| self.read_at(file, body, place).ok()) {
            return Ok(bytes);
        }
        let (opened, table) = file.open_with_table()?;
        let bytes = file.read_listed(&opened, &table, body)?;
        if self.has_room_for_index() {
            self.0.index.insert(file.id, &table);
        }
        Ok(bytes)
    }

    /// The index only saves time, so it must not take the space that the logs need to record the deliveries.
    fn has_room_for_index(&self) -> bool {
        let min_free_bytes = |total_bytes: u64| (total_bytes / INDEX_HEADROOM_DIVISOR).min(MAX_INDEX_HEADROOM_BYTES);
        DiskSpace::query(&self.0.dir).is_ok_and(|disk| disk.free_bytes > min_free_bytes(disk.total_bytes))
    }

    fn read_at(&self, file: &BodyFile, body: u64, place: BodyPlace) -> io::Result<Bytes> {
        if place.end_offset() > file.size_bytes() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let cached = self.0.open_files.lock().get(&file.id).cloned();
        let opened = match cached {
            Some(opened) => opened,
            None => {
                let opened = Arc::new(File::open(&file.path)?);
                self.0.open_files.lock().put(file.id, opened.clone());
                opened
            }
        };
        file::read_body(&opened, file.id, body, place)
    }
}

fn file_path(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("{id:016x}{FILE_SUFFIX}"))
}

/// Creates `dir` if necessary, and removes all other entries from it. Versions before data format 2 kept folders there.
fn remove_all_except(dir: &Path, kept: &BTreeSet<&Path>) -> io::Result<()> {
    create_dir(dir)?;
    for item in std::fs::read_dir(dir)? {
        let item = item?;
        if item.file_type()?.is_dir() {
            std::fs::remove_dir_all(item.path())?;
        } else if !kept.contains(item.path().as_path()) {
            std::fs::remove_file(item.path())?;
        }
    }
    Ok(())
}
