//! The marker files of a node whose data is lost or wrong. They survive restarts until the node has copied the data of
//! its peers.

use std::io;
use std::path::PathBuf;

use super::{DataDir, marker};
use crate::disk::remove_file;
use crate::set_aside::SetAsideDir;

/// The name of the marker file that exists while the node is being repaired.
const REPAIRING_FILE: &str = "repairing";
/// The name of the marker file that exists while the damaged files are being set aside, so that this is finished
/// after a crash.
const DISCARDING_FILE: &str = "discarding";
/// The name of the marker file that says how the node's data differs from the cluster's.
const DIVERGED_FILE: &str = "diverged";

/// A handle to the marker files that say how far this node's repair from its peers has come.
#[derive(Clone, Debug)]
pub struct RepairMarker {
    dir: PathBuf,
    /// The directories whose contents other nodes also have, starting with the Raft log.
    replicated_dirs: [PathBuf; 5],
}

impl RepairMarker {
    pub(super) fn new(data_dir: &DataDir) -> Self {
        let replicated_dirs = [
            data_dir.raft_log_dir(),
            data_dir.snapshots_dir(),
            data_dir.bodies_dir(),
            data_dir.events_dir(),
            data_dir.presence_dir(),
        ];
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
        marker::write(&self.dir.join(REPAIRING_FILE), "")
    }

    /// Durably removes the marker, if it is set.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn clear(&self) -> io::Result<()> {
        marker::remove(&self.dir.join(REPAIRING_FILE))
    }

    /// Returns whether the node's data has been set aside, and nothing has been stored since.
    pub fn has_just_discarded(&self) -> bool {
        self.is_set() && self.replicated_dirs[1..].iter().all(|dir| !dir.exists())
    }

    /// Durably records that the node's data differs from the cluster's, so that the node never serves it again.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn mark_diverged(&self, difference: &str) -> io::Result<()> {
        marker::write(&self.dir.join(DIVERGED_FILE), difference)
    }

    /// Returns the difference that [`Self::mark_diverged`] has recorded, if any.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn divergence(&self) -> io::Result<Option<String>> {
        marker::read(&self.dir.join(DIVERGED_FILE))
    }

    /// Durably undoes [`Self::mark_diverged`].
    ///
    /// # Errors
    /// If the disk fails.
    pub fn clear_divergence(&self) -> io::Result<()> {
        marker::remove(&self.dir.join(DIVERGED_FILE))
    }

    /// Sets the Raft log, the snapshots, the body files, the event log and the presence history aside, and marks the node as being
    /// repaired. It keeps its identity and its other files.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn discard_replicated_data(&self) -> io::Result<()> {
        marker::write(&self.dir.join(DISCARDING_FILE), "")?;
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
        SetAsideDir::in_data_dir(&self.dir).move_in(&self.replicated_dirs)?;
        self.set()?;
        self.clear_divergence()?;
        remove_file(&self.dir.join(DISCARDING_FILE))
    }
}
