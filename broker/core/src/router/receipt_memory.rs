//! Limits the memory of the receipts that a node holds for subscribers without an inbox.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rollcall_proto::tenant::{QueueUse, Tenant};

/// The most memory that a node's open and unpublished receipts take. Further ones are dropped and counted.
const MAX_MEMORY_BYTES: u64 = 32 << 20;

/// Each subscriber and each tenant has a share, as in a queue. So those that never acknowledge leave room for the others.
#[derive(Default)]
pub(super) struct ReceiptMemory(Arc<Mutex<UsedMemory>>);

#[derive(Default)]
struct UsedMemory {
    total: QueueUse,
    by_holder: BTreeMap<MemoryHolder, QueueUse>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum MemoryHolder {
    Subscriber(Arc<str>),
    Tenant(Tenant),
}

/// Frees the memory of one receipt when it is dropped.
pub(super) struct ReceiptPermit {
    used: Arc<Mutex<UsedMemory>>,
    holders: [Option<MemoryHolder>; 2],
    bytes: u64,
}

impl ReceiptMemory {
    /// Reserves `bytes` for the receipt of a message on `topic`, unless its subscriber or its tenant has used up its share.
    pub(super) fn try_reserve(&self, client_id: &str, topic: &str, bytes: u64) -> Option<ReceiptPermit> {
        let holders = [Some(MemoryHolder::Subscriber(client_id.into())), Tenant::of(topic).map(MemoryHolder::Tenant)];
        let limits = QueueUse { messages: 0, bytes: MAX_MEMORY_BYTES };
        let mut used = self.0.lock();
        let held_by = |holder| used.by_holder.get(holder).copied().unwrap_or_default();
        if !holders.iter().flatten().all(|holder| held_by(holder).is_within_share(bytes, used.total, limits)) {
            return None;
        }
        used.total.add(bytes);
        for holder in holders.iter().flatten() {
            used.by_holder.entry(holder.clone()).or_default().add(bytes);
        }
        Some(ReceiptPermit { used: self.0.clone(), holders, bytes })
    }
}

impl Drop for ReceiptPermit {
    fn drop(&mut self) {
        let mut used = self.used.lock();
        used.total.remove(self.bytes);
        for holder in self.holders.iter().flatten() {
            let Some(held) = used.by_holder.get_mut(holder) else { continue };
            held.remove(self.bytes);
            if held.messages == 0 {
                used.by_holder.remove(holder);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscribers_that_hold_all_they_can_leave_room_for_another() {
        for topic in ["cmd", "$tenant/acme/cmd"] {
            let memory = ReceiptMemory::default();
            let reserve = |number: u32| memory.try_reserve(&format!("stuck-{}", number % 10), topic, 60_000);
            let held: Vec<_> = (0..10_000).filter_map(reserve).collect();
            assert!((400..560).contains(&held.len()), "{}", held.len());
            let other: Vec<_> =
                (0..100).filter_map(|_| memory.try_reserve("valve", "$tenant/globex/cmd", 500)).collect();
            assert_eq!(other.len(), 100, "{topic}");
            drop((held, other));
            assert!(memory.0.lock().by_holder.is_empty());
        }
    }
}
