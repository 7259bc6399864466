//! The delivery queue of one sink, which decides what to send next.
//!
//! Items with the same ordering key form a *lane* and are sent in order, so a failing item only blocks its own lane.
//! This is a pure state machine with times in milliseconds. `retry` decides what happens after a failure.

mod retry;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use rollcall_schema::ids::Seq;

use retry::FaultIsolation;
pub use retry::SinkRetryPolicy;

/// The number of consecutive failures after which the sink as a whole counts as down.
const FAILURES_UNTIL_DOWN: u32 = 3;
/// While the sink is down, one new item is sent after this delay to find out whether it has recovered. The delay
/// doubles with each failure, up to [`MAX_RECOVERY_DELAY_MS`].
const INITIAL_RECOVERY_DELAY_MS: u64 = 1_000;
const MAX_RECOVERY_DELAY_MS: u64 = 60_000;

/// An event or a message that can be queued for a sink.
pub trait BacklogItem: Clone {
    /// Returns the sequence number, which determines the sending order.
    fn seq(&self) -> Seq;
    /// Returns the key within which items must stay in order, usually a client id.
    fn ordering_key(&self) -> Cow<'_, str>;
    /// Returns when the event happened or the message was published, in milliseconds since the Unix epoch.
    fn timestamp_ms(&self) -> u64;
    /// Returns the size that counts towards the queue's byte limit, or 0 if the item does not count.
    fn size_bytes(&self) -> usize;
}

/// An undelivered item in the queue, with its retry state.
#[derive(Debug, Clone)]
pub struct QueuedItem<T> {
    pub item: T,
    /// How many times the item has been sent.
    pub attempts: u32,
    pub first_attempt_at_ms: u64,
    /// When the next retry is due, or 0 if the item does not await a retry.
    pub due_at_ms: u64,
    /// The error of the last attempt.
    pub last_error: String,
    /// The failed attempts that count towards the retry schedule.
    failures: u32,
    /// The maximum size of a batch that contains this item. It is halved each time such a batch is rejected.
    max_batch_size: usize,
    stored: StorageState,
}

/// Whether the registry has a current copy of a queued item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StorageState {
    NotStored,
    /// It is stored, but with fewer attempts than it has had by now.
    Outdated,
    UpToDate,
}

impl<T> QueuedItem<T> {
    fn new(item: T) -> Self {
        QueuedItem {
            item,
            attempts: 0,
            first_attempt_at_ms: 0,
            due_at_ms: 0,
            last_error: String::new(),
            failures: 0,
            max_batch_size: usize::MAX,
            stored: StorageState::NotStored,
        }
    }

    /// Recreates an item that was stored in the registry.
    pub fn from_stored(item: T, attempts: u32, first_attempt_at_ms: u64, due_at_ms: u64, last_error: String) -> Self {
        QueuedItem {
            attempts,
            first_attempt_at_ms,
            due_at_ms,
            last_error,
            failures: attempts,
            stored: StorageState::UpToDate,
            ..QueuedItem::new(item)
        }
    }

    /// Returns whether the registry has an entry for the item.
    pub fn is_stored(&self) -> bool {
        self.stored != StorageState::NotStored
    }

    /// Returns whether the item can be sent without waiting for a retry.
    pub fn is_fresh(&self) -> bool {
        self.due_at_ms == 0
    }

    fn record_error(&mut self, reason: &str) {
        reason.clone_into(&mut self.last_error);
        if self.stored == StorageState::UpToDate {
            self.stored = StorageState::Outdated;
        }
    }
}

/// The undelivered items of one sink, with their ordering and retry schedule.
#[derive(Debug)]
pub struct DeliveryQueue<T> {
    policy: SinkRetryPolicy,
    /// The sequence number of the last item that was pushed.
    last_pushed_seq: Seq,
    entries: BTreeMap<Seq, QueuedItem<T>>,
    /// The total size of all items.
    bytes: usize,
    /// The items of each ordering key, in order.
    lanes: HashMap<String, VecDeque<Seq>>,
    /// The first items of lanes that can be sent right away.
    fresh: BTreeSet<Seq>,
    /// The first items of lanes that await a retry, by due time.
    scheduled: BTreeSet<(u64, Seq)>,
    consecutive_failures: u32,
    /// While the sink is down: when the next new item may be sent.
    recovery_attempt_at_ms: u64,
    isolation: FaultIsolation,
}

impl<T: BacklogItem> DeliveryQueue<T> {
    pub fn new(policy: SinkRetryPolicy, last_pushed_seq: Seq) -> Self {
        DeliveryQueue {
            policy,
            last_pushed_seq,
            entries: BTreeMap::new(),
            bytes: 0,
            lanes: HashMap::new(),
            fresh: BTreeSet::new(),
            scheduled: BTreeSet::new(),
            consecutive_failures: 0,
            recovery_attempt_at_ms: 0,
            isolation: FaultIsolation::default(),
        }
    }

    pub fn last_pushed_seq(&self) -> Seq {
        self.last_pushed_seq
    }

    /// Returns how many more items the queue accepts.
    pub fn remaining_capacity(&self) -> usize {
        if self.bytes >= self.policy.max_bytes { 0 } else { self.policy.max_items.saturating_sub(self.entries.len()) }
    }

    /// Appends an item with its existing retry state, without advancing the queue's position.
    pub fn restore(&mut self, queued: QueuedItem<T>) {
        let seq = queued.item.seq();
        let lane = self.lanes.entry(self.policy.lane_key(&queued.item).into_owned()).or_default();
        lane.push_back(seq);
        let is_first = lane.len() == 1;
        self.bytes += queued.item.size_bytes();
        self.entries.insert(seq, queued);
        if is_first {
            self.schedule(seq);
        }
    }

    /// Advances the position to `item`, and appends it if `is_wanted`.
    pub fn push(&mut self, item: T, is_wanted: bool) {
        self.last_pushed_seq = item.seq();
        if is_wanted && !self.entries.contains_key(&item.seq()) {
            self.restore(QueuedItem::new(item));
        }
    }

    /// Makes the first item of a lane eligible for sending, now or when its retry is due.
    fn schedule(&mut self, seq: Seq) {
        let Some(queued) = self.entries.get(&seq) else { return };
        if queued.is_fresh() {
            self.fresh.insert(seq);
        } else {
            self.scheduled.insert((queued.due_at_ms, seq));
        }
    }

    /// Returns whether so many attempts in a row have failed that the sink as a whole counts as down.
    pub fn is_down(&self) -> bool {
        self.consecutive_failures >= FAILURES_UNTIL_DOWN
    }

    /// Selects the next batch of at most `max_items` items, in order. It includes no item of a lane that already has
    /// one in flight.
    pub fn next_batch(&mut self, now_ms: u64, mut max_items: usize) -> Vec<T> {
        let mut batch: Vec<Seq> = Vec::new();
        while batch.len() < max_items {
            let Some(seq) = self.take_next_lane_head(now_ms, batch.len()) else { break };
            max_items = max_items.min(self.max_batch_size_with(seq));
            batch.extend(self.batchable_in_lane(seq, max_items - batch.len(), max_items));
        }
        batch.sort_unstable();
        batch.iter().filter_map(|seq| Some(self.entries.get(seq)?.item.clone())).collect()
    }

    /// Returns the maximum size of a batch that contains this item.
    fn max_batch_size_with(&self, seq: Seq) -> usize {
        match self.entries.get(&seq) {
            Some(queued) if queued.is_fresh() && !self.is_down() => queued.max_batch_size,
            Some(_) | None => 1,
        }
    }

    /// Takes the first item of the next lane that may join a batch which already has `batch_len` items.
    fn take_next_lane_head(&mut self, now_ms: u64, batch_len: usize) -> Option<Seq> {
        if let Some((due_at_ms, seq)) = self.scheduled.first().copied().filter(|(due_at_ms, _)| *due_at_ms <= now_ms) {
            if batch_len > 0 {
                return None;
            }
            self.scheduled.remove(&(due_at_ms, seq));
            return Some(seq);
        }
        let Some(seq) = self.fresh.first().copied() else {
            return if batch_len == 0 { self.retry_early(now_ms) } else { None };
        };
        if batch_len > 0 && self.max_batch_size_with(seq) <= batch_len {
            return None;
        }
        if self.is_down() {
            if now_ms < self.recovery_attempt_at_ms {
                return None;
            }
            self.recovery_attempt_at_ms = now_ms + self.recovery_delay_ms();
        }
        self.fresh.remove(&seq);
        Some(seq)
    }

    fn recovery_delay_ms(&self) -> u64 {
        INITIAL_RECOVERY_DELAY_MS
            .saturating_mul(1 << (self.consecutive_failures - FAILURES_UNTIL_DOWN).min(16))
            .min(MAX_RECOVERY_DELAY_MS)
    }

    /// Returns `first` and the items behind it that may share its batch: at most `remaining_capacity` items, for a
    /// batch of `max_items`.
    fn batchable_in_lane(&self, first: Seq, remaining_capacity: usize, max_items: usize) -> Vec<Seq> {
        let lane = self.lane_of(first);
        let followers = lane.into_iter().flatten().copied().skip(1);
        let batchable = followers.take_while(|seq| {
            self.entries.get(seq).is_some_and(|queued| queued.is_fresh() && queued.max_batch_size >= max_items)
        });
        std::iter::once(first).chain(batchable).take(remaining_capacity).collect()
    }

    /// Removes delivered items and returns them.
    pub fn mark_delivered(&mut self, seqs: &[Seq], now_ms: u64) -> Vec<QueuedItem<T>> {
        if self.is_down() {
            // The sink has recovered, so all retries are due now.
            for (_, seq) in std::mem::take(&mut self.scheduled) {
                if let Some(queued) = self.entries.get_mut(&seq) {
                    queued.due_at_ms = now_ms;
                }
                self.scheduled.insert((now_ms, seq));
            }
        }
        self.consecutive_failures = 0;
        self.record_success(seqs, now_ms);
        self.remove(seqs)
    }

    /// Removes delivered or dead-lettered items, and schedules the next item of their lanes.
    pub fn remove(&mut self, seqs: &[Seq]) -> Vec<QueuedItem<T>> {
        let mut removed = Vec::with_capacity(seqs.len());
        let mut lanes = BTreeSet::new();
        for seq in seqs {
            let Some(queued) = self.entries.remove(seq) else { continue };
            self.bytes -= queued.item.size_bytes();
            if let Some(lane) = self.lanes.get_mut(&*self.policy.lane_key(&queued.item)) {
                // Only a lane whose first item was removed needs a new one scheduled.
                if lane.front() == Some(seq) {
                    lane.pop_front();
                    lanes.insert(self.policy.lane_key(&queued.item).into_owned());
                } else {
                    lane.retain(|other| other != seq);
                }
            }
            removed.push(queued);
        }
        for lane_key in lanes {
            match self.lanes.get(&lane_key).and_then(|lane| lane.front().copied()) {
                Some(first) => self.schedule(first),
                None => drop(self.lanes.remove(&lane_key)),
            }
        }
        removed
    }

    /// Schedules an item for another attempt after the longest retry delay. This is for items that cannot be
    /// dead-lettered for lack of room.
    pub fn postpone(&mut self, seq: Seq, now_ms: u64) {
        let delay_ms = self.policy.delays_ms.last().copied().unwrap_or(MAX_RECOVERY_DELAY_MS);
        if let Some(queued) = self.entries.get_mut(&seq) {
            queued.due_at_ms = now_ms + delay_ms;
        }
        self.schedule(seq);
    }

    fn lane_of(&self, seq: Seq) -> Option<&VecDeque<Seq>> {
        self.lanes.get(&*self.policy.lane_key(&self.entries.get(&seq)?.item))
    }

    /// Iterates over all items in sequence order.
    pub fn items(&self) -> impl ExactSizeIterator<Item = &T> {
        self.entries.values().map(|queued| &queued.item)
    }

    pub fn get(&self, seq: Seq) -> Option<&QueuedItem<T>> {
        self.entries.get(&seq)
    }

    /// Returns the items whose registry copy is missing or outdated, among those that await a retry or are queued
    /// behind one.
    pub fn items_to_store(&self) -> Vec<Seq> {
        let waiting = self.scheduled.iter().filter_map(|(_, seq)| self.entries.get(seq));
        let lanes = waiting.filter_map(|queued| self.lanes.get(&*self.policy.lane_key(&queued.item))).flatten();
        let needs_storing =
            |seq: &Seq| self.entries.get(seq).is_some_and(|queued| queued.stored != StorageState::UpToDate);
        lanes.copied().filter(needs_storing).collect()
    }

    pub fn mark_stored(&mut self, seq: Seq) {
        if let Some(queued) = self.entries.get_mut(&seq) {
            queued.stored = StorageState::UpToDate;
        }
    }

    /// Returns the sequence number up to which all items are delivered or stored in the registry.
    pub fn position(&self) -> Seq {
        let first_unstored = self.entries.iter().find(|(_, queued)| queued.stored == StorageState::NotStored);
        first_unstored.map_or(self.last_pushed_seq, |(seq, _)| self.last_pushed_seq.min(seq.previous()))
    }

    /// Returns when the next item may be sent, if nothing else happens.
    pub fn next_wakeup_ms(&self) -> Option<u64> {
        let scheduled = self.scheduled.first().map(|(due_at_ms, _)| *due_at_ms);
        let fresh = (!self.fresh.is_empty()).then_some(if self.is_down() { self.recovery_attempt_at_ms } else { 0 });
        let early_retry = scheduled.and(self.early_retry_at_ms());
        scheduled.into_iter().chain(fresh).chain(early_retry).min()
    }
}

#[cfg(test)]
mod tests;
