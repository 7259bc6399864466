//! What an attempt to send comes to, and how long to wait while the other side is down.

use std::time::Duration;

use parking_lot::Mutex;

use crate::definition::SinkKind;

/// The wait after the first failure. It doubles with each further one.
const INITIAL_RECONNECT_DELAY: Duration = Duration::from_millis(250);
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(15);

/// The result of an attempt to send events or messages.
#[derive(Debug)]
pub enum SendOutcome {
    Delivered,
    /// Try again later. `wait` is in milliseconds; 0 if the sink did not ask for a certain time.
    RetryLater {
        reason: String,
        retry_after_ms: u64,
        /// Until then, the sink does not want any other requests either.
        is_busy: bool,
    },
    /// The sink would not have accepted anything else either. So this is no attempt that counts, and nothing is given up.
    Unavailable(String),
    /// The sink will never accept this.
    Rejected(String),
    /// Either the sink or one of the records may be the cause. The queue finds out which.
    Unclassified(String),
}

impl SendOutcome {
    pub fn retry_later(reason: impl ToString) -> Self {
        SendOutcome::RetryLater { reason: reason.to_string(), retry_after_ms: 0, is_busy: false }
    }

    pub fn unavailable(reason: impl ToString) -> Self {
        SendOutcome::Unavailable(reason.to_string())
    }

    pub fn unclassified(reason: impl ToString) -> Self {
        SendOutcome::Unclassified(reason.to_string())
    }

    /// Why it did not arrive.
    pub fn error(&self) -> Option<&str> {
        match self {
            SendOutcome::Delivered => None,
            SendOutcome::RetryLater { reason, .. } | SendOutcome::Unavailable(reason) | SendOutcome::Rejected(reason) | SendOutcome::Unclassified(reason) => {
                Some(reason)
            }
        }
    }
}

/// Separates the summary of an error from details that may quote a message.
const CONTENT_SEPARATOR: &str = "; details: ";

/// An error whose `details` may quote the topic or the payload of a message.
#[cfg(any(feature = "kafka", feature = "postgres"))]
pub fn with_sensitive_details(summary: &str, details: &str) -> String {
    format!("{summary}{CONTENT_SEPARATOR}{details}")
}

/// The part of an error that those may see who may not read messages.
pub fn strip_sensitive_details(error: &str) -> &str {
    error.split_once(CONTENT_SEPARATOR).map_or(error, |(summary, _)| summary)
}

/// As [`strip_sensitive_details`], for the stored outcome of a message. Earlier versions stored PostgreSQL's errors without a summary.
pub fn redact_stored_outcome(kind: SinkKind, outcome: &str) -> &str {
    let may_be_unmarked = kind == SinkKind::Postgres && !outcome.contains(CONTENT_SEPARATOR);
    if may_be_unmarked { "the row was not inserted" } else { strip_sensitive_details(outcome) }
}

/// Counts failures in a row.
#[derive(Debug, Default)]
pub struct Backoff(u32);

impl Backoff {
    /// How long to wait after one more failure. With jitter, so that not everybody comes back at the same moment.
    pub fn fail(&mut self) -> Duration {
        let wait = INITIAL_RECONNECT_DELAY.saturating_mul(2_u32.saturating_pow(self.0)).min(MAX_RECONNECT_DELAY);
        self.0 = self.0.saturating_add(1);
        wait.mul_f32(rand::random_range(0.5..=1.0))
    }
}

/// How a connection is doing that brings messages in. The worker of the sink stores this with its position.
#[derive(Debug, Default)]
pub struct IngressStatus {
    /// Why there is no connection.
    pub error: Option<String>,
    /// Messages that came in since this was last stored.
    pub received: u64,
    /// Messages that were lost since then.
    pub missed: u64,
    /// Only for bridges: the other broker has lost its session, and the retained messages are not queued for it yet.
    pub must_resend_retained: bool,
}

pub type SharedIngressStatus = std::sync::Arc<Mutex<IngressStatus>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reconnect_delays_grow_to_a_maximum_with_jitter() {
        let mut backoff = Backoff::default();
        let waits: Vec<Duration> = (0..100).map(|_| backoff.fail()).collect();
        assert!(waits[0] <= INITIAL_RECONNECT_DELAY);
        assert!(waits[10..].iter().all(|wait| (MAX_RECONNECT_DELAY / 2..=MAX_RECONNECT_DELAY).contains(wait)));
        assert!(waits[10..].iter().any(|wait| *wait != waits[10]));
    }
}
