//! Watches this node's file, tells the other nodes what it has, and puts it in force unless it is out of date.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rollcall_cluster::{Cluster, Refused};
use rollcall_config::Config;
use rollcall_state::roster::level::MIGRATION;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::content::Content;
use super::id::FileId;
use super::source::Source;
use super::stored::{FILES, History, REPORTS, Report, known_files, report_name, reports};
use crate::Directory;
use crate::registry::parsed;

/// The pause between two looks at a file. A change is read at the second look after it.
const LOOK_AGAIN: Duration = Duration::from_millis(150);

#[derive(Debug, thiserror::Error)]
#[error("{key}: {why}")]
pub struct FileError {
    key: String,
    why: String,
}

pub struct Watcher {
    id: FileId,
    /// The same as text.
    key: String,
    directory: Arc<Directory>,
    /// `None` while [`Self::run`] has it.
    source: Option<Source>,
    /// The last content that could be used.
    file: Option<Content>,
    error: Option<String>,
    /// The last generation that this node's file was changed to. While that is in force, any further change follows it.
    followed: Option<u64>,
    /// Whether `file` has been in force. If it is so again later, that does not show that this node has kept up.
    was_in_force: bool,
    /// The entry of the registry at the last look, and its history.
    stored: Option<Bytes>,
    history: History,
}

impl Watcher {
    /// Reads all configured files for the first time.
    ///
    /// # Errors
    /// If a file cannot be used at a node's very first start. Later the cluster has the last good content, and a broken file
    /// must not keep its nodes from restarting.
    pub fn all(config: &Config, directory: &Arc<Directory>) -> Result<Vec<Self>, FileError> {
        let has_run = || std::fs::read_dir(&config.node.data_dir).is_ok_and(|mut files| files.next().is_some());
        let mut watchers = Vec::new();
        for (id, path) in FileId::configured(config) {
            directory.files.set_own(&id, None);
            let mut source = Source::new(id.kind, path);
            let read = match source.look() {
                Some(Err(why)) if !has_run() => return Err(FileError { key: id.to_string(), why }),
                read => read,
            };
            let mut watcher = Watcher {
                key: id.to_string(),
                id,
                directory: directory.clone(),
                source: Some(source),
                file: None,
                error: None,
                followed: None,
                was_in_force: false,
                stored: None,
                history: History::default(),
            };
            watcher.take(read);
            watchers.push(watcher);
        }
        Ok(watchers)
    }

    /// Runs as long as the node does.
    pub async fn run(mut self, cluster: Cluster) {
        let Some(mut source) = self.source.take() else { return };
        loop {
            let may_share = is_in_touch(&cluster) && cluster.roster().level() >= MIGRATION;
            if may_share && let Err(error) = self.share(&cluster).await {
                tracing::debug!(key = self.key, %error, "could not share this file with the cluster; trying again");
            }
            sleep(LOOK_AGAIN).await;
            // This fails only when the node stops.
            let Ok((read, kept)) = spawn_blocking(move || (source.look(), source)).await else { return };
            source = kept;
            self.take(read);
        }
    }

    fn take(&mut self, read: Option<Result<Content, String>>) {
        match read {
            None => {}
            Some(Err(error)) => {
                if self.error.as_ref() != Some(&error) {
                    tracing::warn!(key = self.key, error, "a file cannot be used, and changes nothing");
                }
                self.error = Some(error);
            }
            Some(Ok(file)) => {
                self.error = None;
                if self.file.as_ref().is_some_and(|before| before.version == file.version) {
                    return;
                }
                self.directory.files.set_own(&self.id, Some(file.entries.clone()));
                if self.stored.is_none() {
                    self.directory.files_changed();
                }
                self.file = Some(file);
                self.was_in_force = false;
            }
        }
    }

    async fn share(&mut self, cluster: &Cluster) -> Result<(), Refused> {
        self.look_at_registry(cluster);
        self.report(cluster).await?;
        // With a shared disk, another node has often been faster.
        self.look_at_registry(cluster);
        let Some(file) = self.file.as_ref().filter(|file| self.may_replace(cluster, file)) else { return Ok(()) };
        let value = self.history.followed_by(self.id.kind, self.stored.as_ref(), file, &cluster.config().node_name);
        let exchanged = cluster.exchange(FILES, &self.key, self.stored.clone(), Some(value)).await;
        self.look_at_registry(cluster);
        exchanged.map(|_| tracing::info!(key = self.key, "this node's file is now in force on all nodes"))
    }

    fn look_at_registry(&mut self, cluster: &Cluster) {
        let stored = cluster.roster().entry(FILES, &self.key).cloned();
        // Comparing the bytes would take long. The old ones are still held here, so new ones have another address.
        if stored.as_deref().map(<[u8]>::as_ptr) != self.stored.as_deref().map(<[u8]>::as_ptr) {
            self.history = History::of(stored.as_ref());
            self.stored = stored;
        }
        if !self.was_in_force && self.file.as_ref().is_some_and(|file| file.version == self.history.version) {
            self.followed = Some(self.history.generation);
            self.was_in_force = true;
        }
    }

    fn may_replace(&self, cluster: &Cluster, file: &Content) -> bool {
        let History { generation, version, .. } = self.history;
        let all_have_changed_to_it = || {
            let has_changed = |report: Report| report.version == Some(file.version) && report.since == generation;
            reports(&cluster.roster(), &self.id).filter_map(|(_, report)| report).all(has_changed)
        };
        let is_later = || self.followed == Some(generation) || self.history.is_before(file) || all_have_changed_to_it();
        generation == 0 || file.version != version && !self.was_in_force && is_later()
    }

    async fn report(&self, cluster: &Cluster) -> Result<(), Refused> {
        let name = report_name(&self.id, &cluster.config().node_name);
        let before = cluster.roster().entry(REPORTS, &name).cloned();
        let known = before.as_ref().and_then(parsed::<Report>);
        let version = self.file.as_ref().map(|file| file.version).or(known.as_ref().and_then(|known| known.version));
        let same = known.as_ref().filter(|known| known.version == version);
        let since = same.map_or(self.history.generation, |known| known.since);
        let report = Report { version, since, error: self.error.clone() };
        if known.as_ref() != Some(&report) {
            cluster.exchange(REPORTS, &name, before, serde_json::to_vec(&report).ok().map(Bytes::from)).await?;
        }
        Ok(())
    }
}

/// Parses all configured files.
///
/// # Errors
/// The first one that cannot be used.
pub fn check(config: &Config) -> Result<(), FileError> {
    for (id, path) in FileId::configured(config) {
        if let Some(Err(why)) = Source::new(id.kind, path).look() {
            return Err(FileError { key: id.to_string(), why });
        }
    }
    Ok(())
}

/// Withdraws this node's reports about files that it no longer has. Once no node has a file, its content is no longer in force.
pub async fn withdraw_unconfigured(directory: Arc<Directory>, cluster: Cluster) {
    while !is_in_touch(&cluster) {
        sleep(LOOK_AGAIN).await;
    }
    let mut files = known_files(&cluster.roster());
    files.retain(|id| !directory.files.is_configured(id));
    for id in files {
        while !is_in_touch(&cluster) || withdraw(&cluster, &id).await.is_err() {
            sleep(LOOK_AGAIN).await;
        }
    }
}

async fn withdraw(cluster: &Cluster, id: &FileId) -> Result<(), Refused> {
    let name = report_name(id, &cluster.config().node_name);
    let report = cluster.roster().entry(REPORTS, &name).cloned();
    if report.is_some() {
        cluster.exchange(REPORTS, &name, report, None).await?;
    }
    let key = id.to_string();
    let stored = cluster.roster().entry(FILES, &key).cloned();
    if stored.is_some() && reports(&cluster.roster(), id).all(|(_, report)| report.is_none()) {
        cluster.exchange(FILES, &key, stored, None).await?;
        tracing::info!(key, "no node has this file any more: its content is no longer in force");
    }
    Ok(())
}

fn is_in_touch(cluster: &Cluster) -> bool {
    cluster.readiness().is_ok() && cluster.leases().may_route()
}
