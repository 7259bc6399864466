//! Measures how many messages a shard stores in a second.

use std::time::Duration;

use rollcall_proto::time::BootTime;

const MIN_SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// The rate of a counter between its last two samples.
#[derive(Default)]
pub(super) struct StoreRate {
    last_sample: Option<(BootTime, u64)>,
    pub per_second: u64,
}

impl StoreRate {
    pub fn sample(&mut self, total: u64, now: BootTime) {
        let (sampled_at, earlier_total) = *self.last_sample.get_or_insert((now, total));
        let elapsed = now.since(sampled_at);
        if elapsed >= MIN_SAMPLE_INTERVAL {
            self.per_second = (total.saturating_sub(earlier_total) as f64 / elapsed.as_secs_f64()).round() as u64;
            self.last_sample = Some((now, total));
        }
    }
}
