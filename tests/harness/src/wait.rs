//! Polls for conditions in other processes, with a timeout.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Paces a polling loop and ends it after a timeout.
#[derive(Debug)]
pub struct Deadline {
    started: Instant,
    timeout: Duration,
}

impl Deadline {
    pub fn after(timeout: Duration) -> Self {
        Self { started: Instant::now(), timeout }
    }

    /// Sleeps until the next poll is due. Returns `false` without sleeping if the timeout has passed.
    pub async fn next_poll(&self) -> bool {
        if self.started.elapsed() >= self.timeout {
            return false;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        true
    }
}

/// Calls `poll` until it returns `Ok`. Panics with `condition` and the last error if that takes longer than `timeout`.
pub async fn until<T, E, F>(condition: &str, timeout: Duration, mut poll: impl FnMut() -> F) -> T
where
    E: Display,
    F: Future<Output = Result<T, E>>,
{
    let deadline = Deadline::after(timeout);
    loop {
        let error = match poll().await {
            Ok(value) => return value,
            Err(error) => error.to_string(),
        };
        assert!(deadline.next_poll().await, "timed out after {timeout:?} waiting until {condition}: {error}");
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn until_returns_the_first_success() {
        let mut results = [Err("not yet".to_owned()), Ok(7)].into_iter();
        assert_eq!(until("it succeeds", Duration::MAX, || ready(results.next().unwrap())).await, 7);
    }

    #[tokio::test]
    #[should_panic(expected = "waiting until it succeeds: still failing")]
    async fn until_panics_with_the_last_error_after_the_timeout() {
        until("it succeeds", Duration::ZERO, || ready(Err::<(), _>("still failing".to_owned()))).await;
    }
}
