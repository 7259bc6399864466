//! The messages that wait in memory for a client's send window.

use std::collections::{BTreeMap, VecDeque};

use crate::message::Delivery;
use crate::tenant::{self, QueueUse, Tenant};

/// A queue of deliveries that knows how much of it each tenant holds. It takes no memory until it is used.
#[derive(Debug, Default)]
pub(super) struct OutboundQueue(Option<Box<QueuedDeliveries>>);

#[derive(Debug, Default)]
struct QueuedDeliveries {
    deliveries: VecDeque<Delivery>,
    total: QueueUse,
    /// By the prefix of the topic, whether or not the cluster has tenants.
    by_tenant: BTreeMap<Tenant, QueueUse>,
}

impl OutboundQueue {
    pub(super) fn total(&self) -> QueueUse {
        self.0.as_ref().map_or_else(QueueUse::default, |queued| queued.total)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.total().messages == 0
    }

    pub(super) fn held_by(&self, tenant: &str) -> QueueUse {
        self.0.as_ref().and_then(|queued| queued.by_tenant.get(tenant)).copied().unwrap_or_default()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Delivery> {
        self.0.iter().flat_map(|queued| &queued.deliveries)
    }

    pub(super) fn push(&mut self, delivery: Delivery) {
        let queued = self.0.get_or_insert_default();
        let len = delivery.message.memory_bytes() as u64;
        let topic = &delivery.message.topic;
        queued.total.add(len);
        // Looking the name up first saves an allocation for all but a tenant's first message.
        if let Some(held) = tenant::holder_of(topic).and_then(|name| queued.by_tenant.get_mut(name)) {
            held.add(len);
        } else if let Some(tenant) = Tenant::of(tenant::causing_topic(topic)) {
            queued.by_tenant.entry(tenant).or_default().add(len);
        }
        queued.deliveries.push_back(delivery);
    }

    /// Removes the oldest message.
    pub(super) fn pop(&mut self) -> Option<Delivery> {
        self.remove(0)
    }

    pub(super) fn holders(&self) -> impl Iterator<Item = (&str, QueueUse)> {
        self.0.iter().flat_map(|queued| &queued.by_tenant).map(|(tenant, held)| (tenant.name(), *held))
    }

    /// Returns the index of the oldest message of a tenant, or of the platform.
    pub(super) fn oldest_of(&self, name: Option<&str>) -> Option<usize> {
        self.iter().position(|delivery| tenant::holder_of(&delivery.message.topic) == name)
    }

    pub(super) fn remove(&mut self, index: usize) -> Option<Delivery> {
        let queued = self.0.as_mut()?;
        let delivery = queued.deliveries.remove(index)?;
        let len = delivery.message.memory_bytes() as u64;
        queued.total.remove(len);
        if let Some(name) = tenant::holder_of(&delivery.message.topic)
            && let Some(held) = queued.by_tenant.get_mut(name)
        {
            held.remove(len);
            if held.messages == 0 {
                queued.by_tenant.remove(name);
            }
        }
        Some(delivery)
    }

    pub(super) fn take_all(&mut self) -> VecDeque<Delivery> {
        self.0.take().map(|queued| queued.deliveries).unwrap_or_default()
    }

    /// Frees the memory of an empty queue.
    pub(super) fn trim(&mut self) {
        self.0.take_if(|queued| queued.deliveries.is_empty());
    }
}
