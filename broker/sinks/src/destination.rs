//! The trait that each type of sink implements to send its records.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rollcall_core::router::internal_session::SessionFence;
use rollcall_util::blocking::spawn_blocking;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::outcome::SendOutcome;
use super::record::SinkRecord;

/// The maximum batch size of a sink with total order. After a crash, about this many records are sent again.
const MAX_ORDERED_BATCH: usize = 1_000;

/// The result of checking a sink that connects to no other system.
pub const NOTHING_TO_CONNECT_TO: &str = "the definition is valid, and this type of sink connects to no other system";

/// What a connection check has found, or why it failed.
pub type CheckResult = Result<CheckFinding, SendOutcome>;

/// The result of a connection check that has found nothing wrong, in words.
#[derive(Debug)]
pub enum CheckFinding {
    /// The receiver would accept a delivery.
    Verified(String),
    /// Only a delivery can show that. The text says what was not verified.
    Unverified(String),
}

/// Sends batches of a sink's records to an external system.
///
/// The sink's worker is responsible for ordering, retries, dead letters and the stored position. A destination only
/// makes single attempts and reports how each one ended.
pub trait Destination: Send + Sync + 'static {
    /// Returns the limits within which the worker must batch records for this destination.
    fn batch_limits(&self, config: &rollcall_config::SinksSection) -> BatchLimits;

    /// Sends a batch, in order. [`SendOutcome::Delivered`] means that the receiver has durably accepted all of it, and
    /// the worker then forgets the records. After any other outcome, or if the future is dropped, they may be sent
    /// again.
    ///
    /// The future must complete even if the receiver never responds.
    fn send(self: Arc<Self>, attempt: SendAttempt) -> BoxFuture<'static, SendOutcome>;

    /// Checks that the receiver can be used, without sending a record or leaving anything behind.
    ///
    /// The future must complete within about `timeout`, even if the receiver never responds. The default is for
    /// destinations within this cluster.
    fn check(self: Arc<Self>, _timeout: Duration) -> BoxFuture<'static, CheckResult> {
        Box::pin(std::future::ready(Ok(CheckFinding::Verified(NOTHING_TO_CONNECT_TO.to_owned()))))
    }

    /// Returns a `Notify` that fires on each new connection, if the destination reconnects by itself. It ends the
    /// worker's backoff.
    fn connection_notify(&self) -> Option<&Notify> {
        None
    }

    /// Called before the first batch if the sink has a session. A destination in this cluster must publish with this fence.
    fn set_fence(&self, _fence: SessionFence) {}

    /// Called whenever the worker has refilled its queue, with the publish time of each undelivered record.
    fn observe_queue(&self, _timestamps_ms: &mut dyn Iterator<Item = u64>) {}
}

/// One attempt to send a batch.
pub struct SendAttempt {
    pub records: Vec<Arc<SinkRecord>>,
    /// How many times the first record has been sent before.
    pub earlier_attempts: u32,
    /// The time limit for this attempt (`sinks.timeout`).
    pub timeout: Duration,
}

/// The limits on a destination's batches.
#[derive(Clone, Copy, Debug)]
pub struct BatchLimits {
    /// The number of batches that may be in flight at once. Records with the same ordering key are never in two of
    /// them.
    pub max_concurrent: usize,
    pub max_records: usize,
    /// The minimum time between two batches, during which the next one fills.
    pub linger: Duration,
}

impl BatchLimits {
    /// One large batch at a time, which keeps all records in order.
    pub const ORDERED: BatchLimits =
        BatchLimits { max_concurrent: 1, max_records: MAX_ORDERED_BATCH, linger: Duration::ZERO };

    /// Like [`Self::ORDERED`] with a short linger, for stores where each request has a high fixed cost.
    pub const ORDERED_WITH_LINGER: BatchLimits = BatchLimits { linger: Duration::from_millis(5), ..Self::ORDERED };
}

/// Runs a blocking attempt on the blocking thread pool.
pub fn send_blocking(send: impl FnOnce() -> SendOutcome + Send + 'static) -> BoxFuture<'static, SendOutcome> {
    Box::pin(async move { spawn_blocking(send).await.unwrap_or_else(SendOutcome::retry_later) })
}

/// Runs a blocking connection check on the blocking thread pool.
pub fn check_blocking(check: impl FnOnce() -> CheckResult + Send + 'static) -> BoxFuture<'static, CheckResult> {
    Box::pin(async move { spawn_blocking(check).await.map_err(SendOutcome::unavailable)? })
}

/// Turns an attempt whose error is its outcome into the future that [`Destination::send`] returns.
pub fn send_async(
    sending: impl Future<Output = Result<(), SendOutcome>> + Send + 'static,
) -> BoxFuture<'static, SendOutcome> {
    Box::pin(async move { sending.await.err().unwrap_or(SendOutcome::Delivered) })
}

/// Runs an attempt, and treats the destination as unavailable if it takes longer than `limit`.
pub async fn with_timeout<T>(
    limit: Duration,
    sending: impl Future<Output = Result<T, SendOutcome>>,
) -> Result<T, SendOutcome> {
    timeout(limit, sending)
        .await
        .unwrap_or_else(|_| Err(SendOutcome::unavailable("it does not answer in time (sinks.timeout)")))
}
