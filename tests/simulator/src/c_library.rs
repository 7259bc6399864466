//! Replaces the functions of the C library through which the nodes and their libraries read clocks and random bytes, and
//! write files. Other threads than the simulation's get the kernel's results.

#![allow(unsafe_code)]

use std::cell::{Cell, RefCell};
use std::ffi::c_int;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngCore as _, SeedableRng as _};
use rustix::io::{Errno, Result};
use rustix::time::{ClockId, Timespec};

use crate::{clock, disk};

thread_local! {
    static IS_SIMULATING: Cell<bool> = const { Cell::new(false) };
    static RANDOM_BYTES: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
}

unsafe extern "C" {
    safe fn __errno_location() -> *mut c_int;
    safe fn pthread_self() -> usize;
    fn pthread_getaffinity_np(thread: usize, length: usize, mask: *mut u8) -> c_int;
}

/// Simulates the calling thread. It must be the first thing that the thread does.
pub fn take_over_thread(seed: u64) {
    RANDOM_BYTES.set(Some(SmallRng::seed_from_u64(seed)));
    IS_SIMULATING.set(true);
    clock::start();
}

/// Gives the thread the kernel's results again, because its destructors may read a clock after Tokio's have run.
pub fn release_thread() {
    IS_SIMULATING.set(false);
}

/// Returns the node on whose behalf a function is called.
fn calling_node() -> Option<usize> {
    IS_SIMULATING.get().then(clock::current_node).flatten()
}

/// Converts a result to C's convention: -1 and `errno` for an error.
fn to_c_result(result: Result<usize>) -> isize {
    result.map_or_else(
        |errno| {
            // SAFETY: the pointer is that of this thread's `errno`.
            unsafe { __errno_location().write(errno.raw_os_error()) };
            -1
        },
        |count| count as isize,
    )
}

/// # Safety
/// `buffer` must be valid for writing `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: u32) -> isize {
    if length == 0 {
        return 0;
    }
    // SAFETY: guaranteed by the caller.
    let buffer = unsafe { std::slice::from_raw_parts_mut(buffer, length) };
    match RANDOM_BYTES.with_borrow_mut(|rng| rng.as_mut().map(|rng| rng.fill_bytes(buffer))) {
        Some(()) => length as isize,
        None => to_c_result(rustix::rand::getrandom(buffer, rustix::rand::GetRandomFlags::from_bits_retain(flags))),
    }
}

/// # Safety
/// `time` must be valid for writing.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(id: c_int, time: *mut Timespec) -> c_int {
    let Ok(id) = ClockId::try_from(id) else { return to_c_result(Err(Errno::INVAL)) as c_int };
    let simulated = |time: Duration| Timespec { tv_sec: time.as_secs() as i64, tv_nsec: time.subsec_nanos().into() };
    let now = match id {
        ClockId::Monotonic if IS_SIMULATING.get() => simulated(clock::UPTIME_AT_START + clock::now()),
        ClockId::Realtime if IS_SIMULATING.get() => simulated(clock::unix_time()),
        _ => rustix::time::clock_gettime(id),
    };
    // SAFETY: guaranteed by the caller.
    unsafe { time.write(now) };
    0
}

/// Reports a single core to the simulation, so that a seed has the same history on every machine.
///
/// # Safety
/// `mask` must be valid for writing `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn sched_getaffinity(_pid: c_int, length: usize, mask: *mut u8) -> c_int {
    if !IS_SIMULATING.get() {
        // SAFETY: guaranteed by the caller.
        return -unsafe { pthread_getaffinity_np(pthread_self(), length, mask) }.min(1);
    }
    // SAFETY: guaranteed by the caller.
    let mask = unsafe { std::slice::from_raw_parts_mut(mask, length) };
    mask.fill(0);
    mask[0] = 1;
    0
}

/// # Safety
/// `file` must be open, and `bytes` valid for reading `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(file: c_int, bytes: *const u8, length: usize, offset: u64) -> isize {
    // SAFETY: guaranteed by the caller.
    let file = unsafe { BorrowedFd::borrow_raw(file) };
    // SAFETY: guaranteed by the caller.
    let bytes = unsafe { std::slice::from_raw_parts(bytes, length) };
    let allowed = calling_node().map_or(Ok(()), |node| disk::before_write(node, file, offset, length));
    to_c_result(allowed.and_then(|()| rustix::io::pwrite(file, bytes, offset)))
}

/// # Safety
/// `file` must be open.
#[unsafe(no_mangle)]
unsafe extern "C" fn fsync(file: c_int) -> c_int {
    // SAFETY: guaranteed by the caller.
    let file = unsafe { BorrowedFd::borrow_raw(file) };
    let result = calling_node().map_or_else(|| rustix::fs::fsync(file), |node| disk::sync(node, file));
    to_c_result(result.map(|()| 0)) as c_int
}

/// # Safety
/// `file` must be open.
#[unsafe(no_mangle)]
unsafe extern "C" fn fdatasync(file: c_int) -> c_int {
    // SAFETY: guaranteed by the caller.
    unsafe { fsync(file) }
}
