//! Counts what each tenant has stored in a shard. The counts are derived from the inboxes and from the retained and delayed
//! messages, and are not in snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;

use rollcall_proto::tenant::{self, Tenant};
use rollcall_schema::node::StoredByTenant;

use super::{Inbox, Shard};
use crate::cost::retained_topic_bytes;
use crate::shared_group::tenant_of_inbox;
use crate::sorted_map::SortedMap;

/// The totals of each tenant that has stored something.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct StorageByTenant(SortedMap<Arc<str>, StoredByTenant>);

impl StorageByTenant {
    fn update(&mut self, tenant: Option<&str>, change: impl FnOnce(&mut StoredByTenant)) {
        if let Some(name) = tenant {
            self.0.update_or_default(name, || Some(name.into()), change);
        }
    }

    pub fn add_retained(&mut self, topic: &str, bytes: u64) {
        self.update(tenant::name_in(topic), |stored| {
            stored.retained_messages += 1;
            stored.retained_bytes += bytes;
            stored.retained_topic_bytes += retained_topic_bytes(topic);
        });
    }

    pub fn remove_retained(&mut self, topic: &str, bytes: u64) {
        self.update(tenant::name_in(topic), |stored| {
            stored.retained_messages -= 1;
            stored.retained_bytes -= bytes;
            stored.retained_topic_bytes -= retained_topic_bytes(topic);
        });
    }

    pub fn add_delayed(&mut self, tenant: &Tenant, bytes: u64) {
        self.update(Some(tenant.name()), |stored| stored.queued_bytes += bytes);
    }

    pub fn remove_delayed(&mut self, tenant: &Tenant, bytes: u64) {
        self.update(Some(tenant.name()), |stored| stored.queued_bytes -= bytes);
    }

    pub fn add_queued(&mut self, inbox: &Inbox, bytes: u64) {
        self.update(inbox.tenant_name(), |stored| stored.queued_bytes += bytes);
    }

    pub fn remove_queued(&mut self, inbox: &Inbox, bytes: u64) {
        self.update(inbox.tenant_name(), |stored| stored.queued_bytes -= bytes);
    }
}

impl Inbox {
    #[inline]
    pub(super) fn tenant_name(&self) -> Option<&str> {
        self.extras.as_ref()?.tenant.as_ref().map(Tenant::name)
    }
}

impl Shard {
    /// Adds an inbox that has no messages yet.
    pub(super) fn insert_empty_inbox(&mut self, inbox_id: &str, mut inbox: Inbox) {
        if let Some(tenant) = tenant_of_inbox(inbox_id).and_then(|name| Tenant::parse(name).ok()) {
            inbox.extras_mut().tenant = Some(tenant);
        }
        self.inboxes.insert(inbox_id, inbox);
    }

    /// Returns what one tenant has stored here or, without a name, each tenant.
    pub fn stored_by_tenants(&self, name: Option<&str>) -> BTreeMap<String, StoredByTenant> {
        let totals = &self.bodies.tenants.0;
        match name {
            Some(name) => totals.get(name).map(|stored| (name.to_owned(), *stored)).into_iter().collect(),
            None => totals.iter().map(|(name, stored)| (name.to_string(), *stored)).collect(),
        }
    }

    /// Panics if the counts disagree with the inboxes and with the retained and delayed messages.
    pub(super) fn check_tenant_storage(&self) {
        let mut expected = StorageByTenant::default();
        for entry in self.inboxes.iter() {
            expected.update(tenant_of_inbox(&entry.key), |stored| stored.queued_bytes += entry.value.bytes);
        }
        for (topic, id) in self.retained_topics.body_ids.iter() {
            expected.add_retained(topic, self.bodies.get(*id).map_or(0, |body| body.len.into()));
        }
        let topic_costs = self.retained_topics.body_ids.keys().map(|topic| retained_topic_bytes(topic));
        assert_eq!(self.retained_topics.cost_bytes, topic_costs.sum::<u64>(), "cost of the retained topics");
        for (tenant, totals) in self.delayed.totals_by_tenant() {
            expected.add_delayed(tenant, totals.bytes);
        }
        assert_eq!(expected, self.bodies.tenants, "storage by tenant");
    }
}
