//! A marker file for a node that has lost data which it had acknowledged. It survives restarts until the node has
//! copied that data from its peers.

use std::io;
use std::path::PathBuf;

use super::DataDir;
use crate::disk::{DiskFile, remove_file, sync_dir};

/// The name of the marker file that exists while the node is being repaired.
const REPAIRING_FILE: &str = "repairing";
/// The name of the marker file that exists while the damaged files are being removed, so that the removal is finished
/// after a crash.
const DISCARDING_FILE: &str = "discarding";

/// A handle to the marker file that says that this node is being repaired from its peers.
#[derive(Clone, Debug)]
pub struct RepairMarker {
    dir: PathBuf,
    /// The directories whose contents other nodes also have.
    replicated_dirs: [PathBuf; 3],
}

impl RepairMarker {
    pub(super) fn new(data_dir: &DataDir) -> Self {
        let replicated_dirs = [data_dir.raft_log_dir(), data_dir.snapshots_dir(), data_dir.events_dir()];
        RepairMarker { dir: data_dir.path().to_owned(), replicated_dirs }
    }

    /// Returns whether the node is being repaired.
    pub fn is_set(&self) -> bool {
        self.dir.join(REPAIRING_FILE).exists()
    }

    /// Durably marks the node as being repaired.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn set(&self) -> io::Result<()> {
        self.create_empty_file(REPAIRING_FILE)
    }

    /// Durably removes the marker, if it is set.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn clear(&self) -> io::Result<()> {
        if self.is_set() { remove_file(&self.dir.join(REPAIRING_FILE)) } else { Ok(()) }
    }

    /// Removes the Raft log, the snapshots and the event log, and sets the marker. The node keeps its identity and its
    /// other files.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn discard_replicated_data(&self) -> io::Result<()> {
        self.create_empty_file(DISCARDING_FILE)?;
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

    fn create_empty_file(&self, name: &str) -> io::Result<()> {
        DiskFile::create(&self.dir.join(name))?.sync_all()?;
        sync_dir(&self.dir)
    }
}
