//! The queue of receipts that a shard has decided, and that its leader has yet to publish.
//!
//! A message may be in a file, which the state machine cannot read. So a pending receipt keeps a reference to the body.

use rollcall_schema::shard::{ConfirmReceipts, DeliveryEnd, DeliveryEndKind, PendingReceipt, shard_outcome};

use super::Shard;
use super::bodies::{BodyRef, BodyStore};
use super::effects::{ShardEffects, done};
use super::queue::Inbox;
use crate::sorted_map::SortedMap;

/// The most memory that one shard's pending receipts take. The limits are part of the log's format.
const MAX_MEMORY_BYTES: u64 = 32 << 20;
/// The maximum size of the messages that they keep stored.
const MAX_BODY_BYTES: u64 = 1 << 30;
/// The memory of a pending receipt without its client id.
const RECEIPT_OVERHEAD_BYTES: u64 = 112;

/// The pending receipts of one shard, oldest first. Each owns a reference to its body.
#[derive(Debug, Clone, Default)]
pub(super) struct ReceiptQueue {
    /// By consecutive numbers, which start after `confirmed_count`.
    pending: SortedMap<u64, PendingReceipt>,
    pub confirmed_count: u64,
    /// The number of receipts for each body id, so that a broadcast counts once in `body_bytes`.
    counts_by_body: SortedMap<u64, u32>,
    memory_bytes: u64,
    body_bytes: u64,
}

fn memory_bytes_of(receipt: &PendingReceipt) -> u64 {
    RECEIPT_OVERHEAD_BYTES + receipt.client_id.len() as u64
}

fn body_bytes_of(receipt: &PendingReceipt, bodies: &BodyStore) -> u64 {
    bodies.get(receipt.body_id).map_or(0, |body| body.len.into())
}

impl ReceiptQueue {
    pub fn len(&self) -> usize {
        self.pending.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = &PendingReceipt> {
        self.pending.iter().map(|(_, receipt)| receipt)
    }

    fn next_number(&self) -> u64 {
        self.confirmed_count + self.len() as u64 + 1
    }

    /// Appends a receipt without checking the limits. The caller must have added the reference to its body.
    pub fn push(&mut self, receipt: PendingReceipt, bodies: &BodyStore) {
        if let Some(count) = self.counts_by_body.get_mut(&receipt.body_id) {
            *count += 1;
        } else {
            self.counts_by_body.insert(receipt.body_id, 1);
            self.body_bytes += body_bytes_of(&receipt, bodies);
        }
        self.memory_bytes += memory_bytes_of(&receipt);
        self.pending.insert(self.next_number(), receipt);
    }

    /// Gives each receipt the body that `replacement` returns for its present one, if it returns any.
    pub fn replace_bodies(
        &mut self,
        bodies: &mut BodyStore,
        mut replacement: impl FnMut(u64, &mut BodyStore) -> Option<u64>,
    ) {
        let empty = ReceiptQueue { confirmed_count: self.confirmed_count, ..ReceiptQueue::default() };
        for receipt in std::mem::replace(self, empty).iter() {
            let body_id = replacement(receipt.body_id, bodies).unwrap_or(receipt.body_id);
            bodies.add_ref(body_id);
            bodies.release(receipt.body_id);
            self.push(PendingReceipt { body_id, ..receipt.clone() }, bodies);
        }
    }

    /// Removes the receipts up to this number, and releases their bodies.
    pub fn remove_up_to(&mut self, number: u64, bodies: &mut BodyStore) {
        while self.confirmed_count < number
            && let Some(receipt) = self.pending.remove(&(self.confirmed_count + 1))
        {
            self.confirmed_count += 1;
            self.memory_bytes -= memory_bytes_of(&receipt);
            if let Some(count @ 2..) = self.counts_by_body.get_mut(&receipt.body_id) {
                *count -= 1;
            } else {
                self.counts_by_body.remove(&receipt.body_id);
                self.body_bytes -= body_bytes_of(&receipt, bodies);
            }
            bodies.release(receipt.body_id);
        }
    }
}

impl ShardEffects {
    /// Notes the end of a delivery for [`Shard::queue_new_receipts`], and keeps its body until then.
    pub(super) fn add_receipt(&mut self, client_id: &str, body_id: u64, end: DeliveryEnd, bodies: &mut BodyStore) {
        let receipt =
            PendingReceipt { body_id, client_id: client_id.into(), end: Some(end), ..PendingReceipt::default() };
        // One batch can end millions of deliveries.
        if self.new_receipt_bytes >= MAX_MEMORY_BYTES {
            self.dropped_receipts += 1;
        } else if bodies.add_ref(body_id) {
            self.new_receipt_bytes += memory_bytes_of(&receipt);
            self.new_receipts.push(receipt);
        }
    }
}

impl Inbox {
    /// Returns the end of a delivery about which the connection was not asked. That records its progress only now and then.
    pub(super) fn end_without_connection(&self, position: u64, kind: DeliveryEndKind) -> DeliveryEnd {
        DeliveryEnd::new(kind, self.in_use || position <= self.sent_up_to)
    }

    /// Removes the entry at `position`, with a receipt if it wants one. Returns whether it existed.
    pub(super) fn end_delivery(
        &mut self,
        client_id: &str,
        position: u64,
        end: DeliveryEnd,
        bodies: &mut BodyStore,
        effects: &mut ShardEffects,
    ) -> bool {
        let Some(queued) = self.queue.remove(position) else { return false };
        if queued.wants_receipt {
            effects.add_receipt(client_id, queued.body_id, end, bodies);
        }
        self.remove_note(position);
        self.remove_from_share(position);
        self.release_body(queued.body_id, bodies);
        true
    }
}

impl Shard {
    /// Moves the receipts of a batch into the queue. Those that do not fit are dropped and counted.
    pub(super) fn queue_new_receipts(&mut self, effects: &mut ShardEffects) {
        for receipt in std::mem::take(&mut effects.new_receipts) {
            if self.receipts.memory_bytes >= MAX_MEMORY_BYTES || self.receipts.body_bytes >= MAX_BODY_BYTES {
                self.bodies.release(receipt.body_id);
                effects.dropped_receipts += 1;
                continue;
            }
            let number = self.receipts.next_number();
            self.receipts.push(
                PendingReceipt { shard: self.group_id.0, number, ended_at_ms: self.time.0, ..receipt },
                &self.bodies,
            );
            effects.has_new_receipts = true;
        }
    }

    /// Removes the receipts that have been published. The outcome counts them.
    pub(super) fn confirm_receipts(&mut self, confirm: &ConfirmReceipts) -> shard_outcome::Kind {
        let len_before = self.receipts.len();
        self.receipts.remove_up_to(confirm.up_to, &mut self.bodies);
        done((len_before - self.receipts.len()) as u64)
    }

    /// Returns the oldest pending receipts, each with the number that confirms it and with its message.
    pub fn pending_receipts(&self, limit: usize) -> Vec<(u64, PendingReceipt, BodyRef)> {
        let oldest = self.receipts.pending.iter().take(limit);
        oldest.map(|(number, receipt)| (*number, receipt.clone(), self.bodies.to_ref(receipt.body_id))).collect()
    }
}
