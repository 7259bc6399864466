//! Creates and ends the queues of shared subscriptions, according to their members and declarations.

use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::client_id::ClientId;
use rollcall_proto::topic::{SHARE_PREFIX, TopicFilter};
use rollcall_schema::ids::LogTime;
use rollcall_schema::roster::{GroupQueueRecord, RosterCommand, roster_command};

use super::{MAX_GROUP_QUEUES, MAX_QUEUES_PER_CLIENT, SharedGroupIndex, is_shared, member_kind};
use crate::roster::effects::{QueueChange, RegistryChange, RosterEffects};
use crate::roster::level;
use crate::roster::registry::Registry;
use crate::roster::sessions::SessionTable;
use crate::shard_map::ShardMap;
use crate::shared_group::{
    self, GroupQueue, MemberKind, NoQueueReason, SHARED_GROUPS_SECTION, SharedGroup, SharedGroupEntry, can_have_queue,
    split_subscription,
};
use crate::tenants::TenantMode;

/// How many members are searched for a persistent one, each time that a group without a queue changes.
const MAX_CREATOR_CANDIDATES: usize = 1_000;

/// The index, borrowed for a change together with what decides about its queues.
pub(in crate::roster) struct GroupQueues<'a> {
    pub index: &'a mut SharedGroupIndex,
    pub sessions: &'a SessionTable,
    pub builder: QueueBuilder<'a>,
    pub time: LogTime,
    pub level: u32,
}

/// Completes the record of a queue with its declaration and its shard.
#[derive(Clone, Copy)]
pub(in crate::roster) struct QueueBuilder<'a> {
    pub registry: &'a Registry,
    pub shard_map: &'a ShardMap,
}

/// What has changed about a group, so that its queue may have to begin or end.
#[derive(Clone, Copy)]
enum GroupChange<'a> {
    /// This client has joined, has ended its session, or has become another kind of member.
    Member(&'a ClientId),
    /// This client has unsubscribed.
    Unsubscribed(&'a ClientId),
    /// A declaration was made or removed. This is the registry's previous value.
    Declaration(Option<&'a Bytes>),
}

impl GroupQueues<'_> {
    /// Updates the groups after a command, whose route changes start at `first_change` in `effects`.
    ///
    /// Only the result of the whole command counts, because a takeover removes routes and adds them again.
    pub fn update_members(&mut self, command: &RosterCommand, first_change: usize, effects: &mut RosterEffects) {
        let is_unsubscribe = matches!(command.kind, Some(roster_command::Kind::Unsubscribe(_)));
        let RosterEffects { route_changes, queue_changes, groups_without_queue, .. } = effects;
        for change in &route_changes[first_change..] {
            let subscription = change.filter();
            if !is_shared(subscription) {
                continue;
            }
            let client_id = change.client_id();
            let kind = self.sessions.get(client_id).and_then(|session| member_kind(session, subscription));
            let before = self.index.get(subscription).and_then(|group| group.members.get(client_id)).copied();
            if kind != before {
                self.index.update(subscription, |group| group.set_member(client_id, kind));
                let cause =
                    if is_unsubscribe { GroupChange::Unsubscribed(client_id) } else { GroupChange::Member(client_id) };
                self.update_queue(subscription, cause, queue_changes);
                let reason = self.index.get(subscription).and_then(|group| no_queue_reason(group, self.level));
                if kind == Some(MemberKind::Persistent) && reason == Some(NoQueueReason::Limit) {
                    groups_without_queue.push(subscription.clone());
                }
            }
        }
    }

    /// Updates the queues that a change of the registry declares, or no longer declares.
    pub fn update_declared(&mut self, change: &RegistryChange, effects: &mut RosterEffects) {
        if *change.section != *SHARED_GROUPS_SECTION {
            return;
        }
        for value in change.before.iter().chain(&change.after) {
            if let Some(subscription) = declared_subscription(&change.name, value) {
                let cause = GroupChange::Declaration(change.before.as_ref());
                self.update_queue(&subscription, cause, &mut effects.queue_changes);
            }
        }
    }

    /// Gives the existing groups their queues, when the cluster reaches the feature level for them.
    pub fn create_initial(&mut self, effects: &mut RosterEffects) {
        let subscriptions: Vec<_> = self.index.iter().map(|group| group.subscription.clone()).collect();
        for subscription in subscriptions {
            self.update_queue(&subscription, GroupChange::Declaration(None), &mut effects.queue_changes);
        }
    }

    /// Creates, updates or ends a group's queue, according to its declaration and its members.
    fn update_queue(&mut self, subscription: &Arc<str>, cause: GroupChange<'_>, changes: &mut Vec<QueueChange>) {
        if self.level < level::SHARED_QUEUES || !can_have_queue(split_subscription(subscription).1) {
            return;
        }
        let group = self.index.get(subscription);
        let before = group.and_then(SharedGroup::queue).cloned();
        let persistent_count = group.map_or(0, |group| group.persistent_count);
        let is_declared = self.builder.declaration_of(subscription).is_some();
        let record = match &before {
            _ if !is_declared && !group.is_some_and(SharedGroup::members_need_queue) => None,
            Some(queue) => Some(self.continued_record(queue, is_declared, cause)),
            None => self.new_record(subscription, is_declared, cause),
        };
        let after = record.map(|record| {
            self.builder.build(&GroupQueueRecord { peak_members: record.peak_members.max(persistent_count), ..record })
        });
        if after == before {
            return;
        }
        if let Some(queue) = &after {
            self.index.last_incarnation = self.index.last_incarnation.max(queue.incarnation);
        }
        let is_new = before.is_none();
        let deleted = before.filter(|queue| after.is_none() && !self.try_suspend(queue, cause));
        changes.push(QueueChange { subscription: subscription.clone(), queue: after.clone(), is_new, deleted });
        self.index.update(subscription, |group| group.queue = after);
    }

    /// Returns the record of a queue that continues. One that outlives its declaration keeps those settings, because
    /// lower limits would drop its backlog.
    fn continued_record(&self, queue: &GroupQueue, is_declared: bool, cause: GroupChange<'_>) -> GroupQueueRecord {
        let record = queue.to_record();
        match cause {
            _ if is_declared => GroupQueueRecord { creator: None, former_declaration: None, ..record },
            GroupChange::Declaration(entry) if queue.declaration.is_some() && self.level >= level::GROUP_ACCOUNTING => {
                GroupQueueRecord { former_declaration: entry.cloned(), ..record }
            }
            GroupChange::Declaration(_) | GroupChange::Member(_) | GroupChange::Unsubscribed(_) => record,
        }
    }

    /// Returns the record of a new or resumed queue, or `None` if a limit prevents it.
    fn new_record(
        &mut self,
        subscription: &str,
        is_declared: bool,
        cause: GroupChange<'_>,
    ) -> Option<GroupQueueRecord> {
        if !is_declared && self.index.queue_count >= MAX_GROUP_QUEUES {
            return None;
        }
        let has_creator = !is_declared && self.level >= level::GROUP_ACCOUNTING;
        let creator = if has_creator { Some(self.find_creator(subscription, cause)?) } else { None };
        let session =
            creator.as_deref().and_then(|id| Some((id, self.sessions.get(ClientId::from_validated(id))?.incarnation)));
        let resumed = self.index.suspended.take(subscription, session, self.time);
        let record = resumed.unwrap_or_else(|| GroupQueueRecord {
            subscription: subscription.into(),
            // Log time keeps a cluster that was recovered from an older roster from reusing an incarnation.
            incarnation: self.time.0.max(self.index.last_incarnation.0 + 1),
            ..GroupQueueRecord::default()
        });
        Some(GroupQueueRecord { creator, ..record })
    }

    /// Returns the persistent member that a new queue is charged to, if it and its tenant are below their limits.
    fn find_creator(&self, subscription: &str, cause: GroupChange<'_>) -> Option<String> {
        let members = &self.index.get(subscription)?.members;
        let is_persistent = |client_id: &&ClientId| members.get(*client_id) == Some(&MemberKind::Persistent);
        let changed = if let GroupChange::Member(client_id) = cause { Some(client_id) } else { None };
        let candidates = changed.into_iter().chain(members.iter().map(|(client_id, _)| &**client_id));
        let creator = candidates.take(MAX_CREATOR_CANDIDATES).find(is_persistent)?;
        let is_tenant_full =
            self.index.has_tenant_used_its_share(creator) && TenantMode::of(self.builder.registry) != TenantMode::Off;
        (self.index.created_count(creator) < MAX_QUEUES_PER_CLIENT && !is_tenant_full).then(|| creator.into())
    }

    /// Suspends a queue whose last member has unsubscribed, if its session is persistent.
    fn try_suspend(&mut self, queue: &GroupQueue, cause: GroupChange<'_>) -> bool {
        let GroupChange::Unsubscribed(client_id) = cause else { return false };
        let is_supported = self.level >= level::GROUP_ACCOUNTING;
        let Some(session) = self.sessions.get(client_id).filter(|session| is_supported && session.durable) else {
            return false;
        };
        self.index.suspended.suspend(queue.to_record(), client_id, session.incarnation, self.time);
        true
    }

    /// Updates the queues that a split has moved.
    pub fn update_shards(&mut self, effects: &mut RosterEffects) {
        let queues = self.index.iter().filter_map(SharedGroup::queue);
        let moved = queues.filter(|queue| queue.shard != self.builder.shard_map.shard_of(&queue.subscription));
        for queue in moved.map(|queue| self.builder.build(&queue.to_record())).collect::<Vec<_>>() {
            let subscription = queue.subscription.clone();
            self.index.update(&subscription, |group| group.queue = Some(queue.clone()));
            effects.queue_changes.push(QueueChange { subscription, queue: Some(queue), is_new: false, deleted: None });
        }
    }
}

impl QueueBuilder<'_> {
    pub fn build(&self, record: &GroupQueueRecord) -> Arc<GroupQueue> {
        let subscription = &record.subscription;
        let former_declaration = record.former_declaration.as_ref();
        Arc::new(GroupQueue {
            subscription: subscription.as_str().into(),
            incarnation: record.incarnation(),
            inbox_id: shared_group::inbox_id(subscription, record.incarnation()),
            shard: self.shard_map.shard_of(subscription),
            peak_members: record.peak_members,
            declaration: self.declaration_of(subscription),
            creator: record.creator.as_deref().map(Into::into),
            former_declaration: former_declaration
                .and_then(|encoded| Some((encoded.clone(), serde_json::from_slice(encoded).ok()?))),
        })
    }

    fn declaration_of(&self, subscription: &str) -> Option<SharedGroupEntry> {
        let (name, filter) = split_subscription(subscription);
        let entry: SharedGroupEntry = serde_json::from_slice(self.registry.get(SHARED_GROUPS_SECTION, name)?).ok()?;
        (entry.filter == filter).then_some(entry)
    }
}

/// Returns why a group has no queue although it has a persistent member.
pub(in crate::roster) fn no_queue_reason(group: &SharedGroup, level: u32) -> Option<NoQueueReason> {
    let could_have_queue = level >= level::SHARED_QUEUES && can_have_queue(group.filter());
    let reason = if group.sink_count > 0 { NoQueueReason::Sink } else { NoQueueReason::Limit };
    (could_have_queue && group.queue.is_none() && group.persistent_count > 0).then_some(reason)
}

/// Returns the subscription that a registry entry declares, or `None` if the entry is invalid.
fn declared_subscription(name: &str, value: &Bytes) -> Option<Arc<str>> {
    let entry: SharedGroupEntry = serde_json::from_slice(value).ok()?;
    let subscription = format!("{SHARE_PREFIX}{name}/{}", entry.filter);
    let is_valid = TopicFilter::parse(&subscription).is_ok_and(|parsed| parsed.group == Some(name));
    is_valid.then(|| subscription.into())
}
