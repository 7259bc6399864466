//! Frees the disk space of deleted files in small steps.
//!
//! A file system frees all blocks of a deleted file when its last descriptor is closed. That can occupy the disk for about
//! a millisecond per MiB, and every sync of the write-ahead log waits meanwhile.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use rollcall_platform::environment::simulator;

const TRUNCATION_STEP_BYTES: u64 = 1 << 20;
/// A step and the pause after it take at most this long, so space returns at 250 MiB/s or at the speed of the disk.
const MAX_STEP_INTERVAL: Duration = Duration::from_millis(4);
/// How many calls of [`BackgroundReclaimer::reclaim`] may wait for its thread.
const MAX_QUEUED_DELETIONS: usize = 2;

/// Truncates a deleted file step by step, and closes it. Nothing else in this process may read it.
pub(crate) fn reclaim_space(file: File) {
    let Ok(metadata) = file.metadata() else { return };
    // An operator's copy of the data directory may consist of hard links. A simulated node has no thread that may sleep.
    if metadata.nlink() > 0 || simulator().is_some() {
        return;
    }
    let step_count = metadata.len().div_ceil(TRUNCATION_STEP_BYTES);
    for steps_left in (1..step_count).rev() {
        let started_at = Instant::now();
        if file.set_len(steps_left * TRUNCATION_STEP_BYTES).is_err() {
            return;
        }
        // Others get the disk for as long as the step has taken.
        let step_time = started_at.elapsed();
        thread::sleep(step_time.min(MAX_STEP_INTERVAL.saturating_sub(step_time)));
    }
}

/// Runs [`reclaim_space`] on a thread of its own, for a caller that must not wait.
#[derive(Debug, Default)]
pub(crate) struct BackgroundReclaimer(Option<SyncSender<Vec<File>>>);

impl BackgroundReclaimer {
    /// Starts to free `files`. If the thread is too far behind or cannot be started, it closes them at once.
    pub(crate) fn reclaim(&mut self, files: Vec<File>) {
        if self.0.is_none() && simulator().is_none() {
            let (sender, deleted) = sync_channel::<Vec<File>>(MAX_QUEUED_DELETIONS);
            let builder = thread::Builder::new().name("reclaim".into());
            self.0 = builder.spawn(|| deleted.into_iter().flatten().for_each(reclaim_space)).ok().map(|_| sender);
        }
        if let Some(sender) = &self.0 {
            drop(sender.try_send(files));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE_BYTES: u64 = 4 * TRUNCATION_STEP_BYTES + 1;

    /// Deletes a sparse file, reclaims its space, and returns the length that another descriptor then sees.
    fn length_after_reclaiming(has_hard_link: bool) -> u64 {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = File::create(&path).unwrap();
        file.set_len(FILE_BYTES).unwrap();
        if has_hard_link {
            std::fs::hard_link(&path, dir.path().join("copy")).unwrap();
        }
        std::fs::remove_file(&path).unwrap();
        reclaim_space(file.try_clone().unwrap());
        file.metadata().unwrap().len()
    }

    #[test]
    fn deleted_file_shrinks_before_it_is_closed() {
        assert_eq!(length_after_reclaiming(false), TRUNCATION_STEP_BYTES);
    }

    #[test]
    fn hard_link_keeps_its_content() {
        assert_eq!(length_after_reclaiming(true), FILE_BYTES);
    }
}
