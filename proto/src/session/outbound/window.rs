//! The adaptive limit on the number of messages in flight to one client.

use crate::time::BootTime;

/// The window size until the client has acknowledged more than this in one second.
const MIN_WINDOW_SIZE: u16 = 100;

/// A send window that holds as many messages as the client acknowledges in one second.
///
/// A fast client then never waits for a round trip, and a slow one does not get its PINGRESP behind a long backlog.
#[derive(Debug, Default)]
pub(super) struct InFlightWindow {
    max_size: u16,
    /// The second in which the last PUBACK arrived, truncated to 16 bits.
    second: u16,
    /// The number of PUBACKs in that second.
    current_acks: u16,
    /// The number of PUBACKs in the last earlier second that had any.
    previous_acks: u16,
}

impl InFlightWindow {
    pub(super) fn new(max_size: u16) -> Self {
        InFlightWindow { max_size, ..InFlightWindow::default() }
    }

    pub(super) fn size(&self) -> usize {
        self.current_acks.max(self.previous_acks).max(MIN_WINDOW_SIZE).min(self.max_size).into()
    }

    /// Counts a PUBACK. QoS 2 does not grow the window, because a client must store each such message however fast it
    /// is.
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
