//! Divides an inbox of the platform among the tenants whose messages it gets, so that one cannot displace or lock out the others.
//! [`QueueUse::is_within_share`] has the rule.

use std::ops::Bound;

use rollcall_proto::tenant::{QueueUse, Tenant};

use super::bodies::BodyStore;
use super::queue::Inbox;
use crate::sorted_map::SortedMap;

/// The entries of an inbox that have a tenant's message. An entry leaves it with its body.
#[derive(Debug, Clone, Default)]
pub(super) struct TenantShares {
    /// The tenant and the size of each entry, by position.
    entries: SortedMap<u64, (Tenant, u64)>,
    positions: SortedMap<(Tenant, u64), ()>,
    totals: SortedMap<Tenant, QueueUse>,
}

impl Inbox {
    pub(super) fn add_to_share(&mut self, position: u64, tenant: &Tenant, len: u64) {
        let shares = &mut self.extras_mut().shares;
        shares.entries.insert(position, (tenant.clone(), len));
        shares.positions.insert((tenant.clone(), position), ());
        shares.totals.update_or_default(tenant.name(), || Some(tenant.clone()), |total| total.add(len));
    }

    pub(super) fn remove_from_share(&mut self, position: u64) {
        let Some(shares) = self.extras.as_mut().map(|extras| &mut extras.shares) else { return };
        let Some((tenant, len)) = shares.entries.remove(&position) else { return };
        shares.totals.update_or_default(tenant.name(), || None, |total| total.remove(len));
        shares.positions.remove(&(tenant, position));
    }

    /// Returns the tenant whose share an entry counts towards.
    pub(super) fn share_of(&self, position: u64) -> Option<&Tenant> {
        self.extras.as_ref()?.shares.entries.get(&position).map(|(tenant, _)| tenant)
    }

    /// Returns how much of the inbox counts towards a tenant's share.
    pub fn held_by(&self, tenant: &str) -> QueueUse {
        self.extras.as_ref().and_then(|extras| extras.shares.totals.get(tenant)).copied().unwrap_or_default()
    }

    pub(super) fn is_within_share(&self, tenant: &Tenant, len: u64) -> bool {
        self.held_by(tenant.name()).is_within_share(len, self.total_use(), self.max_use())
    }

    fn total_use(&self) -> QueueUse {
        QueueUse { messages: self.len() as u64, bytes: self.bytes }
    }

    fn max_use(&self) -> QueueUse {
        QueueUse { messages: self.limits.max_messages, bytes: self.limits.max_bytes }
    }

    fn holders(&self) -> impl Iterator<Item = (&str, QueueUse)> {
        self.extras.iter().flat_map(|extras| extras.shares.totals.iter()).map(|(tenant, held)| (tenant.name(), *held))
    }

    /// See [`QueueUse::can_make_room`].
    pub(super) fn can_make_room(&self, arriving: Option<&Tenant>, len: u64, bodies: &BodyStore) -> bool {
        let arriving = arriving.map(Tenant::name);
        // If its own messages make enough room, the other holders need no visit.
        let is_replacement = |name| self.held_by(name).bytes >= len && self.bytes <= self.limits.max_bytes;
        let unsent = self.queue.iter_from(self.sent_up_to + 1);
        let sent = self.queue.iter().take_while(|(position, _)| *position <= self.sent_up_to);
        let entries = unsent.chain(sent).filter_map(|(position, queued)| {
            Some((self.share_of(position).map(Tenant::name), bodies.get(queued.body_id)?.len.into()))
        });
        arriving.is_some_and(is_replacement)
            || self.total_use().can_make_room(self.holders(), entries, arriving, len, self.max_use())
    }

    /// Returns whether any entry counts towards a share.
    pub(super) fn has_shares(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| !extras.shares.entries.is_empty())
    }

    /// Returns the position that makes room for a message, or `None` if that message alone would hold the most.
    pub(super) fn oldest_of_largest_holder(&self, arriving: Option<&Tenant>, len: u64) -> Option<u64> {
        let total = self.total_use();
        if let Some(tenant) = arriving.filter(|tenant| self.held_by(tenant.name()).is_majority_of(total)) {
            return self.oldest_in_share(tenant);
        }
        match total.largest_holder(self.holders(), arriving.map(Tenant::name), len, self.max_use()) {
            Some(name) => self.oldest_in_share(&Tenant::parse(name).ok()?),
            None => self.oldest_to_drop(|position| self.share_of(position).is_none()),
        }
    }

    /// Returns the position of a tenant's oldest unsent message, or else of its oldest one.
    fn oldest_in_share(&self, tenant: &Tenant) -> Option<u64> {
        let positions = &self.extras.as_ref()?.shares.positions;
        [self.sent_up_to + 1, 0].into_iter().find_map(|from| {
            let start = (tenant.clone(), from);
            let ((owner, position), ()) = positions.range_from(Bound::Included(&start)).next()?;
            (owner == tenant).then_some(*position)
        })
    }

    /// Panics if the shares disagree with the queue.
    pub(super) fn check_shares(&self) {
        let Some(shares) = self.extras.as_ref().map(|extras| &extras.shares) else { return };
        assert!(
            shares.entries.keys().all(|position| self.queue.get(*position).is_some_and(|entry| entry.body_id != 0))
        );
        assert_eq!(shares.entries.len(), shares.positions.len());
        assert_eq!(shares.entries.len() as u64, shares.totals.values().map(|total| total.messages).sum::<u64>());
    }
}
