//! Samples of what this node has counted, for the charts on the live page: the recent ones in memory, and coarser ones of
//! the last 30 days in a file.

mod kept;

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_platform::{process_cpu_time, process_status};
use rollcall_proto::schema::node::ActivitySample;
use rollcall_util::clock::wall_ms;
use tokio::task::spawn_blocking;
use tokio::time::interval;

use crate::traffic;
pub use kept::thinned;
use kept::{Change, Kept, MINUTE, TIERS};

/// The time between two samples.
pub const EVERY: Duration = Duration::from_secs(5);

pub struct History {
    samples: Mutex<VecDeque<ActivitySample>>,
    most: usize,
    kept: Mutex<Kept>,
}

/// The shortest time between two samples that go back so far, if the recent ones go back to `recent`. In milliseconds; 0
/// stands for the recent ones.
pub fn finest(span: Duration, recent: Duration) -> u64 {
    let [(minute, count), (longer, _)] = TIERS;
    match span.as_millis() {
        _ if span <= recent => 0,
        span if span <= u128::from(minute) * count as u128 => minute,
        _ => longer,
    }
}

impl History {
    /// `reach`: the age of the oldest sample that is kept.
    pub fn new(reach: Duration) -> Self {
        let most = (reach.as_millis() / EVERY.as_millis()).max(1) as usize;
        History { samples: Mutex::default(), most, kept: Mutex::default() }
    }

    /// The samples after that time, which is in milliseconds since 1970. The oldest comes first. If `step` is a minute or
    /// longer, there are fewer of them, and they go back further.
    pub fn after(&self, at: u64, step: u64) -> Vec<ActivitySample> {
        if step >= MINUTE {
            return self.kept.lock().after(at, step, wall_ms());
        }
        let samples = self.samples.lock();
        samples.range(samples.partition_point(|sample| sample.at <= at)..).copied().collect()
    }

    /// Takes samples as long as it is polled. Without the file, those of earlier runs are missing.
    pub async fn keep(&self, path: PathBuf, connections: impl Fn() -> usize) {
        let opened = spawn_blocking(move || Kept::open(&path)).await;
        let mut file = match opened.unwrap_or_else(|cause| Err(io::Error::other(cause))) {
            Ok((file, kept)) => {
                *self.kept.lock() = kept;
                Some(Arc::new(file))
            }
            Err(error) => not_kept(&error),
        };
        let mut turns = interval(EVERY);
        loop {
            turns.tick().await;
            let sample = look(connections() as u64);
            self.add(sample);
            let changes = self.kept.lock().add(&sample);
            if let Some(to) = file.clone().filter(|_| !changes.is_empty())
                && let Err(error) = write(to, changes).await
            {
                file = not_kept(&error);
            }
        }
    }

    fn add(&self, sample: ActivitySample) {
        let mut samples = self.samples.lock();
        // If the clock was set back, these samples would seem to be from the future.
        while samples.back().is_some_and(|last| last.at >= sample.at) {
            samples.pop_back();
        }
        samples.push_back(sample);
        let excess = samples.len().saturating_sub(self.most);
        samples.drain(..excess);
    }
}

/// Not synced: a power cut may cost the last minute.
async fn write(file: Arc<File>, changes: Vec<Change>) -> io::Result<()> {
    let write = move || changes.iter().try_for_each(|(place, record)| file.write_all_at(record, *place));
    spawn_blocking(write).await.unwrap_or_else(|cause| Err(io::Error::other(cause)))
}

fn not_kept(error: &io::Error) -> Option<Arc<File>> {
    tracing::warn!(%error, "the charts on the live page will begin anew after the next start: their file cannot be used");
    None
}

fn look(connections: u64) -> ActivitySample {
    let received = traffic::RECEIVED.total();
    let sent = traffic::SENT.total();
    ActivitySample {
        at: wall_ms(),
        connections,
        messages_received: received.messages,
        messages_sent: sent.messages,
        bytes_received: received.bytes,
        bytes_sent: sent.bytes,
        cpu: process_cpu_time().as_millis() as u64,
        memory: process_status().resident_bytes.unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_samples_stay_and_a_clock_that_was_set_back_makes_no_second_past() {
        let history = History::new(Duration::from_secs(15));
        let at = |at| ActivitySample { at, ..ActivitySample::default() };
        let kept = |after| history.after(after, 0).iter().map(|sample| sample.at).collect::<Vec<_>>();
        [10, 20, 30, 40].map(at).into_iter().for_each(|sample| history.add(sample));
        assert_eq!((kept(0), kept(20)), (vec![20, 30, 40], vec![30, 40]));
        history.add(at(25));
        assert_eq!(kept(0), [20, 25]);
    }
}
