//! Watches this node's users files and ACL files.

use std::sync::Arc;

use rollcall_cluster::Cluster;
use rollcall_config::Config;

use super::id::AccessFileId;
use super::source::{FilePoller, PollError};
use super::stored::known_files;
use super::synced::{FileSharing, SyncedFile, wait_until_connected, withdraw_file};
use crate::AccessDirectory;

/// A configured users file or ACL file is unreadable or invalid.
#[derive(Debug, thiserror::Error)]
#[error("{key}: {reason}")]
pub struct AccessFileError {
    key: String,
    reason: Box<PollError>,
}

/// Keeps the registry's copy of one users file or ACL file in sync with this node's copy.
pub struct AccessFileWatcher {
    id: AccessFileId,
    directory: Arc<AccessDirectory>,
    file: SyncedFile,
}

impl AccessFileWatcher {
    /// Reads all configured files for the first time, and returns a watcher for each.
    pub fn for_configured_files(config: &Config, directory: &Arc<AccessDirectory>) -> Vec<Self> {
        let mut watchers = Vec::new();
        for (id, path) in AccessFileId::all_configured(config) {
            let file = SyncedFile::open(id.to_string(), path, id.kind.parser(), FileSharing::Entries);
            let watcher = AccessFileWatcher { id, directory: directory.clone(), file };
            watcher.update_directory();
            watchers.push(watcher);
        }
        watchers
    }

    /// Polls the file and syncs it with the registry for as long as the node runs.
    pub async fn run(mut self, cluster: Cluster) {
        loop {
            if self.file.sync_and_poll(&cluster).await {
                self.update_directory();
            }
        }
    }

    fn update_directory(&self) {
        self.directory.files.set_local(&self.id, self.file.local_content().map(|content| content.entries.clone()));
        if !self.file.is_in_registry() {
            self.directory.on_files_changed();
        }
    }
}

/// Validates all configured users files and ACL files.
///
/// # Errors
/// Returns the error of the first file that is unusable.
pub fn check_files(config: &Config) -> Result<(), AccessFileError> {
    for (id, path) in AccessFileId::all_configured(config) {
        if let Some(Err(reason)) = FilePoller::new(id.kind.parser(), path).poll() {
            return Err(AccessFileError { key: id.to_string(), reason: reason.into() });
        }
    }
    Ok(())
}

/// Withdraws the users files and ACL files that this node no longer has configured.
pub async fn withdraw_unconfigured(directory: Arc<AccessDirectory>, cluster: Cluster) {
    wait_until_connected(&cluster).await;
    let mut files = known_files(&cluster.roster());
    files.retain(|id| !directory.files.is_configured(id));
    for id in files {
        withdraw_file(&cluster, &id.to_string()).await;
    }
}
