//! The node's data directory: its layout, the identity of the node that it belongs to, and the lock that keeps a second
//! process out.

mod contents;
mod discard;
mod error;
mod former_cluster;
mod marker;
mod meta;
mod repair;
mod served_level;

use std::ffi::OsString;
use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use crate::disk::{DiskFile, create_dir};
use crate::set_aside::SetAsideDir;
pub use contents::{data_dir_bytes, data_dir_fingerprint, data_entries, is_data_dir_empty, node_entries};
pub use discard::{discard_if_relocated, record_location};
use discard::{empty_if_discarded, mark_discarded};
pub use error::{DataDirError, DataDirIdentity};
pub use former_cluster::FormerCluster;
use meta::{CURRENT_FORMAT, DataDirMeta};
pub use repair::RepairMarker;
pub use served_level::{has_served_at_level, record_served_level};

const LOCK_FILE: &str = "lock";
const META_FILE: &str = "meta";
const META_TMP_FILE: &str = "meta.tmp";
const RAFT_LOG_DIR: &str = "raft-log";
const BODY_INDEX_DIR: &str = "body-index";

/// An open data directory. It is locked against other processes until this is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    node_id: u64,
    created: bool,
    was_meta_corrected: bool,
    _lock: File,
}

impl DataDir {
    /// The file name of the [`DiskReserve`](crate::DiskReserve) in the directory.
    pub const RESERVE_FILE: &str = "reserve";

    /// Opens and locks the directory. If it is missing or empty, it is initialized for this node with `new_node_id`.
    ///
    /// # Errors
    /// If it is in use, damaged, or belongs to something else. Its data is then unchanged.
    pub fn open(path: &Path, identity: &DataDirIdentity, new_node_id: u64) -> Result<DataDir, DataDirError> {
        check_name("cluster", &identity.cluster)?;
        check_name("node", &identity.node)?;
        let io_error = |source| DataDirError::Io { path: path.to_path_buf(), source };
        create_dir(path).map_err(io_error)?;
        check_no_foreign_files(path)?;
        let lock = acquire_lock(path)?;
        empty_if_discarded(path).map_err(io_error)?;
        let meta_path = path.join(META_FILE);
        let mut was_meta_corrected = false;
        let (node_id, created) = match std::fs::read(&meta_path) {
            Ok(bytes) => {
                let meta = DataDirMeta::parse_correcting_one_bit(&meta_path, &bytes)?;
                let node_id = check_identity(path, &meta, identity)?;
                was_meta_corrected = meta.render().as_bytes() != bytes;
                if was_meta_corrected {
                    write_meta(path, &meta).map_err(io_error)?;
                }
                (node_id, false)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // Another process may have filled the directory between the first check and the lock.
                check_no_foreign_files(path)?;
                write_meta(
                    path,
                    &DataDirMeta { format: CURRENT_FORMAT, node_id: new_node_id, identity: identity.clone() },
                )
                .map_err(io_error)?;
                (new_node_id, true)
            }
            Err(source) => return Err(DataDirError::Io { path: meta_path, source }),
        };
        Ok(DataDir { path: path.to_path_buf(), node_id, created, was_meta_corrected, _lock: lock })
    }

    /// Like [`DataDir::open`], but never initializes a directory.
    ///
    /// # Errors
    /// As for [`DataDir::open`], and if the directory has no meta file.
    pub fn open_existing(path: &Path, identity: &DataDirIdentity) -> Result<DataDir, DataDirError> {
        let meta = path.join(META_FILE);
        match meta.try_exists() {
            Ok(true) => DataDir::open(path, identity, 0),
            Ok(false) => Err(DataDirError::Missing { path: path.to_path_buf() }),
            Err(source) => Err(DataDirError::Io { path: meta, source }),
        }
    }

    /// Creates and locks an empty directory, for the caller to fill. It cannot be opened as a node's directory until
    /// [`Self::change_node_id`] is called.
    ///
    /// # Errors
    /// If it is in use or not empty. Its data is then unchanged.
    pub fn create_empty(path: &Path, identity: &DataDirIdentity) -> Result<DataDir, DataDirError> {
        check_name("cluster", &identity.cluster)?;
        check_name("node", &identity.node)?;
        let io_error = |source| DataDirError::Io { path: path.to_path_buf(), source };
        create_dir(path).map_err(io_error)?;
        check_no_foreign_files(path)?;
        let lock = acquire_lock(path)?;
        // Check again under the lock, so that a running node is reported as such and none can start here meanwhile.
        check_no_foreign_files(path)?;
        if path.join(META_FILE).try_exists().map_err(io_error)? {
            return Err(DataDirError::Occupied { path: path.to_path_buf() });
        }
        Ok(DataDir { path: path.to_path_buf(), node_id: 0, created: true, was_meta_corrected: false, _lock: lock })
    }

    /// Atomically rewrites the meta file with a new node id.
    ///
    /// # Errors
    /// If the disk fails. The directory then has either the old or the new id.
    pub fn change_node_id(&mut self, identity: &DataDirIdentity, node_id: u64) -> io::Result<()> {
        write_meta(&self.path, &DataDirMeta { format: CURRENT_FORMAT, node_id, identity: identity.clone() })?;
        self.node_id = node_id;
        Ok(())
    }

    /// Releases the directory, and makes the next open set everything in it aside and start with a new node id.
    ///
    /// # Errors
    /// If the disk fails. No data is removed then.
    pub fn discard(self) -> io::Result<()> {
        mark_discarded(&self.path)
    }

    /// Returns the node's random id, which stays the same for as long as the node keeps this directory.
    pub fn node_id(&self) -> u64 {
        self.node_id
    }

    /// Durably records the current format, after which earlier versions refuse the directory. Call it before writing a
    /// snapshot. No other file changes: each shard's snapshot is read in its own format until the next one replaces it.
    ///
    /// # Errors
    /// If the disk fails. The meta file then has either format.
    pub fn raise_format(&self) -> io::Result<()> {
        let meta = read_meta(&self.path)?;
        if meta.format < CURRENT_FORMAT {
            write_meta(&self.path, &DataDirMeta { format: CURRENT_FORMAT, ..meta })?;
        }
        Ok(())
    }

    /// Returns whether this open initialized the directory.
    pub fn was_created(&self) -> bool {
        self.created
    }

    /// Returns whether this open has corrected a flipped bit in the meta file.
    pub fn was_meta_corrected(&self) -> bool {
        self.was_meta_corrected
    }

    /// Returns whether the directory has anything that a node creates only after its write-ahead log.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn has_been_used(&self) -> io::Result<bool> {
        let is_early = |name: OsString| [META_FILE, BODY_INDEX_DIR, RAFT_LOG_DIR].iter().any(|early| name == *early);
        Ok(!data_entries(&self.path)?.iter().all(|entry| is_early(entry.file_name())))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory of the [`RaftLog`](crate::RaftLog).
    pub fn raft_log_dir(&self) -> PathBuf {
        self.path.join(RAFT_LOG_DIR)
    }

    /// Returns the directory of the [`SnapshotStore`](crate::SnapshotStore)s of all groups.
    pub fn snapshots_dir(&self) -> PathBuf {
        self.path.join("snapshots")
    }

    /// Returns the directory of the [`EventLog`](crate::EventLog).
    pub fn events_dir(&self) -> PathBuf {
        self.path.join("events")
    }

    /// Returns the directory of the presence history.
    pub fn presence_dir(&self) -> PathBuf {
        self.path.join("presence")
    }

    /// Returns the directory of the [`BodyFileStore`](crate::BodyFileStore).
    pub fn bodies_dir(&self) -> PathBuf {
        self.path.join("bodies")
    }

    /// Returns the directory of the index of the body files, which no restart needs.
    pub fn body_index_dir(&self) -> PathBuf {
        self.path.join(BODY_INDEX_DIR)
    }

    /// Returns the directory of the [`FileStore`](crate::FileStore).
    pub fn files_dir(&self) -> PathBuf {
        self.path.join("files")
    }

    pub fn set_aside_dir(&self) -> SetAsideDir {
        SetAsideDir::in_data_dir(&self.path)
    }

    /// Returns the marker that records whether the node is being repaired from its peers.
    pub fn repair_marker(&self) -> RepairMarker {
        RepairMarker::new(self)
    }

    /// Returns the path of the [`DiskReserve`](crate::DiskReserve) file.
    pub fn reserve_path(&self) -> PathBuf {
        self.path.join(Self::RESERVE_FILE)
    }
}

/// Checks that a cluster or node name fits on one line of the meta file.
fn check_name(kind: &'static str, name: &str) -> Result<(), DataDirError> {
    if name.is_empty() || name.len() > 255 || name.chars().any(char::is_control) {
        return Err(DataDirError::InvalidName { kind, name: name.to_owned() });
    }
    Ok(())
}

/// Fails if the directory has no meta file but contains other data, which must not be overwritten.
fn check_no_foreign_files(path: &Path) -> Result<(), DataDirError> {
    let io_error = |source| DataDirError::Io { path: path.to_path_buf(), source };
    if path.join(META_FILE).try_exists().map_err(io_error)? {
        return Ok(());
    }
    match data_entries(path).map_err(io_error)?.first() {
        Some(entry) => {
            let file = entry.file_name().to_string_lossy().into_owned();
            Err(DataDirError::ForeignFiles { path: path.to_path_buf(), file })
        }
        None => Ok(()),
    }
}

/// Locks the directory for as long as the returned file is open, and writes this process's id into it for error
/// messages.
fn acquire_lock(path: &Path) -> Result<File, DataDirError> {
    let lock_path = path.join(LOCK_FILE);
    let io_error = |source| DataDirError::Io { path: lock_path.clone(), source };
    let mut file =
        OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&lock_path).map_err(io_error)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut pid = String::new();
            let holder = match file.read_to_string(&mut pid) {
                Ok(_) if !pid.trim().is_empty() => format!(" (process {})", pid.trim()),
                Ok(_) | Err(_) => String::new(),
            };
            return Err(DataDirError::InUse { path: path.to_path_buf(), holder });
        }
        Err(TryLockError::Error(source)) => return Err(io_error(source)),
    }
    file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id())).map_err(io_error)?;
    Ok(file)
}

/// Checks that the meta file names this cluster and node, and returns the stored node id.
fn check_identity(path: &Path, meta: &DataDirMeta, identity: &DataDirIdentity) -> Result<u64, DataDirError> {
    let path = path.to_path_buf();
    if meta.identity.cluster != identity.cluster {
        let found = meta.identity.cluster.clone();
        let expected = identity.cluster.clone();
        return Err(DataDirError::OtherCluster { path, found, expected });
    }
    if meta.identity.node != identity.node {
        let found = meta.identity.node.clone();
        let expected = identity.node.clone();
        return Err(DataDirError::OtherNode { path, found, expected });
    }
    Ok(meta.node_id)
}

fn read_meta(path: &Path) -> io::Result<DataDirMeta> {
    let meta_path = path.join(META_FILE);
    DataDirMeta::parse_correcting_one_bit(&meta_path, &std::fs::read(&meta_path)?).map_err(io::Error::other)
}

/// Replaces the meta file atomically and durably.
fn write_meta(path: &Path, meta: &DataDirMeta) -> io::Result<()> {
    let mut file = DiskFile::create(&path.join(META_TMP_FILE))?;
    file.write_all_at(meta.render().as_bytes(), 0)?;
    file.sync_all()?;
    file.rename_durably(&path.join(META_FILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity() -> DataDirIdentity {
        DataDirIdentity { cluster: "fleet".into(), node: "node-0".into() }
    }

    #[test]
    fn node_id_persists_across_opens() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("a/b");
        let dir = DataDir::open(&path, &identity(), 7).unwrap();
        assert_eq!((dir.node_id(), dir.was_created()), (7, true));
        drop(dir);
        let dir = DataDir::open(&path, &identity(), 8).unwrap();
        assert_eq!((dir.node_id(), dir.was_created()), (7, false));
    }

    #[test]
    fn open_existing_creates_nothing_and_node_id_can_change() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("a");
        assert!(matches!(DataDir::open_existing(&path, &identity()), Err(DataDirError::Missing { .. })));
        assert!(!path.exists());
        drop(DataDir::open(&path, &identity(), 7).unwrap());
        let mut dir = DataDir::open_existing(&path, &identity()).unwrap();
        dir.change_node_id(&identity(), 8).unwrap();
        assert_eq!(dir.node_id(), 8);
        drop(dir);
        assert_eq!(DataDir::open(&path, &identity(), 9).unwrap().node_id(), 8);
    }

    #[test]
    fn prepared_dir_cannot_be_opened_until_it_has_node_id() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("a");
        let dir = DataDir::create_empty(&path, &identity()).unwrap();
        std::fs::create_dir(dir.snapshots_dir()).unwrap();
        drop(dir);
        assert!(matches!(DataDir::open(&path, &identity(), 7), Err(DataDirError::ForeignFiles { .. })));
        assert!(matches!(DataDir::create_empty(&path, &identity()), Err(DataDirError::ForeignFiles { .. })));
        std::fs::remove_dir(path.join("snapshots")).unwrap();
        let mut dir = DataDir::create_empty(&path, &identity()).unwrap();
        dir.change_node_id(&identity(), 8).unwrap();
        assert!(matches!(DataDir::create_empty(&path, &identity()), Err(DataDirError::InUse { .. })));
        drop(dir);
        assert!(matches!(DataDir::create_empty(&path, &identity()), Err(DataDirError::Occupied { .. })));
        assert_eq!(DataDir::open(&path, &identity(), 9).unwrap().node_id(), 8);
    }

    #[test]
    fn second_open_fails_with_path_and_pid() {
        let tmp = tempfile::tempdir().unwrap();
        let _held = DataDir::open(tmp.path(), &identity(), 7).unwrap();
        let error = DataDir::open(tmp.path(), &identity(), 7).unwrap_err();
        assert!(matches!(error, DataDirError::InUse { .. }));
        let text = error.to_string();
        assert!(text.contains(&tmp.path().display().to_string()), "{text}");
        assert!(text.contains(&format!("process {}", std::process::id())), "{text}");
    }

    #[test]
    fn other_cluster_or_node_is_rejected_without_changes() {
        let tmp = tempfile::tempdir().unwrap();
        drop(DataDir::open(tmp.path(), &identity(), 7).unwrap());
        let before = std::fs::read(tmp.path().join(META_FILE)).unwrap();
        let other = DataDirIdentity { cluster: "other".into(), ..identity() };
        assert!(matches!(DataDir::open(tmp.path(), &other, 8), Err(DataDirError::OtherCluster { .. })));
        let other = DataDirIdentity { node: "node-1".into(), ..identity() };
        assert!(matches!(DataDir::open(tmp.path(), &other, 8), Err(DataDirError::OtherNode { .. })));
        assert_eq!(std::fs::read(tmp.path().join(META_FILE)).unwrap(), before);
    }

    #[test]
    fn earlier_format_rises_only_on_request() {
        let tmp = tempfile::tempdir().unwrap();
        write_meta(tmp.path(), &DataDirMeta { format: 1, node_id: 7, identity: identity() }).unwrap();
        let dir = DataDir::open(tmp.path(), &identity(), 8).unwrap();
        assert_eq!(read_meta(tmp.path()).unwrap().format, 1);
        dir.raise_format().unwrap();
        let expected = DataDirMeta { format: CURRENT_FORMAT, node_id: 7, identity: identity() };
        assert_eq!(read_meta(tmp.path()).unwrap(), expected);
    }

    #[test]
    fn newer_format_is_rejected_without_changes() {
        let tmp = tempfile::tempdir().unwrap();
        let newer = "rollcall data format 3\nwhatever comes then\n";
        std::fs::write(tmp.path().join(META_FILE), newer).unwrap();
        let error = DataDir::open(tmp.path(), &identity(), 8).unwrap_err();
        assert!(matches!(error, DataDirError::NewerFormat { found: 3, known: 2, .. }), "{error}");
        assert_eq!(std::fs::read_to_string(tmp.path().join(META_FILE)).unwrap(), newer);
    }

    #[test]
    fn foreign_files_are_rejected_without_changes() {
        let tmp = tempfile::tempdir().unwrap();
        std::fs::write(tmp.path().join("thesis.tex"), "x").unwrap();
        let error = DataDir::open(tmp.path(), &identity(), 7).unwrap_err();
        assert!(matches!(&error, DataDirError::ForeignFiles { file, .. } if file == "thesis.tex"), "{error}");
        assert_eq!(std::fs::read_dir(tmp.path()).unwrap().count(), 1);
    }

    #[test]
    fn fresh_volume_and_interrupted_first_start_are_accepted() {
        let tmp = tempfile::tempdir().unwrap();
        std::fs::create_dir(tmp.path().join("lost+found")).unwrap();
        std::fs::write(tmp.path().join(LOCK_FILE), "1\n").unwrap();
        std::fs::write(tmp.path().join(META_TMP_FILE), "rollc").unwrap();
        assert!(DataDir::open(tmp.path(), &identity(), 7).unwrap().was_created());
    }

    #[test]
    fn one_flipped_bit_in_meta_file_is_corrected_and_two_are_refused() {
        let tmp = tempfile::tempdir().unwrap();
        drop(DataDir::open(tmp.path(), &identity(), 7).unwrap());
        let good = std::fs::read(tmp.path().join(META_FILE)).unwrap();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(tmp.path().join(META_FILE), &bad).unwrap();
            let dir = DataDir::open(tmp.path(), &identity(), 8).unwrap();
            assert_eq!((dir.node_id(), dir.was_meta_corrected()), (7, true), "bit {bit}");
            assert_eq!(std::fs::read(tmp.path().join(META_FILE)).unwrap(), good);
            drop(dir);
            bad[(bit / 8 + 1) % good.len()] ^= 1;
            std::fs::write(tmp.path().join(META_FILE), &bad).unwrap();
            assert!(DataDir::open(tmp.path(), &identity(), 7).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn invalid_names_are_rejected() {
        let tmp = tempfile::tempdir().unwrap();
        for name in ["", "a\nb", &"x".repeat(256)] {
            let bad = DataDirIdentity { node: name.into(), ..identity() };
            assert!(matches!(DataDir::open(tmp.path(), &bad, 7), Err(DataDirError::InvalidName { kind: "node", .. })));
        }
    }
}
