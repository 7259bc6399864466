//! The reasons for which something is not admitted: a cause to wait, or a limit that refuses it.

use std::sync::Arc;

use rollcall_proto::topic::TopicNameBuf;
use rollcall_schema::ids::GroupId;
use rollcall_schema::roster::TenantQuota;
use rollcall_state::tenants::quota_name;

use crate::transport::forward::NodeLink;

/// Why a message has not been sent or stored anywhere.
pub enum NotAdmitted {
    /// Try again after [`crate::Cluster::wait_for`].
    Wait(WaitCause),
    Refuse(ReachedLimit),
}

/// A condition that holds a message back, and passes by itself.
pub enum WaitCause {
    /// This node has no route lease, so its routing table may be outdated.
    Lease,
    /// The window of a link is full.
    Link { link: Arc<NodeLink>, may_be_dropped: bool },
    /// The queue of a shard is full.
    Shard(GroupId),
    /// The shard is short of memory until it has written messages to files, and this publisher has added much to them.
    Spill(GroupId),
    /// The messages that this node has in flight to all shards must first fall to this size.
    InFlight { max_bytes: u64 },
    /// The shard needs a replica whose disk is almost full, or has too little room for this message.
    Disk(GroupId),
    /// The backlog of a group's queue must be read first, with the share of this tenant, if any.
    UnknownBacklog { shard: GroupId, inbox_id: String, tenant: String },
    /// What the tenant of this topic has stored must be read first.
    UnknownTenantStorage(TopicNameBuf),
    /// Filters have worked so long on this publisher's messages that other tasks must get a turn.
    Yield,
}

/// A limit that refuses a message, a session, a subscription or a registry entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReachedLimit {
    #[error("a disk that would have to store it is almost full (disk.reserve)")]
    Disk,
    #[error("no more messages can be retained (retained.max_messages, retained.max_bytes)")]
    Retained,
    #[error("no more messages can be delayed (delayed.max_messages, delayed.max_bytes)")]
    Delayed,
    #[error("the queue of a shared subscription on this topic is full")]
    GroupQueue,
    #[error("sessions, subscriptions and retained topics have used up the state budget (node.max_memory)")]
    State,
    #[error("the events of one packet would be too large: use fewer filters in it, or a shorter username")]
    PacketEvents,
    #[error("the tenant has reached its quota {}", quota_name(*.0))]
    Tenant(TenantQuota),
}

impl From<WaitCause> for NotAdmitted {
    fn from(cause: WaitCause) -> Self {
        NotAdmitted::Wait(cause)
    }
}

impl From<ReachedLimit> for NotAdmitted {
    fn from(limit: ReachedLimit) -> Self {
        NotAdmitted::Refuse(limit)
    }
}
