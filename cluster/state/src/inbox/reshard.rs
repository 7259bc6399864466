//! Divides the contents of all shards among another number of shards, for the restore of a backup.
//!
//! Inboxes keep their positions, and so their packet ids. Whatever refers to the old logs is settled or dropped: pending
//! handoffs are applied first, and the state that recognizes repeated batches and handoffs is not carried over.

use std::io::{self, Write};

use bytes::Bytes;
use rollcall_schema::ids::{GroupId, LogTime};
use rollcall_schema::shard::{ConfirmHandoffs, Enqueue, PendingReceipt, ShardTargets, entry_note};

use super::bodies::{BodyRef, BodyStore};
use super::entries::{BlockInterner, PackedQueue};
use super::queue::Inbox;
use super::read::PendingHandoff;
use super::{Shard, ShardEffects};
use crate::delayed::{DELAYED_SHARD, DelayedId};
use crate::roster::Roster;
use crate::roster::level::GROUP_ACCOUNTING;

/// A callback that loads a spilled body, by its old shard and its id there.
pub type FetchBody<'a> = dyn Fn(GroupId, u64) -> io::Result<Bytes> + 'a;

/// The shards that replace those of a backup.
#[derive(Debug)]
pub struct Resharded {
    shards: Vec<Shard>,
    /// The bodies of each old shard, with what was added to their ids to make them unique. The offsets ascend.
    old_bodies: Vec<(GroupId, BodyStore, u64)>,
}

impl Resharded {
    /// Divides `old`, which must be all shards in the order of their ids, among the shards of `roster`.
    ///
    /// # Errors
    /// If the body of a handoff cannot be loaded.
    pub fn new(mut old: Vec<Shard>, roster: &Roster, fetch: &FetchBody<'_>) -> io::Result<Self> {
        let time = old.iter().map(Shard::time).max().unwrap_or(LogTime::NEVER);
        let newest_map = old.iter().map(Shard::map).max_by_key(|map| map.version()).and_then(|map| map.to_wire());
        for shard in &mut old {
            if let Some(map) = &newest_map {
                shard.adopt_map(map);
            }
            shard.time = time;
            shard.accounts_for_groups = roster.level() >= GROUP_ACCOUNTING;
            shard.has_tenants = roster.has_tenants();
        }
        // A handoff that finds no inbox can cause another, which returns the message to its group.
        while let Some((source, pending)) = first_pending_handoff(&old) {
            apply_handoff(&mut old, source, &pending, fetch)?;
        }

        let shards = (1..=roster.shards().count()).map(|id| Shard { time, ..Shard::new(GroupId(id)) }).collect();
        let mut resharded = Resharded { shards, old_bodies: Vec::new() };
        let mut next_body_id = 0;
        for source in old {
            resharded.add_contents(&source, next_body_id, roster);
            next_body_id += source.bodies.next_id();
        }
        for shard in &mut resharded.shards {
            shard.bodies.restore_next_id(next_body_id);
        }
        Ok(resharded)
    }

    /// Writes the snapshot of one of the new shards.
    ///
    /// # Errors
    /// If the output or `fetch` fails.
    pub fn write_to(&self, shard: GroupId, out: &mut impl Write, fetch: &FetchBody<'_>) -> io::Result<()> {
        self.shards[index_of(shard)].write_to(out, &|id| {
            let index = self.old_bodies.partition_point(|(_, _, offset)| *offset < id) - 1;
            let (source, bodies, offset) = &self.old_bodies[index];
            load_body(*source, bodies.to_ref(id - offset), fetch)
        })
    }

    /// Copies the inboxes, pending receipts, and retained and delayed messages of `source`, adding `offset` to the ids of their bodies.
    fn add_contents(&mut self, source: &Shard, offset: u64, roster: &Roster) {
        self.old_bodies.push((source.group_id, source.bodies.clone(), offset));
        let mut pool = BlockInterner::default();
        for entry in source.inboxes.iter() {
            let shard = &mut self.shards[index_of(roster.shards().map().shard_of_inbox(&entry.key))];
            let mut inbox = Inbox { queue: PackedQueue::default(), bytes: 0, ..entry.value.clone() };
            for (position, mut queued) in entry.value.queue.iter() {
                queued.body_id = shard.bodies.copy_from(&source.bodies, queued.body_id, offset);
                inbox.append(position, queued, &mut shard.bodies);
                inbox.queue.share_last_block(&mut pool);
            }
            for (position, _) in entry.value.notes() {
                if let Some(ShardTargets { targets, .. }) = entry.value.return_target(position) {
                    let shard =
                        targets.first().map_or(0, |target| roster.shards().map().shard_of_inbox(&target.client_id).0);
                    let note = entry_note::Kind::ReturnTo(ShardTargets { shard, targets: targets.clone() });
                    inbox.extras_mut().notes.insert(position, note);
                }
            }
            shard.inboxes.insert(&entry.key, inbox);
        }
        for receipt in source.receipts.iter() {
            let shard = &mut self.shards[index_of(roster.shards().shard_of(&receipt.client_id))];
            let body_id = shard.bodies.copy_from(&source.bodies, receipt.body_id, offset);
            shard.receipts.push(PendingReceipt { body_id, ..receipt.clone() }, &shard.bodies);
        }
        // The claim is not copied, because no leader of the new cluster has begun to publish it.
        for (id, holder) in source.delayed.iter() {
            let shard = &mut self.shards[index_of(DELAYED_SHARD)];
            let body_id = shard.bodies.copy_from(&source.bodies, id.body_id, offset);
            shard.delayed.insert(DelayedId { body_id, ..id }, holder.clone(), &mut shard.bodies);
        }
        for (topic, body_id) in source.retained_topics.body_ids.iter() {
            let shard = &mut self.shards[index_of(roster.shards().shard_of(topic))];
            let body_id = shard.bodies.copy_from(&source.bodies, *body_id, offset);
            shard.retained_topics.insert(topic.clone(), body_id, &mut shard.bodies);
        }
    }
}

fn load_body(shard: GroupId, body: BodyRef, fetch: &FetchBody<'_>) -> io::Result<Bytes> {
    match body {
        BodyRef::Memory(bytes) => Ok(bytes),
        BodyRef::Spilled(id) => fetch(shard, id),
    }
}

fn index_of(shard: GroupId) -> usize {
    shard.0 as usize - 1
}

fn first_pending_handoff(shards: &[Shard]) -> Option<(GroupId, PendingHandoff)> {
    shards.iter().find_map(|shard| Some((shard.group_id, shard.pending_handoffs(0, 1).pop()?)))
}

/// Adds a handoff's message to the target shards that do not have it yet, and confirms the handoff in `source`.
fn apply_handoff(
    shards: &mut [Shard],
    source: GroupId,
    pending: &PendingHandoff,
    fetch: &FetchBody<'_>,
) -> io::Result<()> {
    let PendingHandoff { handoff, body, expires_at } = pending;
    let message = load_body(source, body.clone(), fetch)?;
    // Nobody has to be woken, and each inbox counts what it drops.
    let mut effects = ShardEffects::default();
    for targets in &shards[index_of(source)].map.regroup(&handoff.targets) {
        let shard = &mut shards[index_of(targets.shard())];
        let enqueue = Enqueue {
            message: message.clone(),
            targets: targets.targets.clone(),
            expires_in_ms: (*expires_at != LogTime::NEVER).then(|| expires_at.since(shard.time)),
            origin: handoff.origin.clone(),
            ..Enqueue::default()
        };
        shard.enqueue(&enqueue, false, &mut effects);
        shard.queue_new_receipts(&mut effects);
    }
    shards[index_of(source)].confirm_handoffs(&ConfirmHandoffs { up_to: handoff.number });
    Ok(())
}
