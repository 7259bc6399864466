//! Serialization of a shard for snapshots and backups.
//!
//! A snapshot is a header followed by one record per body, inbox, retained topic, handoff, origin and recently enqueued
//! retained message. Equal states give equal bytes, whether or not their bodies are spilled.

use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use rollcall_schema::ids::{GroupId, LogTime};
use rollcall_schema::shard::{self as wire, ShardSnapshotHeader};

use super::Shard;
use super::bodies::{BodyRef, BodyStore, StoredBody};
use super::entries::BlockInterner;
use super::extras::InboxExtras;
use super::origins::HandoffDeduplicator;
use super::queue::{Inbox, InboxEntry, to_qos};
use super::topics::RetainedTopics;
use crate::snapshot_records::{SnapshotDecodeError, read_record, write_record};

/// The maximum number of inbox entries in one snapshot record. A longer queue is split, because the size of a record is
/// limited.
const MAX_ENTRIES_PER_RECORD: usize = 65_536;

/// A callback that writes bodies to disk under their ids, and returns whether it succeeded.
pub type SpillBodies<'a> = dyn FnMut(&[(u64, Bytes)]) -> bool + 'a;

impl Shard {
    /// Writes a snapshot of the shard. `fetch` loads a spilled body by its id.
    pub fn write_to(&self, out: &mut impl Write, fetch: &dyn Fn(u64) -> io::Result<Bytes>) -> io::Result<()> {
        self.write_records(out, &|id, body| match body.to_ref(id) {
            BodyRef::Memory(bytes) => Ok(bytes),
            BodyRef::Spilled(id) => fetch(id),
        })
    }

    /// Writes a snapshot in which each message body is replaced by its length. It cannot be restored: its hash is for
    /// comparing replicas without reading spilled bodies.
    pub fn write_without_bodies_to(&self, out: &mut impl Write) -> io::Result<()> {
        self.write_records(out, &|_, body| Ok(Bytes::copy_from_slice(&body.len.to_le_bytes())))
    }

    /// Writes all records. `message_of` supplies the bytes that stand for each body.
    fn write_records(
        &self,
        out: &mut impl Write,
        message_of: &dyn Fn(u64, &StoredBody) -> io::Result<Bytes>,
    ) -> io::Result<()> {
        let mut buffer = Vec::new();
        write_record(&self.snapshot_header(), &mut buffer, out)?;
        for (id, body) in self.bodies.iter() {
            let record = wire::BodyRecord { id, message: message_of(id, body)?, expires_at_ms: body.expires_at.0 };
            write_record(&record, &mut buffer, out)?;
        }
        for entry in self.inboxes.iter() {
            for part in 0..entry.value.record_count() {
                write_record(&entry.value.to_wire(&entry.key, part), &mut buffer, out)?;
            }
        }
        for (topic, body) in self.retained_topics.body_ids.iter() {
            write_record(&wire::RetainedRecord { topic: topic.to_string(), body_id: *body }, &mut buffer, out)?;
        }
        for (_, handoff) in self.handoffs.iter() {
            write_record(&**handoff, &mut buffer, out)?;
        }
        for mark in self.origins.records() {
            write_record(&mark, &mut buffer, out)?;
        }
        for recent in self.retained_order.records() {
            write_record(&recent, &mut buffer, out)?;
        }
        Ok(())
    }

    fn snapshot_header(&self) -> ShardSnapshotHeader {
        ShardSnapshotHeader {
            number: self.group_id.0,
            log_time_ms: self.time.0,
            next_body_id: self.bodies.next_id(),
            next_handoff_number: self.next_handoff_number,
            nodes: self.proposers.values().cloned().collect(),
            body_count: self.bodies.len() as u64,
            inbox_record_count: self.inboxes.iter().map(|entry| entry.value.record_count() as u64).sum(),
            retained_count: self.retained_topics.body_ids.len() as u64,
            handoff_count: self.handoffs.len() as u64,
            origin_count: self.origins.len() as u64,
            recent_retained_count: self.retained_order.len() as u64,
            recent_retained_since_ms: self.retained_order.period_start.0,
        }
    }

    /// Reads a snapshot, keeping all bodies in memory.
    pub fn read_from(input: &mut impl Read) -> Result<Shard, SnapshotDecodeError> {
        Self::read_spilling(input, u64::MAX, &mut |_| true)
    }

    /// Reads a snapshot, passing bodies to `spill` whenever they exceed `max_memory_bytes`. If `spill` fails, the
    /// remaining bodies stay in memory.
    pub fn read_spilling(
        input: &mut impl Read,
        max_memory_bytes: u64,
        spill: &mut SpillBodies<'_>,
    ) -> Result<Shard, SnapshotDecodeError> {
        let header: ShardSnapshotHeader = read_record(input)?;
        let mut shard = Shard::new(GroupId(header.number));
        shard.time = LogTime(header.log_time_ms);
        shard.next_handoff_number = header.next_handoff_number;
        shard.proposers = header.nodes.iter().map(|node| (node.id, node.clone())).collect();
        shard.bodies = read_bodies(&header, input, max_memory_bytes, spill)?;
        let mut pool = BlockInterner::default();
        for _ in 0..header.inbox_record_count {
            shard.restore_inbox(read_record(input)?, &mut pool)?;
        }
        shard.retained_topics = read_retained_topics(&header, &mut shard.bodies, input)?;
        for _ in 0..header.handoff_count {
            let handoff: wire::Handoff = read_record(input)?;
            add_body_ref(&mut shard.bodies, handoff.body_id)?;
            shard.handoffs.insert(handoff.number, Arc::new(handoff));
        }
        shard.origins = read_origins(&header, input)?;
        shard.retained_order.period_start = LogTime(header.recent_retained_since_ms);
        for _ in 0..header.recent_retained_count {
            shard.retained_order.restore(&read_record(input)?);
        }
        if shard.bodies.iter().any(|(_, body)| body.ref_count == 0) {
            return Err(SnapshotDecodeError::Inconsistent("unreferenced message body"));
        }
        Ok(shard)
    }

    /// Adds an inbox record. Further records with the same client id only continue its queue.
    fn restore_inbox(
        &mut self,
        record: wire::InboxRecord,
        pool: &mut BlockInterner,
    ) -> Result<(), SnapshotDecodeError> {
        let client_id = record.client_id.clone();
        let queue = record.queue.clone();
        if self.inboxes.get(&client_id).is_none() {
            self.inboxes.insert(&client_id, Inbox::from_wire(record));
        }
        let Some(inbox) = self.inboxes.get_mut(&client_id) else { return Ok(()) };
        for mut record in queue {
            if let Some(note) = record.note.take().and_then(|note| note.kind) {
                inbox.extras_mut().notes.insert(record.position, note);
            }
            if record.body_id != 0 {
                add_body_ref(&mut self.bodies, record.body_id)?;
            }
            inbox.append(record.position, InboxEntry::from_wire(record), &self.bodies);
            inbox.queue.share_last_block(pool);
        }
        Ok(())
    }
}

fn read_bodies(
    header: &ShardSnapshotHeader,
    input: &mut impl Read,
    mut max_memory_bytes: u64,
    spill: &mut SpillBodies<'_>,
) -> Result<BodyStore, SnapshotDecodeError> {
    let mut bodies = BodyStore::default();
    for _ in 0..header.body_count {
        let record: wire::BodyRecord = read_record(input)?;
        bodies.restore(record.id, record.message, LogTime(record.expires_at_ms));
        if bodies.memory_bytes() > max_memory_bytes {
            // Spill down to half of the limit, so that not every record causes a write.
            let chosen = bodies.spill_candidates(bodies.memory_bytes() - max_memory_bytes / 2);
            if spill(&chosen) {
                let ids: Vec<u64> = chosen.iter().map(|(id, _)| *id).collect();
                bodies.mark_spilled(&ids);
            } else {
                max_memory_bytes = u64::MAX;
            }
        }
    }
    bodies.restore_next_id(header.next_body_id);
    Ok(bodies)
}

fn read_retained_topics(
    header: &ShardSnapshotHeader,
    bodies: &mut BodyStore,
    input: &mut impl Read,
) -> Result<RetainedTopics, SnapshotDecodeError> {
    let mut topics = RetainedTopics::default();
    for _ in 0..header.retained_count {
        let record: wire::RetainedRecord = read_record(input)?;
        add_body_ref(bodies, record.body_id)?;
        topics.insert(record.topic.into(), record.body_id, bodies);
    }
    Ok(topics)
}

fn read_origins(
    header: &ShardSnapshotHeader,
    input: &mut impl Read,
) -> Result<HandoffDeduplicator, SnapshotDecodeError> {
    let mut origins = HandoffDeduplicator::default();
    for _ in 0..header.origin_count {
        if !origins.restore(&read_record(input)?) {
            return Err(SnapshotDecodeError::Inconsistent("duplicate origin or unknown origin kind"));
        }
    }
    Ok(origins)
}

/// Adds a reference to a body, which must exist.
fn add_body_ref(bodies: &mut BodyStore, id: u64) -> Result<(), SnapshotDecodeError> {
    bodies.add_ref(id);
    bodies.get(id).map(drop).ok_or(SnapshotDecodeError::Inconsistent("reference to a missing message body"))
}

impl Inbox {
    /// Returns the number of snapshot records that the inbox needs.
    fn record_count(&self) -> usize {
        self.queue.len().div_ceil(MAX_ENTRIES_PER_RECORD).max(1)
    }

    /// Returns snapshot record number `part`. Only the first one has the fields other than the queue.
    fn to_wire(&self, client_id: &str, part: usize) -> wire::InboxRecord {
        let queue = self.queue.iter().skip(part * MAX_ENTRIES_PER_RECORD).take(MAX_ENTRIES_PER_RECORD);
        let queue = queue.map(|(position, queued)| queued.to_wire(position, self.note(position))).collect();
        if part > 0 {
            return wire::InboxRecord { client_id: client_id.into(), queue, ..wire::InboxRecord::default() };
        }
        wire::InboxRecord {
            client_id: client_id.into(),
            incarnation: self.incarnation.0,
            epoch: self.epoch.0,
            roster_index: self.roster_index.0,
            limits: Some(self.limits),
            next_position: self.next_position,
            sent_up_to: self.sent_up_to,
            queue,
            inbound_qos2_ids: self.inbound_qos2_ids().iter().copied().map(u32::from).collect(),
            inbound_qos2_count: self.inbound_qos2_count,
            events_acked_up_to: self.events_acked_up_to,
            dropped: self.dropped,
            overflowed: self.overflowed,
            events_sent_up_to: self.events_sent_up_to,
            in_use: self.in_use,
            unclean: self.unclean,
            removal_counts: self.removal_counts(),
        }
    }

    /// Restores an inbox from its first record, except for the queue.
    fn from_wire(record: wire::InboxRecord) -> Inbox {
        let has_extras = !record.inbound_qos2_ids.is_empty() || record.removal_counts.is_some();
        let extras = InboxExtras {
            inbound_qos2_ids: record.inbound_qos2_ids.iter().map(|packet_id| *packet_id as u16).collect(),
            removal_counts: record.removal_counts,
            ..InboxExtras::default()
        };
        Inbox {
            epoch: record.epoch(),
            roster_index: record.roster_index(),
            limits: record.limits.unwrap_or_default(),
            next_position: record.next_position,
            sent_up_to: record.sent_up_to,
            extras: has_extras.then(|| Box::new(extras)),
            inbound_qos2_count: record.inbound_qos2_count,
            events_acked_up_to: record.events_acked_up_to,
            dropped: record.dropped,
            overflowed: record.overflowed,
            events_sent_up_to: record.events_sent_up_to,
            in_use: record.in_use,
            unclean: record.unclean,
            ..Inbox::new(record.incarnation())
        }
    }
}

impl InboxEntry {
    fn to_wire(&self, position: u64, note: Option<&wire::entry_note::Kind>) -> wire::InboxEntryRecord {
        wire::InboxEntryRecord {
            position,
            body_id: self.body_id,
            qos: self.qos as u32,
            retain: self.retain,
            pubrec_received: self.pubrec_received,
            subscription_ids: self.subscription_ids.as_slice().to_vec(),
            note: note.map(|note| wire::EntryNote { kind: Some(note.clone()) }),
        }
    }

    fn from_wire(record: wire::InboxEntryRecord) -> InboxEntry {
        InboxEntry {
            body_id: record.body_id,
            subscription_ids: record.subscription_ids.as_slice().into(),
            qos: to_qos(record.qos),
            retain: record.retain,
            pubrec_received: record.pubrec_received,
        }
    }
}
