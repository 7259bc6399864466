//! How many messages may be in flight towards one client.

use crate::time::BootTime;

/// The size of the window until the client has shown that it handles more.
const INITIAL: u16 = 100;

/// Holds what the client acknowledges in one second. A fast client then never waits for a round trip, and a slow one
/// does not find its PINGRESP behind a long line of messages.
#[derive(Debug, Default)]
pub(super) struct Window {
    most: u16,
    /// The second of the last PUBACK. It wraps around.
    second: u16,
    /// PUBACKs in that second, and in the last one before it that had any.
    current: u16,
    previous: u16,
}

impl Window {
    pub(super) fn up_to(most: u16) -> Self {
        Window { most, ..Window::default() }
    }

    pub(super) fn size(&self) -> usize {
        self.current.max(self.previous).max(INITIAL).min(self.most).into()
    }

    /// QoS 2 does not count: a client has to remember each such message, however fast it is.
    pub(super) fn count_puback(&mut self, now: BootTime) {
        let second = (now.as_millis() / 1_000) as u16;
        if second != self.second {
            self.second = second;
            self.previous = self.current;
            self.current = 0;
        }
        self.current = self.current.saturating_add(1);
    }
}
