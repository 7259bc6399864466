//! Freezes the system's monotonic clock on a simulation thread.
//!
//! Libraries that read it instead of the runtime's clock would make a history depend on the speed of the machine. For
//! example, h2 forgets a stream one real second after resetting it.

use std::cell::Cell;
use std::ffi::c_int;

use rustix::time::{ClockId, Timespec};

thread_local! {
    static FROZEN_AT: Cell<Option<Timespec>> = const { Cell::new(None) };
}

/// Freezes the monotonic clock for the rest of this thread's life.
pub(super) fn freeze() {
    FROZEN_AT.set(Some(rustix::time::clock_gettime(ClockId::Monotonic)));
}

/// Overrides the C library's function, to return the frozen time on a simulation thread.
///
/// # Safety
/// `time` must be valid for writing.
#[allow(unsafe_code)]
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut Timespec) -> c_int {
    let Ok(clock) = ClockId::try_from(clock) else { return -1 };
    let frozen = FROZEN_AT.get().filter(|_| clock == ClockId::Monotonic);
    // SAFETY: the caller guarantees that `time` is valid for writing.
    unsafe { time.write(frozen.unwrap_or_else(|| rustix::time::clock_gettime(clock))) };
    0
}

#[test]
fn clock_is_frozen_for_one_thread_only() {
    let measure_sleep = || {
        let began = std::time::Instant::now();
        std::thread::sleep(std::time::Duration::from_millis(2));
        began.elapsed()
    };
    let simulating = std::thread::spawn(move || {
        freeze();
        measure_sleep()
    });
    assert!(simulating.join().unwrap().is_zero() && !measure_sleep().is_zero());
}
