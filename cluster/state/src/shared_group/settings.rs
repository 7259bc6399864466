//! The settings of a shared subscription: what its declaration says, and the defaults from the configuration.

use std::time::Duration;

use rollcall_schema::shard::{InboxLimits, Overflow};
use serde::{Deserialize, Serialize};

use super::GroupQueue;
use crate::stable_hash::stable_hash;

/// The longest delay before a retry, as a multiple of `retry_backoff`.
const MAX_BACKOFF_FACTOR: u32 = 60;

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

/// What a full queue does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueOverflow {
    #[default]
    DropOldest,
    DropNewest,
    /// It refuses the publisher, and drops nothing that was acknowledged.
    Reject,
}

/// What becomes of a message whose PUBACK has an error code.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorAckAction {
    /// It counts as acknowledged [MQTT-4.8.2-6].
    #[default]
    Remove,
    /// It counts as a failed delivery.
    Retry,
    DeadLetter,
}

/// The declaration of a group, as stored in the registry. An absent setting comes from the configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedGroupEntry {
    /// The topic filter, without `$share/` and the group's name.
    pub filter: String,
    /// The tenant that it was declared for. The name and the filter are full names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    pub strategy: Option<ShareStrategy>,
    pub max_messages: Option<u64>,
    pub max_bytes: Option<u64>,
    pub overflow: Option<QueueOverflow>,
    pub ack_timeout_ms: Option<u64>,
    pub max_deliveries: Option<u32>,
    pub retry_backoff_ms: Option<u64>,
    pub max_dead_letters: Option<u64>,
    pub on_error_ack: Option<ErrorAckAction>,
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
    /// The delay after a message's first failed delivery.
    pub retry_backoff: Duration,
    pub max_dead_letters: u64,
    pub on_error_ack: ErrorAckAction,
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
        Some(stable_hash(&[key]))
    }
}

impl SharedGroupSettings {
    /// Returns the delay after this many failed deliveries of a message. It doubles with each.
    pub fn retry_delay(&self, failure_count: u32) -> Duration {
        self.retry_backoff * 2_u32.saturating_pow(failure_count.saturating_sub(1)).min(MAX_BACKOFF_FACTOR)
    }

    /// Returns the limits of the queue's inbox.
    pub fn inbox_limits(&self) -> InboxLimits {
        let overflow = match self.overflow {
            QueueOverflow::DropOldest => Overflow::DropOldest,
            QueueOverflow::DropNewest => Overflow::DropNewest,
            QueueOverflow::Reject => Overflow::Reject,
        };
        InboxLimits { max_messages: self.max_messages, max_bytes: self.max_bytes, overflow: overflow.into() }
    }
}

impl SharedGroupDefaults {
    /// Returns the settings of a group with this queue, or without one.
    pub fn settings_of(&self, queue: Option<&GroupQueue>) -> SharedGroupSettings {
        let defaults = self.declared;
        let former = queue.and_then(|queue| queue.former_declaration.as_ref()).map(|(_, entry)| entry);
        let Some(entry) = queue.and_then(|queue| queue.declaration.as_ref()).or(former) else {
            let members = queue.map_or(1, |queue| queue.peak_members.max(1));
            // Any subscriber can create such a group, and must not be able to stop the publishers with it.
            let is_rejecting = defaults.overflow == QueueOverflow::Reject;
            return SharedGroupSettings {
                overflow: if is_rejecting { QueueOverflow::DropNewest } else { defaults.overflow },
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
            retry_backoff: entry.retry_backoff_ms.map_or(defaults.retry_backoff, Duration::from_millis),
            max_dead_letters: entry.max_dead_letters.unwrap_or(defaults.max_dead_letters),
            on_error_ack: entry.on_error_ack.unwrap_or(defaults.on_error_ack),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undeclared_group_never_rejects_publishers() {
        let declared = SharedGroupSettings { overflow: QueueOverflow::Reject, ..SharedGroupSettings::default() };
        let defaults = SharedGroupDefaults { declared, ..SharedGroupDefaults::default() };
        assert_eq!(defaults.settings_of(None).overflow, QueueOverflow::DropNewest);
    }
}
