//! A ticker for tasks that poll the roster, which slows down so that an idle node can sleep.

use std::time::Duration;

use rollcall_schema::ids::LogIndex;
use tokio::sync::watch;

use crate::node::clock::next_tick;

/// The tick interval while nothing happens. These ticks catch changes that come without a log entry.
const IDLE_TICK_INTERVAL: Duration = Duration::from_secs(1);

/// Ticks at a short interval while its task has work or roster entries are applied, and once a second otherwise.
pub struct AdaptiveTicker {
    interval: Duration,
    applied: watch::Receiver<LogIndex>,
}

impl AdaptiveTicker {
    pub(super) fn new(interval: Duration, applied: watch::Receiver<LogIndex>) -> Self {
        AdaptiveTicker { interval, applied }
    }

    /// Waits for the next tick. `has_work` means that the last round left work which no log entry will announce.
    pub async fn tick(&mut self, has_work: bool) {
        let is_active = has_work
            || tokio::select! {
                biased;
                Ok(()) = self.applied.changed() => true,
                () = next_tick(IDLE_TICK_INTERVAL) => false,
            };
        if is_active {
            next_tick(self.interval).await;
        }
        self.applied.mark_unchanged();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ticks_quickly_while_there_is_work_or_entries_are_applied() {
        let (applied, watching) = watch::channel(LogIndex(0));
        let mut ticker = AdaptiveTicker::new(Duration::from_millis(2), watching);
        let began = Instant::now();
        for index in 1..=10 {
            ticker.tick(true).await;
            tokio::join!(biased; ticker.tick(false), async { applied.send_replace(LogIndex(index)) });
        }
        assert!(began.elapsed() < IDLE_TICK_INTERVAL, "{:?}", began.elapsed());
    }

    /// Runs in real time, because ticks are aligned to the machine's clock. A slow machine can only make the wait
    /// longer.
    #[tokio::test]
    async fn ticks_slowly_while_idle() {
        let (_applied, watching) = watch::channel(LogIndex(0));
        let mut ticker = AdaptiveTicker::new(Duration::from_millis(2), watching);
        let began = Instant::now();
        for _ in 0..2 {
            ticker.tick(false).await;
        }
        assert!(began.elapsed() > IDLE_TICK_INTERVAL / 2, "{:?}", began.elapsed());
    }
}
