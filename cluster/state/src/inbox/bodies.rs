//! Messages of a shard, each stored once however many inboxes, topics and hand-ons hold it.

use std::ops::Bound;

use bytes::Bytes;
use rollcall_proto::ids::LogTime;

use super::effects::ShardEffects;
use super::entries::MemoryMeter;
use crate::sorted_map::SortedMap;

/// A message as some holder refers to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BodyRef {
    Memory(Bytes),
    /// The bytes are wherever this node has put them, under this id.
    Spilled(u64),
}

/// Where the bytes are. That is this node's own affair: it is neither compared nor written to snapshots.
#[derive(Debug, Clone)]
enum BodyLocation {
    Memory(Bytes),
    Spilled,
}

#[derive(Debug, Clone)]
pub(super) struct StoredBody {
    /// Milliseconds since 1970; 0 never.
    pub expires_at: LogTime,
    /// Inboxes, topics and hand-ons that hold it; never 0 between two commands.
    pub ref_count: u32,
    /// Bytes of the encoded message.
    pub len: u32,
    location: BodyLocation,
}

#[derive(Debug, Clone)]
pub(super) struct BodyStore {
    bodies: SortedMap<u64, StoredBody>,
    /// Ids rise by one per stored body, on every replica alike.
    next_id: u64,
    /// Bytes of all messages.
    total_bytes: u64,
    /// Bytes of those in memory.
    memory_bytes: u64,
    /// Whatever lies before it is spilled.
    spill_cursor: u64,
    /// What the inboxes' references to the messages take.
    entry_memory: MemoryMeter,
}

/// A message on its way to whoever will hold it: stored when the first of them asks for it, held here until all have.
pub(super) struct LazyBody<'a> {
    message: &'a [u8],
    expires_at: LogTime,
    body_id: Option<u64>,
}

impl<'a> LazyBody<'a> {
    pub fn new(message: &'a [u8], expires_at: LogTime) -> Self {
        LazyBody { message, expires_at, body_id: None }
    }

    pub fn get_or_store(&mut self, bodies: &mut BodyStore) -> u64 {
        *self.body_id.get_or_insert_with(|| bodies.store(self.message, self.expires_at))
    }

    pub fn release(self, bodies: &mut BodyStore, effects: &mut ShardEffects) {
        if let Some(body) = self.body_id {
            bodies.release(body, &mut effects.freed_spilled_bodies);
        }
    }
}

impl Default for BodyStore {
    fn default() -> Self {
        // 0 is no body.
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
    pub fn expiry(&self) -> Option<LogTime> {
        (self.expires_at != LogTime::NEVER).then_some(self.expires_at)
    }

    pub fn is_expired(&self, now: LogTime) -> bool {
        self.expires_at != LogTime::NEVER && self.expires_at <= now
    }

    pub fn to_ref(&self, id: u64) -> BodyRef {
        match &self.location {
            BodyLocation::Memory(bytes) => BodyRef::Memory(bytes.clone()),
            BodyLocation::Spilled => BodyRef::Spilled(id),
        }
    }
}

impl BodyStore {
    /// Held once, by whoever stores it. It is copied, since `message` may be a view of a whole log entry that would
    /// stay alive with it.
    pub fn store(&mut self, message: &[u8], expires_at: LogTime) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.put(id, Bytes::copy_from_slice(message), expires_at, 1);
        id
    }

    fn put(&mut self, id: u64, message: Bytes, expires_at: LogTime, ref_count: u32) {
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

    /// One holder less; with the last one the body goes, and its id into `freed` if its bytes are spilled.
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

    /// Bytes of all messages, wherever they are.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    pub fn entry_memory(&self) -> &MemoryMeter {
        &self.entry_memory
    }

    /// Bytes of memory that are needed even when all messages are spilled.
    pub fn index_memory_bytes(&self) -> u64 {
        (self.len() * size_of::<(u64, StoredBody)>()) as u64 + self.entry_memory.bytes()
    }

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

    /// Lets go of the bytes; ids that have gone meanwhile are given back.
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

    /// In the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &StoredBody)> {
        self.bodies.iter().map(|(id, body)| (*id, body))
    }

    /// As a snapshot has them: nobody holds them yet.
    pub fn restore(&mut self, id: u64, message: Bytes, expires_at: LogTime) {
        self.put(id, message, expires_at, 0);
    }

    /// After all are restored.
    pub fn restore_next_id(&mut self, next_id: u64) {
        self.next_id = next_id;
    }
}
