//! Measures the disk's sync latency, which is the lower bound for every durable acknowledgement.

use std::fs::File;
use std::io::Write;
use std::time::{Duration, Instant};

use rollcall_testkit::latency::Latencies;

const SYNC_ROUNDS: usize = 200;
const WRITE_BYTES: usize = 512;

/// Returns the median time of a small write followed by `fdatasync`.
pub fn median_sync_time() -> Duration {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let mut file = File::create(dir.path().join("probe")).expect("failed to create the probe file");
    let mut rounds = Latencies::default();
    for _ in 0..SYNC_ROUNDS {
        let started = Instant::now();
        file.write_all(&[0; WRITE_BYTES]).expect("failed to write the probe file");
        file.sync_data().expect("failed to sync the probe file");
        rounds.add(started.elapsed());
    }
    rounds.quantile(0.5)
}
