//! Reports the version of this node's copy of a file to the cluster, and activates a changed copy unless it is stale.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use rollcall_cluster::{Cluster, OperationError};
use rollcall_util::blocking::spawn_blocking;
use rollcall_util::retry::{retry_until_ok, wait_until};
use tokio::time::sleep;

use super::content::{FileContent, FileParser};
use super::removed_users::record_removed_tenant_users;
use super::source::{FilePoller, PollError};
use super::stored::{FILES_SECTION, FileHistory, FileReport, REPORTS_SECTION, report_name, reports_by_node};
use crate::registry::parse_value;

/// How often a file is polled. A change is read at the second poll after it.
const POLL_INTERVAL: Duration = Duration::from_millis(150);

/// What the registry keeps of a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FileSharing {
    Entries,
    /// For a file with secrets.
    VersionOnly,
}

/// This node's copy of a file that all nodes should have.
pub struct SyncedFile {
    /// Its configuration key.
    key: String,
    sharing: FileSharing,
    /// `None` while it polls.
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

impl SyncedFile {
    /// Reads the file for the first time.
    pub fn open(key: String, path: PathBuf, parser: FileParser, sharing: FileSharing) -> Self {
        let mut poller = FilePoller::new(parser, path);
        let read = poller.poll();
        let mut file = SyncedFile {
            key,
            sharing,
            poller: Some(poller),
            file: None,
            error: None,
            matched_generation: None,
            was_active: false,
            stored: None,
            history: FileHistory::default(),
        };
        file.apply_poll_result(read);
        file
    }

    /// Returns the last valid content of the local copy.
    pub(super) fn local_content(&self) -> Option<&FileContent> {
        self.file.as_ref()
    }

    /// Returns the local content, if this node is sure that the cluster follows it.
    pub fn active_content(&mut self, cluster: &Cluster) -> Option<&FileContent> {
        self.refresh_from_registry(cluster);
        self.file.as_ref().filter(|file| file.version == self.history.version && is_connected_to_cluster(cluster))
    }

    pub(super) fn is_in_registry(&self) -> bool {
        self.stored.is_some()
    }

    /// Syncs with the registry, waits for the next poll, and returns whether the local content has changed.
    pub async fn sync_and_poll(&mut self, cluster: &Cluster) -> bool {
        if is_connected_to_cluster(cluster)
            && let Err(error) = self.sync_with_registry(cluster).await
        {
            tracing::debug!(key = self.key, %error, "failed to sync file with the registry; retrying");
        }
        sleep(POLL_INTERVAL).await;
        // These fail only when the node stops.
        let Some(mut poller) = self.poller.take() else { return false };
        let Ok((read, poller)) = spawn_blocking(move || (poller.poll(), poller)).await else { return false };
        self.poller = Some(poller);
        self.apply_poll_result(read)
    }

    /// Returns whether the content has changed.
    fn apply_poll_result(&mut self, read: Option<Result<FileContent, PollError>>) -> bool {
        match read {
            None => {}
            Some(Err(error)) => {
                let error = error.to_string();
                if self.error.as_ref() != Some(&error) {
                    tracing::warn!(key = self.key, error, "failed to load file; keeping the previous content");
                }
                self.error = Some(error);
            }
            Some(Ok(file)) => {
                self.error = None;
                if self.file.as_ref().is_none_or(|before| before.version != file.version) {
                    self.file = Some(file);
                    self.was_active = false;
                    return true;
                }
            }
        }
        false
    }

    /// Reports the local version, and makes the local file the active one if it is newer.
    async fn sync_with_registry(&mut self, cluster: &Cluster) -> Result<(), OperationError> {
        self.refresh_from_registry(cluster);
        self.publish_report(cluster).await?;
        // Read again: with a shared disk, another node has often stored the same change in the meantime.
        self.refresh_from_registry(cluster);
        let Some(file) = self.file.as_ref().filter(|file| self.may_replace(cluster, file)) else { return Ok(()) };
        let entries: &[u8] = if self.sharing == FileSharing::Entries { &file.entries } else { &[] };
        let value = self.history.next_entry(self.stored.as_ref(), file, entries, &cluster.config().node_name);
        record_removed_tenant_users(cluster, &self.key, self.stored.as_ref(), entries).await?;
        let exchanged =
            cluster.registry().compare_and_swap(FILES_SECTION, &self.key, self.stored.clone(), Some(value)).await;
        self.refresh_from_registry(cluster);
        exchanged.map(|_| tracing::info!(key = self.key, "activated this node's file on all nodes"))
    }

    fn refresh_from_registry(&mut self, cluster: &Cluster) {
        let stored = cluster.roster().registry().get(FILES_SECTION, &self.key).cloned();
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
            reports_by_node(&cluster.roster(), &self.key).filter_map(|(_, report)| report).all(has_changed)
        };
        let is_later =
            || self.matched_generation == Some(generation) || self.history.is_older_than(file) || all_nodes_have_file();
        generation == 0 || file.version != version && !self.was_active && is_later()
    }

    /// Stores this node's [`FileReport`] in the registry, if it has changed.
    async fn publish_report(&self, cluster: &Cluster) -> Result<(), OperationError> {
        let name = report_name(&self.key, &cluster.config().node_name);
        let before = cluster.roster().registry().get(REPORTS_SECTION, &name).cloned();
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

/// Withdraws this node's report about a file that it no longer has configured. The file's content is deactivated once no
/// node reports it.
pub async fn withdraw_file(cluster: &Cluster, key: &str) {
    retry_until_ok(POLL_INTERVAL, || async {
        wait_until_connected(cluster).await;
        withdraw_report(cluster, key).await
    })
    .await;
}

async fn withdraw_report(cluster: &Cluster, key: &str) -> Result<(), OperationError> {
    let name = report_name(key, &cluster.config().node_name);
    let report = cluster.roster().registry().get(REPORTS_SECTION, &name).cloned();
    if report.is_some() {
        cluster.registry().compare_and_swap(REPORTS_SECTION, &name, report, None).await?;
    }
    let stored = cluster.roster().registry().get(FILES_SECTION, key).cloned();
    if stored.is_some() && reports_by_node(&cluster.roster(), key).all(|(_, report)| report.is_none()) {
        record_removed_tenant_users(cluster, key, stored.as_ref(), &[]).await?;
        cluster.registry().compare_and_swap(FILES_SECTION, key, stored, None).await?;
        tracing::info!(key, "deactivated file that no node has configured any more");
    }
    Ok(())
}

fn is_connected_to_cluster(cluster: &Cluster) -> bool {
    cluster.lifecycle().readiness().is_ok() && cluster.leases().may_route()
}

pub(super) async fn wait_until_connected(cluster: &Cluster) {
    wait_until(POLL_INTERVAL, || is_connected_to_cluster(cluster)).await;
}
