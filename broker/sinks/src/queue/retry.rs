//! Decides, for every type of sink, whether a failed item is retried or becomes a dead letter.
//!
//! Destinations only classify their errors, as an [`Outcome`]. An error of unknown kind may be caused by the item or by the
//! sink. To find out, a later item is sent ahead as a *probe*. If the probe succeeds and the *suspect* then fails with the
//! same error again, the suspect is at fault.

use std::collections::VecDeque;

use rollcall_proto::ids::Seq;

use super::{Item, PROBE_LONGEST, Queue};
use crate::outcome::{Outcome, without_content};

/// How often an item must fail on its own before a probe may overtake it.
const MIN_FAILURES_BEFORE_PROBE: u32 = 4;
/// Sinks with a retry schedule promise retries for hours, so there an item must also have failed for this long.
const MIN_AGE_BEFORE_PROBE_MS: u64 = 300_000;
/// For those sinks, the shortest time between two rounds of probes.
const PROBE_INTERVAL_MS: u64 = 60_000;
/// A round tries this many items right behind the suspect, and then one that is further away.
const NEAR_PROBES: usize = 4;
/// The distance of that last probe doubles in each round, this many times, to get past a long run of bad items.
const FAR_PROBE_STEPS: u32 = 15;

#[derive(Debug, Clone)]
pub struct RetryPolicy {
    /// How long to wait before each next attempt. The last one repeats.
    pub retry: Vec<u64>,
    /// By how many percent a wait may be longer, so that what has failed together is not sent again together.
    pub jitter: u64,
    pub attempts: u32,
    /// How long after its first attempt an item is given up.
    pub expiry: u64,
    /// How many items may be in the queue.
    pub window: usize,
    /// How many bytes they may have. The last one may exceed this.
    pub bytes: usize,
    /// All items stay in order, as if they were those of one client.
    pub keeps_total_order: bool,
}

impl RetryPolicy {
    /// For a sink that keeps all items in order: it retries quickly, and an outage never makes it give anything up.
    pub fn with_total_order(self) -> Self {
        let retry = vec![250, 500, 1_000, 2_000, 4_000, 8_000, 13_000];
        RetryPolicy { retry, attempts: u32::MAX, expiry: u64::MAX, keeps_total_order: true, ..self }
    }

    /// Items with the same line stay in order.
    pub(super) fn line<'a>(&self, item: &'a impl Item) -> &'a str {
        if self.keeps_total_order { "" } else { item.about() }
    }

    fn delay(&self, seq: Seq, failures: u32, now: u64) -> u64 {
        let step = self.retry.get(failures as usize - 1).or(self.retry.last()).copied().unwrap_or(PROBE_LONGEST);
        let jitter = u64::from(crc32fast::hash(&(seq.0 ^ now).to_le_bytes())) % (step * self.jitter / 100 + 1);
        step + jitter
    }
}

/// The state of the search for an item that is at fault.
#[derive(Debug, Default)]
pub(super) struct Isolation {
    probe: Option<Probe>,
    witness: Option<Witness>,
    /// Rounds of probes since the last success.
    rounds: u32,
    next_round_at: u64,
}

/// An item that is sent ahead of the suspect.
#[derive(Debug, Clone, Copy)]
struct Probe {
    suspect: Seq,
    seq: Seq,
    /// Its index in the suspect's line.
    distance: usize,
}

/// A probe that has succeeded. Earlier items of its line that still fail with this error are at fault.
#[derive(Debug)]
struct Witness {
    suspect: Seq,
    seq: Seq,
    line: String,
    error: String,
}

impl<T: Item> Queue<T> {
    /// Handles an attempt that has failed. Returns the items to give up, which stay here until [`Self::settle`] or
    /// [`Self::spare`].
    pub fn failed(&mut self, seqs: &[Seq], outcome: &Outcome, now: u64) -> Vec<Seq> {
        if let Some(probe) = self.isolation.probe.take_if(|probe| seqs.contains(&probe.seq)) {
            self.probe_failed(probe, outcome, now);
            return Vec::new();
        }
        match outcome {
            Outcome::Arrived => Vec::new(),
            Outcome::Down(_) => {
                self.put_back(seqs);
                Vec::new()
            }
            Outcome::Refused(why) if seqs.len() == 1 => {
                self.failures = 0;
                self.count_attempt(seqs, why, now)
            }
            Outcome::Refused(why) => self.split(seqs, why, now),
            Outcome::Unknown(why) if seqs.len() > 1 && self.policy.keeps_total_order => self.split(seqs, why, now),
            Outcome::Unknown(why) | Outcome::Later { why, .. } if self.is_at_fault(seqs, why) => {
                self.failures = 0;
                self.count_attempt(seqs, why, now)
            }
            Outcome::Unknown(why) => self.schedule_retry(seqs, why, None, now),
            Outcome::Later { why, wait, .. } => self.schedule_retry(seqs, why, Some(*wait), now),
        }
    }

    /// Whether this is one item that fails with an error which a later one did not get.
    pub fn is_at_fault(&self, seqs: &[Seq], why: &str) -> bool {
        let ([seq], Some(witness)) = (seqs, &self.isolation.witness) else { return false };
        let is_in_line = self.letters.get(seq).is_some_and(|letter| self.policy.line(&letter.item) == witness.line);
        is_in_line && *seq < witness.seq && without_content(why) == witness.error
    }

    /// If the probe is among these items, the suspect gets its last attempt now.
    pub(super) fn note_success(&mut self, seqs: &[Seq], now: u64) {
        self.isolation.rounds = 0;
        // If the suspect has arrived after all, it was the sink that failed.
        self.isolation.witness.take_if(|witness| seqs.contains(&witness.suspect));
        let Some(probe) = self.isolation.probe.take_if(|probe| seqs.contains(&probe.seq)) else { return };
        let Some(suspect) = self.letters.get_mut(&probe.suspect) else { return };
        suspect.due = now;
        let line = self.policy.line(&suspect.item).to_owned();
        let error = without_content(&suspect.outcome).to_owned();
        self.isolation.witness = Some(Witness { suspect: probe.suspect, seq: probe.seq, line, error });
        self.line_up(probe.suspect);
    }

    /// The sink is down. These items are next again, and the attempt does not count.
    fn put_back(&mut self, seqs: &[Seq]) {
        for seq in seqs {
            if !self.is_first_in_line(*seq) {
                continue;
            }
            if let Some(letter) = self.letters.get_mut(seq).filter(|_| self.policy.keeps_total_order) {
                // Connections that break again and again during an outage must not make it a suspect.
                letter.failures = 0;
            }
            self.line_up(*seq);
        }
    }

    /// Sends a batch again in two halves, to find the item that causes the error.
    fn split(&mut self, seqs: &[Seq], why: &str, now: u64) -> Vec<Seq> {
        self.failures = 0;
        for seq in seqs {
            if let Some(letter) = self.letters.get_mut(seq) {
                letter.together = seqs.len().div_ceil(2);
            }
        }
        for seq in self.count_attempt(seqs, why, now) {
            self.line_up(seq);
        }
        Vec::new()
    }

    /// `wait` is how long the sink has asked to wait, or `None` after an error of unknown kind.
    fn schedule_retry(&mut self, seqs: &[Seq], why: &str, wait: Option<u64>, now: u64) -> Vec<Seq> {
        let is_unknown = wait.is_none();
        let wait = wait.unwrap_or_default();
        self.count_failure(wait, now);
        let mut given_up = Vec::new();
        for seq in self.count_attempt(seqs, why, now) {
            let Some(letter) = self.letters.get_mut(&seq) else { continue };
            // An early retry does not change the schedule.
            if now >= letter.due {
                letter.failures += 1;
                let age = now.saturating_sub(letter.first_tried);
                if letter.failures >= self.policy.attempts || age >= self.policy.expiry {
                    given_up.push(seq);
                    continue;
                }
                letter.due = now + self.policy.delay(seq, letter.failures, now).max(wait);
            }
            if !(seqs.len() == 1 && self.may_probe(seq, is_unknown, now) && self.begin_round(seq, now)) {
                self.line_up(seq);
            }
        }
        if !given_up.is_empty() {
            // What comes after it may work.
            self.probe_at = now + wait;
        }
        given_up
    }

    fn count_failure(&mut self, wait: u64, now: u64) {
        self.failures = self.failures.saturating_add(1);
        if self.is_down() {
            self.probe_at = now + self.probe().max(wait);
        }
    }

    /// Notes the attempt in these items, and returns those that are the first of their line.
    fn count_attempt(&mut self, seqs: &[Seq], why: &str, now: u64) -> Vec<Seq> {
        for seq in seqs {
            let Some(letter) = self.letters.get_mut(seq) else { continue };
            letter.attempts += 1;
            if letter.first_tried == 0 {
                letter.first_tried = now;
            }
            letter.note(why);
        }
        seqs.iter().copied().filter(|seq| self.is_first_in_line(*seq)).collect()
    }

    fn is_first_in_line(&self, seq: Seq) -> bool {
        self.line_of(seq).and_then(VecDeque::front) == Some(&seq)
    }

    /// A probe breaks the order if the sink recovers just then, so it is only sent for an item that keeps failing.
    fn may_probe(&self, suspect: Seq, is_unknown: bool, now: u64) -> bool {
        let Some(letter) = self.letters.get(&suspect).filter(|_| self.isolation.probe.is_none()) else { return false };
        let keeps_failing = is_unknown && letter.failures >= MIN_FAILURES_BEFORE_PROBE;
        if self.policy.keeps_total_order {
            return keeps_failing;
        }
        let is_old = now.saturating_sub(letter.first_tried) >= MIN_AGE_BEFORE_PROBE_MS;
        // A full queue holds up all other clients too.
        self.room() == 0 || keeps_failing && is_old && now >= self.isolation.next_round_at
    }

    /// Returns whether there is an item to probe with.
    fn begin_round(&mut self, suspect: Seq, now: u64) -> bool {
        let has_begun = self.send_probe(suspect, 1, now);
        if has_begun {
            self.isolation.rounds += 1;
            self.isolation.next_round_at = now + PROBE_INTERVAL_MS;
        }
        has_begun
    }

    fn send_probe(&mut self, suspect: Seq, distance: usize, now: u64) -> bool {
        let Some(seq) = self.line_of(suspect).and_then(|line| line.get(distance).copied()) else { return false };
        if let Some(letter) = self.letters.get_mut(&seq) {
            letter.due = now;
        }
        self.later.insert((now, seq));
        self.isolation.probe = Some(Probe { suspect, seq, distance });
        true
    }

    /// The probe may be bad too, so the next one is tried, unless the error shows that the whole sink fails.
    fn probe_failed(&mut self, probe: Probe, outcome: &Outcome, now: u64) {
        self.count_attempt(&[probe.seq], outcome.error().unwrap_or_default(), now);
        if let Some(letter) = self.letters.get_mut(&probe.seq) {
            letter.due = 0;
        }
        let next = match outcome {
            Outcome::Unknown(_) | Outcome::Refused(_) => self.next_distance(probe),
            Outcome::Later { wait, .. } => {
                self.count_failure(*wait, now);
                None
            }
            Outcome::Down(_) | Outcome::Arrived => None,
        };
        if !next.is_some_and(|distance| self.send_probe(probe.suspect, distance, now)) {
            self.line_up(probe.suspect);
        }
    }

    fn next_distance(&self, probe: Probe) -> Option<usize> {
        if probe.distance < NEAR_PROBES {
            return Some(probe.distance + 1);
        }
        let last = self.line_of(probe.suspect)?.len() - 1;
        let far = last.min(NEAR_PROBES << (self.isolation.rounds % FAR_PROBE_STEPS).max(1));
        (probe.distance == NEAR_PROBES && far > NEAR_PROBES).then_some(far)
    }

    /// When [`Self::retry_early`] returns an item, if one waits.
    pub(super) fn early_retry_at(&self) -> Option<u64> {
        let is_blocked = self.fresh.is_empty() && self.room() == 0 && self.isolation.probe.is_none();
        (is_blocked && !self.policy.keeps_total_order).then_some(self.isolation.next_round_at)
    }

    /// A queue that is full of items which wait for others accepts nothing. So the item that holds up the most is retried
    /// before its time, once a minute, which leads to a round of probes.
    pub(super) fn retry_early(&mut self, now: u64) -> Option<Seq> {
        self.early_retry_at().filter(|at| *at <= now)?;
        let worst = self.later.iter().copied().max_by_key(|(_, seq)| self.line_of(*seq).map_or(0, VecDeque::len))?;
        self.isolation.next_round_at = now + PROBE_INTERVAL_MS;
        self.later.remove(&worst);
        Some(worst.1)
    }
}
