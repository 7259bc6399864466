//! What a node has changed on its disk but not synced, and what a power cut leaves of that.
//!
//! As in POSIX, syncing a file does not make its name durable. That takes a sync of its directory.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::dir_listing::DirListing;
use super::{ACTIVITY_FILE, BODY_INDEX_DIR};

/// A disk writes whole sectors, or nothing of them.
const SECTOR_BYTES: u64 = 512;

/// How much of the unsynced changes is lost.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CacheLoss {
    Nothing,
    /// Any number of the last writes to each file, the first of which may be torn, and the changes to any directories.
    Part,
    Everything,
}

impl CacheLoss {
    /// Returns the loss of a power cut.
    pub fn random() -> Self {
        if rand::random() { Self::Part } else { Self::Everything }
    }

    /// Returns how many of `count` changes survive.
    fn kept_of(self, count: u64) -> u64 {
        match self {
            Self::Nothing => count,
            Self::Part => rand::random_range(0..=count),
            Self::Everything => 0,
        }
    }
}

/// The files and directories of one node, by inode number.
#[derive(Default)]
pub struct PageCache {
    inodes: BTreeMap<u64, Inode>,
    /// [`Self::forget_deleted_files`] does nothing until `inodes` has this many entries.
    next_cleanup_at: usize,
}

struct Inode {
    /// Keeps a deleted file readable, and its number from being reused.
    handle: File,
    /// The path at which it was first seen.
    path: PathBuf,
    synced_length: u64,
    /// The entries of a directory at its last sync.
    synced_entries: DirListing,
    /// The writes at explicit offsets since the last sync. A file without any is taken to be appended to.
    unsynced_writes: Vec<UnsyncedWrite>,
}

/// What a write has replaced.
struct UnsyncedWrite {
    offset: u64,
    length: u64,
    old_bytes: Vec<u8>,
    /// The former length, if the write has extended the file.
    old_length: Option<u64>,
}

/// Returns a path that leads to an open file, even after it was deleted.
fn link_to(file: BorrowedFd<'_>) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Returns the names in a directory with their paths, without the index of the body files.
fn list(dir: &Path) -> io::Result<BTreeMap<OsString, PathBuf>> {
    let entries = fs::read_dir(dir)?.map(|entry| entry.map(|entry| (entry.file_name(), entry.path())));
    let mut entries = entries.collect::<io::Result<BTreeMap<_, _>>>()?;
    entries.retain(|name, _| name != BODY_INDEX_DIR);
    Ok(entries)
}

impl PageCache {
    /// Returns the record of a file, and creates it on first use.
    fn inode(&mut self, file: BorrowedFd<'_>) -> &mut Inode {
        self.inodes.entry(rustix::fs::fstat(file).unwrap().st_ino).or_insert_with(|| Inode {
            handle: File::open(link_to(file)).unwrap(),
            path: fs::read_link(link_to(file)).unwrap(),
            synced_length: 0,
            synced_entries: DirListing::default(),
            unsynced_writes: Vec::new(),
        })
    }

    /// Returns the path of a file, unless it belongs to the index of the body files.
    pub fn durable_path_of(&mut self, file: BorrowedFd<'_>) -> Option<PathBuf> {
        let path = &self.inode(file).path;
        path.iter().all(|part| part != BODY_INDEX_DIR).then(|| path.clone())
    }

    pub fn record_write(&mut self, file: BorrowedFd<'_>, offset: u64, length: usize) {
        let inode = self.inode(file);
        let mut old_bytes = vec![0; length];
        let read = inode.handle.read_at(&mut old_bytes, offset).unwrap();
        old_bytes.truncate(read);
        let old_length = (read < length).then(|| inode.handle.metadata().unwrap().len());
        inode.unsynced_writes.push(UnsyncedWrite { offset, length: length as u64, old_bytes, old_length });
    }

    /// Makes the content of a file or the entries of a directory durable.
    pub fn sync(&mut self, file: BorrowedFd<'_>) -> io::Result<()> {
        let inode = self.inode(file);
        let metadata = inode.handle.metadata()?;
        inode.synced_length = metadata.len();
        inode.unsynced_writes.clear();
        if metadata.is_dir() {
            let dir = link_to(file);
            let entries = DirListing::read(&dir, BODY_INDEX_DIR)?;
            // A new file must be opened now, so that a power cut can bring it back after its deletion.
            for (name, number) in entries.iter() {
                if !self.inodes.contains_key(&number) {
                    let opened = File::open(dir.join(name))?;
                    assert_eq!(self.inode(opened.as_fd()).handle.metadata()?.ino(), number, "inode numbers differ");
                }
            }
            self.inode(file).synced_entries = entries;
            self.forget_deleted_files();
        }
        Ok(())
    }

    /// Syncs `path` and all that is below it.
    pub fn sync_tree(&mut self, path: &Path) -> io::Result<()> {
        self.sync(File::open(path)?.as_fd())?;
        if path.is_dir() { list(path)?.values().try_for_each(|entry| self.sync_tree(entry)) } else { Ok(()) }
    }

    /// Closes the files that no power cut can bring back. That visits every file, so it waits until an eighth more exist.
    fn forget_deleted_files(&mut self) {
        if self.inodes.len() < self.next_cleanup_at {
            return;
        }
        let entries = self.inodes.values().flat_map(|inode| inode.synced_entries.iter());
        let listed: BTreeSet<u64> = entries.map(|(_, number)| number).collect();
        self.inodes.retain(|number, inode| listed.contains(number) || inode.handle.metadata().unwrap().nlink() > 0);
        self.next_cleanup_at = self.inodes.len() + self.inodes.len() / 8;
    }

    /// Copies the directory `from` to the new directory `to`, except for the lost changes.
    pub fn copy_dir(&self, from: &Path, to: &Path, loss: CacheLoss) -> io::Result<()> {
        fs::create_dir(to)?;
        // A directory keeps all its unsynced changes or none, so that a rename stays atomic.
        let entries = if loss.kept_of(1) == 1 { list(from)? } else { self.synced_entries(from)? };
        for (name, path) in entries {
            let target = to.join(&name);
            if path.is_dir() {
                self.copy_dir(&path, &target, loss)?;
                continue;
            }
            fs::copy(&path, &target)?;
            if loss != CacheLoss::Nothing && name != ACTIVITY_FILE {
                lose_content(&target, self.inodes.get(&path.metadata()?.ino()), loss)?;
            }
        }
        Ok(())
    }

    fn synced_entries(&self, dir: &Path) -> io::Result<BTreeMap<OsString, PathBuf>> {
        let entries = self.inodes.get(&dir.metadata()?.ino()).into_iter().flat_map(|inode| inode.synced_entries.iter());
        Ok(entries.map(|(name, number)| (name.to_owned(), link_to(self.inodes[&number].handle.as_fd()))).collect())
    }
}

/// Undoes unsynced changes in the copy of a file. `inode` is `None` if the file was never synced.
fn lose_content(copy: &Path, inode: Option<&Inode>, loss: CacheLoss) -> io::Result<()> {
    let file = File::options().write(true).open(copy)?;
    let writes = inode.map_or(&[][..], |inode| &inode.unsynced_writes);
    if writes.is_empty() {
        let length = file.metadata()?.len();
        let synced_length = inode.map_or(0, |inode| inode.synced_length).min(length);
        return file.set_len(synced_length + loss.kept_of(length - synced_length));
    }
    let lost = &writes[loss.kept_of(writes.len() as u64) as usize..];
    for (index, write) in lost.iter().enumerate().rev() {
        let end = write.offset + if index == 0 { loss.kept_of(write.length) } else { 0 };
        let kept_end = (end - end % SECTOR_BYTES).max(write.offset);
        let old_bytes = write.old_bytes.get((kept_end - write.offset) as usize..).unwrap_or_default();
        // The standard library would call the simulator's `pwrite64`, within which a crash point is reached.
        assert_eq!(rustix::io::pwrite(&file, old_bytes, kept_end)?, old_bytes.len());
        if let Some(old_length) = write.old_length {
            file.set_len(if kept_end > write.offset { old_length.max(kept_end) } else { old_length })?;
        }
    }
    Ok(())
}
