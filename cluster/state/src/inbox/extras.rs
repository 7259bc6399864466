//! The state that few inboxes need. It is boxed, so that the others stay small.

use rollcall_proto::tenant::Tenant;
use rollcall_schema::shard::{RemovalCounts, ShardTargets, entry_note};

use super::queue::Inbox;
use super::tenant_shares::TenantShares;
use crate::sorted_map::SortedMap;

/// The rarely used part of an [`Inbox`].
#[derive(Debug, Clone, Default)]
pub(super) struct InboxExtras {
    /// The packet ids of the client's QoS 2 publishes that await PUBREL. Sorted, for binary search.
    pub inbound_qos2_ids: Vec<u16>,
    /// Those of them that were listed at the latest recovery, which may have lost their PUBREL.
    pub possibly_completed_qos2_ids: Vec<u16>,
    /// What shared subscriptions have recorded about entries, by position. A note ends with the entry's body.
    pub notes: SortedMap<u64, entry_note::Kind>,
    /// Only in the inbox of a shared subscription, once a batch that accounts for groups has changed it.
    pub removal_counts: Option<RemovalCounts>,
    /// The tenant whose storage the messages count towards. It is derived from the id of the inbox.
    pub tenant: Option<Tenant>,
    /// Only in an inbox without a tenant.
    pub shares: TenantShares,
}

impl Inbox {
    pub(super) fn extras_mut(&mut self) -> &mut InboxExtras {
        self.extras.get_or_insert_default()
    }

    /// Returns the sorted packet ids of the client's QoS 2 publishes whose PUBREL has not arrived.
    pub fn inbound_qos2_ids(&self) -> &[u16] {
        self.extras.as_ref().map_or(&[], |extras| &extras.inbound_qos2_ids)
    }

    /// Returns those of [`Self::inbound_qos2_ids`] whose PUBREL a recovery may have lost.
    pub fn possibly_completed_qos2_ids(&self) -> &[u16] {
        self.extras.as_ref().map_or(&[], |extras| &extras.possibly_completed_qos2_ids)
    }

    /// Returns what a shared subscription has recorded about the entry at `position`.
    pub fn note(&self, position: u64) -> Option<&entry_note::Kind> {
        self.extras.as_ref()?.notes.get(&position)
    }

    pub(super) fn notes(&self) -> impl Iterator<Item = (u64, &entry_note::Kind)> {
        self.extras.iter().flat_map(|extras| extras.notes.iter()).map(|(position, note)| (*position, note))
    }

    pub(super) fn remove_note(&mut self, position: u64) {
        if let Some(extras) = &mut self.extras {
            extras.notes.remove(&position);
        }
    }

    /// Returns where the entry at `position` goes if the session ends, if it comes from a group's queue.
    pub(super) fn return_target(&self, position: u64) -> Option<&ShardTargets> {
        match self.note(position)? {
            entry_note::Kind::ReturnTo(targets) => Some(targets),
            entry_note::Kind::Claimed(_) | entry_note::Kind::DeadLetter(_) => None,
        }
    }

    /// Returns how many messages have expired or were purged, if this inbox counts them.
    pub fn removal_counts(&self) -> Option<RemovalCounts> {
        self.extras.as_ref()?.removal_counts
    }

    /// Adds to the removal counts, if this inbox has them.
    pub(super) fn count_removals(&mut self, add: impl FnOnce(&mut RemovalCounts)) {
        if let Some(counts) = self.extras.as_mut().and_then(|extras| extras.removal_counts.as_mut()) {
            add(counts);
        }
    }
}
