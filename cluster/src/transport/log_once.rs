//! Suppresses repeated log messages about a peer that keeps retrying and failing for the same reason.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

/// How many messages are remembered. Beyond that, the least recently seen is forgotten.
const MAX_REMEMBERED_MESSAGES: usize = 1_024;

/// Remembers which messages have been logged about which peers. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogOnce(Arc<Mutex<BTreeSet<(String, String)>>>);

impl LogOnce {
    /// Records the message, and returns whether it is new for this peer. Digits are ignored, so that a changing
    /// timestamp does not make it new.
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
