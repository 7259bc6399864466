//! The settings of a shared subscription: what its declaration says, and the defaults from the configuration.

use std::hash::{DefaultHasher, Hasher as _};
use std::time::Duration;

use rollcall_proto::schema::shard::{InboxLimits, Overflow};
use serde::{Deserialize, Serialize};

use super::GroupQueue;

/// Which messages of a group must stay in order, and therefore with one member at a time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShareStrategy {
    /// None: the members get the messages in turn.
    #[default]
    RoundRobin,
    /// Those of one publisher.
    Client,
    /// Those on one topic.
    Topic,
}

/// What a full queue drops.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueOverflow {
    #[default]
    DropOldest,
    DropNewest,
}

/// The declaration of a group, as stored in the registry. An absent setting comes from the configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedGroupEntry {
    /// The topic filter, without `$share/` and the group's name.
    pub filter: String,
    pub strategy: Option<ShareStrategy>,
    pub max_messages: Option<u64>,
    pub max_bytes: Option<u64>,
    pub overflow: Option<QueueOverflow>,
    pub ack_timeout_ms: Option<u64>,
    pub max_deliveries: Option<u32>,
}

/// The settings that are in effect for a group. A limit of 0 means no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SharedGroupSettings {
    pub strategy: ShareStrategy,
    pub max_messages: u64,
    pub max_bytes: u64,
    pub overflow: QueueOverflow,
    /// How long a member may leave its oldest message unacknowledged.
    pub ack_timeout: Duration,
    /// The number of failed deliveries after which a message becomes a dead letter.
    pub max_deliveries: u32,
}

/// The settings of groups according to a node's configuration.
#[derive(Debug, Clone, Copy, Default)]
pub struct SharedGroupDefaults {
    /// The settings of a declaration that has only a filter.
    pub declared: SharedGroupSettings,
    /// An undeclared queue holds this much per persistent member, like the members' own inboxes together.
    pub limits_per_member: InboxLimits,
}

impl ShareStrategy {
    /// Returns the hash of a message's ordering key, which is the same on every node. `None` if there is no key.
    pub fn key_hash(self, publisher: &[u8], topic: &[u8]) -> Option<u64> {
        let key = match self {
            ShareStrategy::RoundRobin => return None,
            ShareStrategy::Client => publisher,
            ShareStrategy::Topic => topic,
        };
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        Some(hasher.finish())
    }
}

impl SharedGroupSettings {
    /// Returns the limits of the queue's inbox.
    pub fn inbox_limits(&self) -> InboxLimits {
        let overflow = match self.overflow {
            QueueOverflow::DropOldest => Overflow::DropOldest,
            QueueOverflow::DropNewest => Overflow::DropNewest,
        };
        InboxLimits { max_messages: self.max_messages, max_bytes: self.max_bytes, overflow: overflow.into() }
    }
}

impl SharedGroupDefaults {
    /// Returns the settings of a group with this queue, or without one.
    pub fn settings_of(&self, queue: Option<&GroupQueue>) -> SharedGroupSettings {
        let defaults = self.declared;
        let Some(entry) = queue.and_then(|queue| queue.declaration.as_ref()) else {
            let members = queue.map_or(1, |queue| queue.peak_members.max(1));
            return SharedGroupSettings {
                max_messages: self.limits_per_member.max_messages.saturating_mul(members),
                max_bytes: self.limits_per_member.max_bytes.saturating_mul(members),
                ..defaults
            };
        };
        SharedGroupSettings {
            strategy: entry.strategy.unwrap_or(defaults.strategy),
            max_messages: entry.max_messages.unwrap_or(defaults.max_messages),
            max_bytes: entry.max_bytes.unwrap_or(defaults.max_bytes),
            overflow: entry.overflow.unwrap_or(defaults.overflow),
            ack_timeout: entry.ack_timeout_ms.map_or(defaults.ack_timeout, Duration::from_millis),
            max_deliveries: entry.max_deliveries.unwrap_or(defaults.max_deliveries),
        }
    }
}
