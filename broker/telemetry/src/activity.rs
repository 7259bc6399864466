//! The history of this node's traffic and resource usage, for the charts in the web UI.
//!
//! Recent samples are kept in memory. `archive` keeps downsampled ones for 30 days, in a file.

mod archive;

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_platform::{process_cpu_time, process_status};
use rollcall_schema::node::ActivitySample;
use rollcall_util::blocking::spawn_blocking;
use rollcall_util::clock::wall_ms;
use tokio::time::interval;

use crate::traffic;
pub use archive::downsample;
use archive::{MINUTE_MS, RecordWrite, SampleArchive, TIERS, upsample};

/// The time between two samples.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Periodic samples of this node's connections, traffic, CPU time and memory.
pub struct ActivityHistory {
    /// The recent samples at full resolution, oldest first.
    samples: Mutex<VecDeque<ActivitySample>>,
    max_samples: usize,
    archive: Mutex<SampleArchive>,
    /// `None` until it has been opened, and after an error.
    file: Mutex<Option<Arc<File>>>,
}

/// The traffic of this node's clients, per second.
#[derive(Debug, Default, PartialEq)]
pub struct TrafficRates {
    pub messages_received: f64,
    pub messages_sent: f64,
    pub bytes_received: f64,
    pub bytes_sent: f64,
}

/// Returns the finest step between samples that is available for the last `span`. It is 0 if the full-resolution
/// samples, which cover `recent`, reach back far enough.
pub fn finest_step_ms(span: Duration, recent: Duration) -> u64 {
    let [(minute, count), (longer, _)] = TIERS;
    match span.as_millis() {
        _ if span <= recent => 0,
        span if span <= u128::from(minute) * count as u128 => minute,
        _ => longer,
    }
}

impl ActivityHistory {
    /// Creates an empty history that keeps full-resolution samples for `retention`.
    pub fn new(retention: Duration) -> Self {
        let max_samples = (retention.as_millis() / SAMPLE_INTERVAL.as_millis()).max(1) as usize;
        ActivityHistory { samples: Mutex::default(), max_samples, archive: Mutex::default(), file: Mutex::default() }
    }

    /// Returns the samples taken after the Unix time `after_ms`, oldest first. If `step_ms` is a minute or more, they
    /// come from the downsampled archive, which goes back further. So do those from before this process has started.
    pub fn samples_after(&self, after_ms: u64, step_ms: u64) -> Vec<ActivitySample> {
        if step_ms >= MINUTE_MS {
            return self.archive.lock().samples_after(after_ms, step_ms, wall_ms());
        }
        let samples = self.samples.lock();
        let mut found = Vec::new();
        if let Some(first) = samples.front().filter(|first| first.time_ms > after_ms) {
            let missing_ms = (self.max_samples - samples.len()) as u64 * SAMPLE_INTERVAL.as_millis() as u64;
            let since_ms = after_ms.max(first.time_ms.saturating_sub(missing_ms));
            found = upsample(&self.archive.lock().samples_after(
                since_ms.saturating_sub(2 * MINUTE_MS),
                MINUTE_MS,
                first.time_ms + MINUTE_MS,
            ));
            found.retain(|sample| sample.time_ms > since_ms && sample.time_ms < first.time_ms);
        }
        found.extend(samples.range(samples.partition_point(|sample| sample.time_ms <= after_ms)..));
        found
    }

    /// Returns the mean rates from the last but one sample until now, which is one to two [`SAMPLE_INTERVAL`]s.
    pub fn current_rates(&self) -> TrafficRates {
        self.rates_until(&with_traffic(ActivitySample::default()))
    }

    fn rates_until(&self, now: &ActivitySample) -> TrafficRates {
        let samples = self.samples.lock();
        let Some(start) = samples.get(samples.len().saturating_sub(2)) else { return TrafficRates::default() };
        // At least a second, because a few messages in the first milliseconds are not a high rate.
        let seconds = (now.time_ms.saturating_sub(start.time_ms) as f64 / 1000.0).max(1.0);
        let rate = |total: fn(&ActivitySample) -> u64| total(now).saturating_sub(total(start)) as f64 / seconds;
        TrafficRates {
            messages_received: rate(|sample| sample.messages_received),
            messages_sent: rate(|sample| sample.messages_sent),
            bytes_received: rate(|sample| sample.bytes_received),
            bytes_sent: rate(|sample| sample.bytes_sent),
        }
    }

    /// Takes a sample every [`SAMPLE_INTERVAL`], forever, and persists the archive at `path`. If that file cannot be
    /// used, sampling continues in memory. `node_figures` returns the fields that are not those of the whole process.
    pub async fn run_sampler(&self, path: PathBuf, node_figures: impl Fn() -> ActivitySample) {
        let opened = spawn_blocking(move || SampleArchive::open(&path)).await;
        match opened.unwrap_or_else(|cause| Err(io::Error::other(cause))) {
            Ok((file, archive)) => {
                *self.archive.lock() = archive;
                *self.file.lock() = Some(Arc::new(file));
            }
            Err(error) => self.disable_file(&error),
        }
        let mut ticks = interval(SAMPLE_INTERVAL);
        loop {
            ticks.tick().await;
            let sample = take_sample(node_figures());
            self.add(sample);
            let writes = self.archive.lock().add(&sample);
            self.write_records(writes).await;
        }
    }

    /// Persists the unfinished minute. Call it before the process exits.
    pub async fn save(&self) {
        let writes = self.archive.lock().store_current_minute();
        self.write_records(writes).await;
    }

    /// Writes records to the archive file. It is not synced, so a power failure may lose the last minute.
    async fn write_records(&self, writes: Vec<RecordWrite>) {
        let Some(file) = self.file.lock().clone().filter(|_| !writes.is_empty()) else { return };
        let write = move || writes.iter().try_for_each(|(offset, record)| file.write_all_at(record, *offset));
        if let Err(error) = spawn_blocking(write).await.unwrap_or_else(|cause| Err(io::Error::other(cause))) {
            self.disable_file(&error);
        }
    }

    fn disable_file(&self, error: &io::Error) {
        tracing::warn!(%error, "failed to access activity history file; charts will reset at the next restart");
        *self.file.lock() = None;
    }

    fn add(&self, sample: ActivitySample) {
        let mut samples = self.samples.lock();
        // If the clock was set back, these samples would seem to be from the future.
        while samples.back().is_some_and(|last| last.time_ms >= sample.time_ms) {
            samples.pop_back();
        }
        samples.push_back(sample);
        let excess = samples.len().saturating_sub(self.max_samples);
        samples.drain(..excess);
    }
}

fn take_sample(node_figures: ActivitySample) -> ActivitySample {
    ActivitySample {
        cpu_time_ms: process_cpu_time().as_millis() as u64,
        resident_bytes: process_status().resident_bytes.unwrap_or_default(),
        ..with_traffic(node_figures)
    }
}

/// Adds the time, the messages and the bytes to a sample.
fn with_traffic(sample: ActivitySample) -> ActivitySample {
    let received = traffic::TRAFFIC_RECEIVED.total();
    let sent = traffic::TRAFFIC_SENT.total();
    ActivitySample {
        time_ms: wall_ms(),
        messages_received: received.messages,
        messages_sent: sent.messages,
        bytes_received: received.bytes,
        bytes_sent: sent.bytes,
        ..sample
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_keeps_newest_samples_and_drops_future_ones_after_clock_step() {
        let history = ActivityHistory::new(Duration::from_secs(15));
        let at = |time_ms| ActivitySample { time_ms, ..ActivitySample::default() };
        let kept = |after| history.samples_after(after, 0).iter().map(|sample| sample.time_ms).collect::<Vec<_>>();
        [10, 20, 30, 40].map(at).into_iter().for_each(|sample| history.add(sample));
        assert_eq!((kept(0), kept(20)), (vec![20, 30, 40], vec![30, 40]));
        history.add(at(25));
        assert_eq!(kept(0), [20, 25]);
    }

    #[test]
    fn rates_start_at_the_last_but_one_sample() {
        let history = ActivityHistory::new(Duration::from_secs(60));
        let at = |time_ms, messages_sent| ActivitySample { time_ms, messages_sent, ..ActivitySample::default() };
        assert_eq!(history.rates_until(&at(0, 7)), TrafficRates::default());
        [at(0, 0), at(5_000, 1_000), at(10_000, 1_010)].into_iter().for_each(|sample| history.add(sample));
        assert_eq!(history.rates_until(&at(13_000, 1_020)).messages_sent, 2.5);
    }
}
