//! Limits the rate at which a group's state is copied, to another node or into a backup.
//!
//! At full speed, a copy takes all the CPU time and disk bandwidth that it can get, and delays every commit.

use std::time::Duration;

use rollcall_platform::environment::simulator;
use rollcall_proto::time::BootTime;
use rollcall_storage::RaftLog;
use rollcall_util::bucket::{BucketRate, TokenBucket};
use rollcall_util::clock::boottime;

/// The size of one chunk of a transfer. A commit may have to wait while one is read, sent or written.
pub(crate) const TRANSFER_CHUNK_BYTES: usize = 64 << 10;
/// The rate of a transfer while the log does not grow. The burst is what it may save up while it waits for its receiver.
const BASE_RATE: BucketRate = BucketRate { burst: (4 * TRANSFER_CHUNK_BYTES) as f64, per_second: (64 << 20) as f64 };
/// Each byte that is written to the log allows this many more, so that a transfer always gains on the clients.
const BYTES_PER_LOG_BYTE: u64 = 2;

/// Paces one transfer.
pub(crate) struct TransferPacer {
    log: RaftLog,
    allowance: TransferAllowance,
}

impl TransferPacer {
    pub(crate) fn new(log: RaftLog) -> Self {
        let allowance = TransferAllowance { bucket: TokenBucket::default(), log_bytes: log.stats().written_bytes };
        TransferPacer { log, allowance }
    }

    /// Blocks the thread until `bytes` may be sent. A simulated node has no thread to block, and is not paced.
    pub(crate) fn wait(&mut self, bytes: usize) {
        if simulator().is_none() {
            std::thread::sleep(self.allowance.take(bytes, boottime(), self.log.stats().written_bytes));
        }
    }
}

/// A token bucket that is filled by time and by the growth of the log.
#[derive(Default)]
struct TransferAllowance {
    bucket: TokenBucket,
    /// The log's count of written bytes at the last call.
    log_bytes: u64,
}

impl TransferAllowance {
    /// Takes `bytes`, and returns how long to wait before sending them.
    fn take(&mut self, bytes: usize, now: BootTime, log_bytes: u64) -> Duration {
        let from_log = ((log_bytes - std::mem::replace(&mut self.log_bytes, log_bytes)) * BYTES_PER_LOG_BYTE) as f64;
        // Time fills the bucket first, because it adds nothing to a surplus.
        self.bucket.take(0.0, BASE_RATE, now);
        // One write of the log can exceed the burst size, and must still count in full.
        self.bucket.refund(from_log, from_log);
        self.bucket.take(bytes as f64, BASE_RATE, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the MiB that a sender without other delays sends in one second, while the log grows in steps of 4 MiB.
    fn mib_in_one_second(idle_before: Duration, log_mib_per_second: f64) -> usize {
        let created_at = BootTime::default();
        let mut allowance = TransferAllowance::default();
        let mut elapsed = Duration::ZERO;
        let mut sent_bytes = 0;
        while elapsed < Duration::from_secs(1) {
            let log_bytes = (elapsed.as_secs_f64() * log_mib_per_second / 4.0).round() as u64 * (4 << 20);
            elapsed += allowance.take(TRANSFER_CHUNK_BYTES, created_at + idle_before + elapsed, log_bytes);
            sent_bytes += TRANSFER_CHUNK_BYTES;
        }
        sent_bytes >> 20
    }

    #[test]
    fn transfer_keeps_the_base_rate_even_after_a_pause() {
        assert_eq!([0, 60].map(|seconds| mib_in_one_second(Duration::from_secs(seconds), 0.0)), [64, 64]);
    }

    #[test]
    fn transfer_outruns_a_log_that_grows_faster_than_the_base_rate() {
        assert_eq!(mib_in_one_second(Duration::ZERO, 200.0), 64 + 2 * 200);
    }
}
