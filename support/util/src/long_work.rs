//! Lets tasks with long work take turns, so that together they cannot delay the other tasks of their runtime.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use crate::clock::boottime;

/// A slice of work counts as long from this duration.
const LONG_SLICE: Duration = Duration::from_micros(500);

/// Admits one task to its next slice of long work for each round of the scheduler.
///
/// A plain yield is not enough: with a thousand such tasks, a heartbeat would wait for a thousand slices.
#[derive(Debug, Clone)]
pub struct LongWorkQueue(Arc<Semaphore>);

impl Default for LongWorkQueue {
    fn default() -> Self {
        LongWorkQueue(Arc::new(Semaphore::new(1)))
    }
}

impl LongWorkQueue {
    /// Waits until the tasks that came earlier have had a turn, and so has every task that is ready.
    pub fn wait_for_turn(&self) -> impl Future<Output = ()> + use<> {
        let turns = self.0.clone();
        // A task of its own holds the permit, so a caller that is not polled for a while holds nobody up.
        let waiting = tokio::spawn(async move {
            let _turn = turns.acquire().await;
            tokio::task::yield_now().await;
        });
        async move { drop(waiting.await) }
    }

    /// Runs one slice of work. If it was long, the caller then waits for its next turn.
    pub async fn run<T>(&self, slice: impl FnOnce() -> T) -> T {
        let started_at = boottime();
        let result = slice();
        if boottime().since(started_at) >= LONG_SLICE {
            self.wait_for_turn().await;
        } else {
            // Short slices add up too. The runtime makes a task yield after about a hundred of these.
            tokio::task::coop::consume_budget().await;
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn other_task_waits_for_few_slices_however_many_tasks_have_long_work() {
        let queue = LongWorkQueue::default();
        let slice_count = Arc::new(AtomicUsize::new(0));
        for _ in 0..500 {
            let queue = queue.clone();
            let slice_count = slice_count.clone();
            tokio::spawn(async move {
                loop {
                    queue.wait_for_turn().await;
                    slice_count.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let other = tokio::spawn(async move {
            while slice_count.load(Ordering::Relaxed) < 2_000 {
                let before = slice_count.load(Ordering::Relaxed);
                tokio::task::yield_now().await;
                let passed = slice_count.load(Ordering::Relaxed) - before;
                assert!(passed < 20, "{passed} slices ran in one round");
            }
        });
        other.await.unwrap();
    }
}
