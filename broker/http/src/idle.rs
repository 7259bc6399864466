//! Tracks the connections that wait for their clients, so that a full server can close one of them for a new client.
//!
//! A connection waits while it has no request, and while a request's body is awaited. One that is being answered is never closed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// A connection has this long to send its request before it can be closed for another one.
pub const MIN_IDLE_TIME: Duration = Duration::from_millis(100);

/// Since when a connection waits, and its number.
type IdleKey = (Instant, u64);

/// The waiting connections of one server, the longest waiting first.
#[derive(Default)]
pub struct IdleConnections {
    by_idle_since: Mutex<BTreeMap<IdleKey, Arc<Notify>>>,
    next_id: AtomicU64,
}

impl IdleConnections {
    /// Adds a new connection, which waits for its first request.
    pub fn track(self: &Arc<Self>) -> Arc<IdleTracker> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let tracker = IdleTracker { connections: self.clone(), id, since: Mutex::new(None), evicted: Arc::default() };
        tracker.set_idle_since(Some(Instant::now()));
        Arc::new(tracker)
    }

    /// Has the connection close that has waited longest, if there is one.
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
    /// `None` while the server is working for the connection.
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

    /// Waits until the connection is to close.
    pub async fn evicted(&self) {
        self.evicted.notified().await;
    }
}

impl Drop for IdleTracker {
    fn drop(&mut self) {
        self.set_idle_since(None);
    }
}
