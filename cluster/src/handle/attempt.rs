//! What a claim knows about the CONNECT behind it: when it arrived, and whether its client is still there.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rollcall_proto::time::BootTime;
use rollcall_util::clock::boottime;

/// For how long after its arrival an abandoned CONNECT may still get a session that has no connection. A client that has
/// only shut down its sending side looks the same, and waits for the CONNACK.
const HALF_CLOSE_GRACE: Duration = Duration::from_secs(1);

/// A client's attempt to connect. The connection and its claim each have a clone.
#[derive(Clone, Debug)]
pub struct ConnectAttempt {
    received_at: BootTime,
    is_abandoned: Arc<AtomicBool>,
}

impl ConnectAttempt {
    pub fn new(received_at: BootTime) -> Self {
        ConnectAttempt { received_at, is_abandoned: Arc::default() }
    }

    /// Returns the time since the CONNECT arrived.
    pub(super) fn age(&self) -> Duration {
        boottime().since(self.received_at)
    }

    /// Records that the client has closed the connection. Its claim then ends no other connection.
    pub fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Release);
    }

    pub fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::Acquire)
    }

    /// Returns whether the attempt is abandoned, and too old to be answered.
    pub fn is_expired(&self) -> bool {
        self.is_abandoned() && self.remaining_grace().is_zero()
    }

    pub(super) fn remaining_grace(&self) -> Duration {
        HALF_CLOSE_GRACE.saturating_sub(self.age())
    }
}
