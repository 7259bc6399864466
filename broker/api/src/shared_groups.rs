//! The groups of shared subscriptions.

use rollcall_state::shared_group::{ErrorAckAction, NoQueueReason, QueueOverflow, ShareStrategy};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::enums::{DeadLetterReasonName, ErrorAckActionName, NoQueueReasonName, QueueOverflowName, ShareStrategyName};
use crate::messages::MessageView;

/// The group of a shared subscription, with its backlog and the settings that are in effect.
#[derive(Debug, Serialize, ToSchema)]
pub struct SharedGroupView {
    /// The share name.
    pub name: String,
    /// The topic filter, without `$share/NAME/`.
    pub filter: String,
    /// Whether the group is declared, and so exists even without members.
    pub declared: bool,
    /// Whether the group has a queue.
    pub durable: bool,
    /// Why it has none although it has a persistent member: `limit` if that client or the cluster had too many queues,
    /// and `sink` if a sink is a member. Otherwise null.
    #[schema(value_type = Option<NoQueueReasonName>)]
    pub no_queue_reason: Option<NoQueueReason>,
    /// `round_robin`, `client` or `topic`.
    #[schema(value_type = ShareStrategyName)]
    pub strategy: ShareStrategy,
    /// The number of subscribed sessions, connected or not.
    pub members: usize,
    /// The number of connected members.
    pub online: usize,
    /// The number of unacknowledged messages, including those in flight. Null if the queue's shard cannot be read.
    pub queued: Option<u64>,
    /// The size of these messages. Null if the queue's shard cannot be read.
    pub queued_bytes: Option<u64>,
    /// The age of the oldest message. Null if there is none, or if the queue's shard cannot be read.
    pub oldest_age_seconds: Option<u64>,
    /// The number of dead letters that the group keeps. Null if the queue's shard cannot be read.
    pub dead_letters: Option<u64>,
    /// How many messages and dead letters were dropped for lack of room. Null if the queue's shard cannot be read.
    pub dropped: Option<u64>,
    /// How many messages have expired in the queue. Null if the queue's shard cannot be read.
    pub expired: Option<u64>,
    /// How many messages and dead letters operators have deleted. Null if the queue's shard cannot be read.
    pub purged: Option<u64>,
    /// How many messages the queue holds. Null without a queue.
    pub max_messages: Option<u64>,
    /// How many bytes the queue holds. Null without a queue.
    pub max_bytes: Option<u64>,
    /// What a full queue does: `drop_oldest`, `drop_newest` or `reject`.
    #[schema(value_type = QueueOverflowName)]
    pub overflow: QueueOverflow,
    /// How long a member may take to acknowledge its oldest message, such as `30s`.
    pub ack_timeout: String,
    /// After how many failed deliveries a message becomes a dead letter.
    pub max_deliveries: u32,
    /// The delay after a message's first failed delivery, such as `1s`.
    pub retry_backoff: String,
    /// How many dead letters the group keeps.
    pub max_dead_letters: u64,
    /// What a PUBACK with an error code does to its message: `remove`, `retry` or `dead_letter`.
    #[schema(value_type = ErrorAckActionName)]
    pub on_error_ack: ErrorAckAction,
}

/// The group of a shared subscription with its members.
#[derive(Debug, Serialize, ToSchema)]
pub struct SharedGroupDetails {
    #[serde(flatten)]
    pub group: SharedGroupView,
    /// The declaration as PUT takes it, without the settings that follow the configuration. Null if undeclared.
    pub declaration: Option<SharedGroupDeclaration>,
    /// The first 1000 members.
    pub sessions: Vec<SharedGroupMemberView>,
}

/// A session that has a shared subscription.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct SharedGroupMemberView {
    pub clientid: String,
    /// Whether the client is connected.
    pub online: bool,
    /// Whether the session is persistent.
    pub persistent: bool,
    /// The maximum QoS of its subscription.
    pub qos: u32,
    /// The name of the node that the client is connected to.
    pub node: Option<String>,
}

/// The declaration of a shared subscription's group. Settings that are left out follow the configuration.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SharedGroupDeclaration {
    /// The topic filter, such as `fleet/+/telemetry`. Members subscribe to `$share/NAME/FILTER`.
    pub filter: String,
    /// The tenant whose clients are the members. The name and the filter are then as they see them, and the group is
    /// listed as `$tenant:TENANT:NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// `round_robin`, or the key whose messages stay in order: `client` (the publisher's client id) or `topic`.
    #[schema(value_type = Option<ShareStrategyName>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strategy: Option<ShareStrategy>,
    /// How many messages the queue holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_messages: Option<u64>,
    /// How many bytes the queue holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<QueueSizeLimit>,
    /// What a full queue does: `drop_oldest`, `drop_newest`, or `reject` to refuse the publisher.
    #[schema(value_type = Option<QueueOverflowName>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overflow: Option<QueueOverflow>,
    /// How long a member may take to acknowledge its oldest message, such as `30s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ack_timeout: Option<String>,
    /// After how many failed deliveries a message becomes a dead letter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_deliveries: Option<u32>,
    /// The delay after a message's first failed delivery, such as `1s`. It doubles with each, up to 60 times this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_backoff: Option<String>,
    /// How many dead letters the group keeps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_dead_letters: Option<u64>,
    /// What a PUBACK with an error code does to its message: `remove` (the default), `retry` or `dead_letter`.
    #[schema(value_type = Option<ErrorAckActionName>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_error_ack: Option<ErrorAckAction>,
}

/// A number of bytes, or a size such as `512MiB`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(untagged, expecting = "max_bytes: give a number of bytes, or a size such as \"512MiB\"")]
pub enum QueueSizeLimit {
    Bytes(u64),
    Text(String),
}

/// A message that a group has stored.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct GroupMessageView {
    /// Increases with each message of the queue. Dead letters are numbered separately.
    pub seq: u64,
    /// When it was published, in milliseconds since the Unix epoch.
    pub queued_at: u64,
    /// Absent for viewers, who may read neither topics nor payloads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<MessageView>,
}

/// A message that a group has given up on.
#[derive(Debug, Serialize, ToSchema)]
pub struct GroupDeadLetterView {
    #[serde(flatten)]
    pub stored: GroupMessageView,
    /// `max_deliveries`; `rejected` by a PUBACK with an error code; `session_ended` during a delivery at QoS 2; or
    /// `damaged` on the disks of all replicas, which leaves no payload.
    #[schema(value_type = DeadLetterReasonName)]
    pub reason: &'static str,
    /// How often it was sent to a member.
    pub delivery_count: u32,
    /// When delivery was abandoned, in milliseconds since the Unix epoch.
    pub given_up_at: u64,
}

/// The result of retrying or deleting a group's dead letters.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct GroupDeadLetterChange {
    /// The number of dead letters that were affected.
    pub messages: u64,
    /// The number of dead letters that the group keeps now. Null if its shard cannot be read.
    pub remaining: Option<u64>,
}

/// The result of purging a group's queue.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct SharedGroupPurgeResult {
    /// The number of deleted messages.
    pub purged: u64,
}
