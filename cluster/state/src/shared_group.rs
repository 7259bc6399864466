//! Shared subscriptions and their queues [MQTT 5.0 §4.8.2].
//!
//! A *group* is one subscription `$share/NAME/FILTER`. It gets a queue when an operator declares it, or when a persistent
//! session joins it above QoS 0. It keeps the queue until it has neither a declaration nor a member.
//!
//! The roster decides which queues exist. Their messages are in inboxes that no connection opens, and a
//! [`scheduler::GroupScheduler`] assigns them to the members.

pub mod scheduler;
mod settings;

use std::sync::Arc;

use rollcall_proto::ids::{Epoch, GroupId};
use rollcall_proto::message::Message;
use rollcall_proto::schema::shard::{InboxLimits, InboxTarget};
use rollcall_proto::topic::{self, SHARE_PREFIX};

pub use settings::{QueueOverflow, ShareStrategy, SharedGroupDefaults, SharedGroupEntry, SharedGroupSettings};

use crate::sorted_map::SortedMap;

/// The registry section of [`SharedGroupEntry`]s, by the name of the group.
pub const SHARED_GROUPS_SECTION: &str = "shared-groups";
/// Separates the subscription from the incarnation in the id of a queue's inbox. No client id can contain it.
const INBOX_ID_SEPARATOR: char = '\0';

/// One shared subscription, with its members and its queue.
#[derive(Debug, Clone, PartialEq)]
pub struct SharedGroup {
    pub(crate) subscription: Arc<str>,
    /// By client id.
    pub(crate) members: SortedMap<Arc<str>, MemberKind>,
    pub(crate) persistent_count: u64,
    pub(crate) sink_count: u64,
    pub(crate) queue: Option<Arc<GroupQueue>>,
}

/// How a member affects whether its group gets a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemberKind {
    /// A clean session, or a subscription at QoS 0. It needs no queue.
    Live,
    /// It needs one.
    Persistent,
    /// It reads only its own inbox, so the members of its group keep getting their messages in theirs.
    Sink,
}

/// The queue of a shared subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupQueue {
    /// The whole filter, including `$share/` and the group's name.
    pub subscription: Arc<str>,
    /// Distinguishes this queue from earlier ones of the same subscription. It increases with each new queue.
    pub incarnation: Epoch,
    /// The id of its inbox, which takes the place of a client id.
    pub inbox_id: Arc<str>,
    pub shard: GroupId,
    /// The most persistent members that it has had at once. The limits of an undeclared queue grow with it.
    pub peak_members: u64,
    pub declaration: Option<SharedGroupEntry>,
}

impl SharedGroup {
    pub(crate) fn new(subscription: Arc<str>) -> Self {
        SharedGroup { subscription, members: SortedMap::default(), persistent_count: 0, sink_count: 0, queue: None }
    }

    /// Returns the whole filter, including `$share/` and the group's name.
    pub fn subscription(&self) -> &Arc<str> {
        &self.subscription
    }

    pub fn name(&self) -> &str {
        split_subscription(&self.subscription).0
    }

    /// Returns the filter without `$share/` and the group's name.
    pub fn filter(&self) -> &str {
        split_subscription(&self.subscription).1
    }

    pub fn queue(&self) -> Option<&Arc<GroupQueue>> {
        self.queue.as_ref()
    }

    /// Iterates over the client ids of the members, connected or not.
    pub fn member_ids(&self) -> impl Iterator<Item = &Arc<str>> {
        self.members.iter().map(|(client_id, _)| client_id)
    }

    pub fn member_count(&self) -> usize {
        self.members.len()
    }

    /// Adds or updates a member, or removes it if `kind` is `None`.
    pub(crate) fn set_member(&mut self, client_id: &Arc<str>, kind: Option<MemberKind>) {
        let before = match kind {
            Some(kind) => self.members.insert(client_id.clone(), kind),
            None => self.members.remove(client_id),
        };
        for (count, counted) in
            [(&mut self.persistent_count, MemberKind::Persistent), (&mut self.sink_count, MemberKind::Sink)]
        {
            *count += u64::from(kind == Some(counted));
            *count -= u64::from(before == Some(counted));
        }
    }

    /// Returns whether the members need a queue. One that exists is kept for as long as there is any member.
    pub(crate) fn members_need_queue(&self) -> bool {
        match self.queue {
            Some(_) => !self.members.is_empty(),
            None => self.persistent_count > 0 && self.sink_count == 0,
        }
    }
}

impl GroupQueue {
    /// Returns the name of the group.
    pub fn name(&self) -> &str {
        split_subscription(&self.subscription).0
    }

    /// Returns the target that adds a QoS 1 or 2 message to this queue.
    pub fn inbox_target(&self, message: &Message, limits: InboxLimits) -> InboxTarget {
        InboxTarget {
            client_id: (*self.inbox_id).to_owned(),
            incarnation: self.incarnation.0,
            qos: message.qos as u32,
            retain: false,
            subscription_ids: Vec::new(),
            group_limits: Some(limits),
        }
    }
}

/// Returns the id of a queue's inbox. Each incarnation has its own, so a late message never reaches a newer queue.
pub(crate) fn inbox_id(subscription: &str, incarnation: Epoch) -> Arc<str> {
    format!("{subscription}{INBOX_ID_SEPARATOR}{}", incarnation.0).into()
}

/// Returns the shared subscription that an inbox belongs to, or `None` for the inbox of a session.
pub fn subscription_of_inbox(inbox_id: &str) -> Option<&str> {
    inbox_id.split_once(INBOX_ID_SEPARATOR).map(|(subscription, _)| subscription)
}

/// Returns the group's name and the filter of a valid shared subscription.
pub(crate) fn split_subscription(subscription: &str) -> (&str, &str) {
    subscription.strip_prefix(SHARE_PREFIX).and_then(|rest| rest.split_once('/')).unwrap_or_default()
}

/// Returns whether a group with this filter can have a queue. Events and `$SYS` messages bypass the router, so they
/// would never reach it.
pub fn can_have_queue(filter: &str) -> bool {
    !topic::is_reserved(filter)
}
