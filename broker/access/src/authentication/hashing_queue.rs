//! Limits how many passwords are hashed at once, and decides which login is next.
//!
//! Logins are served in order until they queue up. Then the newest goes first, because the client of the oldest is about
//! to give up. Its hash would be wasted if it returned on another node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Once a login has waited this long, the newest is served first.
const OVERLOAD_WAIT: Duration = Duration::from_millis(500);

/// A semaphore with a bounded queue, which becomes last in, first out under overload.
pub struct HashingQueue {
    max_waiting: usize,
    state: Mutex<QueueState>,
}

struct QueueState {
    free_permits: usize,
    last_ticket: u64,
    waiting: BTreeMap<u64, WaitingLogin>,
}

struct WaitingLogin {
    since: Instant,
    permit: oneshot::Sender<HashingPermit>,
}

/// The right to compute one hash. Dropping it passes it on.
pub struct HashingPermit(Arc<HashingQueue>);

/// Removes a login from the queue when its future is dropped.
struct QueueEntryGuard<'a> {
    queue: &'a HashingQueue,
    ticket: u64,
}

impl HashingQueue {
    pub fn new(permits: usize, max_waiting: usize) -> Arc<Self> {
        let state = QueueState { free_permits: permits, last_ticket: 0, waiting: BTreeMap::new() };
        Arc::new(HashingQueue { max_waiting, state: Mutex::new(state) })
    }

    /// Waits for a permit. Returns `None` at once if the queue is full.
    pub async fn acquire(self: &Arc<Self>) -> Option<HashingPermit> {
        let (sender, receiver) = oneshot::channel();
        let _entry = {
            let mut state = self.state.lock();
            if state.free_permits > 0 {
                state.free_permits -= 1;
                return Some(HashingPermit(self.clone()));
            }
            if state.waiting.len() >= self.max_waiting {
                return None;
            }
            state.last_ticket += 1;
            let ticket = state.last_ticket;
            state.waiting.insert(ticket, WaitingLogin { since: Instant::now(), permit: sender });
            QueueEntryGuard { queue: self, ticket }
        };
        receiver.await.ok()
    }
}

impl Drop for HashingPermit {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        let is_overloaded = state.waiting.values().next().is_some_and(|oldest| oldest.since.elapsed() > OVERLOAD_WAIT);
        let next = if is_overloaded { state.waiting.pop_last() } else { state.waiting.pop_first() };
        let Some((_, login)) = next else {
            state.free_permits += 1;
            return;
        };
        drop(state);
        // If that login has just been cancelled, its permit is dropped here, and so goes to the next one.
        drop(login.permit.send(HashingPermit(self.0.clone())));
    }
}

impl Drop for QueueEntryGuard<'_> {
    fn drop(&mut self) {
        self.queue.state.lock().waiting.remove(&self.ticket);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use futures_util::future::join_all;
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn storm_of_impatient_clients_wastes_few_hashes() {
        let queue = HashingQueue::new(1, 1_000);
        let hashes = Mutex::new(0);
        let log_in = async || {
            let permit = queue.acquire().await;
            *hashes.lock() += 1;
            tokio::spawn(sleep(Duration::from_millis(130)).map(|()| drop(permit))).await.unwrap();
        };
        let device = async |number: u64| {
            sleep(Duration::from_millis(number * 5)).await;
            while timeout(Duration::from_secs(2), log_in()).await.is_err() {}
        };
        timeout(Duration::from_secs(600), join_all((0..400).map(device))).await.expect("the fleet never gets in");
        let hashes = hashes.into_inner();
        assert!(hashes < 440, "{hashes} hashes for 400 devices");
    }

    #[tokio::test(start_paused = true)]
    async fn queue_is_bounded_and_in_order_and_cancelled_logins_keep_nothing() {
        let queue = HashingQueue::new(1, 2);
        let running = queue.acquire().await;
        assert!(queue.acquire().now_or_never().is_none());
        let [mut first, mut second] = [queue.acquire().boxed(), queue.acquire().boxed()];
        assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());
        assert!(queue.acquire().await.is_none());
        drop(running);
        assert!((&mut second).now_or_never().is_none());
        drop(first);
        assert!(second.await.is_some());
    }
}
