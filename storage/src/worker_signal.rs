//! Wakes the worker that writes a store's files.

use std::sync::OnceLock;
use std::task::Waker;

use parking_lot::{Condvar, MutexGuard};

/// A condition variable for one worker, which is a thread in production and a task in a simulation.
#[derive(Debug, Default)]
pub(crate) struct WorkerSignal {
    thread: Condvar,
    task: OnceLock<Waker>,
}

impl WorkerSignal {
    /// Makes [`Self::notify`] wake a simulated worker.
    pub(crate) fn redirect_to(&self, task: Waker) {
        self.task.get_or_init(|| task);
    }

    pub(crate) fn notify(&self) {
        match self.task.get() {
            None => _ = self.thread.notify_one(),
            Some(task) => task.wake_by_ref(),
        }
    }

    /// Unlocks `state`, and blocks the worker's thread until it is notified.
    pub(crate) fn wait<T>(&self, state: &mut MutexGuard<'_, T>) {
        self.thread.wait(state);
    }
}
