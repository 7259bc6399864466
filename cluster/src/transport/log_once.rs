//! What was said of whom: who tries again and again, and fails for the same reason, is told of once.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

/// When there are more, all are forgotten.
const MAX_REMEMBERED_MESSAGES: usize = 1_024;

#[derive(Clone, Debug, Default)]
pub(crate) struct LogOnce(Arc<Mutex<BTreeSet<(String, String)>>>);

impl LogOnce {
    /// Whether this was not said of `whom` yet; numbers, such as what time it is, make no difference.
    pub(crate) fn is_new(&self, peer: &str, message: &str) -> bool {
        let mut logged = self.0.lock();
        if logged.len() >= MAX_REMEMBERED_MESSAGES {
            logged.clear();
        }
        logged.insert((peer.to_owned(), message.replace(|c: char| c.is_ascii_digit(), "")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alternating_errors_from_one_peer_are_logged_once_each() {
        let log_once = LogOnce::default();
        let expired = |ago: u64| format!("certificate expired {ago} seconds ago");
        assert!(log_once.is_new("10.0.0.1", &expired(5)) && log_once.is_new("10.0.0.1", "it does not speak TLS"));
        assert!(!log_once.is_new("10.0.0.1", &expired(17)) && !log_once.is_new("10.0.0.1", "it does not speak TLS"));
        assert!(log_once.is_new("10.0.0.2", &expired(17)));
    }
}
