//! How often a task looks at the roster for work, so that an idle node can sleep.

use std::time::Duration;

use rollcall_proto::ids::LogIndex;
use tokio::sync::watch;

use crate::node::clock::next_tick;

/// Between two looks while nothing happens. They find what changes without an entry in the log.
const AT_REST: Duration = Duration::from_secs(1);

/// A task looks often while it has work or entries are applied, and seldom otherwise.
pub struct Pace {
    every: Duration,
    applied: watch::Receiver<LogIndex>,
}

impl Pace {
    pub(super) fn new(every: Duration, applied: watch::Receiver<LogIndex>) -> Self {
        Pace { every, applied }
    }

    /// Waits for the next look. `has_work`: the last look has left something that no entry will announce.
    pub async fn next_look(&mut self, has_work: bool) {
        let has_news = has_work
            || tokio::select! {
                biased;
                Ok(()) = self.applied.changed() => true,
                () = next_tick(AT_REST) => false,
            };
        if has_news {
            next_tick(self.every).await;
        }
        self.applied.mark_unchanged();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_task_does_not_rest_while_it_has_work_or_entries_are_applied() {
        let (applied, watching) = watch::channel(LogIndex(0));
        let mut pace = Pace::new(Duration::from_millis(2), watching);
        let began = Instant::now();
        for index in 1..=10 {
            pace.next_look(true).await;
            tokio::join!(biased; pace.next_look(false), async { applied.send_replace(LogIndex(index)) });
        }
        assert!(began.elapsed() < AT_REST, "{:?}", began.elapsed());
    }

    /// In real time, because ticks are aligned to the machine's clock. A slow machine can only make the wait longer.
    #[tokio::test]
    async fn an_idle_task_rests() {
        let (_applied, watching) = watch::channel(LogIndex(0));
        let mut pace = Pace::new(Duration::from_millis(2), watching);
        let began = Instant::now();
        for _ in 0..2 {
            pace.next_look(false).await;
        }
        assert!(began.elapsed() > AT_REST / 2, "{:?}", began.elapsed());
    }
}
