//! The plain numbers of messages as what they are.

use super::{node, roster, shard};
use crate::ids::{Epoch, GroupId, LogIndex, NodeEpoch, NodeId, Seq};

macro_rules! fields {
    ($($message:ty { $($field:ident: $kind:ident),* })*) => {$(
        impl $message {$(
            pub fn $field(&self) -> $kind {
                $kind(self.$field)
            }
        )*}
    )*};
}

fields! {
    node::HelloRequest { node: NodeId }
    node::HelloReply { node: NodeId }
    node::SurveyRequest { node: NodeId }
    node::SurveyReply { node: NodeId }
    node::LogPosition { group: GroupId }
    node::PingRequest { to: NodeId }
    node::TakeOverRequest { node: NodeId }
    node::Turn { node: NodeId, node_epoch: NodeEpoch }
    node::TurnRequest { shard: GroupId }
    node::DrainRequest { node: NodeId }
    node::BackupStep { group: GroupId }
    node::BackupPart { index: LogIndex, seq: Seq }
    node::LogId { node: NodeId }
    node::Vote { node: NodeId }
    node::Member { id: NodeId }
    node::AppendRequest { to: NodeId }
    node::Heartbeat { from: NodeId }
    node::Led { group: GroupId }
    node::VoteRequest { group: GroupId, to: NodeId }
    node::TransferLeaderRequest { group: GroupId, to: NodeId }
    node::SnapshotMeta { seq: Seq }
    node::SnapshotHead { group: GroupId, to: NodeId }
    node::ProposeRequest { group: GroupId }
    node::ConfirmRequest { group: GroupId }
    node::InboxOpen { shard: GroupId, incarnation: Epoch, index: LogIndex }
    node::ReadRetained { shard: GroupId, index: LogIndex }
    node::FollowUp { node: NodeId, node_epoch: NodeEpoch }
    node::LeaseGrant { index: LogIndex }
    node::ForwardOpen { node: NodeId }
    roster::Batch { node: NodeId, node_epoch: NodeEpoch }
    roster::Placement { shard: GroupId }
    roster::NodeDown { node: NodeId, epoch: NodeEpoch }
    roster::NodeLeaving { node: NodeId }
    roster::NodeRemoved { node: NodeId }
    roster::Recovered { node: NodeId }
    roster::Reap { node: NodeId, epoch: NodeEpoch }
    roster::WillId { epoch: Epoch }
    roster::Overflowed { incarnation: Epoch }
    roster::Release { epoch: Epoch }
    roster::Subscribe { epoch: Epoch }
    roster::Unsubscribe { epoch: Epoch }
    roster::NodeEpoch { epoch: NodeEpoch }
    roster::Granted { epoch: Epoch, incarnation: Epoch }
    roster::Event { seq: Seq, epoch: Epoch }
    roster::Header { seq: Seq, forgotten_epoch: Epoch }
    roster::PendingWill { epoch: Epoch }
    roster::Node { id: NodeId, epoch: NodeEpoch }
    roster::Orphans { node: NodeId, epoch: NodeEpoch }
    roster::Session { epoch: Epoch, incarnation: Epoch }
    roster::Owner { node: NodeId, node_epoch: NodeEpoch }
    shard::Batch { node: NodeId, node_epoch: NodeEpoch }
    shard::Open { incarnation: Epoch, epoch: Epoch, roster_index: LogIndex }
    shard::Target { incarnation: Epoch }
    shard::Origin { incarnation: Epoch }
    shard::Acknowledge { incarnation: Epoch, epoch: Epoch }
    shard::Receive { incarnation: Epoch, epoch: Epoch }
    shard::ShardTargets { shard: GroupId }
    shard::Complete { incarnation: Epoch, epoch: Epoch }
    shard::Close { incarnation: Epoch, roster_index: LogIndex }
    shard::Inbox { incarnation: Epoch, epoch: Epoch, roster_index: LogIndex }
}

macro_rules! lists_of_nodes {
    ($($message:ty { $field:ident })*) => {$(
        impl $message {
            pub fn $field(&self) -> impl Iterator<Item = NodeId> + '_ {
                self.$field.iter().copied().map(NodeId)
            }
        }
    )*};
}

lists_of_nodes! {
    node::Voters { ids }
    node::ConfirmReply { members }
    node::FollowUp { apart }
    roster::Placement { members }
}

impl node::NotLeader {
    /// With the node that leads instead, if it is known.
    pub fn but(leader: Option<NodeId>) -> Self {
        node::NotLeader { leader: leader.map(|leader| leader.0) }
    }

    pub fn known_leader(&self) -> Option<NodeId> {
        self.leader.map(NodeId)
    }
}

impl roster::Placement {
    /// Whether that node is to have a replica of the shard.
    pub fn is_on(&self, node: NodeId) -> bool {
        self.members.contains(&node.0)
    }
}
