//! The roster's index of shared subscriptions, and the creation and end of their queues.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::topic::{SHARE_PREFIX, TopicFilter};
use rollcall_schema::ids::{Epoch, LogTime};
use rollcall_schema::roster::{GroupQueueRecord, RosterCommand, roster_command};

use super::effects::{QueueChange, RegistryChange, RosterEffects};
use super::suspended_queues::SuspendedQueues;
use super::{Roster, RosterSession, level};
use crate::shared_group::{
    self, GroupQueue, MemberKind, NoQueueReason, SHARED_GROUPS_SECTION, SharedGroup, SharedGroupEntry, can_have_queue,
    split_subscription,
};
use crate::sorted_map::SortedMap;

/// While this many queues exist, only declared groups get one. Each costs tasks and streams, and any client can create
/// groups. The members of further groups get their messages in their own inboxes.
pub(super) const MAX_GROUP_QUEUES: u64 = 5_000;
/// How many undeclared queues the subscriptions of one client id may have created.
pub(super) const MAX_QUEUES_PER_CLIENT: u64 = 200;
/// How many members are searched for a persistent one, each time that a group without a queue changes.
const MAX_CREATOR_CANDIDATES: usize = 1_000;

/// All shared subscriptions that have a member or a queue.
#[derive(Debug, Clone, Default)]
pub(super) struct SharedGroupIndex {
    groups: SortedMap<Arc<str>, SharedGroup>,
    pub queue_count: u64,
    /// The incarnation of the newest queue, even if it has ended.
    pub last_incarnation: Epoch,
    /// The number of queues by their [`GroupQueueRecord::creator`].
    created_counts: SortedMap<Arc<str>, u64>,
    pub suspended: SuspendedQueues,
}

/// What has changed about a group, so that its queue may have to begin or end.
#[derive(Clone, Copy)]
enum GroupChange<'a> {
    /// This client has joined, has ended its session, or has become another kind of member.
    Member(&'a str),
    /// This client has unsubscribed.
    Unsubscribed(&'a str),
    /// A declaration was made or removed. This is the registry's previous value.
    Declaration(Option<&'a Bytes>),
}

impl SharedGroupIndex {
    /// Adds the memberships of a session from a snapshot.
    pub fn add_session(&mut self, client_id: &str, session: &RosterSession) {
        for (subscription, _) in session.subscriptions.iter().filter(|(filter, _)| is_shared(filter)) {
            self.update(subscription, |group| group.set_member(&client_id.into(), member_kind(session, subscription)));
        }
    }

    /// Changes a group. It is created if necessary, and removed if it has neither a member nor a queue afterwards.
    fn update(&mut self, subscription: &Arc<str>, change: impl FnOnce(&mut SharedGroup)) {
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
        self.queue_count = self.queue_count + u64::from(after.is_some()) - u64::from(before.is_some());
        if let Some(creator) = before.as_ref().and_then(|queue| queue.creator.as_ref()) {
            match self.created_count(creator) - 1 {
                0 => self.created_counts.remove(creator),
                count => self.created_counts.insert(creator.clone(), count),
            };
        }
        if let Some(creator) = after.as_ref().and_then(|queue| queue.creator.as_ref()) {
            self.created_counts.insert(creator.clone(), self.created_count(creator) + 1);
        }
    }

    fn created_count(&self, client_id: &str) -> u64 {
        self.created_counts.get(client_id).copied().unwrap_or(0)
    }

    /// Returns the queues as snapshot records.
    pub fn records(&self) -> impl Iterator<Item = GroupQueueRecord> + '_ {
        self.groups.iter().filter_map(|(_, group)| group.queue.as_ref()).map(|queue| queue.to_record())
    }
}

impl Roster {
    /// Iterates over all shared subscriptions, sorted by their whole filter.
    pub fn shared_groups(&self) -> impl Iterator<Item = &SharedGroup> {
        self.shared_groups.groups.iter().map(|(_, group)| group)
    }

    /// Iterates over the shared subscriptions with this name, which differ in their filters.
    pub fn shared_groups_named<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a SharedGroup> + use<'a> {
        let prefix = format!("{SHARE_PREFIX}{name}/");
        let name_len = name.len();
        let groups = self.shared_groups.groups.range_from(Bound::Included(&*prefix)).map(|(_, group)| group);
        // A name with a slash would match the start of another group's filter.
        groups.take_while(move |group| group.subscription.starts_with(&prefix) && group.name().len() == name_len)
    }

    /// Returns the shared subscription with this whole filter.
    pub fn shared_group(&self, subscription: &str) -> Option<&SharedGroup> {
        self.shared_groups.groups.get(subscription)
    }

    /// Returns the queue that has this inbox, unless it has ended.
    pub fn queue_of_inbox(&self, inbox_id: &str) -> Option<&Arc<GroupQueue>> {
        let group = self.shared_group(shared_group::subscription_of_inbox(inbox_id)?)?;
        group.queue().filter(|queue| *queue.inbox_id == *inbox_id)
    }

    /// Returns whether this inbox of a queue or of its dead letters can be deleted at `now`. One that this roster has not
    /// seen yet cannot.
    pub fn has_queue_ended(&self, inbox_id: &str, incarnation: Epoch, now: LogTime) -> bool {
        let group = shared_group::subscription_of_inbox(inbox_id).and_then(|filter| self.shared_group(filter));
        incarnation <= self.shared_groups.last_incarnation
            && group.and_then(SharedGroup::queue).is_none_or(|queue| queue.incarnation != incarnation)
            && !self.shared_groups.suspended.keeps(incarnation, now)
    }

    /// Returns why a group has no queue although it has a persistent member.
    pub fn no_queue_reason(&self, group: &SharedGroup) -> Option<NoQueueReason> {
        let could_have_queue = self.level() >= level::SHARED_QUEUES && can_have_queue(group.filter());
        let reason = if group.sink_count > 0 { NoQueueReason::Sink } else { NoQueueReason::Limit };
        (could_have_queue && group.queue.is_none() && group.persistent_count > 0).then_some(reason)
    }

    /// Updates the groups after a command, whose route changes start at `first_change` in `effects`.
    ///
    /// Only the result of the whole command counts, because a takeover removes routes and adds them again.
    pub(super) fn update_shared_groups(
        &mut self,
        command: Option<&RosterCommand>,
        first_change: usize,
        effects: &mut RosterEffects,
    ) {
        let is_unsubscribe =
            command.is_some_and(|command| matches!(command.kind, Some(roster_command::Kind::Unsubscribe(_))));
        let RosterEffects { route_changes, queue_changes, groups_without_queue, .. } = effects;
        for change in &route_changes[first_change..] {
            let subscription = change.filter();
            if !is_shared(subscription) {
                continue;
            }
            let client_id = change.client_id();
            let kind = self.sessions.get(client_id).and_then(|session| member_kind(session, subscription));
            let before = self.shared_group(subscription).and_then(|group| group.members.get(client_id)).copied();
            if kind != before {
                self.shared_groups.update(subscription, |group| group.set_member(client_id, kind));
                let cause =
                    if is_unsubscribe { GroupChange::Unsubscribed(client_id) } else { GroupChange::Member(client_id) };
                self.update_queue(subscription, cause, queue_changes);
                let reason = self.shared_group(subscription).and_then(|group| self.no_queue_reason(group));
                if kind == Some(MemberKind::Persistent) && reason == Some(NoQueueReason::Limit) {
                    groups_without_queue.push(subscription.clone());
                }
            }
        }
    }

    /// Updates the queues that a change of the registry declares, or no longer declares.
    pub(super) fn update_declared_groups(&mut self, change: &RegistryChange, effects: &mut RosterEffects) {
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
    pub(super) fn create_initial_queues(&mut self, effects: &mut RosterEffects) {
        let subscriptions: Vec<_> = self.shared_groups().map(|group| group.subscription.clone()).collect();
        for subscription in subscriptions {
            self.update_queue(&subscription, GroupChange::Declaration(None), &mut effects.queue_changes);
        }
    }

    /// Creates, updates or ends a group's queue, according to its declaration and its members.
    fn update_queue(&mut self, subscription: &Arc<str>, cause: GroupChange<'_>, changes: &mut Vec<QueueChange>) {
        if self.level() < level::SHARED_QUEUES || !can_have_queue(split_subscription(subscription).1) {
            return;
        }
        let group = self.shared_group(subscription);
        let before = group.and_then(SharedGroup::queue).cloned();
        let persistent_count = group.map_or(0, |group| group.persistent_count);
        let is_declared = self.declaration_of(subscription).is_some();
        let record = match &before {
            _ if !is_declared && !group.is_some_and(SharedGroup::members_need_queue) => None,
            Some(queue) => Some(self.continued_record(queue, is_declared, cause)),
            None => self.new_record(subscription, is_declared, cause),
        };
        let after = record.map(|record| {
            self.build_queue(&GroupQueueRecord { peak_members: record.peak_members.max(persistent_count), ..record })
        });
        if after == before {
            return;
        }
        if let Some(queue) = &after {
            self.shared_groups.last_incarnation = self.shared_groups.last_incarnation.max(queue.incarnation);
        }
        let is_new = before.is_none();
        let deleted = before.filter(|queue| after.is_none() && !self.try_suspend(queue, cause));
        changes.push(QueueChange { subscription: subscription.clone(), queue: after.clone(), is_new, deleted });
        self.shared_groups.update(subscription, |group| group.queue = after);
    }

    /// Returns the record of a queue that continues. One that outlives its declaration keeps those settings, because
    /// lower limits would drop its backlog.
    fn continued_record(&self, queue: &GroupQueue, is_declared: bool, cause: GroupChange<'_>) -> GroupQueueRecord {
        let record = queue.to_record();
        match cause {
            _ if is_declared => GroupQueueRecord { creator: None, former_declaration: None, ..record },
            GroupChange::Declaration(entry)
                if queue.declaration.is_some() && self.level() >= level::GROUP_ACCOUNTING =>
            {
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
        if !is_declared && self.shared_groups.queue_count >= MAX_GROUP_QUEUES {
            return None;
        }
        let has_creator = !is_declared && self.level() >= level::GROUP_ACCOUNTING;
        let creator = if has_creator { Some(self.find_creator(subscription, cause)?) } else { None };
        let session = creator.as_deref().and_then(|id| Some((id, self.sessions.get(id)?.incarnation)));
        let resumed = self.shared_groups.suspended.take(subscription, session, self.time);
        let record = resumed.unwrap_or_else(|| GroupQueueRecord {
            subscription: subscription.into(),
            // Log time keeps a cluster that was recovered from an older roster from reusing an incarnation.
            incarnation: self.time.0.max(self.shared_groups.last_incarnation.0 + 1),
            ..GroupQueueRecord::default()
        });
        Some(GroupQueueRecord { creator, ..record })
    }

    /// Returns the persistent member that a new queue is charged to, if it is below its limit.
    fn find_creator(&self, subscription: &str, cause: GroupChange<'_>) -> Option<String> {
        let members = &self.shared_group(subscription)?.members;
        let is_persistent = |client_id: &&str| members.get(*client_id) == Some(&MemberKind::Persistent);
        let changed = if let GroupChange::Member(client_id) = cause { Some(client_id) } else { None };
        let candidates = changed.into_iter().chain(members.iter().map(|(client_id, _)| &**client_id));
        let creator = candidates.take(MAX_CREATOR_CANDIDATES).find(is_persistent)?;
        (self.shared_groups.created_count(creator) < MAX_QUEUES_PER_CLIENT).then(|| creator.to_owned())
    }

    /// Suspends a queue whose last member has unsubscribed, if its session is persistent.
    fn try_suspend(&mut self, queue: &GroupQueue, cause: GroupChange<'_>) -> bool {
        let GroupChange::Unsubscribed(client_id) = cause else { return false };
        let is_supported = self.level() >= level::GROUP_ACCOUNTING;
        let Some(session) = self.sessions.get(client_id).filter(|session| is_supported && session.durable) else {
            return false;
        };
        self.shared_groups.suspended.suspend(queue.to_record(), client_id, session.incarnation, self.time);
        true
    }

    fn build_queue(&self, record: &GroupQueueRecord) -> Arc<GroupQueue> {
        let subscription = &record.subscription;
        let former_declaration = record.former_declaration.as_ref();
        Arc::new(GroupQueue {
            subscription: subscription.as_str().into(),
            incarnation: record.incarnation(),
            inbox_id: shared_group::inbox_id(subscription, record.incarnation()),
            shard: self.shard_of(subscription),
            peak_members: record.peak_members,
            declaration: self.declaration_of(subscription),
            creator: record.creator.as_deref().map(Into::into),
            former_declaration: former_declaration
                .and_then(|encoded| Some((encoded.clone(), serde_json::from_slice(encoded).ok()?))),
        })
    }

    fn declaration_of(&self, subscription: &str) -> Option<SharedGroupEntry> {
        let (name, filter) = split_subscription(subscription);
        let entry: SharedGroupEntry = serde_json::from_slice(self.registry_entry(SHARED_GROUPS_SECTION, name)?).ok()?;
        (entry.filter == filter).then_some(entry)
    }

    /// Updates the queues that a split has moved.
    pub(super) fn update_shards_of_queues(&mut self, effects: &mut RosterEffects) {
        let queues = self.shared_groups().filter_map(SharedGroup::queue);
        let moved = queues.filter(|queue| queue.shard != self.shard_of(&queue.subscription));
        for queue in moved.map(|queue| self.build_queue(&queue.to_record())).collect::<Vec<_>>() {
            let subscription = queue.subscription.clone();
            self.shared_groups.update(&subscription, |group| group.queue = Some(queue.clone()));
            effects.queue_changes.push(QueueChange { subscription, queue: Some(queue), is_new: false, deleted: None });
        }
    }

    /// Adds a queue from a snapshot, after the registry and the shard placements.
    pub(super) fn restore_queue(&mut self, record: &GroupQueueRecord) {
        let queue = self.build_queue(record);
        self.shared_groups.update(&queue.subscription.clone(), |group| group.queue = Some(queue));
    }

    /// Compares the index with `rebuilt`, which has the members according to the sessions.
    pub(super) fn check_shared_groups(&self, mut rebuilt: SharedGroupIndex) {
        for queue in self.shared_groups().filter_map(SharedGroup::queue) {
            assert!(queue.incarnation <= self.shared_groups.last_incarnation, "{}", queue.subscription);
            let expected = self.build_queue(&queue.to_record());
            rebuilt.update(&queue.subscription, |group| {
                assert!(group.member_count() > 0 || queue.declaration.is_some(), "{} is unused", queue.subscription);
                group.queue = Some(expected);
            });
        }
        assert_eq!(rebuilt.groups, self.shared_groups.groups, "shared subscriptions");
        assert_eq!(rebuilt.queue_count, self.shared_groups.queue_count, "queues of shared subscriptions");
        assert_eq!(rebuilt.created_counts, self.shared_groups.created_counts, "queues by creator");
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

/// Returns the subscription that a registry entry declares, or `None` if the entry is invalid.
fn declared_subscription(name: &str, value: &Bytes) -> Option<Arc<str>> {
    let entry: SharedGroupEntry = serde_json::from_slice(value).ok()?;
    let subscription = format!("{SHARE_PREFIX}{name}/{}", entry.filter);
    let is_valid = TopicFilter::parse(&subscription).is_ok_and(|parsed| parsed.group == Some(name));
    is_valid.then(|| subscription.into())
}
