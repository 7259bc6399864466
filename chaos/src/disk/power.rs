//! Simulates power cuts for processes under test.
//!
//! A preloaded library (`chaos/disk/powercut.c`) journals how to undo every change that is not durable yet.
//! [`PowerCut::cut`] applies that journal once the processes are dead.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::disk::{compile_shared_library, path_to_string};

/// The size of a journal record before its payload: six integers, as in `powercut.c`.
const RECORD_HEADER_BYTES: usize = 48;

// The kinds of journal records, as in `powercut.c`.
const KIND_WRITE: u64 = 1;
const KIND_SYNCED: u64 = 2;
const KIND_CREATE: u64 = 3;
const KIND_RENAME: u64 = 4;
const KIND_UNLINK: u64 = 5;
const KIND_MKDIR: u64 = 6;
const KIND_RMDIR: u64 = 7;

/// The subdirectory for the index of the body files, which is never synced.
const BODY_INDEX_DIR: &str = "body-index";

/// A directory whose unsynced changes can be discarded, as in a power cut.
#[derive(Debug, Clone)]
pub struct PowerCut {
    dir: PathBuf,
    journal: PathBuf,
}

/// The number of changes that a power cut has undone.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct DiscardedChanges {
    /// Writes, extensions and truncations of files.
    pub writes: usize,
    /// Creations, renames and removals.
    pub dir_changes: usize,
}

impl DiscardedChanges {
    pub fn add(&mut self, other: DiscardedChanges) {
        self.writes += other.writes;
        self.dir_changes += other.dir_changes;
    }
}

impl PowerCut {
    /// Creates the simulation for `dir`, which need not exist yet. The journal is kept in `{dir}.journal`.
    pub fn for_data_dir(dir: &Path) -> Self {
        assert!(dir.is_absolute(), "{}", dir.display());
        let journal = PathBuf::from(format!("{}.journal", dir.display()));
        fs::create_dir_all(&journal).expect("failed to create the journal directory");
        Self { dir: dir.into(), journal }
    }

    /// Returns the environment variables that make a process journal its unsynced changes.
    pub fn env(&self) -> Vec<(String, String)> {
        vec![
            ("LD_PRELOAD".into(), path_to_string(preload_library())),
            ("POWERCUT_DIR".into(), path_to_string(&self.dir)),
            ("POWERCUT_JOURNAL".into(), path_to_string(&self.journal)),
            ("POWERCUT_SKIP".into(), BODY_INDEX_DIR.into()),
        ]
    }

    /// Like [`PowerCut::env`], but syncs succeed without making anything durable. Tests use it to prove that they can
    /// fail.
    pub fn env_ignoring_syncs(&self) -> Vec<(String, String)> {
        let mut env = self.env();
        env.push(("POWERCUT_IGNORE_SYNC".into(), "1".into()));
        env
    }

    /// Undoes every change that was not durable when the processes died. All of them must have been killed, rather than
    /// have exited.
    ///
    /// The index of the body files is not journaled and promises no durability, so it is removed.
    pub fn cut(&self) -> DiscardedChanges {
        let mut discarded = DiscardedChanges::default();
        let index = self.dir.join(BODY_INDEX_DIR);
        if index.exists() {
            fs::remove_dir_all(index).expect("failed to remove the index");
        }
        let journals = list_dir(&self.journal);
        for path in journals.iter().filter(|path| file_name(path).starts_with("data-")) {
            let file = self.journal.join(file_name(path).replace("data-", "file-"));
            discarded.writes += undo_data(&read_journal(path), &file);
        }
        for path in journals.iter().filter(|path| file_name(path).starts_with("names-")) {
            let records = read_journal(path);
            discarded.dir_changes += records.iter().rev().filter(|record| undo_dir_change(record)).count();
        }
        for path in list_dir(&self.journal) {
            fs::remove_file(path).expect("failed to remove a journal file");
        }
        discarded
    }
}

/// A journal record that describes how to undo one change.
struct UndoRecord {
    kind: u64,
    offset: u64,
    len: u64,
    size: u64,
    inode: u64,
    payload: Vec<u8>,
}

impl UndoRecord {
    /// Returns the paths in the payload: the changed entry, followed by the others that its kind needs.
    fn paths(&self) -> Vec<PathBuf> {
        let text = std::str::from_utf8(&self.payload).expect("the path is not UTF-8");
        text.split_terminator('\0').map(PathBuf::from).collect()
    }
}

/// Returns the records of a journal that no later sync has made obsolete. An incomplete last record is dropped, because
/// its change was never made.
fn read_journal(path: &Path) -> Vec<UndoRecord> {
    let bytes = fs::read(path).expect("failed to read the journal");
    let mut found: Vec<(u64, UndoRecord)> = Vec::new();
    let mut offset = 0;
    while let Some(header) = bytes.get(offset..offset + RECORD_HEADER_BYTES) {
        let fields: Vec<u64> =
            header.chunks_exact(8).map(|field| field.iter().rev().fold(0, append_low_byte)).collect();
        let Some(payload) = bytes.get(offset + RECORD_HEADER_BYTES..offset + RECORD_HEADER_BYTES + fields[5] as usize)
        else {
            break;
        };
        if fields[0] == KIND_SYNCED {
            found.retain(|(record_offset, _)| *record_offset >= fields[1]);
        } else {
            let record = UndoRecord {
                kind: fields[0],
                offset: fields[1],
                len: fields[2],
                size: fields[3],
                inode: fields[4],
                payload: payload.to_vec(),
            };
            found.push((offset as u64, record));
        }
        offset += RECORD_HEADER_BYTES + payload.len();
    }
    found.into_iter().map(|(_, record)| record).collect()
}

fn append_low_byte(sum: u64, byte: &u8) -> u64 {
    sum << 8 | u64::from(*byte)
}

/// Restores a file's content, and returns how many changes were undone.
fn undo_data(records: &[UndoRecord], path: &Path) -> usize {
    if records.is_empty() {
        return 0;
    }
    let file = File::options().write(true).open(path).expect("failed to open a journaled file");
    for record in records.iter().rev() {
        assert_eq!(record.kind, KIND_WRITE, "{}", path.display());
        let zeros = vec![0; record.len as usize];
        let old = if record.payload.is_empty() { &zeros } else { &record.payload };
        file.write_all_at(old, record.offset).expect("failed to restore the old content");
        file.set_len(record.size).expect("failed to restore the old length");
    }
    records.len()
}

/// Undoes a creation, rename or removal. Returns `false` if the change had not been made.
fn undo_dir_change(record: &UndoRecord) -> bool {
    let paths = record.paths();
    let path = &paths[0];
    let inode = fs::symlink_metadata(path).ok().map(|found| found.ino());
    let done = match record.kind {
        KIND_CREATE => ignore_not_found(fs::remove_file(path)),
        KIND_MKDIR => ignore_not_found(fs::remove_dir_all(path)),
        KIND_RMDIR if inode.is_none() => Some(fs::create_dir(path)),
        KIND_UNLINK if inode.is_none() => paths.get(1).map(|saved| fs::hard_link(saved, path)),
        KIND_RENAME if inode == Some(record.inode) => {
            let back = fs::rename(path, &paths[1]);
            let replaced = paths.get(2).filter(|saved| !saved.as_os_str().is_empty());
            Some(back.and_then(|()| replaced.map_or(Ok(()), |saved| fs::hard_link(saved, path))))
        }
        KIND_RMDIR | KIND_UNLINK | KIND_RENAME => None,
        other => panic!("unknown journal record kind {other}"),
    };
    match done {
        Some(Err(error)) if error.kind() == ErrorKind::NotFound => false, // the directory itself is gone by now
        Some(result) => result.map(|()| true).unwrap_or_else(|error| panic!("{}: {error}", path.display())),
        None => false,
    }
}

/// Maps a `NotFound` error to `None`.
fn ignore_not_found(result: std::io::Result<()>) -> Option<std::io::Result<()>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        result => Some(result),
    }
}

fn list_dir(dir: &Path) -> Vec<PathBuf> {
    let items = fs::read_dir(dir).expect("failed to list the journal");
    items.map(|item| item.expect("failed to list the journal").path()).collect()
}

fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

fn preload_library() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| compile_shared_library("powercut", include_str!("../../disk/powercut.c")))
}
