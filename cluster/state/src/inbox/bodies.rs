//! Reference-counted storage of a shard's message bodies.
//!
//! A body is an encoded message. It is stored once, however many inboxes, retained topics and handoffs refer to it.
//!
//! A new body is *unsaved*: only memory and the log have it. The node later saves bodies to files, oldest first, and may
//! then evict them from memory. How far that has come is local to the node, and is not part of the replicated state.

use std::cell::OnceCell;
use std::ops::{Bound, Range};

use bytes::Bytes;
use rollcall_proto::tenant::{Tenant, causing_topic};
use rollcall_schema::ids::LogTime;

use super::entries::MemoryMeter;
use super::tenant_storage::StorageByTenant;
use crate::message::topic_of_body;
use crate::receipts::is_receipt_body;
use crate::sorted_map::SortedMap;

/// An allocator rounds a size up by at most this fraction (1/N) of it.
const ALLOCATOR_ROUNDING_DIVISOR: u64 = 4;

/// A message body as readers get it: either its bytes, or the id under which to load them from disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BodyRef {
    Memory(Bytes),
    /// The id under which this node has saved the bytes to a file.
    Spilled(u64),
}

/// The number and size of some bodies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BodyTotals {
    pub count: u64,
    pub bytes: u64,
}

impl BodyTotals {
    pub(super) fn add(&mut self, len: usize) {
        self.count += 1;
        self.bytes += len as u64;
    }

    pub(super) fn subtract(&mut self, len: usize) {
        self.count -= 1;
        self.bytes -= len as u64;
    }

    /// Returns the memory that these bodies take at most while their bytes are in it.
    pub fn memory_bytes(self) -> u64 {
        self.bytes + self.bytes / ALLOCATOR_ROUNDING_DIVISOR + self.count * size_of::<(u64, Bytes)>() as u64
    }
}

impl FromIterator<usize> for BodyTotals {
    fn from_iter<I: IntoIterator<Item = usize>>(lens: I) -> Self {
        let mut totals = BodyTotals::default();
        lens.into_iter().for_each(|len| totals.add(len));
        totals
    }
}

/// What the replicated state knows about a body, apart from its bytes.
#[derive(Debug, Clone)]
pub(super) struct StoredBody {
    /// When the message expires, or [`LogTime::NEVER`].
    pub expires_at: LogTime,
    /// The number of inbox entries, retained topics and handoffs that refer to it. Never 0 between commands.
    pub ref_count: u32,
    /// The size of the encoded message, in bytes.
    pub len: u32,
}

/// All message bodies of a shard, by id.
#[derive(Debug, Clone)]
pub struct BodyStore {
    bodies: SortedMap<u64, StoredBody>,
    /// The bytes of all unsaved bodies, and of the newest saved ones.
    in_memory: SortedMap<u64, Bytes>,
    /// The id of the next body. Ids are consecutive, and the same on every replica.
    next_id: u64,
    /// All bodies with a lower id are saved.
    first_unsaved_id: u64,
    totals: BodyTotals,
    memory_totals: BodyTotals,
    unsaved_totals: BodyTotals,
    /// Counts the memory of the inbox entries that refer to the bodies.
    entry_memory: MemoryMeter,
    /// The size of the references that each tenant holds.
    pub(super) tenants: StorageByTenant,
}

/// A message that is stored only once the first inbox or handoff needs it.
///
/// It holds a reference to the stored body until [`Self::release`], so that an overflow cannot free the body between
/// two targets.
pub(super) struct LazyBody<'a> {
    message: &'a [u8],
    expires_at: LogTime,
    body_id: Option<u64>,
    tenant: OnceCell<Option<Tenant>>,
}

impl<'a> LazyBody<'a> {
    pub fn new(message: &'a [u8], expires_at: LogTime) -> Self {
        LazyBody { message, expires_at, body_id: None, tenant: OnceCell::new() }
    }

    /// Wraps a body that is stored already, and adds the temporary reference.
    pub fn of_stored(body_id: u64, bodies: &mut BodyStore) -> Self {
        bodies.add_ref(body_id);
        LazyBody { message: &[], expires_at: LogTime::NEVER, body_id: Some(body_id), tenant: OnceCell::new() }
    }

    /// Gives a body that was stored already its tenant. That cannot be read here, because the body may be in a file.
    pub fn with_tenant(self, tenant: Option<Tenant>) -> Self {
        LazyBody { tenant: tenant.into(), ..self }
    }

    /// Returns the tenant that has caused the message.
    pub fn tenant(&self) -> Option<&Tenant> {
        self.tenant.get_or_init(|| Tenant::of(causing_topic(&topic_of_body(self.message)?))).as_ref()
    }

    pub fn is_receipt(&self) -> bool {
        is_receipt_body(self.message)
    }

    /// Returns the id of the body, storing it on the first call.
    pub fn get_or_store(&mut self, bodies: &mut BodyStore) -> u64 {
        *self.body_id.get_or_insert_with(|| bodies.store(self.message, self.expires_at))
    }

    /// Drops the temporary reference. The body is freed unless something else refers to it by now.
    pub fn release(self, bodies: &mut BodyStore) {
        if let Some(body) = self.body_id {
            bodies.release(body);
        }
    }
}

impl Default for BodyStore {
    fn default() -> Self {
        // Id 0 means "no body".
        BodyStore {
            bodies: SortedMap::default(),
            in_memory: SortedMap::default(),
            next_id: 1,
            first_unsaved_id: 1,
            totals: BodyTotals::default(),
            memory_totals: BodyTotals::default(),
            unsaved_totals: BodyTotals::default(),
            entry_memory: MemoryMeter::default(),
            tenants: StorageByTenant::default(),
        }
    }
}

impl StoredBody {
    /// Returns when the message expires, if it does.
    pub fn expiry(&self) -> Option<LogTime> {
        (self.expires_at != LogTime::NEVER).then_some(self.expires_at)
    }

    pub fn is_expired(&self, now: LogTime) -> bool {
        self.expires_at != LogTime::NEVER && self.expires_at <= now
    }
}

/// The replicated part.
impl BodyStore {
    /// Stores a body with one reference, which belongs to the caller, and returns its id.
    ///
    /// The bytes are copied, because `message` may be a slice of a whole log entry that would otherwise stay in memory.
    pub(super) fn store(&mut self, message: &[u8], expires_at: LogTime) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.insert_unsaved(id, Bytes::copy_from_slice(message), expires_at, 1);
        id
    }

    fn insert_unsaved(&mut self, id: u64, message: Bytes, expires_at: LogTime, ref_count: u32) {
        self.totals.add(message.len());
        self.memory_totals.add(message.len());
        self.unsaved_totals.add(message.len());
        self.bodies.insert(id, StoredBody { expires_at, ref_count, len: message.len() as u32 });
        self.in_memory.insert(id, message);
    }

    pub(super) fn get(&self, id: u64) -> Option<&StoredBody> {
        self.bodies.get(&id)
    }

    /// Returns how a reader gets the bytes of a body that exists.
    pub fn to_ref(&self, id: u64) -> BodyRef {
        self.in_memory.get(&id).map_or(BodyRef::Spilled(id), |bytes| BodyRef::Memory(bytes.clone()))
    }

    /// Adds a reference. Returns false if there is no such body.
    pub(super) fn add_ref(&mut self, id: u64) -> bool {
        self.bodies.get_mut(&id).map(|body| body.ref_count += 1).is_some()
    }

    /// Drops one reference. The last one frees the body.
    pub(super) fn release(&mut self, id: u64) {
        let Some(body) = self.bodies.get_mut(&id) else { return };
        body.ref_count -= 1;
        if body.ref_count > 0 {
            return;
        }
        let len = body.len as usize;
        self.bodies.remove(&id);
        self.totals.subtract(len);
        if self.in_memory.remove(&id).is_some() {
            self.memory_totals.subtract(len);
        }
        if id >= self.first_unsaved_id {
            self.unsaved_totals.subtract(len);
        }
    }

    pub fn contains(&self, id: u64) -> bool {
        self.get(id).is_some()
    }

    pub fn next_id(&self) -> u64 {
        self.next_id
    }

    /// Returns the totals of all bodies.
    pub fn totals(&self) -> BodyTotals {
        self.totals
    }

    pub(super) fn entry_memory(&self) -> &MemoryMeter {
        &self.entry_memory
    }

    /// Iterates over the bodies in id order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &StoredBody)> {
        self.bodies.iter().map(|(id, body)| (*id, body))
    }

    /// Iterates in order over the id and size of each body in a range of ids.
    pub fn sizes_in(&self, ids: Range<u64>) -> impl Iterator<Item = (u64, usize)> {
        let rest = self.bodies.range_from(Bound::Included(&ids.start));
        rest.take_while(move |(id, _)| **id < ids.end).map(|(id, body)| (*id, body.len as usize))
    }

    /// Adds a body from a snapshot that contains its bytes. It has no references yet.
    pub(super) fn restore_unsaved(&mut self, id: u64, message: Bytes, expires_at: LogTime) {
        self.insert_unsaved(id, message, expires_at, 0);
    }

    /// Adds a body whose bytes are in a file, as are those of all earlier ones. It has no references yet.
    pub(super) fn restore_saved(&mut self, id: u64, len: u32, expires_at: LogTime) {
        self.totals.add(len as usize);
        self.bodies.insert(id, StoredBody { expires_at, ref_count: 0, len });
        self.first_unsaved_id = self.first_unsaved_id.max(id + 1);
    }

    /// Adds a reference to a body of another store, copying all but its bytes on the first call. Returns its id here, which
    /// is `offset` higher, or 0 if there is no such body.
    pub(super) fn copy_from(&mut self, source: &BodyStore, source_id: u64, offset: u64) -> u64 {
        let Some(body) = source.get(source_id) else { return 0 };
        let id = source_id + offset;
        if !self.contains(id) {
            self.restore_saved(id, body.len, body.expires_at);
        }
        self.add_ref(id);
        id
    }

    /// Sets the next id from a snapshot.
    pub(super) fn restore_next_id(&mut self, next_id: u64) {
        self.next_id = next_id;
    }
}

/// The local part: which bodies are in memory, and which in files.
impl BodyStore {
    /// Returns the totals of the bodies whose bytes are in memory.
    pub fn memory_totals(&self) -> BodyTotals {
        self.memory_totals
    }

    pub fn unsaved_totals(&self) -> BodyTotals {
        self.unsaved_totals
    }

    pub fn first_unsaved_id(&self) -> u64 {
        self.first_unsaved_id
    }

    /// Returns the memory that is in use even if all bodies are evicted, including that of the inbox entries.
    pub fn index_memory_bytes(&self) -> u64 {
        self.totals.count * size_of::<(u64, StoredBody)>() as u64 + self.entry_memory.bytes()
    }

    /// Iterates over the unsaved bodies, oldest first.
    pub fn unsaved(&self) -> impl Iterator<Item = (u64, &Bytes)> {
        self.in_memory.range_from(Bound::Included(&self.first_unsaved_id)).map(|(id, bytes)| (*id, bytes))
    }

    /// Returns the oldest unsaved bodies, until they add up to `bytes`.
    pub fn oldest_unsaved(&self, bytes: u64) -> Vec<(u64, Bytes)> {
        let mut gathered = 0;
        let oldest = self.unsaved().take_while(|(_, body)| {
            let is_needed = gathered < bytes;
            gathered += body.len() as u64;
            is_needed
        });
        oldest.map(|(id, body)| (id, body.clone())).collect()
    }

    /// Records that all bodies with an id below `end` are in files.
    pub fn mark_saved(&mut self, end: u64) {
        let saved: BodyTotals = self.unsaved().take_while(|(id, _)| *id < end).map(|(_, bytes)| bytes.len()).collect();
        self.unsaved_totals.count -= saved.count;
        self.unsaved_totals.bytes -= saved.bytes;
        self.first_unsaved_id = self.first_unsaved_id.max(end);
    }

    /// Drops the bytes of the oldest saved bodies, until those in memory take at most `max_memory_bytes` or are all
    /// unsaved. Returns how many it has dropped.
    pub fn evict(&mut self, max_memory_bytes: u64) -> u64 {
        let count_before = self.memory_totals.count;
        while self.memory_totals.memory_bytes() > max_memory_bytes
            && let Some((&id, bytes)) = self.in_memory.first().filter(|(id, _)| **id < self.first_unsaved_id)
        {
            self.memory_totals.subtract(bytes.len());
            self.in_memory.remove(&id);
        }
        count_before - self.memory_totals.count
    }

    /// Drops the bytes of all saved bodies. It is cheap on a clone, which then keeps none of them from being freed.
    pub fn evict_all_saved(&mut self) {
        self.in_memory.remove_below(&self.first_unsaved_id);
        self.memory_totals = self.unsaved_totals;
    }

    /// Panics if the totals are wrong, or an unsaved body is not in memory.
    pub(super) fn check_invariants(&self) {
        let totals_from = |first: u64| self.sizes_in(first..u64::MAX).map(|(_, len)| len).collect::<BodyTotals>();
        assert_eq!(self.totals, totals_from(0));
        assert_eq!(self.unsaved_totals, totals_from(self.first_unsaved_id));
        assert_eq!(self.unsaved_totals, self.unsaved().map(|(_, bytes)| bytes.len()).collect());
        assert_eq!(self.memory_totals, self.in_memory.iter().map(|(_, bytes)| bytes.len()).collect());
        assert!(self.in_memory.iter().all(|(id, _)| self.contains(*id)));
    }
}
