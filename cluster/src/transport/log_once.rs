//! Suppresses repeated log messages about a peer that keeps retrying and failing for the same reason.

use std::sync::Arc;

use parking_lot::Mutex;
use rollcall_util::cache::{LruCache, lru_cache};

/// How many messages are remembered. Beyond that, the least recently seen is forgotten.
const MAX_REMEMBERED_MESSAGES: usize = 1_024;

/// Remembers which messages have been logged about which peers. Clones share their state.
#[derive(Clone)]
pub(crate) struct LogOnce(Arc<Mutex<LruCache<(String, String), ()>>>);

impl Default for LogOnce {
    fn default() -> Self {
        LogOnce(Arc::new(Mutex::new(lru_cache(MAX_REMEMBERED_MESSAGES))))
    }
}

impl LogOnce {
    /// Records the message, and returns whether it is new for this peer. Digits are ignored, so that a changing
    /// timestamp does not make it new.
    pub(crate) fn is_new(&self, peer: &str, message: &str) -> bool {
        let key = (peer.to_owned(), message.replace(|character: char| character.is_ascii_digit(), ""));
        self.0.lock().put(key, ()).is_none()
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

    #[test]
    fn repeated_message_stays_suppressed_while_others_fill_the_cache() {
        let log_once = LogOnce::default();
        assert!(log_once.is_new("persistent", "refused"));
        for peer in 0..2 * MAX_REMEMBERED_MESSAGES {
            assert!(log_once.is_new(&peer.to_string(), "refused"));
            assert!(!log_once.is_new("persistent", "refused"));
        }
        assert!(log_once.is_new("0", "refused"), "the least recently seen message is forgotten");
    }
}
