//! Marks a node that has lost data which it had acknowledged. The mark outlasts restarts, until the node has that data again.

use std::io;
use std::path::PathBuf;

use super::DataDir;
use crate::disk::{DiskFile, remove_file, sync_dir};

const REPAIRING_FILE: &str = "repairing";
/// Exists while the damaged files are being removed, so that this is finished after a crash.
const DISCARDING_FILE: &str = "discarding";

#[derive(Clone, Debug)]
pub struct RepairMarker {
    dir: PathBuf,
    /// The folders with what the other nodes have too.
    replicated_dirs: [PathBuf; 3],
}

impl RepairMarker {
    pub(super) fn new(data_dir: &DataDir) -> Self {
        let replicated_dirs = [data_dir.raft_log(), data_dir.snapshots(), data_dir.events()];
        RepairMarker { dir: data_dir.path().to_owned(), replicated_dirs }
    }

    pub fn is_set(&self) -> bool {
        self.dir.join(REPAIRING_FILE).exists()
    }

    /// # Errors
    /// If the disk fails.
    pub fn set(&self) -> io::Result<()> {
        self.create_marker(REPAIRING_FILE)
    }

    /// # Errors
    /// If the disk fails.
    pub fn clear(&self) -> io::Result<()> {
        if self.is_set() { remove_file(&self.dir.join(REPAIRING_FILE)) } else { Ok(()) }
    }

    /// Removes the log, the snapshots and the events, and sets the mark. The node keeps its identity and its other files.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn discard_replicated_data(&self) -> io::Result<()> {
        self.create_marker(DISCARDING_FILE)?;
        self.finish_discarding()
    }

    /// Completes [`Self::discard_replicated_data`] if a crash has interrupted it.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn finish_discarding(&self) -> io::Result<()> {
        if !self.dir.join(DISCARDING_FILE).try_exists()? {
            return Ok(());
        }
        self.replicated_dirs.iter().filter(|dir| dir.exists()).try_for_each(std::fs::remove_dir_all)?;
        self.set()?;
        remove_file(&self.dir.join(DISCARDING_FILE))
    }

    fn create_marker(&self, name: &str) -> io::Result<()> {
        DiskFile::create(&self.dir.join(name))?.sync_all()?;
        sync_dir(&self.dir)
    }
}
