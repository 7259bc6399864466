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
    waiting: Mutex<BTreeMap<IdleKey, Arc<Notify>>>,
    next_number: AtomicU64,
}

impl IdleConnections {
    /// Adds a new connection, which waits for its first request.
    pub fn track(self: &Arc<Self>) -> Arc<IdleTracker> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let tracker = IdleTracker { all: self.clone(), number, since: Mutex::new(None), evicted: Arc::default() };
        tracker.set_idle_since(Some(Instant::now()));
        Arc::new(tracker)
    }

    /// Has the connection close that has waited longest, if there is one.
    pub fn evict_oldest(&self) {
        let mut waiting = self.waiting.lock();
        if let Some(oldest) = waiting.first_entry().filter(|oldest| oldest.key().0.elapsed() >= MIN_IDLE_TIME) {
            oldest.remove().notify_one();
        }
    }
}

/// One connection's entry in [`IdleConnections`].
pub struct IdleTracker {
    all: Arc<IdleConnections>,
    number: u64,
    since: Mutex<Option<Instant>>,
    evicted: Arc<Notify>,
}

impl IdleTracker {
    /// `None` while the server is working for the connection.
    pub fn set_idle_since(&self, since: Option<Instant>) {
        let mut known = self.since.lock();
        let mut waiting = self.all.waiting.lock();
        if let Some(before) = std::mem::replace(&mut *known, since) {
            waiting.remove(&(before, self.number));
        }
        if let Some(since) = since {
            waiting.insert((since, self.number), self.evicted.clone());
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
