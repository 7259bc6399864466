//! How many messages may be in flight towards one client.

use crate::time::BootTime;

/// The size of the window until the client has shown that it handles more.
const MIN_WINDOW_SIZE: u16 = 100;

/// Holds what the client acknowledges in one second. A fast client then never waits for a round trip, and a slow one
/// does not find its PINGRESP behind a long line of messages.
#[derive(Debug, Default)]
pub(super) struct InFlightWindow {
    max_size: u16,
    /// The second of the last PUBACK. It wraps around.
    second: u16,
    /// PUBACKs in that second, and in the last one before it that had any.
    current_acks: u16,
    previous_acks: u16,
}

impl InFlightWindow {
    pub(super) fn new(max_size: u16) -> Self {
        InFlightWindow { max_size, ..InFlightWindow::default() }
    }

    pub(super) fn size(&self) -> usize {
        self.current_acks.max(self.previous_acks).max(MIN_WINDOW_SIZE).min(self.max_size).into()
    }

    /// QoS 2 does not count: a client has to remember each such message, however fast it is.
    pub(super) fn count_puback(&mut self, now: BootTime) {
        let second = (now.as_millis() / 1_000) as u16;
        if second != self.second {
            self.second = second;
            self.previous_acks = self.current_acks;
            self.current_acks = 0;
        }
        self.current_acks = self.current_acks.saturating_add(1);
    }
}
