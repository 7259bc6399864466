//! What clients and faults leave behind, in the terms of the checkers that judge real clusters.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_chaos::history::RunHistory;
use tokio::sync::watch;

/// Where everybody in a simulation writes down what happens.
#[derive(Clone)]
pub(super) struct HistoryRecorder {
    history: Arc<Mutex<RunHistory>>,
    pub phase: watch::Sender<SimPhase>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SimPhase {
    /// Faults come and go.
    Working,
    /// They are over, and clients come to their end.
    Finishing,
    /// All have, but for those who hear what the others leave behind.
    Closing,
}

impl HistoryRecorder {
    pub(super) fn new(connection_limit: u64) -> Self {
        let history = RunHistory { connection_limit, ..RunHistory::default() };
        HistoryRecorder { history: Arc::new(Mutex::new(history)), phase: watch::Sender::new(SimPhase::Working) }
    }

    /// Since the simulation began; only within it.
    pub(super) fn now(&self) -> Duration {
        turmoil::sim_elapsed().unwrap_or_default()
    }

    pub(super) fn update(&self, write: impl FnOnce(&mut RunHistory)) {
        write(&mut self.history.lock());
    }

    pub(super) fn is_working(&self) -> bool {
        *self.phase.borrow() == SimPhase::Working
    }

    pub(super) fn take(&self) -> RunHistory {
        std::mem::take(&mut self.history.lock())
    }
}
