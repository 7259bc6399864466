//! The limit on the number of messages in flight to one client.

use std::num::NonZeroU16;

use crate::time::BootTime;

/// The size of an adaptive window until the client has acknowledged more than this in one second.
const MIN_ADAPTIVE_SIZE: u16 = 100;
/// The largest size unless the operator has configured one.
const DEFAULT_MAX_SIZE: u16 = 1_000;

/// A send window. If neither the operator nor the client has chosen its size, it holds as many messages as the client
/// acknowledges in one second.
///
/// A fast client then never waits for a round trip, and a slow one does not get its PINGRESP behind a long backlog.
#[derive(Debug, Default)]
pub(in crate::session) struct InFlightWindow {
    min_size: u16,
    max_size: u16,
    /// The second in which the last PUBACK arrived, truncated to 16 bits.
    second: u16,
    /// The number of PUBACKs in that second.
    current_acks: u16,
    /// The number of PUBACKs in the last earlier second that had any.
    previous_acks: u16,
}

impl InFlightWindow {
    /// `announced` is the client's Receive Maximum.
    pub(in crate::session) fn new(configured: Option<NonZeroU16>, announced: Option<u16>) -> Self {
        let max_size = configured.map_or(DEFAULT_MAX_SIZE, NonZeroU16::get).min(announced.unwrap_or(u16::MAX).max(1));
        let min_size = if configured.is_some() || announced.is_some() { max_size } else { MIN_ADAPTIVE_SIZE };
        InFlightWindow { min_size, max_size, ..InFlightWindow::default() }
    }

    pub(super) fn size(&self) -> usize {
        self.current_acks.max(self.previous_acks).max(self.min_size).min(self.max_size).into()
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
