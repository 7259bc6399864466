//! Tracks idle connections, so that a full server can evict one to make room for a new client.
//!
//! A connection is idle between requests, and while the server waits for a request body. One whose request is being
//! handled is never evicted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// How long a connection must have been idle before it can be evicted. This gives a new one time to send its request.
pub const MIN_IDLE_TIME: Duration = Duration::from_millis(100);

/// When a connection became idle, and its id.
type IdleKey = (Instant, u64);

/// The idle connections of one server, ordered by how long they have been idle.
#[derive(Default)]
pub struct IdleConnections {
    by_idle_since: Mutex<BTreeMap<IdleKey, Arc<Notify>>>,
    next_id: AtomicU64,
}

impl IdleConnections {
    /// Registers a new connection, which is idle until its first request.
    pub fn track(self: &Arc<Self>) -> Arc<IdleTracker> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let tracker = IdleTracker { connections: self.clone(), id, since: Mutex::new(None), evicted: Arc::default() };
        tracker.set_idle_since(Some(Instant::now()));
        Arc::new(tracker)
    }

    /// Signals the connection that has been idle longest to close, if it has been idle for [`MIN_IDLE_TIME`].
    pub fn evict_oldest(&self) {
        let mut by_idle_since = self.by_idle_since.lock();
        if let Some(oldest) = by_idle_since.first_entry().filter(|oldest| oldest.key().0.elapsed() >= MIN_IDLE_TIME) {
            oldest.remove().notify_one();
        }
    }
}

/// One connection's entry in [`IdleConnections`].
pub struct IdleTracker {
    connections: Arc<IdleConnections>,
    id: u64,
    since: Mutex<Option<Instant>>,
    evicted: Arc<Notify>,
}

impl IdleTracker {
    /// Marks the connection as idle since the given time, or as busy with `None`.
    pub fn set_idle_since(&self, since: Option<Instant>) {
        let mut current = self.since.lock();
        let mut by_idle_since = self.connections.by_idle_since.lock();
        if let Some(before) = std::mem::replace(&mut *current, since) {
            by_idle_since.remove(&(before, self.id));
        }
        if let Some(since) = since {
            by_idle_since.insert((since, self.id), self.evicted.clone());
        }
    }

    /// Completes when the connection is evicted.
    pub async fn evicted(&self) {
        self.evicted.notified().await;
    }
}

impl Drop for IdleTracker {
    fn drop(&mut self) {
        self.set_idle_since(None);
    }
}
