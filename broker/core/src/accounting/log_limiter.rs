//! Limits how often one kind of log line is written about clients.

use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::time::BootTime;

/// A client is logged at most once in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of clients that are logged in one [`LOG_INTERVAL`].
const MAX_LOGGED_CLIENTS: usize = 10;

/// Allows one log line a minute for each client, and for at most [`MAX_LOGGED_CLIENTS`] clients.
#[derive(Default)]
pub(super) struct ClientLogLimiter {
    /// The client ids that were logged recently, with the time of that.
    logged: Mutex<Vec<(String, BootTime)>>,
}

impl ClientLogLimiter {
    /// Returns whether a line about this client may be written now, and if so, counts it.
    pub(super) fn allows(&self, client_id: &str, now: BootTime) -> bool {
        let mut logged = self.logged.lock();
        logged.retain(|(_, logged_at)| now.since(*logged_at) < LOG_INTERVAL);
        let is_allowed = logged.len() < MAX_LOGGED_CLIENTS && logged.iter().all(|(id, _)| id != client_id);
        if is_allowed {
            logged.push((client_id.to_owned(), now));
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_is_logged_once_a_minute_and_only_ten_clients() {
        let limiter = ClientLogLimiter::default();
        let start = BootTime::default();
        assert!(limiter.allows("a", start));
        assert!(!limiter.allows("a", start + LOG_INTERVAL / 2));
        let others = (0..100).filter(|number| limiter.allows(&number.to_string(), start + LOG_INTERVAL / 2));
        assert_eq!(others.count(), MAX_LOGGED_CLIENTS - 1);
        assert!(limiter.allows("a", start + LOG_INTERVAL));
    }
}
