//! Keeps what a node frees during its startup from staying resident.
//!
//! mimalloc reuses freed pages for a second before it returns them to the system. A starting node frees much, as it verifies
//! and replays its data, and also allocates what it keeps for good. Each such block would keep a whole used page resident.

#![expect(unsafe_code, reason = "the crate `mimalloc` does not wrap its options")]

use std::ffi::c_long;

use libmimalloc_sys::{mi_option_get, mi_option_set, mi_option_t};

/// `mi_option_purge_delay` in `mimalloc.h`, for which the bindings have no name.
const PURGE_DELAY: mi_option_t = 15;

/// Makes the allocator return freed pages at once, until it is dropped. That is too slow for serving clients.
pub(super) struct ImmediatePurge {
    usual_delay_ms: c_long,
}

impl ImmediatePurge {
    pub(super) fn begin() -> Self {
        // SAFETY: the option exists.
        let usual_delay_ms = unsafe { mi_option_get(PURGE_DELAY) };
        set_purge_delay(0);
        ImmediatePurge { usual_delay_ms }
    }
}

impl Drop for ImmediatePurge {
    fn drop(&mut self) {
        set_purge_delay(self.usual_delay_ms);
    }
}

fn set_purge_delay(delay_ms: c_long) {
    // SAFETY: only one thread sets the option. It is one word, and others may act on its old or its new value.
    unsafe { mi_option_set(PURGE_DELAY, delay_ms) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_is_the_delay_of_one_second_and_is_restored() {
        for _ in 0..2 {
            assert_eq!(ImmediatePurge::begin().usual_delay_ms, 1_000);
        }
    }
}
