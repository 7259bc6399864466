//! The type configuration for openraft, and aliases for the types that depend on it.

use std::fmt;

use bytes::Bytes;
use rollcall_schema::ids::{LogTime, NodeId};

/// The payload of a Raft log entry: a batch of commands with the log time that the leader gave it.
#[derive(Debug, Clone, PartialEq)]
pub struct StampedBatch {
    /// The log time at which the batch is applied.
    pub time: LogTime,
    /// An encoded `Batch` of the group's schema.
    pub batch: Bytes,
}

impl fmt::Display for StampedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes at {}", self.batch.len(), self.time)
    }
}

/// The name and address of a node in Raft's membership.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberInfo {
    pub rpc_address: String,
    pub name: String,
}

openraft::declare_raft_types!(
    pub TypeConfig:
        D = StampedBatch,
        R = (),
        NodeId = NodeId,
        Node = MemberInfo,
);

pub(crate) type RaftMetrics = openraft::RaftMetrics<TypeConfig>;
pub type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type RaftLogEntry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
