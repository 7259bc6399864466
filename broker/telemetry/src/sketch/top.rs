//! A heavy-hitter sketch over a sliding window, built like a set-associative cache.
//!
//! The hash of a key selects a *set* of [`WAYS`] counters. A key that has one of them is *tracked*: it is counted
//! exactly, with one atomic addition and no lock. Any other key takes a free counter of its set. If there is none, it
//! only adds to the total, and each time that such keys have added [`ADMISSION_WEIGHT`] to a set, the latest replaces
//! the set's lightest key. The more traffic a key has, the sooner that is its turn.
//!
//! A value is therefore exact for up to a few hundred keys. With more, it lacks what came before the key was tracked:
//! about 32 small messages or 32 KiB. The total is always exact.

use std::borrow::Cow;
use std::hash::{BuildHasher as _, Hasher as _};
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use foldhash::fast::RandomState;
use parking_lot::Mutex;

use super::archive::RankingArchive;
use super::counts::{Counts, EVENT_WEIGHT, FINISHED_SLOTS, FinishedSlots, Measure};
use super::ranking::Ranking;

const SETS: usize = 256;
/// The number of keys that a set tracks. Their hashes fill one cache line.
const WAYS: usize = 8;
/// The weight of untracked traffic after which a set replaces its lightest key. Replacing takes the lock, so this
/// spreads its cost over many messages.
const ADMISSION_WEIGHT: u64 = 32 * EVENT_WEIGHT;
/// Longer keys are shortened, which keeps a full sketch below 3 MiB.
const MAX_KEY_BYTES: usize = 512;
/// The hash that marks a free counter. No key has it.
const VACANT: u64 = 0;

/// Counts events and bytes by key over the last minute. Its owner must call [`Self::advance`] every
/// [`SLOT_DURATION`](super::SLOT_DURATION).
pub struct TopSketch {
    /// Randomly seeded, because clients choose the keys. Keys are told apart by their hash alone.
    hasher: RandomState,
    sets: Box<[CounterSet; SETS]>,
    history: Mutex<SketchHistory>,
}

/// The counters of the current slot for the keys of one set. All counts are packed.
#[derive(Default)]
#[repr(C, align(64))]
struct CounterSet {
    /// Written only under the lock of the history.
    hashes: [AtomicU64; WAYS],
    counts: [AtomicU64; WAYS],
    untracked: AtomicU64,
    /// The weight of the untracked traffic since the set last replaced a key.
    untracked_weight: AtomicU64,
    /// Whether every counter is taken. Written only under the lock of the history.
    is_full: AtomicBool,
}

/// The names of the tracked keys, and the finished slots.
#[derive(Default)]
struct SketchHistory {
    /// By set and way.
    keys: Vec<[Option<Box<TrackedKey>>; WAYS]>,
    total: FinishedSlots,
    /// The number of finished slots that are not in `archives` yet.
    unarchived_slots: usize,
    /// By [`Measure`].
    archives: [RankingArchive; 2],
}

#[derive(Default)]
struct TrackedKey {
    name: String,
    finished: FinishedSlots,
}

/// Consecutive events of one key that are not counted yet. Collecting them keeps threads that count the same key from
/// contending for its counter.
#[derive(Debug, Default)]
pub struct KeyRun {
    hash: u64,
    packed: u64,
}

/// Cuts a key that is too long to be stored, and marks it with an ellipsis.
pub fn shorten_key(key: &str) -> Cow<'_, str> {
    if key.len() <= MAX_KEY_BYTES {
        return key.into();
    }
    let end = key.floor_char_boundary(MAX_KEY_BYTES - '…'.len_utf8());
    format!("{}…", &key[..end]).into()
}

fn set_index(hash: u64) -> usize {
    (hash >> 32) as usize % SETS
}

/// Returns the value of a counter and resets it. One that is 0, as all are on an idle node, is not written.
fn take_counts(counter: &AtomicU64) -> Counts {
    if counter.load(Relaxed) == 0 { Counts::default() } else { Counts::unpack(counter.swap(0, Relaxed)) }
}

impl CounterSet {
    fn way_of(&self, hash: u64) -> Option<usize> {
        self.hashes.iter().position(|tracked| tracked.load(Acquire) == hash)
    }

    /// Returns the counts of a tracked key in the whole window.
    fn window_counts(&self, way: usize, key: &TrackedKey) -> Counts {
        key.finished.sum() + Counts::unpack(self.counts[way].load(Relaxed))
    }

    /// Iterates over all counters of the current slot.
    fn counters(&self) -> impl Iterator<Item = &AtomicU64> {
        self.counts.iter().chain([&self.untracked])
    }
}

impl Default for TopSketch {
    fn default() -> Self {
        let keys = std::iter::repeat_with(Default::default).take(SETS).collect();
        TopSketch {
            hasher: RandomState::default(),
            sets: Box::new(std::array::from_fn(|_| CounterSet::default())),
            history: Mutex::new(SketchHistory { keys, ..SketchHistory::default() }),
        }
    }
}

impl TopSketch {
    /// Counts `events` and `bytes` for a key.
    pub fn add(&self, key: &str, events: u64, bytes: u64) {
        self.add_hashed(self.hash(key), key, Counts { events, bytes });
    }

    /// Counts one event of `bytes` bytes. If it repeats the previous key, it stays in `run` until [`Self::finish_run`].
    pub fn add_to_run(&self, run: &mut KeyRun, key: &str, bytes: u64) {
        let hash = self.hash(key);
        let counts = Counts { events: 1, bytes };
        if hash == run.hash {
            run.packed = run.packed.wrapping_add(counts.pack());
            return;
        }
        self.finish_run(run);
        // A run does not have the name of its key, so only a key that is already tracked can have one.
        if self.add_hashed(hash, key, counts) {
            run.hash = hash;
        }
    }

    /// Counts the events that are collected in `run`, and empties it.
    pub fn finish_run(&self, run: &mut KeyRun) {
        let KeyRun { hash, packed } = std::mem::take(run);
        if packed != 0 {
            let set = &self.sets[set_index(hash)];
            let counter = set.way_of(hash).map_or(&set.untracked, |way| &set.counts[way]);
            counter.fetch_add(packed, Relaxed);
        }
    }

    #[inline]
    fn hash(&self, key: &str) -> u64 {
        let mut hasher = self.hasher.build_hasher();
        hasher.write(key.as_bytes());
        hasher.finish() | 1
    }

    /// Counts for a key, and returns whether it is now tracked.
    #[inline]
    fn add_hashed(&self, hash: u64, key: &str, counts: Counts) -> bool {
        let set = &self.sets[set_index(hash)];
        let Some(way) = set.way_of(hash) else { return self.add_untracked(hash, key, counts) };
        // If the key is replaced at this very moment, its successor gets these counts.
        set.counts[way].fetch_add(counts.pack(), Relaxed);
        true
    }

    #[inline(never)]
    fn add_untracked(&self, hash: u64, key: &str, counts: Counts) -> bool {
        let set = &self.sets[set_index(hash)];
        let weight = counts.weight();
        // A load and a store are cheaper than an atomic addition. A lost update only delays a replacement.
        let untracked_weight = set.untracked_weight.load(Relaxed) + weight;
        let is_due = untracked_weight >= ADMISSION_WEIGHT;
        set.untracked_weight.store(if is_due { 0 } else { untracked_weight }, Relaxed);
        // A few bytes without an event do not take a free counter. Otherwise the pings of idle clients would take all.
        let is_admitted = is_due || (weight >= EVENT_WEIGHT && !set.is_full.load(Relaxed));
        if is_admitted {
            self.track(hash, key, counts);
        } else {
            set.untracked.fetch_add(counts.pack(), Relaxed);
        }
        is_admitted
    }

    /// Gives a key a free counter of its set, or else that of the lightest key, and adds `counts` to it.
    #[cold]
    fn track(&self, hash: u64, key: &str, counts: Counts) {
        let set = &self.sets[set_index(hash)];
        let mut history = self.history.lock();
        let keys = &mut history.keys[set_index(hash)];
        // Another thread may have tracked the key in the meantime.
        let way = set.way_of(hash).unwrap_or_else(|| {
            let weight = |way: &usize| keys[*way].as_ref().map(|key| set.window_counts(*way, key).weight());
            let way = (0..WAYS).min_by_key(weight).unwrap_or_default();
            // Empty the counter first, because other threads add to it as soon as they see the new hash.
            set.untracked.fetch_add(set.counts[way].swap(0, Relaxed), Relaxed);
            set.hashes[way].store(hash, Release);
            set.is_full.store(set.way_of(VACANT).is_none(), Relaxed);
            let tracked = keys[way].get_or_insert_default();
            tracked.finished = FinishedSlots::default();
            str::clone_into(&shorten_key(key), &mut tracked.name);
            way
        });
        set.counts[way].fetch_add(counts.pack(), Relaxed);
    }

    /// Slides the window by one slot, and frees the counters of the keys that have nothing left in it.
    pub fn advance(&self) {
        let mut history = self.history.lock();
        history.unarchived_slots += 1;
        // With the slot that ends now, the window has exactly the minute since the last archived one.
        if history.unarchived_slots > FINISHED_SLOTS {
            history.unarchived_slots = 0;
            for measure in [Measure::Events, Measure::Bytes] {
                let minute = self.rank(&history, measure, RankingArchive::MAX_KEYS, FINISHED_SLOTS);
                history.archives[measure as usize].add_minute(&minute);
            }
        }
        let mut total = Counts::default();
        for (set, keys) in self.sets.iter().zip(&mut history.keys) {
            total = total + take_counts(&set.untracked);
            for (way, key) in keys.iter_mut().enumerate() {
                let counts = take_counts(&set.counts[way]);
                total = total + counts;
                let Some(tracked) = key else { continue };
                tracked.finished.push(counts);
                if tracked.finished.sum() == Counts::default() {
                    set.hashes[way].store(VACANT, Relaxed);
                    set.is_full.store(false, Relaxed);
                    *key = None;
                }
            }
        }
        history.total.push(total);
    }

    /// Returns the number of a key's events in the last minute, or 0 if it is not tracked.
    pub fn events_of(&self, key: &str) -> u64 {
        let hash = self.hash(key);
        let set = &self.sets[set_index(hash)];
        let history = self.history.lock();
        let Some(way) = set.way_of(hash) else { return 0 };
        history.keys[set_index(hash)][way].as_ref().map_or(0, |key| set.window_counts(way, key).events)
    }

    /// Returns the `limit` keys with the largest values in the last minute.
    pub fn top(&self, measure: Measure, limit: usize) -> Ranking {
        self.rank(&self.history.lock(), measure, limit, FINISHED_SLOTS)
    }

    /// Like [`Self::top`], for at least the last `span`. Before the current minute, only the largest keys of each period count.
    pub fn top_within(&self, span: Duration, measure: Measure, limit: usize) -> Ranking {
        let history = self.history.lock();
        let current = self.rank(&history, measure, limit, history.unarchived_slots);
        let mut ranking = Ranking::merge(history.archives[measure as usize].periods_within(span).chain([&current]));
        ranking.items.truncate(limit);
        ranking
    }

    /// Ranks the keys by the current slot and the newest `slot_count` finished ones.
    fn rank(&self, history: &SketchHistory, measure: Measure, limit: usize, slot_count: usize) -> Ranking {
        let mut values = Vec::new();
        let mut total = history.total.sum_of_newest(slot_count).get(measure);
        for (set, keys) in self.sets.iter().zip(&history.keys) {
            for (key, current) in keys.iter().zip(&set.counts) {
                let Some(key) = key else { continue };
                let counts = key.finished.sum_of_newest(slot_count) + Counts::unpack(current.load(Relaxed));
                values.push((key.name.as_str(), counts.get(measure)));
            }
            // Read after the values, so that their sum never exceeds the total.
            total += set.counters().map(|counter| Counts::unpack(counter.load(Relaxed)).get(measure)).sum::<u64>();
        }
        Ranking::new(values, total, limit)
    }
}
