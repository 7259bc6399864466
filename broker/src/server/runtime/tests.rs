//! Tests that a standby starts under a light load, and never keeps a task from running.

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;

use super::*;

const WORKER_COUNT: usize = 4;
const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a runtime whose workers have just gone on standby. It is kept there by tasks that wake up often.
fn runtime_on_standby() -> (Runtime, Arc<IdlePolicy>) {
    let (runtime, policy) =
        IdlePolicy::build_runtime(Builder::new_multi_thread().worker_threads(WORKER_COUNT)).unwrap();
    runtime.spawn(async {
        loop {
            tokio::time::sleep(Duration::from_micros(1)).await;
            tokio::task::yield_now().await;
        }
    });
    let handle = runtime.handle().clone();
    let started_at = Instant::now();
    while !policy.standby.is_on_standby() {
        assert!(started_at.elapsed() < HANG_TIMEOUT, "no standby has started");
        runtime.block_on(handle.spawn(async {})).unwrap();
        std::thread::sleep(Duration::from_micros(100));
    }
    (runtime, policy)
}

#[test]
fn all_workers_return_when_tasks_block() {
    let (runtime, _policy) = runtime_on_standby();
    let barrier = Arc::new(Barrier::new(WORKER_COUNT));
    let (passed, passes) = channel();
    for _ in 0..WORKER_COUNT {
        let barrier = barrier.clone();
        let passed = passed.clone();
        runtime.spawn(async move { passed.send(barrier.wait()) });
    }
    for _ in 0..WORKER_COUNT {
        passes.recv_timeout(HANG_TIMEOUT).expect("the tasks did not run in parallel");
    }
}

#[test]
fn standby_ends_under_a_load_that_never_blocks() {
    let (runtime, policy) = runtime_on_standby();
    let is_done = Arc::new(AtomicBool::new(false));
    for _ in 0..WORKER_COUNT {
        let is_done = is_done.clone();
        runtime.spawn(async move {
            while !is_done.load(Ordering::Relaxed) {
                tokio::task::yield_now().await;
            }
        });
    }
    let started_at = Instant::now();
    while policy.standby.is_on_standby() {
        assert!(started_at.elapsed() < HANG_TIMEOUT, "the standby has not ended");
        std::thread::sleep(Duration::from_millis(1));
    }
    is_done.store(true, Ordering::Relaxed);
}

#[test]
fn runtime_shuts_down_during_a_standby() {
    let (runtime, _policy) = runtime_on_standby();
    let (stopped, has_stopped) = channel();
    std::thread::spawn(move || {
        drop(runtime);
        stopped.send(())
    });
    has_stopped.recv_timeout(HANG_TIMEOUT).expect("a worker is still blocked");
}
