//! The roster's index of shared subscriptions.

mod queues;
mod suspended;

use std::ops::Bound;
use std::sync::Arc;

use rollcall_proto::client_id::ClientId;
use rollcall_proto::tenant::{Tenant, name_in_shared_subscription};
use rollcall_proto::topic::SHARE_PREFIX;
use rollcall_schema::ids::{Epoch, LogTime};
use rollcall_schema::roster::{GroupQueueRecord, RosterSnapshotHeader, SuspendedQueueRecord};

pub(super) use queues::{GroupQueues, QueueBuilder, no_queue_reason};

use super::session::RosterSession;
use super::sessions::SessionTable;
use crate::cost::group_bytes;
use crate::shared_group::{self, GroupQueue, MemberKind, SharedGroup};
use crate::sorted_map::SortedMap;
use crate::tenants::DEFAULT_SHARE_DIVISOR;
use suspended::SuspendedQueues;

/// While this many queues exist, only declared groups get one. Each costs tasks and streams, and any client can create
/// groups. The members of further groups get their messages in their own inboxes.
pub(super) const MAX_GROUP_QUEUES: u64 = 5_000;
/// How many undeclared queues the subscriptions of one client id may have created.
pub(super) const MAX_QUEUES_PER_CLIENT: u64 = 200;

/// All shared subscriptions that have a member or a queue.
#[derive(Debug, Clone, Default)]
pub struct SharedGroupIndex {
    groups: SortedMap<Arc<str>, SharedGroup>,
    queue_count: u64,
    /// The incarnation of the newest queue, even if it has ended.
    last_incarnation: Epoch,
    /// The number of queues by their [`GroupQueueRecord::creator`].
    created_counts: SortedMap<Arc<str>, u64>,
    suspended: SuspendedQueues,
    cost_bytes: u64,
    cost_by_tenant: SortedMap<Arc<str>, u64>,
}

impl SharedGroupIndex {
    /// Iterates over all shared subscriptions, sorted by their whole filter.
    pub fn iter(&self) -> impl Iterator<Item = &SharedGroup> {
        self.groups.iter().map(|(_, group)| group)
    }

    /// Iterates over the shared subscriptions with this name, which differ in their filters.
    pub fn named<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a SharedGroup> + use<'a> {
        let prefix = format!("{SHARE_PREFIX}{name}/");
        let name_len = name.len();
        let groups = self.groups.range_from(Bound::Included(&*prefix)).map(|(_, group)| group);
        // A name with a slash would match the start of another group's filter.
        groups.take_while(move |group| group.subscription.starts_with(&prefix) && group.name().len() == name_len)
    }

    /// Returns the shared subscription with this whole filter.
    pub fn get(&self, subscription: &str) -> Option<&SharedGroup> {
        self.groups.get(subscription)
    }

    /// Returns the queue that has this inbox, unless it has ended.
    pub fn queue_of_inbox(&self, inbox_id: &str) -> Option<&Arc<GroupQueue>> {
        let group = self.get(shared_group::subscription_of_inbox(inbox_id)?)?;
        group.queue().filter(|queue| *queue.inbox_id == *inbox_id)
    }

    /// Returns whether this inbox of a queue or of its dead letters can be deleted at `now`. One that this roster has not
    /// seen yet cannot.
    pub fn has_queue_ended(&self, inbox_id: &str, incarnation: Epoch, now: LogTime) -> bool {
        let group = shared_group::subscription_of_inbox(inbox_id).and_then(|filter| self.get(filter));
        incarnation <= self.last_incarnation
            && group.and_then(SharedGroup::queue).is_none_or(|queue| queue.incarnation != incarnation)
            && !self.suspended.keeps(incarnation, now)
    }

    /// Returns the [cost](crate::cost) of the groups and their queues.
    pub(super) fn cost_bytes(&self) -> u64 {
        self.cost_bytes
    }

    /// Returns the cost of the groups that the clients of a tenant can join.
    pub fn cost_bytes_of_tenant(&self, tenant: &str) -> u64 {
        self.cost_by_tenant.get(tenant).copied().unwrap_or(0)
    }

    /// Returns the most that one client's subscriptions to these filters can add to the cost.
    pub fn max_growth_bytes<'a>(&self, filters: impl Iterator<Item = &'a str>) -> u64 {
        let new = filters.filter(|filter| is_shared(filter) && self.get(filter).is_none());
        new.zip(0..).map(|(filter, number)| group_bytes(filter, number < MAX_QUEUES_PER_CLIENT)).sum()
    }

    fn update_cost(&mut self, subscription: &str, before: u64) {
        let after = self.cost_of(subscription);
        self.cost_bytes = self.cost_bytes + after - before;
        if let Some(tenant) = name_in_shared_subscription(subscription).filter(|_| after != before) {
            match self.cost_bytes_of_tenant(tenant) + after - before {
                0 => self.cost_by_tenant.remove(tenant),
                bytes => self.cost_by_tenant.insert(tenant.into(), bytes),
            };
        }
    }

    fn cost_of(&self, subscription: &str) -> u64 {
        self.get(subscription).map_or(0, |group| group_bytes(subscription, group.queue.is_some()))
    }

    /// Adds the memberships of a session from a snapshot.
    pub(super) fn add_session(&mut self, client_id: &ClientId, session: &RosterSession) {
        for (subscription, _) in session.subscriptions.iter().filter(|(filter, _)| is_shared(filter)) {
            self.update(subscription, |group| group.set_member(&client_id.into(), member_kind(session, subscription)));
        }
    }

    /// Changes a group. It is created if necessary, and removed if it has neither a member nor a queue afterwards.
    fn update(&mut self, subscription: &Arc<str>, change: impl FnOnce(&mut SharedGroup)) {
        let cost_before = self.cost_of(subscription);
        if self.groups.get(subscription).is_none() {
            self.groups.insert(subscription.clone(), SharedGroup::new(subscription.clone()));
        }
        let Some(group) = self.groups.get_mut(subscription) else { return };
        let before = group.queue.clone();
        change(group);
        let after = group.queue.clone();
        if group.members.is_empty() && after.is_none() {
            self.groups.remove(subscription);
        }
        self.update_cost(subscription, cost_before);
        self.queue_count = self.queue_count + u64::from(after.is_some()) - u64::from(before.is_some());
        if let Some(creator) = before.as_ref().and_then(|queue| queue.creator.as_ref()) {
            match self.created_count(ClientId::from_validated(creator)) - 1 {
                0 => self.created_counts.remove(creator),
                count => self.created_counts.insert(creator.clone(), count),
            };
        }
        if let Some(creator) = after.as_ref().and_then(|queue| queue.creator.as_ref()) {
            self.created_counts.insert(creator.clone(), self.created_count(ClientId::from_validated(creator)) + 1);
        }
    }

    fn created_count(&self, client_id: &ClientId) -> u64 {
        self.created_counts.get(client_id.as_str()).copied().unwrap_or(0)
    }

    /// Returns whether the clients of this one's tenant have created as many queues as one tenant may.
    fn has_tenant_used_its_share(&self, client_id: &ClientId) -> bool {
        let Some(tenant) = Tenant::of(client_id) else { return false };
        let creators = self.created_counts.range_from(Bound::Included(tenant.prefix()));
        let counts = creators.take_while(|(creator, _)| creator.starts_with(tenant.prefix())).map(|(_, count)| count);
        counts.sum::<u64>() >= MAX_GROUP_QUEUES / DEFAULT_SHARE_DIVISOR
    }

    /// Treats the queues as ended that only the entries lost in a recovery knew, so that their shards delete them.
    pub(super) fn end_lost_queues(&mut self, now: LogTime) {
        // A queue's incarnation is the log time of its creation.
        self.last_incarnation = self.last_incarnation.max(Epoch(now.0));
    }

    pub(super) fn from_header(header: &RosterSnapshotHeader) -> Self {
        SharedGroupIndex { last_incarnation: Epoch(header.last_group_incarnation), ..SharedGroupIndex::default() }
    }

    pub(super) fn write_header(&self, header: &mut RosterSnapshotHeader) {
        header.group_queue_count = self.queue_count;
        header.last_group_incarnation = self.last_incarnation.0;
        header.suspended_queue_count = self.suspended_records().count() as u64;
    }

    /// Adds a queue from a snapshot.
    pub(super) fn restore_queue(&mut self, queue: Arc<GroupQueue>) {
        self.update(&queue.subscription.clone(), |group| group.queue = Some(queue));
    }

    pub(super) fn restore_suspended(&mut self, record: SuspendedQueueRecord) {
        self.suspended.restore(record);
    }

    pub(super) fn suspended_records(&self) -> impl Iterator<Item = &SuspendedQueueRecord> {
        self.suspended.records()
    }

    /// Panics if the index disagrees with the sessions, the registry or the shards.
    pub(super) fn check_invariants(&self, sessions: &SessionTable, builder: QueueBuilder<'_>) {
        let mut rebuilt = SharedGroupIndex::default();
        sessions.iter_with_ids().for_each(|(client_id, session)| rebuilt.add_session(client_id, session));
        for queue in self.iter().filter_map(SharedGroup::queue) {
            assert!(queue.incarnation <= self.last_incarnation, "{}", queue.subscription);
            let expected = builder.build(&queue.to_record());
            rebuilt.update(&queue.subscription, |group| {
                assert!(group.member_count() > 0 || queue.declaration.is_some(), "{} is unused", queue.subscription);
                group.queue = Some(expected);
            });
        }
        assert_eq!(rebuilt.groups, self.groups, "shared subscriptions");
        assert_eq!(rebuilt.queue_count, self.queue_count, "queues of shared subscriptions");
        assert_eq!(rebuilt.cost_bytes, self.cost_bytes, "cost of the groups");
        assert_eq!(rebuilt.cost_by_tenant, self.cost_by_tenant, "cost of the groups by tenant");
        assert_eq!(rebuilt.created_counts, self.created_counts, "queues by creator");
    }

    /// Returns the queues as snapshot records.
    pub(super) fn records(&self) -> impl Iterator<Item = GroupQueueRecord> + '_ {
        self.groups.iter().filter_map(|(_, group)| group.queue.as_ref()).map(|queue| queue.to_record())
    }
}

/// Returns what kind of member a session is, or `None` if it does not have the subscription.
fn member_kind(session: &RosterSession, subscription: &str) -> Option<MemberKind> {
    let has_stored_messages = session.subscriptions.get(subscription)?.qos > 0 && session.durable;
    Some(match has_stored_messages {
        true if session.is_internal() => MemberKind::Sink,
        true => MemberKind::Persistent,
        false => MemberKind::Live,
    })
}

fn is_shared(filter: &str) -> bool {
    filter.starts_with(SHARE_PREFIX)
}
