//! Keeps the workers of many rules from occupying all of a node's threads with the same large payload.

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Smaller payloads cost little, and must not wait behind large ones.
const MIN_LIMITED_PAYLOAD_BYTES: usize = 1 << 10;

/// Lets half of the node's threads evaluate expressions on large payloads.
pub(crate) struct EvaluationLimiter(Semaphore);

impl EvaluationLimiter {
    pub fn new() -> Self {
        EvaluationLimiter(Semaphore::new(Handle::current().metrics().num_workers().div_ceil(2)))
    }

    /// Waits until a payload of this size may be evaluated. Keep the result until other tasks have had a turn.
    pub async fn acquire(&self, payload_bytes: usize) -> Option<SemaphorePermit<'_>> {
        if payload_bytes < MIN_LIMITED_PAYLOAD_BYTES { None } else { self.0.acquire().await.ok() }
    }
}
