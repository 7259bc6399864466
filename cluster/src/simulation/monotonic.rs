//! The system's monotonic clock stands still for a thread that simulates. Libraries that read it instead of the runtime's clock would
//! make a history depend on the speed of the machine: h2 forgets a stream one real second after it has reset it.

use std::cell::Cell;
use std::ffi::c_int;

use rustix::time::{ClockId, Timespec};

thread_local! {
    static FROZEN_AT: Cell<Option<Timespec>> = const { Cell::new(None) };
}

/// For this thread, from here on.
pub(super) fn freeze() {
    FROZEN_AT.set(Some(rustix::time::clock_gettime(ClockId::Monotonic)));
}

/// Takes the place of the C library's function.
///
/// # Safety
/// `time` must be valid for writing, as for the C library's function of this name.
#[allow(unsafe_code)]
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut Timespec) -> c_int {
    let Ok(clock) = ClockId::try_from(clock) else { return -1 };
    let frozen = FROZEN_AT.get().filter(|_| clock == ClockId::Monotonic);
    // SAFETY: the caller's part.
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
