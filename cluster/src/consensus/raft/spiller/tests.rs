//! Tests when entries wait for a spill.

use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::FutureExt as _;
use rollcall_schema::ids::{LogIndex, LogTime};

use super::*;
use crate::node::clock::LogClock;
use crate::replica::replicated::FrozenState;

/// A state that has only a memory pressure, which a spill ends.
struct FullState {
    pressure: parking_lot::Mutex<MemoryPressure>,
    is_spilling: AtomicBool,
    clock: LogClock,
}

impl ReplicatedState for FullState {
    fn memory_pressure(&self) -> MemoryPressure {
        *self.pressure.lock()
    }

    fn spill(&self) {
        *self.pressure.lock() = MemoryPressure::Low;
    }

    fn set_spilling(&self, is_spilling: bool) {
        self.is_spilling.store(is_spilling, Ordering::SeqCst);
    }

    fn apply(&self, _: LogIndex, _: LogTime, _: &Bytes) -> io::Result<()> {
        Ok(())
    }

    fn mark_applied(&self, _: LogIndex) {}

    fn last_batch_index(&self) -> LogIndex {
        LogIndex(0)
    }

    fn time(&self) -> LogTime {
        LogTime(0)
    }

    fn clock(&self) -> &LogClock {
        &self.clock
    }

    fn estimated_snapshot_bytes(&self) -> u64 {
        0
    }

    fn check_invariants(&self) {}

    fn freeze(self: Arc<Self>) -> Box<dyn FrozenState> {
        unreachable!("a spill takes no snapshot")
    }

    fn restore(&self, _: &mut dyn Read, _: LogIndex) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn entries_wait_for_a_snapshot_only_once_the_budget_is_exceeded() {
    let pressure = parking_lot::Mutex::new(MemoryPressure::High);
    let state = Arc::new(FullState { pressure, is_spilling: AtomicBool::new(false), clock: LogClock::default() });
    let file_lock = Arc::new(Mutex::new(()));
    let mut spiller = Spiller::new(state.clone(), file_lock.clone());
    let snapshot = file_lock.lock().await;

    assert!(spiller.make_room().now_or_never().is_some_and(|result| result.is_ok()));
    assert!(state.is_spilling.load(Ordering::SeqCst), "publishers are held back while the spill waits for the lock");

    *state.pressure.lock() = MemoryPressure::Exceeded;
    let mut applying = Box::pin(spiller.make_room());
    assert!(applying.as_mut().now_or_never().is_none());
    drop(snapshot);
    applying.await.unwrap();
    assert_eq!((state.memory_pressure(), state.is_spilling.load(Ordering::SeqCst)), (MemoryPressure::Low, false));
}
