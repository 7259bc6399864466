//! Stores on disk the message bodies that exceed the shards' memory budget.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use metrics::Counter;
use parking_lot::Mutex;
use rollcall_storage::{RaftLog, SpillStore};

use crate::node::disk_space::DiskSpaceMonitor;

/// The spilled message bodies of all local shards. They need not be durable, because the log or a snapshot has them
/// too.
pub(crate) struct SpillManager {
    bodies: Arc<SpillStore>,
    /// Marked as failed if a spilled body cannot be read back, because only a restart can rebuild it.
    log: RaftLog,
    /// Counts the spilled messages.
    spilled: Counter,
    disk: Arc<DiskSpaceMonitor>,
    next_namespace: AtomicU32,
    deferred: Arc<Mutex<DeferredRemovals>>,
}

/// Separates the spilled bodies of one shard from all others. A state that is restored from a snapshot gets a new
/// namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SpillNamespace(u32);

/// The removals that wait until no snapshot can read the bodies any more.
#[derive(Default)]
struct DeferredRemovals {
    read_guards: usize,
    freed: Vec<(SpillNamespace, u64)>,
    removed_namespaces: Vec<SpillNamespace>,
}

/// Defers all removals from the [`SpillManager`] while it exists, so that a snapshot can read the bodies that it refers
/// to.
pub(crate) struct SpillReadGuard {
    bodies: Arc<SpillStore>,
    deferred: Arc<Mutex<DeferredRemovals>>,
}

impl SpillManager {
    pub(crate) fn new(bodies: SpillStore, log: RaftLog, spilled: Counter, disk: Arc<DiskSpaceMonitor>) -> Arc<Self> {
        let bodies = Arc::new(bodies);
        let next_namespace = AtomicU32::new(1);
        Arc::new(SpillManager { bodies, log, spilled, disk, next_namespace, deferred: Arc::default() })
    }

    /// Allocates an empty namespace.
    pub(crate) fn new_namespace(&self) -> SpillNamespace {
        SpillNamespace(self.next_namespace.fetch_add(1, Ordering::Relaxed))
    }

    /// Writes bodies, each with its id.
    ///
    /// # Errors
    /// If the disk fails or is almost full. The messages then stay in memory.
    pub(crate) fn put(&self, namespace: SpillNamespace, bodies: &[(u64, Bytes)]) -> io::Result<()> {
        if !self.disk.try_reserve(bodies.iter().map(|(_, body)| body.len() as u64).sum()) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.bodies.put(namespace.0, bodies)?;
        self.spilled.increment(bodies.len() as u64);
        Ok(())
    }

    /// Reads a body back.
    ///
    /// # Errors
    /// `NotFound` if it was removed after it was looked up. Any other error means that this node has lost it, and also
    /// marks the write-ahead log as failed.
    pub(crate) fn get(&self, namespace: SpillNamespace, id: u64) -> io::Result<Bytes> {
        self.bodies.get(namespace.0, id).inspect_err(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                self.log.mark_failed("reading a spilled message", error);
            }
        })
    }

    /// Removes bodies that no inbox or retained message refers to any more.
    pub(crate) fn release(&self, namespace: SpillNamespace, ids: &[u64]) {
        if ids.is_empty() {
            return;
        }
        let mut deferred = self.deferred.lock();
        if deferred.read_guards > 0 {
            deferred.freed.extend(ids.iter().map(|id| (namespace, *id)));
        } else {
            self.bodies.remove(namespace.0, ids.iter().copied());
        }
    }

    /// Removes all bodies in a namespace that will not be used again.
    pub(crate) fn remove_namespace(&self, namespace: SpillNamespace) {
        let mut deferred = self.deferred.lock();
        if deferred.read_guards > 0 {
            deferred.removed_namespaces.push(namespace);
        } else {
            self.bodies.remove_group(namespace.0);
        }
    }

    /// Defers removals until the returned guard is dropped.
    pub(crate) fn read_guard(&self) -> SpillReadGuard {
        self.deferred.lock().read_guards += 1;
        SpillReadGuard { bodies: self.bodies.clone(), deferred: self.deferred.clone() }
    }
}

impl Drop for SpillReadGuard {
    fn drop(&mut self) {
        let mut deferred = self.deferred.lock();
        deferred.read_guards -= 1;
        if deferred.read_guards == 0 {
            for (namespace, id) in std::mem::take(&mut deferred.freed) {
                self.bodies.remove(namespace.0, [id]);
            }
            for namespace in std::mem::take(&mut deferred.removed_namespaces) {
                self.bodies.remove_group(namespace.0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::spill::open_spill_manager;

    #[test]
    fn unreadable_body_fails_the_log_but_released_body_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let spill = open_spill_manager(dir.path());
        // More than sled keeps in its cache.
        let many: Vec<_> = (0..40).map(|id| (id, Bytes::from(vec![id as u8; 4 << 20]))).collect();
        let namespace = spill.new_namespace();
        spill.put(namespace, &many).unwrap();
        spill.release(namespace, &[0]);
        assert_eq!(spill.get(namespace, 0).unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!((spill.get(namespace, 1).unwrap(), spill.log.failure_reason()), (many[1].1.clone(), None));
        truncate_all_files(&dir.path().join("bodies"));
        assert!(
            many[1..].iter().any(|(id, _)| spill.get(namespace, *id).is_err()),
            "sled served all bodies from its cache"
        );
        let reason = spill.log.failure_reason().unwrap();
        assert!(reason.contains("while reading a spilled message"), "{reason}");
    }

    #[test]
    fn removals_are_deferred_until_last_read_guard_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let spill = open_spill_manager(dir.path());
        let old = spill.new_namespace();
        let new = spill.new_namespace();
        let all = [(1, Bytes::from_static(b"one")), (2, Bytes::from_static(b"two"))];
        spill.put(old, &all).unwrap();
        let guard = spill.read_guard();
        let second_guard = spill.read_guard();
        spill.release(old, &[1]);
        spill.remove_namespace(old);
        spill.put(new, &all).unwrap();
        drop(guard);
        assert_eq!((spill.get(old, 1).unwrap(), spill.get(old, 2).unwrap()), (all[0].1.clone(), all[1].1.clone()));
        drop(second_guard);
        assert!([1, 2].iter().all(|id| spill.get(old, *id).is_err()));
        assert_eq!(spill.get(new, 1).unwrap(), all[0].1);
    }

    fn truncate_all_files(dir: &std::path::Path) {
        for item in std::fs::read_dir(dir).unwrap() {
            let path = item.unwrap().path();
            if path.is_dir() {
                truncate_all_files(&path);
            } else {
                std::fs::File::options().write(true).open(&path).unwrap().set_len(0).unwrap();
            }
        }
    }
}
