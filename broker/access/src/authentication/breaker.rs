//! The circuit breaker for an HTTP server or a database on which logins depend.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rollcall_util::throttle::LogThrottle;

use super::AuthenticationOutage;

/// The number of consecutive failures that opens the circuit breaker.
pub const MAX_CONSECUTIVE_FAILURES: u32 = 5;
/// Errors that a client can cause are logged at most this often.
const CLIENT_ERROR_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Counts consecutive failures. While it is open, requests fail without being sent.
///
/// If all failures were for one client name, it opens only for that name: the server may hang on just its row.
pub struct CircuitBreaker {
    open_duration: Duration,
    state: Mutex<BreakerState>,
    client_error_throttle: LogThrottle,
}

#[derive(Default)]
struct BreakerState {
    failures: u32,
    /// The client name of those failures, if they all had the same.
    only_client_name: Option<String>,
    doubtful_responses: u32,
    outage: Option<AuthenticationOutage>,
    open_until: Option<Instant>,
}

impl CircuitBreaker {
    pub fn new(open_duration: Duration) -> Self {
        CircuitBreaker { open_duration, state: Mutex::default(), client_error_throttle: LogThrottle::default() }
    }

    pub fn is_open_for(&self, client_name: &str) -> bool {
        let state = self.state.lock();
        state.open_until.is_some_and(|until| Instant::now() < until)
            && state.only_client_name.as_ref().is_none_or(|name| name == client_name)
    }

    pub fn opens_at_next_failure(&self) -> bool {
        self.state.lock().failures + 1 >= MAX_CONSECUTIVE_FAILURES
    }

    /// Returns the outage, if the last request has failed.
    pub fn outage(&self) -> Option<AuthenticationOutage> {
        self.state.lock().outage.clone()
    }

    pub fn record_success(&self) {
        *self.state.lock() = BreakerState::default();
    }

    /// Counts a failure of the server. If that opens the breaker, returns for how long.
    pub fn record_failure(&self, config_key: &'static str, client_name: &str, cause: &str) -> Option<Duration> {
        let mut state = self.state.lock();
        let is_only_name = state.failures == 0 || state.only_client_name.as_deref() == Some(client_name);
        state.only_client_name = is_only_name.then(|| client_name.to_owned());
        state.failures += 1;
        AuthenticationOutage::record(&mut state.outage, config_key, cause);
        if state.failures < MAX_CONSECUTIVE_FAILURES {
            return None;
        }
        // The count is not reset, so a single failure after this period opens the breaker again.
        state.open_until = Some(Instant::now() + self.open_duration);
        Some(self.open_duration)
    }

    /// Counts a response that may be about one client. Several in a row are an outage, but never open the breaker.
    pub fn record_doubtful_response(&self, config_key: &'static str, cause: &str) {
        let mut state = self.state.lock();
        state.doubtful_responses = state.doubtful_responses.saturating_add(1);
        if state.doubtful_responses >= MAX_CONSECUTIVE_FAILURES {
            AuthenticationOutage::record(&mut state.outage, config_key, cause);
        }
    }

    /// Limits how often errors are logged that concern only one client, and so do not count as failures.
    pub fn should_log_client_error(&self) -> bool {
        self.client_error_throttle.allows(CLIENT_ERROR_LOG_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_of_one_name_open_the_breaker_only_for_it() {
        let breaker = CircuitBreaker::new(Duration::from_secs(60));
        for _ in 0..MAX_CONSECUTIVE_FAILURES {
            breaker.record_failure("access.http.url", "test", "timeout");
        }
        assert!(breaker.is_open_for("test") && !breaker.is_open_for("pump"));
        breaker.record_failure("access.http.url", "valve", "timeout");
        assert!(breaker.is_open_for("pump"));
    }

    #[test]
    fn doubtful_responses_in_a_row_are_an_outage_that_keeps_the_breaker_closed() {
        let breaker = CircuitBreaker::new(Duration::from_secs(60));
        for _ in 0..MAX_CONSECUTIVE_FAILURES {
            assert!(breaker.outage().is_none());
            breaker.record_doubtful_response("access.http.url", "it answers 429");
        }
        assert!(breaker.outage().is_some() && !breaker.is_open_for("pump"));
        breaker.record_success();
        assert!(breaker.outage().is_none());
    }
}
