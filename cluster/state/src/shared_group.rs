//! Shared subscriptions and their queues [MQTT 5.0 §4.8.2].
//!
//! A *group* is one subscription `$share/NAME/FILTER`. It gets a queue when an operator declares it, or when a persistent
//! session joins it above QoS 0. It keeps the queue until it has neither a declaration nor a member.
//!
//! The roster decides which queues exist. Their messages and dead letters are in inboxes that no connection opens, and
//! a [`scheduler::SharedGroupScheduler`] assigns the messages to the members.

pub mod scheduler;
mod settings;

use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::client_id::SharedClientId;
use rollcall_proto::packet::QoS;
use rollcall_proto::tenant;
use rollcall_proto::topic::{self, SHARE_PREFIX};
use rollcall_schema::ids::{Epoch, GroupId};
use rollcall_schema::roster::GroupQueueRecord;
use rollcall_schema::shard::{DeadLetterNote, EntryNote, InboxLimits, InboxTarget, entry_note};

use serde::Serialize;

pub use settings::{
    ErrorAckAction, QueueOverflow, ShareStrategy, SharedGroupDefaults, SharedGroupEntry, SharedGroupSettings,
};

use crate::sorted_map::SortedMap;

/// The registry section of [`SharedGroupEntry`]s, by the name of the group.
pub const SHARED_GROUPS_SECTION: &str = "shared-groups";
/// Separates the subscription from the incarnation in the id of a queue's inbox. No client id can contain it.
const INBOX_ID_SEPARATOR: char = '\0';
/// Turns the id of a queue's inbox into that of its dead letters.
const DEAD_LETTER_INBOX_SUFFIX: &str = "\0dead";

/// One shared subscription, with its members and its queue.
#[derive(Debug, Clone, PartialEq)]
pub struct SharedGroup {
    pub(crate) subscription: Arc<str>,
    /// By client id.
    pub(crate) members: SortedMap<SharedClientId, MemberKind>,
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
    /// The client whose subscription created it, while it is undeclared.
    pub(crate) creator: Option<Arc<str>>,
    /// The declaration that it has outlived, as stored and parsed. Its settings stay in effect.
    pub(crate) former_declaration: Option<(Bytes, SharedGroupEntry)>,
}

/// Why a group has no queue although it has a persistent member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NoQueueReason {
    /// The cluster or the member had as many queues as it may have.
    Limit,
    /// A member is a sink, which cannot read a queue.
    Sink,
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
    pub fn member_ids(&self) -> impl Iterator<Item = &SharedClientId> {
        self.members.iter().map(|(client_id, _)| client_id)
    }

    pub fn member_count(&self) -> usize {
        self.members.len()
    }

    /// Adds or updates a member, or removes it if `kind` is `None`.
    pub(crate) fn set_member(&mut self, client_id: &SharedClientId, kind: Option<MemberKind>) {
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
    pub fn inbox_target(&self, qos: QoS, limits: InboxLimits) -> InboxTarget {
        InboxTarget {
            client_id: (*self.inbox_id).to_owned(),
            incarnation: self.incarnation.0,
            qos: qos as u32,
            group_limits: Some(limits),
            ..InboxTarget::default()
        }
    }

    /// Returns the target that adds a message to this queue's dead letters.
    pub fn dead_letter_target(&self, qos: QoS, settings: &SharedGroupSettings, note: DeadLetterNote) -> InboxTarget {
        let limits = InboxLimits { max_messages: settings.max_dead_letters, ..settings.inbox_limits() };
        InboxTarget {
            client_id: dead_letter_inbox_id(&self.inbox_id),
            note: Some(Box::new(EntryNote { kind: Some(entry_note::Kind::DeadLetter(note)) })),
            ..self.inbox_target(qos, limits)
        }
    }

    pub(crate) fn to_record(&self) -> GroupQueueRecord {
        GroupQueueRecord {
            subscription: self.subscription.to_string(),
            incarnation: self.incarnation.0,
            peak_members: self.peak_members,
            creator: self.creator.as_deref().map(Into::into),
            former_declaration: self.former_declaration.as_ref().map(|(encoded, _)| encoded.clone()),
        }
    }
}

/// Returns the id of the inbox that keeps the dead letters of the queue with this inbox.
pub fn dead_letter_inbox_id(queue_inbox_id: &str) -> String {
    format!("{queue_inbox_id}{DEAD_LETTER_INBOX_SUFFIX}")
}

/// Returns the id of a queue's inbox. Each incarnation has its own, so a late message never reaches a newer queue.
pub(crate) fn inbox_id(subscription: &str, incarnation: Epoch) -> Arc<str> {
    format!("{subscription}{INBOX_ID_SEPARATOR}{}", incarnation.0).into()
}

/// Returns the shared subscription that an inbox belongs to, or `None` for the inbox of a session.
pub fn subscription_of_inbox(inbox_id: &str) -> Option<&str> {
    inbox_id.split_once(INBOX_ID_SEPARATOR).map(|(subscription, _)| subscription)
}

/// Returns the name of the tenant whose session or group has this inbox.
pub fn tenant_of_inbox(inbox_id: &str) -> Option<&str> {
    match subscription_of_inbox(inbox_id) {
        Some(subscription) => tenant::name_in_shared_subscription(subscription),
        None => tenant::name_in(inbox_id),
    }
}

/// Returns the group's name and the filter of a valid shared subscription.
pub(crate) fn split_subscription(subscription: &str) -> (&str, &str) {
    subscription.strip_prefix(SHARE_PREFIX).and_then(|rest| rest.split_once('/')).unwrap_or_default()
}

/// Returns whether a group with this filter can have a queue. Events and `$SYS` messages bypass the router, so they
/// would never reach it.
pub fn can_have_queue(filter: &str) -> bool {
    !topic::is_event_or_system(filter)
}
