//! Copies a group's state at a given log time, so that replicas can be compared at one index without pausing the group.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_schema::ids::{LogIndex, LogTime};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::replica::replicated::{FrozenState, ReplicatedState};

/// A copy of a state, with the index of the last entry that it includes.
pub(crate) type CapturedState = (LogIndex, Box<dyn FrozenState>);

/// Follows the entries that one group applies, and copies its state between two of them.
pub(crate) struct StateCapture {
    state: Arc<dyn ReplicatedState>,
    progress: Mutex<CaptureProgress>,
}

#[derive(Default)]
struct CaptureProgress {
    applied: LogIndex,
    /// Who waits for the state before the first batch after a log time.
    waiting: Vec<(LogTime, oneshot::Sender<CapturedState>)>,
}

impl StateCapture {
    pub(crate) fn new(state: Arc<dyn ReplicatedState>) -> Self {
        StateCapture { state, progress: Mutex::default() }
    }

    /// Must be called before a batch with the log time `time` is applied.
    pub(super) fn before_batch(&self, time: LogTime) {
        let mut progress = self.progress.lock();
        let applied = progress.applied;
        for (_, sender) in progress.waiting.extract_if(.., |(wanted, _)| *wanted < time) {
            // The caller may have given up.
            drop(sender.send((applied, self.state.clone().freeze())));
        }
    }

    pub(super) fn record_applied(&self, index: LogIndex) {
        self.progress.lock().applied = index;
    }

    /// Returns the current state, or `None` while an entry is being applied.
    pub(crate) fn now(&self) -> Option<CapturedState> {
        let applied = self.progress.lock().applied;
        let frozen = self.state.clone().freeze();
        (self.state.last_batch_index() <= applied).then_some((applied, frozen))
    }

    /// Returns the state before the next batch that is later than `time`. If none comes within `max_wait`, the group is
    /// idle, and it returns the current state.
    pub(crate) async fn at(&self, time: LogTime, max_wait: Duration) -> Option<CapturedState> {
        let (sender, captured) = oneshot::channel();
        {
            let mut progress = self.progress.lock();
            progress.waiting.retain(|(_, earlier)| !earlier.is_closed());
            progress.waiting.push((time, sender));
        }
        match timeout(max_wait, captured).await {
            Ok(captured) => captured.ok(),
            Err(_) => self.now(),
        }
    }
}
