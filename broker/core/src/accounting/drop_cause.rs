//! Why a message was dropped, and what an operator can change about it.

use metrics::Counter;
use rollcall_cluster::ReachedLimit;
use rollcall_state::inbox::Inbox;
use rollcall_telemetry::meters::DropCounters;
use serde::{Deserialize, Serialize};

/// The limit that a full queue has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueLimit {
    Messages,
    Bytes,
}

impl QueueLimit {
    /// Returns the limit that an inbox is closer to.
    pub fn nearest_for(inbox: &Inbox) -> Self {
        let limits = inbox.limits();
        let message_share = u128::from(limits.max_bytes) * inbox.len() as u128;
        let byte_share = u128::from(limits.max_messages) * u128::from(inbox.bytes());
        if message_share >= byte_share { QueueLimit::Messages } else { QueueLimit::Bytes }
    }

    /// Returns the configuration key that sets this limit.
    pub fn setting(self) -> &'static str {
        match self {
            QueueLimit::Messages => "inbox.max_messages",
            QueueLimit::Bytes => "inbox.max_bytes",
        }
    }
}

/// Why a message was dropped. It is more specific than the `reason` of `rollcall_messages_dropped_total`.
///
/// Nodes exchange the names of the variants, so these must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DropCause {
    // Charged to the subscriber.
    ClientSlow,
    MailboxFull(QueueLimit),
    QueueFull(QueueLimit),
    InboxFull(QueueLimit),
    Offline,
    Expired,
    TooLargeToReceive,
    ReceiveForbidden,
    SessionEnded,
    Cancelled,
    Refused,
    Damaged,
    // Charged to the publisher.
    TooLargeToPublish,
    PublishForbidden,
    AuthorizerUnavailable,
    DiskLow,
    RetainedFull,
    TenantQuota,
    LinkFull,
    NoMember,
    Outdated,
    DelayRefused,
}

impl DropCause {
    /// Returns how a publish that a limit has refused is counted. A shard counts those that its own queues refuse.
    pub fn of_refusal(limit: ReachedLimit) -> Option<Self> {
        match limit {
            ReachedLimit::Disk => Some(DropCause::DiskLow),
            ReachedLimit::Retained | ReachedLimit::State => Some(DropCause::RetainedFull),
            ReachedLimit::Tenant(_) => Some(DropCause::TenantQuota),
            ReachedLimit::Delayed | ReachedLimit::GroupQueue | ReachedLimit::PacketEvents => None,
        }
    }

    /// Returns the `reason` label of `rollcall_messages_dropped_total`.
    pub fn reason(self) -> &'static str {
        match self {
            DropCause::ClientSlow => "client_slow",
            DropCause::MailboxFull(_) => "mailbox_full",
            DropCause::QueueFull(_) => "queue_full",
            DropCause::InboxFull(_) => "inbox_full",
            DropCause::Offline => "offline",
            DropCause::Expired => "expired",
            DropCause::SessionEnded => "session_ended",
            DropCause::Cancelled => "cancelled",
            DropCause::Refused => "refused",
            DropCause::Damaged => "damaged",
            DropCause::TooLargeToReceive | DropCause::TooLargeToPublish => "too_large",
            DropCause::ReceiveForbidden | DropCause::PublishForbidden | DropCause::AuthorizerUnavailable => "forbidden",
            DropCause::DiskLow => "disk_low",
            DropCause::RetainedFull => "retained_full",
            DropCause::TenantQuota => "tenant_quota",
            DropCause::LinkFull => "link_full",
            DropCause::NoMember => "no_member",
            DropCause::Outdated => "outdated",
            DropCause::DelayRefused => "delay_refused",
        }
    }

    /// Explains the cause to an operator, in one sentence.
    pub fn description(self) -> &'static str {
        match self {
            DropCause::ClientSlow => "The client reads too slowly or has stopped reading, so it misses QoS 0 messages.",
            DropCause::MailboxFull(_) => "Messages for the client arrived faster than its connection could take them.",
            DropCause::QueueFull(_) => {
                "The client acknowledges too slowly or has stopped reading, so its queue was full."
            }
            DropCause::InboxFull(_) => "The client was offline or too slow, so the queue of its session was full.",
            DropCause::Offline => "The client disconnected while messages were on their way to it.",
            DropCause::Expired => "Messages reached their expiry interval before the client could take them.",
            DropCause::SessionEnded => {
                "Messages were still queued at a clean start, or when the session expired or was purged."
            }
            DropCause::Cancelled => "An operator cancelled queued messages.",
            DropCause::Refused => "The client answered queued messages with an error code.",
            DropCause::Damaged => "Queued messages were damaged on the disks of all their replicas.",
            DropCause::TooLargeToReceive => "Messages exceeded the Maximum Packet Size that the client has set.",
            DropCause::ReceiveForbidden => "The client's permissions did not allow it to receive queued messages.",
            DropCause::TooLargeToPublish => "The client published messages above the listener's maximum packet size.",
            DropCause::PublishForbidden => {
                "The client published on reserved topics, or on topics that its permissions do not allow."
            }
            DropCause::AuthorizerUnavailable => "The authorization server did not respond when the client published.",
            DropCause::DiskLow => "The client published messages that had to be stored on an almost full disk.",
            DropCause::RetainedFull => "The client published retained messages beyond the cluster's limit.",
            DropCause::TenantQuota => "Messages from or for the client had to be stored beyond a quota of the tenant.",
            DropCause::LinkFull => "The client published QoS 0 messages for a node that did not respond.",
            DropCause::NoMember => "The client published for a shared subscription that had no member left.",
            DropCause::Outdated => "Retained messages of the client reached a node after newer ones.",
            DropCause::DelayRefused => {
                "The client's topic was not $delayed/SECONDS/TOPIC, the delay was too long, or an upgrade is not finalized."
            }
        }
    }

    /// Returns the configuration key that governs this cause, if there is one.
    pub fn setting(self) -> Option<&'static str> {
        match self {
            DropCause::ClientSlow => Some("session.write_buffer"),
            DropCause::MailboxFull(limit) | DropCause::QueueFull(limit) | DropCause::InboxFull(limit) => {
                Some(limit.setting())
            }
            DropCause::TooLargeToPublish => Some("listeners.NAME.max_packet_size"),
            DropCause::AuthorizerUnavailable => Some("access.http.acl_url"),
            DropCause::DiskLow => Some("disk.reserve"),
            DropCause::RetainedFull => Some("retained.max_messages"),
            DropCause::DelayRefused => Some("delayed.max_delay"),
            DropCause::LinkFull => Some("cluster.link_window"),
            DropCause::Offline
            | DropCause::Expired
            | DropCause::SessionEnded
            | DropCause::Cancelled
            | DropCause::Refused
            | DropCause::Damaged
            | DropCause::TooLargeToReceive
            | DropCause::ReceiveForbidden
            | DropCause::PublishForbidden
            | DropCause::TenantQuota
            | DropCause::NoMember
            | DropCause::Outdated => None,
        }
    }

    /// Returns whether such drops are logged and raise a health warning about the client. The others are intended, or
    /// follow from a problem that is not the client's.
    pub fn needs_attention(self) -> bool {
        match self {
            DropCause::ClientSlow
            | DropCause::MailboxFull(_)
            | DropCause::QueueFull(_)
            | DropCause::InboxFull(_)
            | DropCause::TooLargeToReceive
            | DropCause::TooLargeToPublish
            | DropCause::AuthorizerUnavailable
            | DropCause::TenantQuota
            | DropCause::DelayRefused
            | DropCause::RetainedFull => true,
            DropCause::Offline
            | DropCause::Expired
            | DropCause::SessionEnded
            | DropCause::Cancelled
            | DropCause::Refused
            | DropCause::Damaged
            | DropCause::ReceiveForbidden
            | DropCause::PublishForbidden
            | DropCause::DiskLow
            | DropCause::LinkFull
            | DropCause::NoMember
            | DropCause::Outdated => false,
        }
    }

    /// Returns the counter of `rollcall_messages_dropped_total` for this cause. It is `None` for those that
    /// the shards count.
    pub(crate) fn counter(self, counters: &DropCounters) -> Option<&Counter> {
        match self {
            DropCause::ClientSlow => Some(&counters.client_slow),
            DropCause::MailboxFull(_) => Some(&counters.mailbox_full),
            DropCause::QueueFull(_) => Some(&counters.queue_full),
            DropCause::InboxFull(_) | DropCause::SessionEnded | DropCause::Cancelled | DropCause::Damaged => None,
            DropCause::Refused => Some(&counters.refused),
            DropCause::Offline => Some(&counters.offline),
            DropCause::Expired => Some(&counters.expired),
            DropCause::TooLargeToReceive | DropCause::TooLargeToPublish => Some(&counters.too_large),
            DropCause::ReceiveForbidden | DropCause::PublishForbidden | DropCause::AuthorizerUnavailable => {
                Some(&counters.forbidden)
            }
            DropCause::DiskLow => Some(&counters.disk_low),
            DropCause::RetainedFull => Some(&counters.retained_full),
            DropCause::TenantQuota => Some(&counters.tenant_quota),
            DropCause::LinkFull => Some(&counters.link_full),
            DropCause::NoMember => Some(&counters.no_member),
            DropCause::Outdated => Some(&counters.outdated),
            DropCause::DelayRefused => Some(&counters.delay_refused),
        }
    }
}
