//! Makes all randomness on a simulation thread depend on the seed alone.
//!
//! Every source of randomness, including the standard library's hash keys, calls `getrandom`. This module overrides
//! that function of the C library.

use std::cell::Cell;

thread_local! {
    /// The generator's state on a simulation thread. `None` on all other threads.
    static RNG_STATE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Makes this thread's randomness deterministic. It must be the first thing that the thread does.
pub(super) fn seed_thread(seed: u64) {
    RNG_STATE.set(Some(seed));
}

/// Advances a SplitMix64 generator, and returns its next value.
fn split_mix64(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let mut z = *state;
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

/// Fills `buffer` with pseudorandom bytes, and returns the generator's new state.
fn fill(buffer: &mut [u8], mut state: u64) -> u64 {
    for part in buffer.chunks_mut(8) {
        let bytes = split_mix64(&mut state).to_le_bytes();
        part.copy_from_slice(&bytes[..part.len()]);
    }
    state
}

/// Overrides the C library's function: uses the seeded generator on a simulation thread, and the kernel otherwise.
///
/// # Safety
/// `buffer` must be valid for writing `length` bytes.
#[allow(unsafe_code)]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: u32) -> isize {
    // SAFETY: the caller guarantees that `buffer` is valid for `length` bytes.
    let buffer = unsafe { std::slice::from_raw_parts_mut(buffer, length) };
    if let Some(state) = RNG_STATE.get() {
        RNG_STATE.set(Some(fill(buffer, state)));
        return length as isize;
    }
    match rustix::rand::getrandom(buffer, rustix::rand::GetRandomFlags::from_bits_retain(flags)) {
        Ok(filled) => filled as isize,
        Err(_) => -1,
    }
}

/// Returns the next value of this thread's seeded generator, or 0 outside a simulation.
pub(super) fn next_u64() -> u64 {
    let mut bytes = [0; 8];
    if let Some(state) = RNG_STATE.get() {
        RNG_STATE.set(Some(fill(&mut bytes, state)));
    }
    u64::from_le_bytes(bytes)
}
