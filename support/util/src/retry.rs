//! Retries and polling.
//!
//! The async functions never give up: a caller bounds them with `tokio::time::timeout` or by dropping the future.

use std::time::Duration;

use tokio::time::sleep;

/// Delays between retries that double after each failure, up to a maximum.
#[derive(Debug, Clone)]
pub struct Backoff {
    initial_delay: Duration,
    max_delay: Duration,
    failures: u32,
}

impl Backoff {
    /// Creates a backoff whose first delay is `initial_delay`.
    pub const fn new(initial_delay: Duration, max_delay: Duration) -> Self {
        Backoff { initial_delay, max_delay, failures: 0 }
    }

    /// Records a failure and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.initial_delay.saturating_mul(2_u32.saturating_pow(self.failures));
        self.failures = self.failures.saturating_add(1);
        delay.min(self.max_delay)
    }

    /// Like [`Backoff::next_delay`], but randomly shortened by up to half, so that many clients do not retry at once.
    pub fn next_delay_with_jitter(&mut self) -> Duration {
        self.next_delay().mul_f32(rand::random_range(0.5..=1.0))
    }

    /// Records a success: the next delay is the initial one again.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

/// Runs `operation` until it succeeds, and sleeps for `interval` after each error.
pub async fn retry_until_ok<T, E, F>(interval: Duration, mut operation: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<T, E>>,
{
    loop {
        if let Ok(value) = operation().await {
            return value;
        }
        sleep(interval).await;
    }
}

/// Checks `condition` now and then once per `interval`, and returns as soon as it holds.
pub async fn wait_until(interval: Duration, mut condition: impl FnMut() -> bool) {
    while !condition() {
        sleep(interval).await;
    }
}

/// Runs `operation` up to `max_attempts` times and blocks the thread between attempts.
///
/// # Errors
/// Returns the first error that is not retryable, or the error of the last attempt.
pub fn retry_blocking<T, E>(
    max_attempts: u32,
    mut backoff: Backoff,
    mut is_retryable: impl FnMut(&E) -> bool,
    mut operation: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    for _ in 1..max_attempts {
        match operation() {
            Err(error) if is_retryable(&error) => std::thread::sleep(backoff.next_delay()),
            result => return result,
        }
    }
    operation()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn delays_double_up_to_the_maximum_and_restart_after_a_reset() {
        let mut backoff = Backoff::new(SECOND, 5 * SECOND);
        let delays: Vec<u64> = (0..100).map(|_| backoff.next_delay().as_secs()).collect();
        assert_eq!(delays[..4], [1, 2, 4, 5]);
        assert_eq!(delays[99], 5);
        backoff.reset();
        assert_eq!(backoff.next_delay(), SECOND);
    }

    #[test]
    fn jitter_shortens_a_delay_by_at_most_half() {
        let mut backoff = Backoff::new(SECOND, SECOND);
        let delays: Vec<Duration> = (0..100).map(|_| backoff.next_delay_with_jitter()).collect();
        assert!(delays.iter().all(|delay| (SECOND / 2..=SECOND).contains(delay)));
        assert!(delays.iter().any(|delay| *delay != delays[0]));
    }

    #[test]
    fn blocking_retry_stops_at_a_permanent_error_or_after_the_last_attempt() {
        let last_attempt = |permanent_at: u32| {
            let mut attempt = 0;
            let fail = || {
                attempt += 1;
                Err::<(), u32>(attempt)
            };
            retry_blocking(3, Backoff::new(Duration::ZERO, Duration::ZERO), |error| *error != permanent_at, fail)
        };
        assert_eq!(last_attempt(2), Err(2));
        assert_eq!(last_attempt(9), Err(3));
    }
}
