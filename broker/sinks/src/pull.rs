//! Pull delivery: consumers ask for events and acknowledge them, as in the namespaces of Azure Event Grid.
//!
//! Any node answers. How far the consumers are, and what they have received, is one entry in the registry (`cursor`). A
//! node replaces it only if nobody else has changed it meanwhile, and answers a consumer when that is decided. So a node
//! that dies takes nothing with it.

mod cursor;
mod subscription;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_cluster::feed::RecordedEvent;
use rollcall_cluster::{OperationError, ClusterError};
use rollcall_config::Config;
use rollcall_core::events;
use rollcall_proto::ids::{LogTime, Seq};
use rollcall_telemetry::table;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use cursor::PullCursor;
use subscription::StoredCursor;
pub use subscription::{PullSubscription, count_unacknowledged};

/// Events that are read from the log at once.
const PAGE_SIZE: usize = 250;
/// While nobody receives anything, the position is stored when it has moved on by this many events.
const SAVE_INTERVAL_EVENTS: u64 = 10_000;
/// How often a node looks for what others have changed while a consumer waits.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often a change is tried that comes too late because another node has made one.
const MAX_CONFLICT_RETRIES: usize = 32;
/// How long a change may wait for others of the same node.
const CURSOR_LOCK_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, thiserror::Error)]
pub enum PullError {
    #[error(transparent)]
    Refused(#[from] OperationError),
    #[error("the event log cannot be read: {0}")]
    Log(#[from] io::Error),
}

impl From<ClusterError> for PullError {
    fn from(cause: ClusterError) -> Self {
        PullError::Refused(cause.into())
    }
}

/// An event for a consumer.
pub struct ReceivedEvent {
    pub lock_token: String,
    /// How often the event was received, including this time.
    pub delivery_count: u32,
    pub record: Arc<RecordedEvent>,
}

/// What a consumer wants to be done with events that it has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettleAction {
    Acknowledge,
    /// The event can be received again after so many milliseconds.
    Release(u64),
    /// The event becomes a dead letter.
    Reject,
    /// The lock begins again.
    Renew,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettleFailure {
    /// The token is unknown, or its lock has expired.
    LockLost,
    /// There are as many dead letters as there may be.
    DeadLettersFull,
}

/// What has become of tokens.
#[derive(Debug, Default)]
pub struct SettleResult {
    pub succeeded: Vec<String>,
    pub failed: Vec<(String, SettleFailure)>,
}

/// The order in which this node serves the consumers of one sink.
#[derive(Default)]
struct SinkLocks {
    /// Held by the consumer that gets the next events. The others wait behind it.
    receiving: tokio::sync::Mutex<()>,
    /// Held while the cursor is changed.
    changing: tokio::sync::Mutex<()>,
}

/// Serves the consumers that ask this node.
pub struct PullService {
    /// In milliseconds, like `expiry`.
    visibility_timeout_ms: u64,
    max_attempts: u32,
    expiry_ms: u64,
    /// How many dead letters are kept.
    max_dead_letters: usize,
    locks_by_sink: Mutex<HashMap<String, Arc<SinkLocks>>>,
}

/// The result of one look for events.
struct PollResult {
    received: Vec<ReceivedEvent>,
    /// The last event that was looked at. `None` if no new ones can be received now.
    after: Option<Seq>,
    /// How long it takes until an event can be received again.
    wait: Duration,
}

impl PullService {
    pub fn new(config: &Config) -> Self {
        let sinks = &config.sinks;
        PullService {
            visibility_timeout_ms: sinks.visibility_timeout.as_millis() as u64,
            max_attempts: sinks.max_attempts,
            expiry_ms: sinks.max_retry_duration.as_millis() as u64,
            max_dead_letters: sinks.max_dead_letters,
            locks_by_sink: Mutex::default(),
        }
    }

    fn locks_for(&self, subscription: &PullSubscription) -> Arc<SinkLocks> {
        self.locks_by_sink.lock().entry(subscription.name.clone()).or_default().clone()
    }

    /// Waits until there are events, or until `wait` has passed. At most `most` of them are locked for this consumer.
    ///
    /// # Errors
    /// [`PullError`]: events that were locked all the same can be received again when their lock has expired.
    pub async fn receive(
        &self,
        subscription: &PullSubscription,
        max_events: usize,
        wait: Duration,
    ) -> Result<Vec<ReceivedEvent>, PullError> {
        let deadline = Instant::now() + wait;
        let locks = self.locks_for(subscription);
        let Ok(_first) = timeout_at(deadline, locks.receiving.lock()).await else { return Ok(Vec::new()) };
        let mut last = subscription.cluster.events().watch();
        let mut seen = Seq(0);
        // If somebody changes the sink, the consumer has to ask again.
        while subscription.is_current() {
            let is_over = Instant::now() >= deadline;
            let polled = self.poll(subscription, &locks, max_events, seen, is_over).await?;
            if is_over || !polled.received.is_empty() {
                return Ok(polled.received);
            }
            seen = polled.after.unwrap_or(seen);
            // The sender lives as long as the program.
            let more = async { drop(last.wait_for(|last| *last > seen).await) };
            let wake = deadline.min(Instant::now() + polled.wait.min(POLL_INTERVAL));
            tokio::select! {
                () = more, if polled.after.is_some() => {}
                () = sleep_until(wake) => {}
            }
        }
        Ok(Vec::new())
    }

    /// Looks for events once. Up to `seen`, there are no new ones. `is_last`: the consumer does not wait any longer.
    async fn poll(
        &self,
        subscription: &PullSubscription,
        locks: &SinkLocks,
        max_events: usize,
        seen: Seq,
        is_last: bool,
    ) -> Result<PollResult, PullError> {
        if !subscription.sink.enabled {
            return Ok(PollResult { received: Vec::new(), after: None, wait: POLL_INTERVAL });
        }
        let _changing = timeout(CURSOR_LOCK_TIMEOUT, locks.changing.lock()).await.map_err(|_| ClusterError::Timeout)?;
        for _ in 0..MAX_CONFLICT_RETRIES {
            let StoredCursor { entry, mut cursor } = subscription.load_cursor();
            let now = subscription.now();
            let before = cursor.clone();
            cursor.position.after = cursor.position.after.max(seen.0);
            let mut received = self.redeliver_due(subscription, &mut cursor, max_events, now).await?;
            self.deliver_new(subscription, &mut cursor, &mut received, max_events, now).await?;
            let moved = cursor.position.after - before.position.after;
            let is_changed = cursor.deliveries != before.deliveries;
            if (is_changed || moved >= SAVE_INTERVAL_EVENTS || is_last && moved > 0) && !subscription.store_cursor(entry, &cursor).await? {
                continue;
            }
            let after = cursor.has_room().then_some(Seq(cursor.position.after));
            let wait = cursor.next_due().map_or(POLL_INTERVAL, |due| Duration::from_millis(due.since(now)));
            return Ok(PollResult { received, after, wait });
        }
        Err(ClusterError::Timeout.into())
    }

    /// Events whose lock has expired, or that were released, are received again. Those that nobody acknowledges are given
    /// up at some time.
    async fn redeliver_due(
        &self,
        subscription: &PullSubscription,
        cursor: &mut PullCursor,
        max_events: usize,
        now: LogTime,
    ) -> Result<Vec<ReceivedEvent>, PullError> {
        let mut exhausted = Vec::new();
        let mut due = Vec::new();
        for delivery in cursor.due_deliveries(now) {
            let seq = Seq(delivery.seq);
            let is_expired = delivery.count > 0 && now.since(delivery.first_received_at()) >= self.expiry_ms;
            if subscription.is_dead_letter(seq) {
                // It was given up, but the node died before it had stored the cursor.
                cursor.settle(seq);
            } else if is_expired || delivery.count >= self.max_attempts {
                exhausted.push(delivery);
            } else {
                due.push(seq);
            }
        }
        let dead_lettered = subscription.dead_letter(&exhausted, "nobody has acknowledged it", self.max_dead_letters).await?;
        dead_lettered.iter().for_each(|seq| cursor.settle(*seq));
        // There is no room for more dead letters, so the others are received again.
        due.extend(exhausted.iter().map(|delivery| Seq(delivery.seq)).filter(|seq| !dead_lettered.contains(seq)));
        due.sort_unstable();
        let mut received = Vec::new();
        for seq in due.into_iter().take(max_events) {
            if let Some(record) = subscription.read_event(seq).await? {
                received.push(self.lock_event(cursor, record, now));
            } else {
                subscription.record_missed(cursor, 1);
                cursor.settle(seq);
            }
        }
        Ok(received)
    }

    fn lock_event(&self, cursor: &mut PullCursor, record: Arc<RecordedEvent>, now: LogTime) -> ReceivedEvent {
        let delivery = cursor.receive(record.event.seq(), now, self.visibility_timeout_ms);
        ReceivedEvent { lock_token: delivery.lock_token(), delivery_count: delivery.count, record }
    }

    /// New events are received from the log.
    async fn deliver_new(
        &self,
        subscription: &PullSubscription,
        cursor: &mut PullCursor,
        received: &mut Vec<ReceivedEvent>,
        max_events: usize,
        now: LogTime,
    ) -> Result<(), PullError> {
        let after = Seq(cursor.position.after);
        let has_room = |cursor: &PullCursor, received: &Vec<ReceivedEvent>| received.len() < max_events && cursor.has_room();
        if !has_room(cursor, received) || subscription.cluster.events().last() <= after {
            return Ok(());
        }
        let records = events::read(&subscription.cluster, after.0, PAGE_SIZE).await?;
        let first = records.first().map_or(after.next(), |record| record.event.seq());
        subscription.record_missed(cursor, first.0.saturating_sub(after.next().0));
        for record in records {
            if !has_room(cursor, received) {
                break;
            }
            cursor.position.after = record.event.seq;
            if subscription.sink.matches_filters(&record.event) {
                received.push(self.lock_event(cursor, record, now));
            }
        }
        Ok(())
    }

    /// Does something with events that a consumer has received.
    ///
    /// # Errors
    /// [`PullError`]: the consumer can try again.
    pub async fn settle(
        &self,
        subscription: &PullSubscription,
        tokens: &[String],
        action: SettleAction,
    ) -> Result<SettleResult, PullError> {
        let locks = self.locks_for(subscription);
        let _changing = timeout(CURSOR_LOCK_TIMEOUT, locks.changing.lock()).await.map_err(|_| ClusterError::Timeout)?;
        for _ in 0..MAX_CONFLICT_RETRIES {
            let StoredCursor { entry, mut cursor } = subscription.load_cursor();
            let settled = self.apply_action(subscription, &mut cursor, tokens, action).await?;
            if action == SettleAction::Acknowledge {
                cursor.position.delivered += settled.succeeded.len() as u64;
            }
            if settled.succeeded.is_empty() || subscription.store_cursor(entry, &cursor).await? {
                if action == SettleAction::Acknowledge {
                    table::SINK_EVENTS.counter(&[&subscription.name]).increment(settled.succeeded.len() as u64);
                }
                return Ok(settled);
            }
        }
        Err(ClusterError::Timeout.into())
    }

    async fn apply_action(
        &self,
        subscription: &PullSubscription,
        cursor: &mut PullCursor,
        tokens: &[String],
        action: SettleAction,
    ) -> Result<SettleResult, PullError> {
        let now = subscription.now();
        let mut settled = SettleResult::default();
        let mut done = Vec::new();
        for token in tokens {
            let Some(delivery) = cursor.find_locked(token, now) else {
                settled.failed.push((token.clone(), SettleFailure::LockLost));
                continue;
            };
            match action {
                SettleAction::Renew => delivery.until = now.after(self.visibility_timeout_ms).0,
                SettleAction::Release(delay) => (delivery.released, delivery.until) = (true, now.after(delay).0),
                SettleAction::Acknowledge | SettleAction::Reject => done.push(delivery.clone()),
            }
            settled.succeeded.push(token.clone());
        }
        // What is stored of an event changes before the cursor does: if this node dies in between, the event is not
        // received again.
        if action == SettleAction::Reject {
            let dead_lettered = subscription.dead_letter(&done, "the consumer has rejected it", self.max_dead_letters).await?;
            let (dead, still_locked) = done.into_iter().partition(|delivery| dead_lettered.contains(&Seq(delivery.seq)));
            done = dead;
            for token in still_locked.iter().map(cursor::PullDelivery::lock_token) {
                settled.succeeded.retain(|other| *other != token);
                settled.failed.push((token, SettleFailure::DeadLettersFull));
            }
        } else {
            subscription.remove_stored_items(&done).await?;
        }
        done.iter().for_each(|delivery| cursor.settle(Seq(delivery.seq)));
        Ok(settled)
    }
}
