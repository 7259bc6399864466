//! A node's writer thread, as a coroutine that is suspended within each sync.
//!
//! The node's other tasks run meanwhile. So whatever the writer acknowledges before its sync can reach a client, and the
//! node can lose power between any write and its sync.

use std::cell::Cell;
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::task::{Wake, Waker};
use std::time::Duration;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::wait_for_sync;

/// How long a thread may take to start its work.
const MAX_WAKE_DELAY_MS: u64 = 1;
/// The default stack size of a Rust thread.
const STACK_BYTES: usize = 2 << 20;

/// Why a worker has suspended itself.
enum WorkerPause {
    Sync,
    Idle,
}

thread_local! {
    /// Suspends the worker that is running, if one is.
    static YIELDER: Cell<Option<*const Yielder<(), WorkerPause>>> = const { Cell::new(None) };
}

/// The coroutine of a worker. It is never dropped: that would unwind its stack through the C library's `fsync`.
struct DiskWorker(ManuallyDrop<Coroutine<(), WorkerPause, ()>>);

// SAFETY: all tasks of the simulation run on one thread.
#[allow(unsafe_code)]
unsafe impl Send for DiskWorker {}

impl DiskWorker {
    fn resume(&mut self) -> WorkerPause {
        let CoroutineResult::Yield(pause) = self.0.resume(()) else { unreachable!("a worker never returns") };
        pause
    }
}

/// Starts a worker on the running node. It calls `write` each time the returned waker has been woken.
pub fn spawn(node: usize, mut write: Box<dyn FnMut() + Send>) -> Waker {
    let stack = DefaultStack::new(STACK_BYTES).unwrap();
    let mut worker = DiskWorker(ManuallyDrop::new(Coroutine::with_stack(stack, move |yielder, ()| {
        YIELDER.set(Some(yielder));
        loop {
            write();
            suspend(WorkerPause::Idle);
        }
    })));
    let signal = Arc::new(WorkerSignal::default());
    let waker = Waker::from(signal.clone());
    tokio::spawn(async move {
        loop {
            signal.0.notified().await;
            sleep(Duration::from_millis(rand::random_range(0..=MAX_WAKE_DELAY_MS))).await;
            while let WorkerPause::Sync = worker.resume() {
                wait_for_sync(node).await;
            }
        }
    });
    waker
}

/// Suspends the calling worker for the latency of a sync. Does nothing for other callers, because they may hold locks.
pub fn suspend_for_sync() {
    suspend(WorkerPause::Sync);
}

#[allow(unsafe_code)]
fn suspend(pause: WorkerPause) {
    let Some(yielder) = YIELDER.take() else { return };
    // SAFETY: the pointer is only set while its coroutine runs, on whose stack the yielder is.
    unsafe { &*yielder }.suspend(pause);
    YIELDER.set(Some(yielder));
}

#[derive(Default)]
struct WorkerSignal(Notify);

impl Wake for WorkerSignal {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}
