//! Records the history of a simulation, for the same checkers that verify chaos runs on real clusters.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_chaos::history::RunHistory;
use tokio::sync::watch;

/// A shared handle to the history and the current phase of a simulation.
#[derive(Clone)]
pub(super) struct HistoryRecorder {
    history: Arc<Mutex<RunHistory>>,
    pub phase: watch::Sender<SimPhase>,
}

/// The phases of a simulation, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SimPhase {
    /// Clients work while faults are injected.
    Working,
    /// The faults are over, and clients finish their work.
    Finishing,
    /// Only the subscribers that observe wills and device status are left, and they now disconnect.
    Closing,
}

impl HistoryRecorder {
    /// Creates an empty history for a cluster with this connection limit.
    pub(super) fn new(connection_limit: u64) -> Self {
        let history = RunHistory { connection_limit, ..RunHistory::default() };
        HistoryRecorder { history: Arc::new(Mutex::new(history)), phase: watch::Sender::new(SimPhase::Working) }
    }

    /// Returns the simulated time since the start. It is zero when called outside a simulated host.
    pub(super) fn now(&self) -> Duration {
        turmoil::sim_elapsed().unwrap_or_default()
    }

    pub(super) fn update(&self, write: impl FnOnce(&mut RunHistory)) {
        write(&mut self.history.lock());
    }

    /// Returns whether faults are still being injected, so that clients should keep working.
    pub(super) fn is_fault_phase(&self) -> bool {
        *self.phase.borrow() == SimPhase::Working
    }

    pub(super) fn take_history(&self) -> RunHistory {
        std::mem::take(&mut self.history.lock())
    }
}
