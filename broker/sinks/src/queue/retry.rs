//! Decides, for every type of sink, whether a failed item is retried or becomes a dead letter.
//!
//! Destinations only classify their errors, as a [`SendOutcome`]. An unclassified error may be caused by the item or by
//! the sink. To find out, a later item is sent ahead as a *probe*. If the probe succeeds and the *suspect* then fails
//! with the same error again, the suspect is at fault.

use std::borrow::Cow;
use std::collections::VecDeque;

use rollcall_schema::ids::Seq;

use super::{BacklogItem, DeliveryQueue, MAX_RECOVERY_DELAY_MS};
use crate::outcome::{SendOutcome, strip_sensitive_details};

/// How often an item must fail on its own before a probe may overtake it.
const MIN_FAILURES_BEFORE_PROBE: u32 = 4;
/// How long an item must have been failing before a probe may overtake it, in a sink without total order. Such sinks
/// promise retries for hours.
const MIN_AGE_BEFORE_PROBE_MS: u64 = 300_000;
/// The minimum time between two rounds of probes, in a sink without total order.
const PROBE_INTERVAL_MS: u64 = 60_000;
/// A round tries this many items right behind the suspect, and then one that is further away.
const NEAR_PROBE_COUNT: usize = 4;
/// How many times the distance of a round's last probe doubles from round to round before it starts over. This gets
/// past a long run of bad items.
const FAR_PROBE_STEPS: u32 = 15;

/// The retry schedule and the size limits of a sink's queue.
#[derive(Debug, Clone)]
pub struct SinkRetryPolicy {
    /// The delay before each retry. The last one repeats.
    pub delays_ms: Vec<u64>,
    /// The maximum by which a delay is extended, so that items that failed together are not retried together.
    pub jitter_percent: u64,
    pub max_attempts: u32,
    /// How long after its first attempt an item is dead-lettered.
    pub expiry_ms: u64,
    /// The capacity of the queue.
    pub max_items: usize,
    /// The limit on the total size of queued items. The last item may exceed it.
    pub max_bytes: usize,
    /// Whether all items stay in order, as if they had the same ordering key.
    pub keeps_total_order: bool,
}

impl SinkRetryPolicy {
    /// Adapts the policy to a sink with total order, which retries quickly and never dead-letters because of an outage.
    pub fn with_total_order(self) -> Self {
        let delays_ms = vec![250, 500, 1_000, 2_000, 4_000, 8_000, 13_000];
        SinkRetryPolicy { delays_ms, max_attempts: u32::MAX, expiry_ms: u64::MAX, keeps_total_order: true, ..self }
    }

    /// Returns the key of an item's lane. Items in one lane stay in order.
    pub(super) fn lane_key<'a>(&self, item: &'a impl BacklogItem) -> Cow<'a, str> {
        if self.keeps_total_order { "".into() } else { item.ordering_key() }
    }

    fn retry_delay_ms(&self, seq: Seq, failures: u32, now_ms: u64) -> u64 {
        let step = self
            .delays_ms
            .get(failures as usize - 1)
            .or(self.delays_ms.last())
            .copied()
            .unwrap_or(MAX_RECOVERY_DELAY_MS);
        let jitter =
            u64::from(crc32fast::hash(&(seq.0 ^ now_ms).to_le_bytes())) % (step * self.jitter_percent / 100 + 1);
        step + jitter
    }
}

/// The state of the probing that finds out whether one item or the whole sink causes an unclassified error.
#[derive(Debug, Default)]
pub(super) struct FaultIsolation {
    probe: Option<ActiveProbe>,
    successful_probe: Option<SuccessfulProbe>,
    /// Rounds of probes since the last success.
    rounds: u32,
    next_round_at_ms: u64,
}

/// An item that is sent ahead of the suspect.
#[derive(Debug, Clone, Copy)]
struct ActiveProbe {
    suspect: Seq,
    seq: Seq,
    /// The probe's index in the suspect's lane.
    distance: usize,
}

/// A probe that was delivered. Earlier items of its lane that still fail with `error` are at fault.
#[derive(Debug)]
struct SuccessfulProbe {
    suspect: Seq,
    seq: Seq,
    lane: String,
    error: String,
}

impl<T: BacklogItem> DeliveryQueue<T> {
    /// Records a failed attempt, and returns the items to dead-letter. They stay queued until [`Self::remove`] or
    /// [`Self::postpone`] is called.
    pub fn handle_failure(&mut self, seqs: &[Seq], outcome: &SendOutcome, now_ms: u64) -> Vec<Seq> {
        if let Some(probe) = self.isolation.probe.take_if(|probe| seqs.contains(&probe.seq)) {
            self.handle_probe_failure(probe, outcome, now_ms);
            return Vec::new();
        }
        match outcome {
            SendOutcome::Delivered => Vec::new(),
            SendOutcome::Unavailable(_) => {
                self.requeue(seqs);
                Vec::new()
            }
            SendOutcome::Rejected(reason) if seqs.len() == 1 => {
                self.consecutive_failures = 0;
                self.count_attempt(seqs, reason, now_ms)
            }
            SendOutcome::Rejected(reason) => self.bisect(seqs, reason, now_ms),
            SendOutcome::Unclassified(reason) if seqs.len() > 1 && self.policy.keeps_total_order => {
                self.bisect(seqs, reason, now_ms)
            }
            SendOutcome::Unclassified(reason) | SendOutcome::RetryLater { reason, .. }
                if self.is_at_fault(seqs, reason) =>
            {
                self.consecutive_failures = 0;
                self.count_attempt(seqs, reason, now_ms)
            }
            SendOutcome::Unclassified(reason) => self.schedule_retry(seqs, reason, None, now_ms),
            SendOutcome::RetryLater { reason, retry_after_ms, .. } => {
                self.schedule_retry(seqs, reason, Some(*retry_after_ms), now_ms)
            }
        }
    }

    /// Returns whether `seqs` is a single item that is proven to be at fault: it fails with the same error as before,
    /// although a later item of its lane was delivered.
    pub fn is_at_fault(&self, seqs: &[Seq], reason: &str) -> bool {
        let ([seq], Some(successful_probe)) = (seqs, &self.isolation.successful_probe) else { return false };
        let is_in_lane =
            self.entries.get(seq).is_some_and(|queued| self.policy.lane_key(&queued.item) == successful_probe.lane);
        is_in_lane && *seq < successful_probe.seq && strip_sensitive_details(reason) == successful_probe.error
    }

    /// Updates the fault isolation after a delivery. If it included the probe, the suspect gets its last attempt now.
    pub(super) fn record_success(&mut self, seqs: &[Seq], now_ms: u64) {
        self.isolation.rounds = 0;
        // If the suspect was delivered after all, it was the sink that failed.
        self.isolation.successful_probe.take_if(|successful_probe| seqs.contains(&successful_probe.suspect));
        let Some(probe) = self.isolation.probe.take_if(|probe| seqs.contains(&probe.seq)) else { return };
        let Some(suspect) = self.entries.get_mut(&probe.suspect) else { return };
        suspect.due_at_ms = now_ms;
        let lane = self.policy.lane_key(&suspect.item).into_owned();
        let error = strip_sensitive_details(&suspect.last_error).to_owned();
        self.isolation.successful_probe = Some(SuccessfulProbe { suspect: probe.suspect, seq: probe.seq, lane, error });
        self.schedule(probe.suspect);
    }

    /// Requeues items without counting the attempt, because they were not sent or the sink was unavailable.
    pub fn requeue(&mut self, seqs: &[Seq]) {
        for seq in seqs {
            if !self.is_first_in_lane(*seq) {
                continue;
            }
            if let Some(queued) = self.entries.get_mut(seq).filter(|_| self.policy.keeps_total_order) {
                // Connections that break again and again during an outage must not make it a suspect.
                queued.failures = 0;
            }
            self.schedule(*seq);
        }
    }

    /// Sends a batch again in two halves, to find the item that causes the error.
    fn bisect(&mut self, seqs: &[Seq], reason: &str, now_ms: u64) -> Vec<Seq> {
        self.consecutive_failures = 0;
        for seq in seqs {
            if let Some(queued) = self.entries.get_mut(seq) {
                queued.max_batch_size = seqs.len().div_ceil(2);
            }
        }
        for seq in self.count_attempt(seqs, reason, now_ms) {
            self.schedule(seq);
        }
        Vec::new()
    }

    /// Schedules the retries for a failed batch, and returns the items that have exhausted theirs. `retry_after_ms` is
    /// the delay that the sink requested, or `None` after an unclassified error.
    fn schedule_retry(&mut self, seqs: &[Seq], reason: &str, retry_after_ms: Option<u64>, now_ms: u64) -> Vec<Seq> {
        let is_unclassified = retry_after_ms.is_none();
        let retry_after_ms = retry_after_ms.unwrap_or_default();
        self.count_failure(retry_after_ms, now_ms);
        let mut exhausted = Vec::new();
        for seq in self.count_attempt(seqs, reason, now_ms) {
            let Some(queued) = self.entries.get_mut(&seq) else { continue };
            // An early retry does not change the schedule.
            if now_ms >= queued.due_at_ms {
                queued.failures += 1;
                let age = now_ms.saturating_sub(queued.first_attempt_at_ms);
                if queued.failures >= self.policy.max_attempts || age >= self.policy.expiry_ms {
                    exhausted.push(seq);
                    continue;
                }
                queued.due_at_ms =
                    now_ms + self.policy.retry_delay_ms(seq, queued.failures, now_ms).max(retry_after_ms);
            }
            if !(seqs.len() == 1
                && self.may_probe_past_suspect(seq, is_unclassified, now_ms)
                && self.begin_probe_round(seq, now_ms))
            {
                self.schedule(seq);
            }
        }
        if !exhausted.is_empty() {
            // The next item may succeed, so do not back off.
            self.recovery_attempt_at_ms = now_ms + retry_after_ms;
        }
        exhausted
    }

    fn count_failure(&mut self, retry_after_ms: u64, now_ms: u64) {
        self.consecutive_failures = self.consecutive_failures.saturating_add(1);
        if self.is_down() {
            self.recovery_attempt_at_ms = now_ms + self.recovery_delay_ms().max(retry_after_ms);
        }
    }

    /// Records the attempt in these items, and returns those that are first in their lane.
    fn count_attempt(&mut self, seqs: &[Seq], reason: &str, now_ms: u64) -> Vec<Seq> {
        for seq in seqs {
            let Some(queued) = self.entries.get_mut(seq) else { continue };
            queued.attempts += 1;
            if queued.first_attempt_at_ms == 0 {
                queued.first_attempt_at_ms = now_ms;
            }
            queued.record_error(reason);
        }
        seqs.iter().copied().filter(|seq| self.is_first_in_lane(*seq)).collect()
    }

    fn is_first_in_lane(&self, seq: Seq) -> bool {
        self.lane_of(seq).and_then(VecDeque::front) == Some(&seq)
    }

    /// Returns whether a later item may be sent ahead of `suspect` as a probe. A probe breaks the order if the sink
    /// recovers just then, so it is only sent for an item that keeps failing or that blocks a full queue.
    fn may_probe_past_suspect(&self, suspect: Seq, is_unclassified: bool, now_ms: u64) -> bool {
        let Some(queued) = self.entries.get(&suspect).filter(|_| self.isolation.probe.is_none()) else { return false };
        let keeps_failing = is_unclassified && queued.failures >= MIN_FAILURES_BEFORE_PROBE;
        if self.policy.keeps_total_order {
            return keeps_failing;
        }
        let is_old = now_ms.saturating_sub(queued.first_attempt_at_ms) >= MIN_AGE_BEFORE_PROBE_MS;
        // A full queue holds up all other clients too.
        self.remaining_capacity() == 0 || keeps_failing && is_old && now_ms >= self.isolation.next_round_at_ms
    }

    /// Starts a round of probes. Returns false if there is no item to probe with.
    fn begin_probe_round(&mut self, suspect: Seq, now_ms: u64) -> bool {
        let has_begun = self.send_probe(suspect, 1, now_ms);
        if has_begun {
            self.isolation.rounds += 1;
            self.isolation.next_round_at_ms = now_ms + PROBE_INTERVAL_MS;
        }
        has_begun
    }

    /// Schedules the item `distance` places behind the suspect as the probe. Returns false if there is none.
    fn send_probe(&mut self, suspect: Seq, distance: usize, now_ms: u64) -> bool {
        let Some(seq) = self.lane_of(suspect).and_then(|lane| lane.get(distance).copied()) else { return false };
        if let Some(queued) = self.entries.get_mut(&seq) {
            queued.due_at_ms = now_ms;
        }
        self.scheduled.insert((now_ms, seq));
        self.isolation.probe = Some(ActiveProbe { suspect, seq, distance });
        true
    }

    /// Tries the next probe, because this one may be bad too, unless the error shows that the whole sink is failing.
    fn handle_probe_failure(&mut self, probe: ActiveProbe, outcome: &SendOutcome, now_ms: u64) {
        self.count_attempt(&[probe.seq], outcome.error().unwrap_or_default(), now_ms);
        if let Some(queued) = self.entries.get_mut(&probe.seq) {
            queued.due_at_ms = 0;
        }
        let next = match outcome {
            SendOutcome::Unclassified(_) | SendOutcome::Rejected(_) => self.next_probe_distance(probe),
            SendOutcome::RetryLater { retry_after_ms, .. } => {
                self.count_failure(*retry_after_ms, now_ms);
                None
            }
            SendOutcome::Unavailable(_) | SendOutcome::Delivered => None,
        };
        if !next.is_some_and(|distance| self.send_probe(probe.suspect, distance, now_ms)) {
            self.schedule(probe.suspect);
        }
    }

    fn next_probe_distance(&self, probe: ActiveProbe) -> Option<usize> {
        if probe.distance < NEAR_PROBE_COUNT {
            return Some(probe.distance + 1);
        }
        let last = self.lane_of(probe.suspect)?.len() - 1;
        let far = last.min(NEAR_PROBE_COUNT << (self.isolation.rounds % FAR_PROBE_STEPS).max(1));
        (probe.distance == NEAR_PROBE_COUNT && far > NEAR_PROBE_COUNT).then_some(far)
    }

    /// Returns when [`Self::retry_early`] will return an item, provided that one awaits a retry.
    pub(super) fn early_retry_at_ms(&self) -> Option<u64> {
        let is_blocked = self.fresh.is_empty() && self.remaining_capacity() == 0 && self.isolation.probe.is_none();
        (is_blocked && !self.policy.keeps_total_order).then_some(self.isolation.next_round_at_ms)
    }

    /// Unblocks a queue that is full of items waiting behind others. Once a minute, the item with the longest lane is
    /// retried early, which starts a round of probes.
    pub(super) fn retry_early(&mut self, now_ms: u64) -> Option<Seq> {
        self.early_retry_at_ms().filter(|at| *at <= now_ms)?;
        let head_of_fullest_lane =
            self.scheduled.iter().copied().max_by_key(|(_, seq)| self.lane_of(*seq).map_or(0, VecDeque::len))?;
        self.isolation.next_round_at_ms = now_ms + PROBE_INTERVAL_MS;
        self.scheduled.remove(&head_of_fullest_lane);
        Some(head_of_fullest_lane.1)
    }
}
