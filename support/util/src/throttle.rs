//! Limits how often a recurring warning is logged.

use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::time::BootTime;

use crate::clock::boottime;

/// Remembers when one kind of log line was last written.
#[derive(Debug, Default)]
pub struct LogThrottle(Mutex<Option<BootTime>>);

impl LogThrottle {
    /// Returns true at most once per `interval`.
    pub fn allows(&self, interval: Duration) -> bool {
        let now = boottime();
        let mut logged_at = self.0.lock();
        let is_due = logged_at.is_none_or(|logged_at| now >= logged_at + interval);
        if is_due {
            *logged_at = Some(now);
        }
        is_due
    }
}
