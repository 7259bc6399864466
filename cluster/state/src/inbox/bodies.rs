//! Reference-counted storage of a shard's message bodies.
//!
//! A body is an encoded message. It is stored once, however many inboxes, retained topics and handoffs refer to it.

use std::ops::Bound;

use bytes::Bytes;
use rollcall_schema::ids::LogTime;

use super::effects::ShardEffects;
use super::entries::MemoryMeter;
use crate::sorted_map::SortedMap;

/// A message body as readers get it: either its bytes, or the id under which to load them from disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BodyRef {
    Memory(Bytes),
    /// The id under which this node has spilled the bytes to disk.
    Spilled(u64),
}

/// Where the bytes of a body are. This is local to the node: it is neither compared between replicas nor written to
/// snapshots.
#[derive(Debug, Clone)]
enum BodyLocation {
    Memory(Bytes),
    Spilled,
}

/// A message body with its expiry and reference count.
#[derive(Debug, Clone)]
pub(super) struct StoredBody {
    /// When the message expires, or [`LogTime::NEVER`].
    pub expires_at: LogTime,
    /// The number of inbox entries, retained topics and handoffs that refer to it. Never 0 between commands.
    pub ref_count: u32,
    /// The size of the encoded message, in bytes.
    pub len: u32,
    location: BodyLocation,
}

/// All message bodies of a shard, by id.
#[derive(Debug, Clone)]
pub(super) struct BodyStore {
    bodies: SortedMap<u64, StoredBody>,
    /// The id of the next body. Ids are consecutive, and the same on every replica.
    next_id: u64,
    /// The size of all bodies, in memory or spilled.
    total_bytes: u64,
    /// The size of the bodies in memory.
    memory_bytes: u64,
    /// All bodies with a lower id are spilled, so the search for more starts here.
    spill_cursor: u64,
    /// Counts the memory of the inbox entries that refer to the bodies.
    entry_memory: MemoryMeter,
}

/// A message that is stored only once the first inbox or handoff needs it.
///
/// It holds a reference to the stored body until [`Self::release`], so that an overflow cannot free the body between
/// two targets.
pub(super) struct LazyBody<'a> {
    message: &'a [u8],
    expires_at: LogTime,
    body_id: Option<u64>,
}

impl<'a> LazyBody<'a> {
    pub fn new(message: &'a [u8], expires_at: LogTime) -> Self {
        LazyBody { message, expires_at, body_id: None }
    }

    /// Wraps a body that is stored already, and adds the temporary reference.
    pub fn of_stored(body_id: u64, bodies: &mut BodyStore) -> Self {
        bodies.add_ref(body_id);
        LazyBody { message: &[], expires_at: LogTime::NEVER, body_id: Some(body_id) }
    }

    /// Returns the id of the body, storing it on the first call.
    pub fn get_or_store(&mut self, bodies: &mut BodyStore) -> u64 {
        *self.body_id.get_or_insert_with(|| bodies.store(self.message, self.expires_at))
    }

    /// Drops the temporary reference. The body is freed unless something else refers to it by now.
    pub fn release(self, bodies: &mut BodyStore, effects: &mut ShardEffects) {
        if let Some(body) = self.body_id {
            bodies.release(body, &mut effects.freed_spilled_bodies);
        }
    }
}

impl Default for BodyStore {
    fn default() -> Self {
        // Id 0 means "no body".
        BodyStore {
            bodies: SortedMap::default(),
            next_id: 1,
            total_bytes: 0,
            memory_bytes: 0,
            spill_cursor: 1,
            entry_memory: MemoryMeter::default(),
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

    /// Returns how a reader gets the bytes of this body, which has the given `id`.
    pub fn to_ref(&self, id: u64) -> BodyRef {
        match &self.location {
            BodyLocation::Memory(bytes) => BodyRef::Memory(bytes.clone()),
            BodyLocation::Spilled => BodyRef::Spilled(id),
        }
    }
}

impl BodyStore {
    /// Stores a body with one reference, which belongs to the caller, and returns its id.
    ///
    /// The bytes are copied, because `message` may be a slice of a whole log entry that would otherwise stay in memory.
    pub fn store(&mut self, message: &[u8], expires_at: LogTime) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.insert_body(id, Bytes::copy_from_slice(message), expires_at, 1);
        id
    }

    fn insert_body(&mut self, id: u64, message: Bytes, expires_at: LogTime, ref_count: u32) {
        self.total_bytes += message.len() as u64;
        self.memory_bytes += message.len() as u64;
        let len = message.len() as u32;
        self.bodies.insert(id, StoredBody { expires_at, ref_count, len, location: BodyLocation::Memory(message) });
    }

    pub fn get(&self, id: u64) -> Option<&StoredBody> {
        self.bodies.get(&id)
    }

    pub fn add_ref(&mut self, id: u64) {
        if let Some(body) = self.bodies.get_mut(&id) {
            body.ref_count += 1;
        }
    }

    /// Drops one reference. The last one frees the body, and adds its id to `freed` if it was spilled.
    pub fn release(&mut self, id: u64, freed: &mut Vec<u64>) {
        let Some(body) = self.bodies.get_mut(&id) else { return };
        body.ref_count -= 1;
        if body.ref_count > 0 {
            return;
        }
        let Some(body) = self.bodies.remove(&id) else { return };
        self.total_bytes -= u64::from(body.len);
        match body.location {
            BodyLocation::Memory(bytes) => self.memory_bytes -= bytes.len() as u64,
            BodyLocation::Spilled => freed.push(id),
        }
    }

    pub fn len(&self) -> usize {
        self.bodies.len()
    }

    pub fn next_id(&self) -> u64 {
        self.next_id
    }

    /// Returns the size of all bodies, in memory or spilled.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    pub fn entry_memory(&self) -> &MemoryMeter {
        &self.entry_memory
    }

    /// Returns the memory that is in use even if all bodies are spilled.
    pub fn index_memory_bytes(&self) -> u64 {
        (self.len() * size_of::<(u64, StoredBody)>()) as u64 + self.entry_memory.bytes()
    }

    /// Returns the oldest in-memory bodies with their ids, until they add up to `bytes`.
    pub fn spill_candidates(&self, bytes: u64) -> Vec<(u64, Bytes)> {
        let mut chosen = Vec::new();
        let mut gathered = 0;
        for (id, body) in self.bodies.range_from(Bound::Included(&self.spill_cursor)) {
            if gathered >= bytes {
                break;
            }
            if let BodyLocation::Memory(message) = &body.location {
                gathered += message.len() as u64;
                chosen.push((*id, message.clone()));
            }
        }
        chosen
    }

    /// Drops the bytes of these bodies from memory. Returns the ids that no longer exist.
    pub fn mark_spilled(&mut self, ids: &[u64]) -> Vec<u64> {
        let mut already_freed = Vec::new();
        for id in ids {
            let Some(body) = self.bodies.get_mut(id) else {
                already_freed.push(*id);
                continue;
            };
            if let BodyLocation::Memory(bytes) = std::mem::replace(&mut body.location, BodyLocation::Spilled) {
                self.memory_bytes -= bytes.len() as u64;
            }
        }
        let rest = self.bodies.range_from(Bound::Included(&self.spill_cursor));
        let first = rest.into_iter().find(|(_, body)| matches!(body.location, BodyLocation::Memory(_)));
        self.spill_cursor = first.map_or(self.next_id, |(id, _)| *id);
        already_freed
    }

    /// Iterates over the bodies in id order.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &StoredBody)> {
        self.bodies.iter().map(|(id, body)| (*id, body))
    }

    /// Adds a body from a snapshot. It has no references yet.
    pub fn restore(&mut self, id: u64, message: Bytes, expires_at: LogTime) {
        self.insert_body(id, message, expires_at, 0);
    }

    /// Adds a reference to a body of another store, copying it on the first call. Returns its id here, which is `offset`
    /// higher, or 0 if there is no such body.
    pub fn copy_from(&mut self, source: &BodyStore, source_id: u64, offset: u64) -> u64 {
        let Some(body) = source.get(source_id) else { return 0 };
        let id = source_id + offset;
        if self.get(id).is_none() {
            self.total_bytes += u64::from(body.len);
            if let BodyLocation::Memory(bytes) = &body.location {
                self.memory_bytes += bytes.len() as u64;
            }
            self.bodies.insert(id, StoredBody { ref_count: 0, ..body.clone() });
        }
        self.add_ref(id);
        id
    }

    /// Sets the next id from a snapshot.
    pub fn restore_next_id(&mut self, next_id: u64) {
        self.next_id = next_id;
    }
}
