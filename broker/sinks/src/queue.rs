//! What one sink has still to get. Events and messages of the same client are sent in order; one that fails only holds
//! up later ones of the same client. This is a pure state machine; times are in milliseconds. `retry` decides
//! what happens after a failure.

mod retry;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use rollcall_proto::ids::Seq;

use retry::Isolation;
pub use retry::RetryPolicy;

/// After so many failures in a row, the sink itself counts as down.
const DOWN: u32 = 3;
/// While the sink is down, one new item is tried after this time. It doubles with each failure, up to a minute.
const PROBE: u64 = 1_000;
const PROBE_LONGEST: u64 = 60_000;

/// An event or a message.
pub trait Item: Clone {
    /// Items are sent in this order.
    fn seq(&self) -> Seq;
    /// The client whose items have to stay in order.
    fn about(&self) -> &str;
    /// When it happened or was published, in milliseconds since 1970.
    fn time(&self) -> u64;
    /// Bytes that it takes in memory, if they count.
    fn bytes(&self) -> usize;
}

/// One item that has not arrived.
#[derive(Debug, Clone)]
pub struct Letter<T> {
    pub item: T,
    /// How often it was sent.
    pub attempts: u32,
    pub first_tried: u64,
    /// When it is sent again; 0 if it does not wait for another attempt.
    pub due: u64,
    /// The result of the last attempt.
    pub outcome: String,
    /// Attempts that count for the schedule.
    failures: u32,
    /// How many items a request with this one may have. It is halved each time such a request is refused.
    together: usize,
    stored: Stored,
}

/// Whether an item is stored in the registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stored {
    No,
    /// With an earlier number of attempts.
    Outdated,
    Yes,
}

impl<T> Letter<T> {
    fn new(item: T) -> Self {
        Letter {
            item,
            attempts: 0,
            first_tried: 0,
            due: 0,
            outcome: String::new(),
            failures: 0,
            together: usize::MAX,
            stored: Stored::No,
        }
    }

    /// An item that was stored in the registry.
    pub fn kept(item: T, attempts: u32, first_tried: u64, due: u64, outcome: String) -> Self {
        Letter { attempts, first_tried, due, outcome, failures: attempts, stored: Stored::Yes, ..Letter::new(item) }
    }

    /// Whether the registry has an entry for it.
    pub fn is_stored(&self) -> bool {
        self.stored != Stored::No
    }

    /// Whether it does not wait for another attempt.
    pub fn is_fresh(&self) -> bool {
        self.due == 0
    }

    fn note(&mut self, why: &str) {
        why.clone_into(&mut self.outcome);
        if self.stored == Stored::Yes {
            self.stored = Stored::Outdated;
        }
    }
}

#[derive(Debug)]
pub struct Queue<T> {
    policy: RetryPolicy,
    /// The last item that was taken.
    after: Seq,
    letters: BTreeMap<Seq, Letter<T>>,
    /// Bytes of all items.
    bytes: usize,
    /// For each client, its items in order.
    lines: HashMap<String, VecDeque<Seq>>,
    /// The first items of clients: those that were never sent, and those that wait for their next attempt, with the
    /// time of it.
    fresh: BTreeSet<Seq>,
    later: BTreeSet<(u64, Seq)>,
    /// Failures in a row.
    failures: u32,
    probe_at: u64,
    isolation: Isolation,
}

impl<T: Item> Queue<T> {
    pub fn new(policy: RetryPolicy, after: Seq) -> Self {
        Queue {
            policy,
            after,
            letters: BTreeMap::new(),
            bytes: 0,
            lines: HashMap::new(),
            fresh: BTreeSet::new(),
            later: BTreeSet::new(),
            failures: 0,
            probe_at: 0,
            isolation: Isolation::default(),
        }
    }

    pub fn after(&self) -> Seq {
        self.after
    }

    /// How many more items it takes.
    pub fn room(&self) -> usize {
        if self.bytes >= self.policy.bytes { 0 } else { self.policy.window.saturating_sub(self.letters.len()) }
    }

    pub fn restore(&mut self, letter: Letter<T>) {
        let seq = letter.item.seq();
        let line = self.lines.entry(self.policy.line(&letter.item).to_owned()).or_default();
        line.push_back(seq);
        let is_first = line.len() == 1;
        self.bytes += letter.item.bytes();
        self.letters.insert(seq, letter);
        if is_first {
            self.line_up(seq);
        }
    }

    /// Takes the next item. If it is not `wanted`, it is skipped.
    pub fn take(&mut self, item: T, wanted: bool) {
        self.after = item.seq();
        if wanted && !self.letters.contains_key(&item.seq()) {
            self.restore(Letter::new(item));
        }
    }

    fn line_up(&mut self, seq: Seq) {
        let Some(letter) = self.letters.get(&seq) else { return };
        if letter.is_fresh() {
            self.fresh.insert(seq);
        } else {
            self.later.insert((letter.due, seq));
        }
    }

    pub fn is_down(&self) -> bool {
        self.failures >= DOWN
    }

    /// The next items to send, at most `most`: in order, and none of a client that has another one on its way.
    pub fn next(&mut self, now: u64, mut most: usize) -> Vec<T> {
        let mut batch: Vec<Seq> = Vec::new();
        while batch.len() < most {
            let Some(seq) = self.pick(now, batch.len()) else { break };
            most = most.min(self.most_with(seq));
            batch.extend(self.of_line(seq, most - batch.len(), most));
        }
        batch.sort_unstable();
        batch.iter().filter_map(|seq| Some(self.letters.get(seq)?.item.clone())).collect()
    }

    /// How many items a request with this one may have.
    fn most_with(&self, seq: Seq) -> usize {
        match self.letters.get(&seq) {
            Some(letter) if letter.is_fresh() && !self.is_down() => letter.together,
            Some(_) | None => 1,
        }
    }

    /// The next client's first item that may be sent, in a request that has `len` others.
    fn pick(&mut self, now: u64, len: usize) -> Option<Seq> {
        if let Some((due, seq)) = self.later.first().copied().filter(|(due, _)| *due <= now) {
            if len > 0 {
                return None;
            }
            self.later.remove(&(due, seq));
            return Some(seq);
        }
        let Some(seq) = self.fresh.first().copied() else {
            return if len == 0 { self.retry_early(now) } else { None };
        };
        if len > 0 && self.most_with(seq) <= len {
            return None;
        }
        if self.is_down() {
            if now < self.probe_at {
                return None;
            }
            self.probe_at = now + self.probe();
        }
        self.fresh.remove(&seq);
        Some(seq)
    }

    fn probe(&self) -> u64 {
        PROBE.saturating_mul(1 << (self.failures - DOWN).min(16)).min(PROBE_LONGEST)
    }

    /// The first item of a client, and the next ones that may be sent with it: at most `room`, in a request of `most`.
    fn of_line(&self, first: Seq, room: usize, most: usize) -> Vec<Seq> {
        let line = self.line_of(first);
        let later = line.into_iter().flatten().copied().skip(1);
        let together =
            later.take_while(|seq| self.letters.get(seq).is_some_and(|l| l.is_fresh() && l.together >= most));
        std::iter::once(first).chain(together).take(room).collect()
    }

    /// Removes items that have arrived, and returns them.
    pub fn arrived(&mut self, seqs: &[Seq], now: u64) -> Vec<Letter<T>> {
        if self.is_down() {
            // The sink works again, so nothing has to wait any longer.
            for (_, seq) in std::mem::take(&mut self.later) {
                if let Some(letter) = self.letters.get_mut(&seq) {
                    letter.due = now;
                }
                self.later.insert((now, seq));
            }
        }
        self.failures = 0;
        self.note_success(seqs, now);
        self.settle(seqs)
    }

    /// Removes items that have arrived or were given up.
    pub fn settle(&mut self, seqs: &[Seq]) -> Vec<Letter<T>> {
        let mut settled = Vec::with_capacity(seqs.len());
        let mut lines = BTreeSet::new();
        for seq in seqs {
            let Some(letter) = self.letters.remove(seq) else { continue };
            self.bytes -= letter.item.bytes();
            if let Some(line) = self.lines.get_mut(self.policy.line(&letter.item)) {
                // Only those behind a first one that was removed may be next.
                if line.front() == Some(seq) {
                    line.pop_front();
                    lines.insert(self.policy.line(&letter.item).to_owned());
                } else {
                    line.retain(|other| other != seq);
                }
            }
            settled.push(letter);
        }
        for client in lines {
            match self.lines.get(&client).and_then(|line| line.front().copied()) {
                Some(first) => self.line_up(first),
                None => drop(self.lines.remove(&client)),
            }
        }
        settled
    }

    /// There is no room for another dead letter, so the item is tried again, after the longest wait.
    pub fn spare(&mut self, seq: Seq, now: u64) {
        let late = self.policy.retry.last().copied().unwrap_or(PROBE_LONGEST);
        if let Some(letter) = self.letters.get_mut(&seq) {
            letter.due = now + late;
        }
        self.line_up(seq);
    }

    fn line_of(&self, seq: Seq) -> Option<&VecDeque<Seq>> {
        self.lines.get(self.policy.line(&self.letters.get(&seq)?.item))
    }

    /// In their order.
    pub fn items(&self) -> impl ExactSizeIterator<Item = &T> {
        self.letters.values().map(|letter| &letter.item)
    }

    pub fn letter(&self, seq: Seq) -> Option<&Letter<T>> {
        self.letters.get(&seq)
    }

    /// The items that have to be stored in the registry: those that wait for another attempt, and later ones of the same
    /// clients.
    pub fn to_keep(&self) -> Vec<Seq> {
        let waiting = self.later.iter().filter_map(|(_, seq)| self.letters.get(seq));
        let lines = waiting.filter_map(|letter| self.lines.get(self.policy.line(&letter.item))).flatten();
        let lacks = |seq: &Seq| self.letters.get(seq).is_some_and(|letter| letter.stored != Stored::Yes);
        lines.copied().filter(lacks).collect()
    }

    pub fn is_kept(&mut self, seq: Seq) {
        if let Some(letter) = self.letters.get_mut(&seq) {
            letter.stored = Stored::Yes;
        }
    }

    /// All items up to this one have arrived, or are stored in the registry.
    pub fn position(&self) -> Seq {
        let open = self.letters.iter().find(|(_, letter)| letter.stored == Stored::No);
        open.map_or(self.after, |(seq, _)| self.after.min(seq.previous()))
    }

    /// When the next item may be sent, if nothing else happens.
    pub fn wakes_at(&self) -> Option<u64> {
        let later = self.later.first().map(|(due, _)| *due);
        let fresh = (!self.fresh.is_empty()).then_some(if self.is_down() { self.probe_at } else { 0 });
        let early_retry = later.and(self.early_retry_at());
        later.into_iter().chain(fresh).chain(early_retry).min()
    }
}

#[cfg(test)]
mod tests;
