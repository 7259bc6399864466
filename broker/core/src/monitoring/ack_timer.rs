//! Samples how long publishers wait for their PUBACK or PUBREC.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::time::BootTime;

/// At most one publish is timed in this interval, so that the threads rarely write to shared memory.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(crate) struct AckTimer {
    next_sample_at_ns: AtomicU64,
    /// The number of samples, and their sum in microseconds.
    totals: Mutex<(u64, u64)>,
}

impl AckTimer {
    /// Returns whether the publish that has arrived at this time is to be timed.
    #[inline]
    pub fn try_start(&self, arrived_at: BootTime) -> bool {
        let is_due = arrived_at.as_nanos() >= self.next_sample_at_ns.load(Relaxed);
        if is_due {
            self.next_sample_at_ns.store((arrived_at + SAMPLE_INTERVAL).as_nanos(), Relaxed);
        }
        is_due
    }

    pub fn record(&self, elapsed: Duration) {
        let (count, sum_us) = &mut *self.totals.lock();
        *count += 1;
        *sum_us += elapsed.as_micros() as u64;
    }

    pub fn totals(&self) -> (u64, u64) {
        *self.totals.lock()
    }
}
