//! The body files of a node, and what all its shards need to write them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use metrics::Counter;
use parking_lot::Mutex;
use rollcall_storage::{BodyFileStore, DiskSpace};
use tokio::sync::Notify;

use super::shared_files::SharedFiles;
use super::spills::SpillTracker;
use crate::node::blocking::run_blocking;
use crate::node::clock::next_tick;
use crate::node::disk_space::{DiskSpaceMonitor, log_segment_bytes};
use crate::node::payload_pool::PayloadPool;

/// A segment of the log, or the growth of a log between two snapshots, fills this many files.
const FILES_PER_SEGMENT: u64 = 4;
/// Files are made larger, up to their maximum size, so that a shard has about this many.
const PREFERRED_MAX_FILE_COUNT: u64 = 256;
/// How often unused files are searched for, in addition to after each snapshot.
const DELETION_INTERVAL: Duration = Duration::from_secs(1);

/// The files with the message bodies of all local shards.
pub(crate) struct BodyStorage {
    pub store: BodyFileStore,
    pub disk: Arc<DiskSpaceMonitor>,
    /// Counts the messages that were evicted from memory.
    pub evicted: Counter,
    /// Notified when a shard has stopped using files.
    pub files_released: Notify,
    /// Notified when a read may have found a damaged file.
    pub damage_found: Notify,
    /// The payloads that were read from the files, and are still in use.
    pub payloads: PayloadPool,
    /// Taken after any other lock.
    pub shared_files: Mutex<SharedFiles>,
    pub spills: SpillTracker,
    /// `cluster.snapshot_threshold`
    snapshot_after_bytes: u64,
}

impl BodyStorage {
    pub(crate) fn new(
        store: BodyFileStore,
        disk: Arc<DiskSpaceMonitor>,
        snapshot_after_bytes: u64,
        evicted: Counter,
    ) -> Arc<Self> {
        let files_released = Notify::new();
        let damage_found = Notify::new();
        Arc::new(BodyStorage {
            store,
            disk,
            evicted,
            files_released,
            damage_found,
            payloads: PayloadPool::default(),
            shared_files: Mutex::default(),
            spills: SpillTracker::default(),
            snapshot_after_bytes,
        })
    }

    /// Returns the size of the new files of a shard that has `body_bytes`.
    pub(crate) fn file_bytes(&self, body_bytes: u64) -> u64 {
        let preferred = (self.snapshot_after_bytes / FILES_PER_SEGMENT).max(body_bytes / PREFERRED_MAX_FILE_COUNT);
        preferred.min(max_file_bytes(self.disk.usage()))
    }

    /// Starts the repair of a file whose read has failed with `error`, if that shows damage.
    pub(crate) fn report_read_error(&self, error: &io::Error) {
        if is_damaged_body(error) {
            self.damage_found.notify_one();
        }
    }

    /// Deletes the files that nothing refers to any more, for ever.
    pub(crate) async fn delete_unused_files(self: Arc<Self>) {
        loop {
            tokio::select! {
                biased;
                () = self.files_released.notified() => {}
                () = next_tick(DELETION_INTERVAL) => {}
            }
            if !self.store.has_files_without_handle() {
                continue;
            }
            let store = self.store.clone();
            if let Err(error) = run_blocking(move || store.delete_unused()).await.flatten() {
                // The scrubber reports a damaged snapshot, and the log a failing disk.
                tracing::debug!(%error, "failed to delete unused files of messages");
            }
        }
    }
}

/// Returns the maximum size of a body file. Space is freed in whole files, so a small disk needs small ones.
pub(crate) fn max_file_bytes(disk: DiskSpace) -> u64 {
    log_segment_bytes(disk) / FILES_PER_SEGMENT
}

/// Returns whether reading a body has failed because its file is damaged.
pub(crate) fn is_damaged_body(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}
