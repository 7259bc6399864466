//! Decides when a batch may follow others that are still in flight.
//!
//! A disk syncs together all that has arrived during its previous sync. So a command gains if it reaches the leader before
//! the next sync begins, and more batches than about three in each sync only cost CPU time.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;
use tokio::time::Instant;

use crate::replica::in_flight_batches::MAX_BATCHES_IN_FLIGHT;

/// With faster syncs, a node has one batch in flight. Timers are too coarse to pace more, and larger batches save CPU time.
const MIN_PIPELINED_SYNC_TIME: Duration = Duration::from_millis(1);
const BATCHES_PER_SYNC: u32 = 3;
/// No batch follows while this much is in flight. It would wait for the links and disks, and the limits on memory and disk
/// space allow for one large batch.
const MAX_PIPELINED_BYTES: usize = 64 << 10;

/// The tasks that propose the batches in flight, each of which ends with a `T`.
pub(super) struct BatchPipeline<T> {
    proposals: FuturesOrdered<BoxFuture<'static, T>>,
    /// When each batch was sent, and its size.
    sent: VecDeque<(Instant, usize)>,
}

impl<T> Default for BatchPipeline<T> {
    fn default() -> Self {
        BatchPipeline { proposals: FuturesOrdered::new(), sent: VecDeque::new() }
    }
}

impl<T> BatchPipeline<T> {
    pub(super) fn len(&self) -> usize {
        self.sent.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sent.is_empty()
    }

    /// Adds a batch. It is sent while [`Self::wait_for_oldest`] is polled.
    pub(super) fn push(&mut self, bytes: usize, proposal: BoxFuture<'static, T>) {
        self.proposals.push_back(proposal);
        self.sent.push_back((Instant::now(), bytes));
    }

    /// Drives all proposals until the oldest has ended, and removes that. Cancel safe.
    pub(super) async fn wait_for_oldest(&mut self) -> Option<T> {
        let output = self.proposals.next().await;
        self.sent.pop_front();
        output
    }

    /// Returns when another batch may be sent, or `None` if it must wait until one is settled.
    pub(super) fn next_batch_at(&self, sync_time: Duration, min_interval: Duration) -> Option<Instant> {
        let (last_sent_at, _) = self.sent.back()?;
        let bytes: usize = self.sent.iter().map(|(_, bytes)| bytes).sum();
        let has_room = self.len() < MAX_BATCHES_IN_FLIGHT && bytes < MAX_PIPELINED_BYTES;
        (has_room && sync_time >= MIN_PIPELINED_SYNC_TIME)
            .then(|| *last_sent_at + min_interval.max(sync_time / BATCHES_PER_SYNC))
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    const CLOUD_SYNC_TIME: Duration = Duration::from_millis(6);

    fn pipeline_with(sizes: &[usize]) -> BatchPipeline<()> {
        let mut pipeline = BatchPipeline::default();
        sizes.iter().for_each(|bytes| pipeline.push(*bytes, Box::pin(pending())));
        pipeline
    }

    #[tokio::test(start_paused = true)]
    async fn next_batch_follows_after_a_third_of_a_sync_or_the_batch_interval() {
        let pipeline = pipeline_with(&[100]);
        for (interval_ms, expected_ms) in [(0, 2), (5, 5)] {
            let due = pipeline.next_batch_at(CLOUD_SYNC_TIME, Duration::from_millis(interval_ms));
            assert_eq!(due, Some(Instant::now() + Duration::from_millis(expected_ms)));
        }
    }

    #[tokio::test]
    async fn no_batch_follows_on_a_fast_disk_or_in_a_full_pipeline() {
        assert_eq!(pipeline_with(&[100]).next_batch_at(Duration::from_micros(150), Duration::ZERO), None);
        for sizes in [&[100; MAX_BATCHES_IN_FLIGHT][..], &[MAX_PIPELINED_BYTES]] {
            assert_eq!(pipeline_with(sizes).next_batch_at(CLOUD_SYNC_TIME, Duration::ZERO), None);
        }
    }
}
