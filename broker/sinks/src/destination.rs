//! The trait for the places to which a sink sends its records.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::outcome::SendOutcome;
use super::record::SinkRecord;

/// The most records in one batch of a sink that keeps them all in order. After a crash, about so many are sent again.
const MAX_ORDERED_BATCH: usize = 1_000;

/// Where the records of a sink go.
///
/// The sink's worker owns order, retries, dead letters and the stored position. A destination only makes one attempt at a
/// time for a batch, and reports how it ended.
pub trait Destination: Send + Sync + 'static {
    /// How the worker must group records for this destination.
    fn batch_limits(&self, config: &rollcall_config::SinksSection) -> BatchLimits;

    /// Sends a batch, in order. [`SendOutcome::Delivered`] means that the other side has accepted all of it for good: the worker
    /// then forgets the records. After any other outcome, or when the future is dropped, they may be sent again.
    ///
    /// The future must end even if the other side never answers.
    fn send(self: Arc<Self>, attempt: SendAttempt) -> BoxFuture<'static, SendOutcome>;

    /// For a destination that connects by itself: notified when it has connected, which ends the worker's backoff.
    fn connected(&self) -> Option<&Notify> {
        None
    }

    /// Called whenever the worker has refilled its queue, with the publish time of each record that has not arrived.
    fn observe_queue(&self, _times: &mut dyn Iterator<Item = u64>) {}
}

/// One attempt to send a batch.
pub struct SendAttempt {
    pub records: Vec<Arc<SinkRecord>>,
    /// How often the first record was sent before.
    pub earlier_attempts: u32,
    /// `sinks.timeout`
    #[cfg_attr(
        not(any(feature = "kafka", feature = "postgres")),
        expect(dead_code, reason = "the others have their own")
    )]
    pub timeout: Duration,
}

/// The limits on a destination's batches.
#[derive(Clone, Copy, Debug)]
pub struct BatchLimits {
    /// Batches that may be under way at once. Records with the same key are never in two of them.
    pub max_concurrent: usize,
    pub max_records: usize,
    /// The shortest time between two batches, in which the next one fills.
    pub linger: Duration,
}

impl BatchLimits {
    /// One large batch at a time, which keeps all records in order.
    pub const ORDERED: BatchLimits =
        BatchLimits { max_concurrent: 1, max_records: MAX_ORDERED_BATCH, linger: Duration::ZERO };

    /// As [`Self::ORDERED`], for stores where each request has a high fixed cost.
    #[cfg(any(feature = "kafka", feature = "postgres"))]
    pub const ORDERED_WITH_LINGER: BatchLimits = BatchLimits { linger: Duration::from_millis(5), ..Self::ORDERED };
}

/// Runs an attempt that blocks on a thread of its own.
pub fn send_blocking(send: impl FnOnce() -> SendOutcome + Send + 'static) -> BoxFuture<'static, SendOutcome> {
    Box::pin(async move { spawn_blocking(send).await.unwrap_or_else(SendOutcome::retry_later) })
}

/// Turns an attempt whose error is its outcome into the future that [`Destination::send`] returns.
pub fn send_async(sending: impl Future<Output = Result<(), SendOutcome>> + Send + 'static) -> BoxFuture<'static, SendOutcome> {
    Box::pin(async move { sending.await.err().unwrap_or(SendOutcome::Delivered) })
}

pub async fn with_timeout(limit: Duration, sending: impl Future<Output = Result<(), SendOutcome>>) -> Result<(), SendOutcome> {
    timeout(limit, sending).await.unwrap_or_else(|_| Err(SendOutcome::unavailable("it does not answer in time (sinks.timeout)")))
}
