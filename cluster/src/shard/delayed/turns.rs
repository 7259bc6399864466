//! Chooses among the due messages, so that the backlog of one tenant does not make another's late.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use rollcall_proto::tenant::Tenant;
use rollcall_state::delayed::DelayedId;
use rollcall_state::inbox::Shard;

/// How many due messages are sorted by tenant for one batch. That takes about a millisecond.
const MAX_SCANNED_MESSAGES: usize = 20_000;

/// The due messages that this leader has not chosen yet. `None` stands for the messages outside tenants.
#[derive(Default)]
pub(super) struct TenantTurns {
    /// Each tenant's messages stay in the order in which they are due.
    waiting: BTreeMap<Option<Tenant>, VecDeque<DelayedId>>,
    scanned_up_to: Option<DelayedId>,
    last_served: Option<Tenant>,
}

impl TenantTurns {
    /// Adds the messages that have become due.
    pub fn scan(&mut self, shard: &Shard) {
        for (id, tenant) in shard.due_delayed(self.scanned_up_to).take(MAX_SCANNED_MESSAGES) {
            self.add(id, tenant);
        }
    }

    fn add(&mut self, id: DelayedId, tenant: Option<&Tenant>) {
        self.waiting.entry(tenant.cloned()).or_default().push_back(id);
        self.scanned_up_to = Some(id);
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Removes the first message of the tenant whose turn it is.
    pub fn pop(&mut self) -> Option<DelayedId> {
        let mut later = self.waiting.range((Bound::Excluded(&self.last_served), Bound::Unbounded));
        let (tenant, _) = later.next().or_else(|| self.waiting.first_key_value())?;
        self.last_served = tenant.clone();
        let messages = self.waiting.get_mut(&self.last_served)?;
        let id = messages.pop_front();
        if messages.is_empty() {
            self.waiting.remove(&self.last_served);
        }
        id
    }
}

#[cfg(test)]
mod tests {
    use rollcall_schema::shard::WireDelayedId;

    use super::*;

    #[test]
    fn tenants_alternate_and_each_keeps_its_order() {
        let [acme, globex] = ["acme", "globex"].map(|name| Tenant::parse(name).ok());
        let mut turns = TenantTurns::default();
        for (body_id, tenant) in (1..).zip([&acme, &acme, &acme, &acme, &globex, &None, &globex]) {
            turns.add(WireDelayedId { body_id, ..WireDelayedId::default() }.into(), tenant.as_ref());
        }
        let order: Vec<_> = std::iter::from_fn(|| turns.pop()).map(|id| WireDelayedId::from(id).body_id).collect();
        assert_eq!(order, [1, 5, 6, 2, 7, 3, 4]);
    }
}
