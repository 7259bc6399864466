//! Serialization of a shard for snapshots and backups.
//!
//! A snapshot is a header followed by the bodies, and one record per inbox, retained topic, handoff, origin, recently
//! enqueued retained message and delayed message. It has [two forms](super::body_table). In each, equal states give equal bytes,
//! wherever their bodies are.

use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::tenant::Tenant;
use rollcall_schema::ids::{GroupId, LogTime};
use rollcall_schema::shard::{self as wire, ShardSnapshotHeader};

use super::Shard;
use super::bodies::{BodyRef, BodyStore};
use super::body_table::{TableReader, TableRow, TableWriter};
use super::delayed::DelayedHolder;
use super::entries::BlockInterner;
use super::extras::InboxExtras;
use super::origins::HandoffDeduplicator;
use super::queue::{Inbox, InboxEntry, to_qos};
use super::topics::RetainedTopics;
use crate::shard_map::ShardMap;
use crate::snapshot_records::{SnapshotDecodeError, read_record, write_record};

/// The maximum number of inbox entries in one snapshot record. A longer queue is split, because the size of a record is
/// limited.
const MAX_ENTRIES_PER_RECORD: usize = 65_536;

/// A callback that writes bodies to disk under their ids, and returns whether it succeeded.
pub type SpillBodies<'a> = dyn FnMut(&[(u64, Bytes)]) -> bool + 'a;

/// How the entries of a queue are written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EntryEncoding {
    /// One record each, which every version can read.
    Single,
    /// One record for each run of entries that differ only in their bodies.
    Runs,
}

impl Shard {
    /// Writes a self-contained snapshot that every version can read. `fetch` loads a body that is not in memory.
    pub fn write_to(&self, out: &mut impl Write, fetch: &dyn Fn(u64) -> io::Result<Bytes>) -> io::Result<()> {
        let mut buffer = Vec::new();
        write_record(&self.snapshot_header(), &mut buffer, out)?;
        for (id, body) in self.bodies.iter() {
            let message = match self.bodies.to_ref(id) {
                BodyRef::Memory(bytes) => bytes,
                BodyRef::Spilled(id) => fetch(id)?,
            };
            write_record(&wire::BodyRecord { id, message, expires_at_ms: body.expires_at.0 }, &mut buffer, out)?;
        }
        self.write_other_records(out, EntryEncoding::Single)
    }

    /// Writes a detached snapshot, which lacks the bytes of the bodies. It takes about four bytes per queued message.
    pub fn write_detached_to(&self, out: &mut impl Write) -> io::Result<()> {
        write_record(&self.snapshot_header(), &mut Vec::new(), out)?;
        let mut table = TableWriter::default();
        for (id, body) in self.bodies.iter() {
            table.push(TableRow { id, len: body.len, expires_at: body.expires_at }, out)?;
        }
        table.flush(out)?;
        self.write_other_records(out, EntryEncoding::Runs)
    }

    /// Writes the records that follow the bodies.
    fn write_other_records(&self, out: &mut impl Write, encoding: EntryEncoding) -> io::Result<()> {
        let mut buffer = Vec::new();
        for entry in self.inboxes.iter() {
            let inbox = &entry.value;
            let mut entries = inbox.queue.iter();
            for part in 0..inbox.record_count() {
                let queue = inbox.encode_entries(entries.by_ref().take(MAX_ENTRIES_PER_RECORD), encoding);
                write_record(&inbox.to_wire(&entry.key, part, queue), &mut buffer, out)?;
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
        for recent in self.retained_order.indexes.records() {
            write_record(&recent, &mut buffer, out)?;
        }
        for table in self.target_tables.records() {
            write_record(table, &mut buffer, out)?;
        }
        for receipt in self.receipts.iter() {
            write_record(receipt, &mut buffer, out)?;
        }
        for write in self.recent_writes.times.records() {
            write_record(&write, &mut buffer, out)?;
        }
        for delayed in self.delayed.records() {
            write_record(&delayed, &mut buffer, out)?;
        }
        Ok(())
    }

    fn snapshot_header(&self) -> ShardSnapshotHeader {
        ShardSnapshotHeader {
            number: self.group_id.0,
            map: self.map.to_wire(),
            recovery: self.recovery,
            log_time_ms: self.time.0,
            next_body_id: self.bodies.next_id(),
            next_handoff_number: self.next_handoff_number,
            nodes: self.proposers.values().cloned().collect(),
            body_count: self.bodies.totals().count,
            inbox_record_count: self.inboxes.iter().map(|entry| entry.value.record_count() as u64).sum(),
            retained_count: self.retained_topics.body_ids.len() as u64,
            handoff_count: self.handoffs.len() as u64,
            origin_count: self.origins.len() as u64,
            recent_retained_count: self.retained_order.indexes.len() as u64,
            target_table_count: self.target_tables.len() as u64,
            receipt_count: self.receipts.len() as u64,
            confirmed_receipt_count: self.receipts.confirmed_count,
            recent_retained_since_ms: self.retained_order.indexes.period_start.0,
            recent_write_count: self.recent_writes.times.len() as u64,
            recent_writes_since_ms: self.recent_writes.times.period_start.0,
            delayed_count: self.delayed_totals().count,
            delayed_claimed_up_to: self.delayed.claimed_up_to.map(Into::into),
        }
    }

    /// Reads only the header of a snapshot in either form.
    pub fn read_header(input: &mut impl Read) -> Result<ShardSnapshotHeader, SnapshotDecodeError> {
        read_record(input)
    }

    /// Reads a self-contained snapshot, keeping all bodies in memory.
    pub fn read_from(input: &mut impl Read) -> Result<Shard, SnapshotDecodeError> {
        Self::read_spilling(input, u64::MAX, &mut |_| true)
    }

    /// Reads a self-contained snapshot, passing bodies to `spill` whenever they exceed `max_memory_bytes`. If `spill` fails,
    /// the remaining bodies stay in memory.
    pub fn read_spilling(
        input: &mut impl Read,
        max_memory_bytes: u64,
        spill: &mut SpillBodies<'_>,
    ) -> Result<Shard, SnapshotDecodeError> {
        let header: ShardSnapshotHeader = read_record(input)?;
        let bodies = read_bodies(&header, input, max_memory_bytes, spill)?;
        Self::read_other_records(&header, bodies, input)
    }

    /// Reads a detached snapshot. All its bodies count as saved.
    pub fn read_detached(input: &mut impl Read) -> Result<Shard, SnapshotDecodeError> {
        let header: ShardSnapshotHeader = read_record(input)?;
        let mut bodies = BodyStore::default();
        let mut table = TableReader::new(&header);
        while let Some(row) = table.next(input)? {
            bodies.restore_saved(row.id, row.len, row.expires_at);
        }
        bodies.mark_saved(header.next_body_id);
        Self::read_other_records(&header, bodies, input)
    }

    fn read_other_records(
        header: &ShardSnapshotHeader,
        bodies: BodyStore,
        input: &mut impl Read,
    ) -> Result<Shard, SnapshotDecodeError> {
        let mut shard = Shard::new(GroupId(header.number));
        shard.map = header.map.as_ref().map(ShardMap::from_wire).unwrap_or_default();
        shard.recovery = header.recovery;
        shard.time = LogTime(header.log_time_ms);
        shard.next_handoff_number = header.next_handoff_number;
        shard.proposers = header.nodes.iter().map(|node| (node.id, node.clone())).collect();
        shard.bodies = bodies;
        shard.bodies.restore_next_id(header.next_body_id);
        let mut pool = BlockInterner::default();
        for _ in 0..header.inbox_record_count {
            shard.restore_inbox(read_record(input)?, &mut pool)?;
        }
        shard.retained_topics = read_retained_topics(header, &mut shard.bodies, input)?;
        for _ in 0..header.handoff_count {
            let handoff: wire::Handoff = read_record(input)?;
            add_body_ref(&mut shard.bodies, handoff.body_id)?;
            shard.handoffs.insert(handoff.number, Arc::new(handoff));
        }
        shard.origins = read_origins(header, input)?;
        shard.retained_order.indexes.period_start = LogTime(header.recent_retained_since_ms);
        for _ in 0..header.recent_retained_count {
            shard.retained_order.indexes.restore(&read_record(input)?);
        }
        for _ in 0..header.target_table_count {
            shard.target_tables.restore(read_record(input)?);
        }
        shard.receipts.confirmed_count = header.confirmed_receipt_count;
        for _ in 0..header.receipt_count {
            let receipt: wire::PendingReceipt = read_record(input)?;
            add_body_ref(&mut shard.bodies, receipt.body_id)?;
            shard.receipts.push(receipt, &shard.bodies);
        }
        shard.recent_writes.times.period_start = LogTime(header.recent_writes_since_ms);
        for _ in 0..header.recent_write_count {
            shard.recent_writes.times.restore(&read_record(input)?);
        }
        shard.delayed.claimed_up_to = header.delayed_claimed_up_to.map(Into::into);
        for _ in 0..header.delayed_count {
            let record: wire::DelayedRecord = read_record(input)?;
            let id = record.id.unwrap_or_default();
            add_body_ref(&mut shard.bodies, id.body_id)?;
            let holder = DelayedHolder::new(Tenant::parse(&record.tenant).ok(), record.publisher_slot);
            shard.delayed.insert(id.into(), holder, &mut shard.bodies);
            if record.is_claimed {
                shard.delayed.claimed.insert(id.into(), ());
            }
        }
        if shard.bodies.iter().any(|(_, body)| body.ref_count == 0) {
            return Err(SnapshotDecodeError::Inconsistent("unreferenced message body"));
        }
        Ok(shard)
    }

    /// Adds an inbox record. Further records with the same client id only continue its queue.
    fn restore_inbox(
        &mut self,
        mut record: wire::InboxRecord,
        pool: &mut BlockInterner,
    ) -> Result<(), SnapshotDecodeError> {
        let client_id = record.client_id.clone();
        let queue = std::mem::take(&mut record.queue);
        if self.inboxes.get(&client_id).is_none() {
            self.insert_empty_inbox(&client_id, Inbox::from_wire(record));
        }
        let Some(inbox) = self.inboxes.get_mut(&client_id) else { return Ok(()) };
        for mut record in queue {
            if let Some(note) = record.note.take().and_then(|note| note.kind) {
                inbox.extras_mut().notes.insert(record.position, note);
            }
            if let Some((tenant, body)) = Tenant::parse(&record.tenant).ok().zip(self.bodies.get(record.body_id)) {
                inbox.add_to_share(record.position, &tenant, body.len.into());
            }
            let mut entry = InboxEntry::from_wire(&record);
            for (position, body_step) in (record.position..).zip([0].into_iter().chain(record.body_id_steps)) {
                entry.body_id = entry.body_id.wrapping_add_signed(body_step);
                if entry.body_id != 0 {
                    add_body_ref(&mut self.bodies, entry.body_id)?;
                }
                inbox.append(position, entry.clone(), &mut self.bodies);
                inbox.queue.share_last_block(pool);
            }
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
        bodies.restore_unsaved(record.id, record.message, LogTime(record.expires_at_ms));
        if bodies.memory_totals().memory_bytes() > max_memory_bytes {
            if spill(&bodies.oldest_unsaved(u64::MAX)) {
                bodies.mark_saved(record.id + 1);
                bodies.evict_all_saved();
            } else {
                max_memory_bytes = u64::MAX;
            }
        }
    }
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
    bodies.add_ref(id).then_some(()).ok_or(SnapshotDecodeError::Inconsistent("reference to a missing message body"))
}

impl Inbox {
    /// Returns the number of snapshot records that the inbox needs.
    fn record_count(&self) -> usize {
        self.queue.len().div_ceil(MAX_ENTRIES_PER_RECORD).max(1)
    }

    fn encode_entries(
        &self,
        entries: impl Iterator<Item = (u64, InboxEntry)>,
        encoding: EntryEncoding,
    ) -> Vec<wire::InboxEntryRecord> {
        let mut records: Vec<wire::InboxEntryRecord> = Vec::new();
        let mut previous: Option<(u64, InboxEntry)> = None;
        for (position, entry) in entries {
            let note = self.note(position);
            let tenant = self.share_of(position).map(Tenant::to_string).unwrap_or_default();
            let has_tenant = !tenant.is_empty() || records.last().is_some_and(|run| !run.tenant.is_empty());
            let may_join_run = encoding == EntryEncoding::Runs && note.is_none() && !has_tenant;
            match records.last_mut().zip(previous) {
                Some((run, (last_position, last)))
                    if may_join_run && position == last_position + 1 && entry.differs_only_in_body(&last) =>
                {
                    run.body_id_steps.push(entry.body_id.wrapping_sub(last.body_id) as i64);
                }
                Some(_) | None => records.push(wire::InboxEntryRecord { tenant, ..entry.to_wire(position, note) }),
            }
            previous = Some((position, entry));
        }
        records
    }

    /// Returns snapshot record number `part`. Only the first one has the fields other than the queue.
    fn to_wire(&self, client_id: &str, part: usize, queue: Vec<wire::InboxEntryRecord>) -> wire::InboxRecord {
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
            presumed_sent: self.presumed_sent,
            queue,
            inbound_qos2_ids: self.inbound_qos2_ids().iter().copied().map(u32::from).collect(),
            possibly_completed_qos2_ids: self.possibly_completed_qos2_ids().iter().copied().map(u32::from).collect(),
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
            possibly_completed_qos2_ids: record.possibly_completed_qos2_ids.iter().map(|id| *id as u16).collect(),
            removal_counts: record.removal_counts,
            ..InboxExtras::default()
        };
        Inbox {
            epoch: record.epoch(),
            roster_index: record.roster_index(),
            limits: record.limits.unwrap_or_default(),
            next_position: record.next_position,
            sent_up_to: record.sent_up_to,
            presumed_sent: u64::from(record.presumed_sent).min(record.sent_up_to) as u32,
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
    fn differs_only_in_body(&self, other: &InboxEntry) -> bool {
        let InboxEntry { body_id: _, subscription_ids, qos, retain, pubrec_received, wants_receipt } = self;
        (qos, retain, pubrec_received, wants_receipt, subscription_ids)
            == (&other.qos, &other.retain, &other.pubrec_received, &other.wants_receipt, &other.subscription_ids)
    }

    fn to_wire(&self, position: u64, note: Option<&wire::entry_note::Kind>) -> wire::InboxEntryRecord {
        wire::InboxEntryRecord {
            position,
            body_id: self.body_id,
            qos: self.qos as u32,
            retain: self.retain,
            pubrec_received: self.pubrec_received,
            wants_receipt: self.wants_receipt,
            subscription_ids: self.subscription_ids.as_slice().to_vec(),
            note: note.map(|note| wire::EntryNote { kind: Some(note.clone()) }),
            body_id_steps: Vec::new(),
            tenant: String::new(),
        }
    }

    fn from_wire(record: &wire::InboxEntryRecord) -> InboxEntry {
        InboxEntry {
            body_id: record.body_id,
            subscription_ids: record.subscription_ids.as_slice().into(),
            qos: to_qos(record.qos),
            retain: record.retain,
            pubrec_received: record.pubrec_received,
            wants_receipt: record.wants_receipt,
        }
    }
}
