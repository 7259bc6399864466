//! Watches this node's users files and ACL files, reports their versions to the cluster, and activates a changed file
//! unless it is stale.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rollcall_cluster::{Cluster, OperationError};
use rollcall_config::Config;
use rollcall_state::roster::level::MIGRATION;
use rollcall_util::blocking::spawn_blocking;
use rollcall_util::retry::{retry_until_ok, wait_until};
use tokio::time::sleep;

use super::content::FileContent;
use super::id::AccessFileId;
use super::source::{FilePoller, PollError};
use super::stored::{
    FILES_SECTION, FileHistory, FileReport, REPORTS_SECTION, known_files, report_name, reports_by_node,
};
use crate::AccessDirectory;
use crate::registry::parse_value;

/// How often a file is polled. A change is read at the second poll after it.
const POLL_INTERVAL: Duration = Duration::from_millis(150);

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
    /// `id` as a string.
    key: String,
    directory: Arc<AccessDirectory>,
    /// `None` once [`Self::run`] has taken it.
    poller: Option<FilePoller>,
    /// The last valid content of the local file.
    file: Option<FileContent>,
    error: Option<String>,
    /// The last generation whose content equalled the local file. While that generation is active, any change of the
    /// local file is known to be newer.
    matched_generation: Option<u64>,
    /// Whether the current `file` has matched the active content at some time. Only the first match sets
    /// `matched_generation`: if another node later restores the same content, this node's copy may still be stale.
    was_active: bool,
    /// The registry entry at the last poll, from which `history` was parsed.
    stored: Option<Bytes>,
    history: FileHistory,
}

impl AccessFileWatcher {
    /// Reads all configured files for the first time, and returns a watcher for each.
    pub fn for_configured_files(config: &Config, directory: &Arc<AccessDirectory>) -> Vec<Self> {
        let mut watchers = Vec::new();
        for (id, path) in AccessFileId::all_configured(config) {
            directory.files.set_local(&id, None);
            let mut poller = FilePoller::new(id.kind, path);
            let read = poller.poll();
            let mut watcher = AccessFileWatcher {
                key: id.to_string(),
                id,
                directory: directory.clone(),
                poller: Some(poller),
                file: None,
                error: None,
                matched_generation: None,
                was_active: false,
                stored: None,
                history: FileHistory::default(),
            };
            watcher.apply_poll_result(read);
            watchers.push(watcher);
        }
        watchers
    }

    /// Polls the file and syncs it with the registry for as long as the node runs.
    pub async fn run(mut self, cluster: Cluster) {
        let Some(mut poller) = self.poller.take() else { return };
        loop {
            let may_sync = is_connected_to_cluster(&cluster) && cluster.roster().level() >= MIGRATION;
            if may_sync && let Err(error) = self.sync_with_registry(&cluster).await {
                tracing::debug!(key = self.key, %error, "failed to sync access file with the registry; retrying");
            }
            sleep(POLL_INTERVAL).await;
            // This fails only when the node stops.
            let Ok((read, returned_poller)) = spawn_blocking(move || (poller.poll(), poller)).await else { return };
            poller = returned_poller;
            self.apply_poll_result(read);
        }
    }

    fn apply_poll_result(&mut self, read: Option<Result<FileContent, PollError>>) {
        match read {
            None => {}
            Some(Err(error)) => {
                let error = error.to_string();
                if self.error.as_ref() != Some(&error) {
                    tracing::warn!(key = self.key, error, "failed to load access file; keeping the previous content");
                }
                self.error = Some(error);
            }
            Some(Ok(file)) => {
                self.error = None;
                if self.file.as_ref().is_some_and(|before| before.version == file.version) {
                    return;
                }
                self.directory.files.set_local(&self.id, Some(file.entries.clone()));
                if self.stored.is_none() {
                    self.directory.on_files_changed();
                }
                self.file = Some(file);
                self.was_active = false;
            }
        }
    }

    /// Reports the local version, and makes the local file the active one if it is newer.
    async fn sync_with_registry(&mut self, cluster: &Cluster) -> Result<(), OperationError> {
        self.refresh_from_registry(cluster);
        self.publish_report(cluster).await?;
        // Read again: with a shared disk, another node has often stored the same change in the meantime.
        self.refresh_from_registry(cluster);
        let Some(file) = self.file.as_ref().filter(|file| self.may_replace(cluster, file)) else { return Ok(()) };
        let value = self.history.next_entry(self.id.kind, self.stored.as_ref(), file, &cluster.config().node_name);
        let exchanged =
            cluster.registry().compare_and_swap(FILES_SECTION, &self.key, self.stored.clone(), Some(value)).await;
        self.refresh_from_registry(cluster);
        exchanged.map(|_| tracing::info!(key = self.key, "activated this node's access file on all nodes"))
    }

    fn refresh_from_registry(&mut self, cluster: &Cluster) {
        let stored = cluster.roster().registry_entry(FILES_SECTION, &self.key).cloned();
        // Compare addresses, because comparing the bytes would be slow. The old bytes are still referenced here, so new
        // ones cannot have the same address.
        if stored.as_deref().map(<[u8]>::as_ptr) != self.stored.as_deref().map(<[u8]>::as_ptr) {
            self.history = FileHistory::from_entry(stored.as_ref());
            self.stored = stored;
        }
        if !self.was_active && self.file.as_ref().is_some_and(|file| file.version == self.history.version) {
            self.matched_generation = Some(self.history.generation);
            self.was_active = true;
        }
    }

    /// Returns whether the local `file` should replace the content in the registry.
    fn may_replace(&self, cluster: &Cluster, file: &FileContent) -> bool {
        let FileHistory { generation, version, .. } = self.history;
        let all_nodes_have_file = || {
            let has_changed =
                |report: FileReport| report.version == Some(file.version) && report.since_generation == generation;
            reports_by_node(&cluster.roster(), &self.id).filter_map(|(_, report)| report).all(has_changed)
        };
        let is_later =
            || self.matched_generation == Some(generation) || self.history.is_older_than(file) || all_nodes_have_file();
        generation == 0 || file.version != version && !self.was_active && is_later()
    }

    /// Stores this node's [`FileReport`] in the registry, if it has changed.
    async fn publish_report(&self, cluster: &Cluster) -> Result<(), OperationError> {
        let name = report_name(&self.id, &cluster.config().node_name);
        let before = cluster.roster().registry_entry(REPORTS_SECTION, &name).cloned();
        let previous = before.as_ref().and_then(parse_value::<FileReport>);
        let version =
            self.file.as_ref().map(|file| file.version).or(previous.as_ref().and_then(|previous| previous.version));
        let same = previous.as_ref().filter(|previous| previous.version == version);
        let since_generation = same.map_or(self.history.generation, |previous| previous.since_generation);
        let report = FileReport { version, since_generation, error: self.error.clone() };
        if previous.as_ref() != Some(&report) {
            let after = serde_json::to_vec(&report).ok().map(Bytes::from);
            cluster.registry().compare_and_swap(REPORTS_SECTION, &name, before, after).await?;
        }
        Ok(())
    }
}

/// Validates all configured users files and ACL files.
///
/// # Errors
/// Returns the error of the first file that is unusable.
pub fn check_files(config: &Config) -> Result<(), AccessFileError> {
    for (id, path) in AccessFileId::all_configured(config) {
        if let Some(Err(reason)) = FilePoller::new(id.kind, path).poll() {
            return Err(AccessFileError { key: id.to_string(), reason: reason.into() });
        }
    }
    Ok(())
}

/// Withdraws this node's reports about files that it no longer has configured. A file's content is deactivated once no
/// node reports it.
pub async fn withdraw_unconfigured(directory: Arc<AccessDirectory>, cluster: Cluster) {
    let connected = || wait_until(POLL_INTERVAL, || is_connected_to_cluster(&cluster));
    connected().await;
    let mut files = known_files(&cluster.roster());
    files.retain(|id| !directory.files.is_configured(id));
    for id in files {
        retry_until_ok(POLL_INTERVAL, || async {
            connected().await;
            withdraw_report(&cluster, &id).await
        })
        .await;
    }
}

/// Removes this node's report about a file, and also the file's content if no other node reports it.
async fn withdraw_report(cluster: &Cluster, id: &AccessFileId) -> Result<(), OperationError> {
    let name = report_name(id, &cluster.config().node_name);
    let report = cluster.roster().registry_entry(REPORTS_SECTION, &name).cloned();
    if report.is_some() {
        cluster.registry().compare_and_swap(REPORTS_SECTION, &name, report, None).await?;
    }
    let key = id.to_string();
    let stored = cluster.roster().registry_entry(FILES_SECTION, &key).cloned();
    if stored.is_some() && reports_by_node(&cluster.roster(), id).all(|(_, report)| report.is_none()) {
        cluster.registry().compare_and_swap(FILES_SECTION, &key, stored, None).await?;
        tracing::info!(key, "deactivated access file that no node has configured any more");
    }
    Ok(())
}

fn is_connected_to_cluster(cluster: &Cluster) -> bool {
    cluster.lifecycle().readiness().is_ok() && cluster.leases().may_route()
}
