//! Runs the spills of one group in the background, so that entries are applied while files are synced.

use std::io;
use std::sync::Arc;

use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tracing::Instrument as _;

use crate::node::blocking::run_blocking;
use crate::replica::replicated::{MemoryPressure, ReplicatedState};

/// Starts one [spill](crate::replica::spills) at a time.
pub(super) struct Spiller {
    state: Arc<dyn ReplicatedState>,
    file_lock: Arc<Mutex<()>>,
    /// The latest spill, until its result is taken.
    task: Option<JoinHandle<io::Result<()>>>,
}

impl Spiller {
    pub(super) fn new(state: Arc<dyn ReplicatedState>, file_lock: Arc<Mutex<()>>) -> Self {
        Spiller { state, file_lock, task: None }
    }

    /// Starts a spill if the state needs one, and waits until it has room for the next entry. Fails if a spill has panicked.
    pub(super) async fn make_room(&mut self) -> io::Result<()> {
        loop {
            if let Some(finished) = self.task.take_if(|task| task.is_finished()) {
                finished.await??;
            }
            let pressure = self.state.memory_pressure();
            if pressure == MemoryPressure::Low {
                return Ok(());
            }
            let task = self.task.take().unwrap_or_else(|| self.start());
            if pressure == MemoryPressure::High {
                self.task = Some(task);
                return Ok(());
            }
            // This loop ends: a spill that starts from here leaves the pressure low, even if it fails.
            task.await??;
        }
    }

    fn start(&self) -> JoinHandle<io::Result<()>> {
        let state = self.state.clone();
        let file_lock = self.file_lock.clone();
        // Publishers are held back from now on, because a snapshot may keep the lock for long.
        state.set_spilling(true);
        let spilling = async move {
            let _file_guard = file_lock.lock().await;
            let spilled_state = state.clone();
            let result = run_blocking(move || spilled_state.spill()).await;
            state.set_spilling(false);
            result
        };
        tokio::spawn(spilling.in_current_span())
    }
}

#[cfg(test)]
mod tests;
