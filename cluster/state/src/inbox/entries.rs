//! The compact in-memory queue of one inbox.
//!
//! An entry takes four bytes, and entries are grouped into blocks. Identical complete blocks are shared between
//! inboxes, so a broadcast to many offline sessions is stored about once. To make blocks identical, their boundaries
//! depend on the body ids and not on the inbox, as in content-defined chunking.
//!
//! Block boundaries are local to each replica: they are not in snapshots, and they do not affect the results of
//! `apply`.

use std::collections::{HashSet, VecDeque};
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rollcall_proto::message::SubscriptionIds;
use rollcall_proto::packet::QoS;
use rollcall_schema::ids::LogTime;

use super::queue::InboxEntry;

/// The average number of entries in a block: one in this many body ids ends a block.
const AVERAGE_BLOCK_LEN: u64 = 128;

const FLAG_EXACTLY_ONCE: u8 = 1;
const FLAG_RETAIN: u8 = 1 << 1;
const FLAG_PUBREC_RECEIVED: u8 = 1 << 2;
const FLAG_WANTS_RECEIPT: u8 = 1 << 3;
/// The number of flag bits. The bits above them hold 0 for no subscription ids, or 1 plus an index into
/// [`EntryBlock::subscription_ids`].
const FLAG_BITS: u32 = 4;
/// The maximum number of distinct sets of subscription ids in one block, which is what the remaining bits can index.
const MAX_SUBSCRIPTION_ID_SETS: usize = (u8::MAX >> FLAG_BITS) as usize;

/// Counts the memory used by a shard's inbox entries, including those that only a snapshot's clone still holds.
#[derive(Debug, Clone, Default)]
pub(super) struct MemoryMeter(Arc<AtomicU64>);

impl MemoryMeter {
    pub fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Counts `bytes` until the returned guard is dropped.
    fn charge(&self, bytes: usize) -> MemoryCharge {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
        MemoryCharge { meter: self.clone(), bytes }
    }
}

/// A guard that counts `bytes` in a [`MemoryMeter`] until it is dropped.
#[derive(Debug)]
struct MemoryCharge {
    meter: MemoryMeter,
    bytes: usize,
}

impl MemoryCharge {
    fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.meter.0.fetch_add((bytes as u64).wrapping_sub(self.bytes as u64), Ordering::Relaxed);
            self.bytes = bytes;
        }
    }
}

impl Clone for MemoryCharge {
    fn clone(&self) -> Self {
        self.meter.charge(self.bytes)
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// An [`InboxEntry`] packed into four bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct PackedEntry {
    /// The inbox position, relative to [`InboxSegment::base_position`].
    position: u8,
    flags: u8,
    /// The body id, relative to [`EntryBlock::base_body`].
    body: u16,
}

/// Up to 256 packed entries. It contains no absolute positions, so inboxes of different lengths can share it.
#[derive(Debug, Clone)]
struct EntryBlock {
    /// The body id that the entries' ids are relative to.
    base_body: u64,
    /// Sorted by position, and never empty.
    entries: Vec<PackedEntry>,
    /// The distinct sets of subscription ids that the entries refer to.
    subscription_ids: Vec<SubscriptionIds>,
    charge: MemoryCharge,
}

impl PartialEq for EntryBlock {
    fn eq(&self, other: &Self) -> bool {
        self.base_body == other.base_body
            && self.entries == other.entries
            && self.subscription_ids == other.subscription_ids
    }
}

impl Eq for EntryBlock {}

impl Hash for EntryBlock {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.base_body, &self.entries).hash(state);
        self.subscription_ids.iter().for_each(|ids| ids.as_slice().hash(state));
    }
}

impl EntryBlock {
    fn unpack(&self, entry: PackedEntry) -> InboxEntry {
        let pubrec_received = entry.flags & FLAG_PUBREC_RECEIVED != 0;
        let ids = usize::from(entry.flags >> FLAG_BITS).checked_sub(1);
        InboxEntry {
            body_id: if pubrec_received { 0 } else { self.base_body + u64::from(entry.body) },
            subscription_ids: ids.map(|index| self.subscription_ids[index].clone()).unwrap_or_default(),
            qos: if entry.flags & FLAG_EXACTLY_ONCE != 0 { QoS::ExactlyOnce } else { QoS::AtLeastOnce },
            retain: entry.flags & FLAG_RETAIN != 0,
            wants_receipt: entry.flags & FLAG_WANTS_RECEIPT != 0 && !pubrec_received,
            pubrec_received,
        }
    }

    /// Packs an entry at a relative `position`, or returns `None` if it does not fit into this block.
    ///
    /// Subscription ids that are new to the block get the next free index, and are stored by [`Self::push`].
    fn pack(&self, position: u64, queued: &InboxEntry) -> Option<PackedEntry> {
        let ids = if queued.subscription_ids == SubscriptionIds::None {
            0
        } else {
            let known = self.subscription_ids.iter().position(|ids| *ids == queued.subscription_ids);
            1 + known.unwrap_or(self.subscription_ids.len())
        };
        if ids > MAX_SUBSCRIPTION_ID_SETS {
            return None;
        }
        let body = if queued.pubrec_received { 0 } else { queued.body_id.checked_sub(self.base_body)? };
        let flags = (u8::from(queued.qos == QoS::ExactlyOnce) * FLAG_EXACTLY_ONCE)
            | (u8::from(queued.retain) * FLAG_RETAIN)
            | (u8::from(queued.pubrec_received) * FLAG_PUBREC_RECEIVED)
            | (u8::from(queued.wants_receipt) * FLAG_WANTS_RECEIPT)
            | ((ids as u8) << FLAG_BITS);
        Some(PackedEntry { position: position.try_into().ok()?, flags, body: body.try_into().ok()? })
    }

    fn push(&mut self, entry: PackedEntry, ids: SubscriptionIds) {
        if usize::from(entry.flags >> FLAG_BITS) > self.subscription_ids.len() {
            self.subscription_ids.push(ids);
        }
        self.entries.push(entry);
        let ids: usize = self.subscription_ids.iter().map(|ids| size_of_val(ids) + size_of_val(ids.as_slice())).sum();
        self.charge.set(size_of::<EntryBlock>() + self.entries.capacity() * size_of::<PackedEntry>() + ids);
    }

    /// Returns whether the block takes no more entries: it is full, or its last body is a block boundary.
    fn is_complete(&self) -> bool {
        self.entries
            .last()
            .is_some_and(|last| last.position == u8::MAX || is_block_boundary(self.base_body + u64::from(last.body)))
    }
}

/// Returns whether a block ends after this body. It hashes the id, because the ids of broadcasts may have any stride.
fn is_block_boundary(body: u64) -> bool {
    const GOLDEN_RATIO: u64 = 0x9E37_79B9_7F4A_7C15;
    body.wrapping_mul(GOLDEN_RATIO) < u64::MAX / AVERAGE_BLOCK_LEN
}

/// A range of one inbox's queue: a shared block of entries, its start position and its earliest expiry.
#[derive(Debug, Clone)]
struct InboxSegment {
    base_position: u64,
    /// No entry expires before this time. `None` if none expires.
    next_expiry: Option<LogTime>,
    block: Arc<EntryBlock>,
}

impl InboxSegment {
    fn iter_from(&self, position: u64) -> impl Iterator<Item = (u64, InboxEntry)> {
        let entries = &self.block.entries[self.index_of(position)..];
        entries.iter().map(|entry| (self.base_position + u64::from(entry.position), self.block.unpack(*entry)))
    }

    /// Returns the index of the first entry at or after `position`.
    fn index_of(&self, position: u64) -> usize {
        self.block.entries.partition_point(|entry| self.base_position + u64::from(entry.position) < position)
    }

    fn may_expire_by(&self, now: LogTime) -> bool {
        self.next_expiry.is_some_and(|at| at <= now)
    }
}

/// An interning pool through which inboxes share complete blocks. It lives for one command, or while one snapshot is
/// read.
#[derive(Default)]
pub(super) struct BlockInterner(HashSet<Arc<EntryBlock>>);

/// The entries of one inbox, ordered by position. An empty queue allocates nothing.
#[derive(Debug, Clone, Default)]
pub(super) struct PackedQueue {
    segments: VecDeque<InboxSegment>,
    len: usize,
    /// No entry expires before this time, or at all if it is [`LogTime::NEVER`]. A full queue is asked for expired entries
    /// with every new message, and must not scan its segments each time.
    next_expiry: LogTime,
    /// Counts the memory of `segments`. `None` while there are none.
    charge: Option<MemoryCharge>,
}

impl PackedQueue {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, InboxEntry)> {
        self.iter_from(0)
    }

    /// Iterates over the entries at and after `position`.
    pub fn iter_from(&self, position: u64) -> impl Iterator<Item = (u64, InboxEntry)> {
        self.segments.range(self.segment_index(position)..).flat_map(move |segment| segment.iter_from(position))
    }

    pub fn get(&self, position: u64) -> Option<InboxEntry> {
        let (segment, index) = self.find(position)?;
        let block = &self.segments[segment].block;
        Some(block.unpack(block.entries[index]))
    }

    /// Appends an entry. `position` must be higher than all others.
    pub fn push(&mut self, position: u64, queued: InboxEntry, expires_at: Option<LogTime>, meter: &MemoryMeter) {
        let open = self.segments.back().filter(|last| !last.block.is_complete());
        let packed = open.and_then(|last| last.block.pack(position.checked_sub(last.base_position)?, &queued));
        let Some(packed) = packed.or_else(|| self.add_segment(position, &queued, meter)) else { return };
        let Some(last) = self.segments.back_mut() else { return };
        Arc::make_mut(&mut last.block).push(packed, queued.subscription_ids);
        last.next_expiry = earliest_expiry(last.next_expiry, expires_at);
        self.next_expiry = earliest_expiry(self.next_expiry(), expires_at).unwrap_or(LogTime::NEVER);
        self.len += 1;
    }

    /// Adds an empty segment that can hold the entry, and returns the entry packed for it.
    fn add_segment(&mut self, position: u64, queued: &InboxEntry, meter: &MemoryMeter) -> Option<PackedEntry> {
        let block = EntryBlock {
            base_body: queued.body_id,
            entries: Vec::new(),
            subscription_ids: Vec::new(),
            charge: meter.charge(0),
        };
        let packed = block.pack(0, queued);
        if self.segments.is_empty() {
            self.segments.reserve_exact(1);
        }
        self.segments.push_back(InboxSegment { base_position: position, next_expiry: None, block: Arc::new(block) });
        self.charge.get_or_insert_with(|| meter.charge(0)).set(self.segments.capacity() * size_of::<InboxSegment>());
        packed
    }

    /// If the last block is complete, replaces it by an equal one from the pool, or adds it to the pool.
    pub fn share_last_block(&mut self, pool: &mut BlockInterner) {
        let Some(last) = self.segments.back_mut().filter(|last| last.block.is_complete()) else { return };
        match pool.0.get(&last.block) {
            Some(equal) => last.block = equal.clone(),
            None => drop(pool.0.insert(last.block.clone())),
        }
    }

    pub fn remove(&mut self, position: u64) -> Option<InboxEntry> {
        let (segment, index) = self.find(position)?;
        let block = &mut self.segments[segment].block;
        let queued = block.unpack(block.entries[index]);
        self.len -= 1;
        if self.len == 0 {
            *self = PackedQueue::default();
        } else if block.entries.len() == 1 {
            self.segments.remove(segment);
        } else {
            Arc::make_mut(block).entries.remove(index);
        }
        Some(queued)
    }

    /// Marks an entry as acknowledged by PUBREC. It no longer refers to its body afterwards.
    pub fn mark_pubrec_received(&mut self, position: u64) {
        if let Some((segment, index)) = self.find(position) {
            Arc::make_mut(&mut self.segments[segment].block).entries[index].flags |= FLAG_PUBREC_RECEIVED;
        }
    }

    fn next_expiry(&self) -> Option<LogTime> {
        (self.next_expiry != LogTime::NEVER).then_some(self.next_expiry)
    }

    /// Returns false, in constant time, if no entry can have expired at `now`.
    pub fn may_expire_by(&self, now: LogTime) -> bool {
        self.next_expiry().is_some_and(|at| at <= now)
    }

    /// Returns the positions of the entries that have expired at `now`.
    ///
    /// `expiry_of` may return a later time than the entry was pushed with, or `None`, but never an earlier time.
    pub fn expired_positions(
        &self,
        now: LogTime,
        expiry_of: impl Fn(u64, &InboxEntry) -> Option<LogTime>,
    ) -> impl Iterator<Item = u64> {
        let segments = self.segments.iter().filter(move |segment| segment.may_expire_by(now));
        let entries = segments.flat_map(|segment| segment.iter_from(0));
        entries.filter_map(move |(position, queued)| (expiry_of(position, &queued)? <= now).then_some(position))
    }

    /// Recomputes when each segment's next entry expires. Call it after removing the expired entries.
    pub fn update_next_expiry(&mut self, now: LogTime, expiry_of: impl Fn(u64, &InboxEntry) -> Option<LogTime>) {
        for segment in self.segments.iter_mut().filter(|segment| segment.may_expire_by(now)) {
            segment.next_expiry =
                segment.iter_from(0).filter_map(|(position, queued)| expiry_of(position, &queued)).min();
        }
        let earliest = self.segments.iter().filter_map(|segment| segment.next_expiry).min();
        self.next_expiry = earliest.unwrap_or(LogTime::NEVER);
    }

    /// Returns the index of the only segment that can contain `position`.
    fn segment_index(&self, position: u64) -> usize {
        self.segments.partition_point(|segment| segment.base_position <= position).saturating_sub(1)
    }

    /// Returns the index of the entry's segment, and the entry's index within that segment.
    fn find(&self, position: u64) -> Option<(usize, usize)> {
        let number = self.segment_index(position);
        let segment = self.segments.get(number)?;
        let index = segment.index_of(position);
        let entry = segment.block.entries.get(index)?;
        (segment.base_position + u64::from(entry.position) == position).then_some((number, index))
    }
}

fn earliest_expiry(one: Option<LogTime>, other: Option<LogTime>) -> Option<LogTime> {
    one.into_iter().chain(other).min()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn entry_with_body_id(body_id: u64) -> InboxEntry {
        InboxEntry {
            body_id,
            subscription_ids: SubscriptionIds::None,
            qos: QoS::AtLeastOnce,
            retain: false,
            pubrec_received: false,
            wants_receipt: false,
        }
    }

    #[test]
    fn broadcast_is_stored_once_for_inboxes_created_at_different_times() {
        let meter = MemoryMeter::default();
        let mut inboxes = vec![PackedQueue::default(); 200];
        for number in 1..=10_000 {
            let mut pool = BlockInterner::default();
            for entries in inboxes.iter_mut().take(number as usize) {
                entries.push(entries.len() as u64 + 1, entry_with_body_id(3 * number), None, &meter);
                entries.share_last_block(&mut pool);
            }
        }
        let total: usize = inboxes.iter().map(PackedQueue::len).sum();
        assert!(meter.bytes() < total as u64, "{} bytes for {total} entries", meter.bytes());
        drop(inboxes);
        assert_eq!(meter.bytes(), 0);
    }

    #[test]
    fn queue_needs_a_scan_only_from_its_earliest_expiry_on() {
        let meter = MemoryMeter::default();
        let expiries = BTreeMap::from([(300, LogTime(90)), (700, LogTime(50))]);
        let mut queue = PackedQueue::default();
        for position in 1..=1_000 {
            queue.push(position, entry_with_body_id(position), expiries.get(&position).copied(), &meter);
        }
        for (position, now) in [(700, 50), (300, 90)] {
            assert_eq!([now - 1, now].map(|time| queue.may_expire_by(LogTime(time))), [false, true]);
            queue.remove(position);
            queue.update_next_expiry(LogTime(now), |position, _| expiries.get(&position).copied());
        }
        assert!(!queue.may_expire_by(LogTime(u64::MAX)));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 64, rng_seed: RngSeed::Fixed(46), failure_persistence: None, ..ProptestConfig::default()
        })]

        #[test]
        fn entries_behave_like_a_map(
            steps in vec((0..8_u8, prop_oneof![50 => 0..4_u64, 1 => 0..100_000_u64], 0..40_u32, any::<u16>()), 0..1_500),
        ) {
            let meter = MemoryMeter::default();
            let mut entries = PackedQueue::default();
            let mut model = BTreeMap::new();
            let mut last_position = 0;
            let mut last_body = 1;
            for (action, gap, id, bits) in steps {
                let chosen = u64::from(bits) % (last_position + 2);
                match action {
                    0 | 1 => prop_assert_eq!(entries.remove(chosen), model.remove(&chosen)),
                    2 => {
                        entries.mark_pubrec_received(chosen);
                        model.entry(chosen).and_modify(|entry: &mut InboxEntry| *entry = InboxEntry { body_id: 0, pubrec_received: true, ..entry.clone() });
                    }
                    _ => {
                        last_position += 1 + gap % 3;
                        last_body += gap;
                        let new = InboxEntry {
                            subscription_ids: if id == 0 { SubscriptionIds::None } else { SubscriptionIds::One(id) },
                            qos: if bits & 1 == 0 { QoS::AtLeastOnce } else { QoS::ExactlyOnce },
                            retain: bits & 2 == 0,
                            ..entry_with_body_id(last_body)
                        };
                        entries.push(last_position, new.clone(), None, &meter);
                        model.insert(last_position, new);
                    }
                }
                prop_assert_eq!(entries.get(chosen), model.get(&chosen).cloned());
                prop_assert_eq!(entries.iter_from(chosen).next().map(|(at, _)| at), model.range(chosen..).next().map(|(at, _)| *at));
            }
            prop_assert_eq!(entries.len(), model.len());
            prop_assert!(entries.iter().eq(model));
        }
    }
}
