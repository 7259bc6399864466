//! The roster's index of shared subscriptions, and the creation and end of their queues.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::ids::Epoch;
use rollcall_proto::schema::roster::GroupQueueRecord;
use rollcall_proto::topic::{SHARE_PREFIX, TopicFilter};

use super::effects::{QueueChange, RegistryChange, RosterEffects};
use super::{Roster, RosterSession, level};
use crate::shared_group::{
    self, GroupQueue, MemberKind, SHARED_GROUPS_SECTION, SharedGroup, SharedGroupEntry, can_have_queue,
    split_subscription,
};
use crate::sorted_map::SortedMap;

/// While this many queues exist, only declared groups get one. Each costs tasks and streams, and any client can create
/// groups. The members of further groups get their messages in their own inboxes.
pub(super) const MAX_GROUP_QUEUES: u64 = 5_000;

/// All shared subscriptions that have a member or a queue.
#[derive(Debug, Clone, Default)]
pub(super) struct SharedGroupIndex {
    groups: SortedMap<Arc<str>, SharedGroup>,
    pub queue_count: u64,
    /// The incarnation of the newest queue, even if it has ended.
    pub last_incarnation: Epoch,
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
        self.queue_count -= u64::from(group.queue.is_some());
        change(group);
        self.queue_count += u64::from(group.queue.is_some());
        if group.members.is_empty() && group.queue.is_none() {
            self.groups.remove(subscription);
        }
    }

    /// Returns the queues as snapshot records.
    pub fn records(&self) -> impl Iterator<Item = GroupQueueRecord> + '_ {
        self.groups.iter().filter_map(|(_, group)| group.queue.as_ref()).map(|queue| GroupQueueRecord {
            subscription: queue.subscription.to_string(),
            incarnation: queue.incarnation.0,
            peak_members: queue.peak_members,
        })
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

    /// Returns whether the queue with this inbox has ended. One that this roster has not seen yet has not.
    pub fn has_queue_ended(&self, inbox_id: &str, incarnation: Epoch) -> bool {
        incarnation <= self.shared_groups.last_incarnation && self.queue_of_inbox(inbox_id).is_none()
    }

    /// Updates the groups after a command, whose route changes start at `first_change` in `effects`.
    ///
    /// Only the result of the whole command counts, because a takeover removes routes and adds them again.
    pub(super) fn update_shared_groups(&mut self, first_change: usize, effects: &mut RosterEffects) {
        let RosterEffects { route_changes, queue_changes, .. } = effects;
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
                self.update_queue(subscription, queue_changes);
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
                self.update_queue(&subscription, &mut effects.queue_changes);
            }
        }
    }

    /// Gives the existing groups their queues, when the cluster reaches the feature level for them.
    pub(super) fn create_initial_queues(&mut self, effects: &mut RosterEffects) {
        let subscriptions: Vec<_> = self.shared_groups().map(|group| group.subscription.clone()).collect();
        for subscription in subscriptions {
            self.update_queue(&subscription, &mut effects.queue_changes);
        }
    }

    /// Creates, updates or ends a group's queue, according to its declaration and its members.
    fn update_queue(&mut self, subscription: &Arc<str>, changes: &mut Vec<QueueChange>) {
        if self.level() < level::SHARED_QUEUES || !can_have_queue(split_subscription(subscription).1) {
            return;
        }
        let group = self.shared_group(subscription);
        let before = group.and_then(SharedGroup::queue);
        let persistent_count = group.map_or(0, |group| group.persistent_count);
        let has_room = before.is_some() || self.shared_groups.queue_count < MAX_GROUP_QUEUES;
        let is_needed = has_room && group.is_some_and(SharedGroup::members_need_queue)
            || self.declaration_of(subscription).is_some();
        let after = is_needed.then(|| {
            // Log time keeps a cluster that was recovered from an older roster from reusing an incarnation.
            let next_incarnation = Epoch(self.time.0.max(self.shared_groups.last_incarnation.0 + 1));
            let incarnation = before.map_or(next_incarnation, |queue| queue.incarnation);
            let peak_members = before.map_or(0, |queue| queue.peak_members).max(persistent_count);
            self.build_queue(subscription, incarnation, peak_members)
        });
        if after.as_ref() == before {
            return;
        }
        if let Some(queue) = &after {
            self.shared_groups.last_incarnation = self.shared_groups.last_incarnation.max(queue.incarnation);
        }
        let is_new = self.shared_group(subscription).and_then(SharedGroup::queue).is_none();
        changes.push(QueueChange { subscription: subscription.clone(), queue: after.clone(), is_new });
        self.shared_groups.update(subscription, |group| group.queue = after);
    }

    fn build_queue(&self, subscription: &Arc<str>, incarnation: Epoch, peak_members: u64) -> Arc<GroupQueue> {
        Arc::new(GroupQueue {
            subscription: subscription.clone(),
            incarnation,
            inbox_id: shared_group::inbox_id(subscription, incarnation),
            shard: self.shard_of(subscription),
            peak_members,
            declaration: self.declaration_of(subscription),
        })
    }

    fn declaration_of(&self, subscription: &str) -> Option<SharedGroupEntry> {
        let (name, filter) = split_subscription(subscription);
        let entry: SharedGroupEntry = serde_json::from_slice(self.registry_entry(SHARED_GROUPS_SECTION, name)?).ok()?;
        (entry.filter == filter).then_some(entry)
    }

    /// Adds a queue from a snapshot, after the registry and the shard placements.
    pub(super) fn restore_queue(&mut self, record: &GroupQueueRecord) {
        let subscription: Arc<str> = record.subscription.as_str().into();
        let queue = self.build_queue(&subscription, record.incarnation(), record.peak_members);
        self.shared_groups.update(&subscription, |group| group.queue = Some(queue));
    }

    /// Compares the index with `rebuilt`, which has the members according to the sessions.
    pub(super) fn check_shared_groups(&self, mut rebuilt: SharedGroupIndex) {
        for queue in self.shared_groups().filter_map(SharedGroup::queue) {
            assert!(queue.incarnation <= self.shared_groups.last_incarnation, "{}", queue.subscription);
            let expected = self.build_queue(&queue.subscription, queue.incarnation, queue.peak_members);
            rebuilt.update(&queue.subscription, |group| {
                assert!(group.member_count() > 0 || queue.declaration.is_some(), "{} is unused", queue.subscription);
                group.queue = Some(expected);
            });
        }
        assert_eq!(rebuilt.groups, self.shared_groups.groups, "shared subscriptions");
        assert_eq!(rebuilt.queue_count, self.shared_groups.queue_count, "queues of shared subscriptions");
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
