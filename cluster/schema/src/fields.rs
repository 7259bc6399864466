//! Accessors that return the plain integer fields of protobuf messages as the newtypes in [`crate::ids`].

use rollcall_proto::client_id::ClientId;
use rollcall_proto::message::Delivery;

use crate::ids::{Epoch, GroupId, LogIndex, NodeEpoch, NodeId, Seq};
use crate::{node, roster, shard};

/// Generates for each listed field a method of the same name that returns it as the given newtype.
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
    node::CommittedEntry { group: GroupId }
    node::HashStateRequest { to: NodeId, group: GroupId }
    node::LogPosition { group: GroupId }
    node::PingRequest { to: NodeId }
    node::LinkReport { node: NodeId }
    node::TakeOverRequest { node: NodeId }
    node::OrderingPermitId { node: NodeId, node_epoch: NodeEpoch }
    node::OrderingPermitRequest { shard: GroupId }
    node::DrainRequest { node: NodeId }
    node::BackupStep { group: GroupId }
    node::BackupPart { index: LogIndex, seq: Seq }
    node::LogId { node: NodeId }
    node::Vote { node: NodeId }
    node::RaftMember { id: NodeId }
    node::PeerRequest { to: NodeId }
    node::Heartbeat { from: NodeId }
    node::GroupTerm { group: GroupId }
    node::ShardSummary { shard: GroupId }
    node::VoteRequest { group: GroupId, to: NodeId }
    node::TransferLeaderRequest { group: GroupId, to: NodeId }
    node::SnapshotMeta { seq: Seq }
    node::SnapshotTransferHeader { group: GroupId, to: NodeId }
    node::ProposeRequest { group: GroupId }
    node::ConfirmRequest { group: GroupId }
    node::FollowerVote { node: NodeId }
    node::InboxStreamOpen { shard: GroupId, incarnation: Epoch, index: LogIndex }
    node::ReadRetainedRequest { shard: GroupId, index: LogIndex }
    node::FollowerReport { node: NodeId, node_epoch: NodeEpoch }
    node::LeaseGrant { index: LogIndex }
    node::ForwardOpen { node: NodeId }
    node::GroupStreamOpen { node: NodeId }
    node::TenantStorageRequest { shard: GroupId, index: LogIndex }
    node::DelayedMessagesRequest { index: LogIndex }
    node::GroupDepthsRequest { shard: GroupId, index: LogIndex }
    node::GroupMessagesRequest { shard: GroupId, index: LogIndex }
    roster::RosterBatch { node: NodeId, node_epoch: NodeEpoch }
    roster::ShardPlacement { shard: GroupId }
    shard::ShardSplit { parent: GroupId, child: GroupId }
    roster::NodeDown { node: NodeId, epoch: NodeEpoch }
    roster::NodeLeaving { node: NodeId }
    roster::NodeRemoved { node: NodeId }
    roster::ClusterRecovered { node: NodeId }
    roster::ReapOrphans { node: NodeId, epoch: NodeEpoch }
    roster::WillId { epoch: Epoch }
    roster::InboxOverflowed { incarnation: Epoch }
    roster::Release { epoch: Epoch }
    roster::SubscribeCommand { epoch: Epoch }
    roster::UnsubscribeCommand { epoch: Epoch }
    roster::NodeEpochGranted { epoch: NodeEpoch }
    roster::ClaimGranted { epoch: Epoch, incarnation: Epoch, settled_epoch: Epoch }
    roster::LifecycleEvent { seq: Seq, epoch: Epoch }
    roster::RosterSnapshotHeader { seq: Seq, forgotten_epoch: Epoch }
    roster::PendingWillRecord { epoch: Epoch }
    roster::NodeRecord { id: NodeId, epoch: NodeEpoch }
    roster::OrphanedSessions { node: NodeId, epoch: NodeEpoch }
    roster::SessionRecord { epoch: Epoch, incarnation: Epoch }
    roster::GroupQueueRecord { incarnation: Epoch }
    roster::OwnerRecord { node: NodeId, node_epoch: NodeEpoch }
    shard::ShardBatch { node: NodeId, node_epoch: NodeEpoch }
    shard::OpenInbox { incarnation: Epoch, epoch: Epoch, roster_index: LogIndex, settled_epoch: Epoch }
    shard::InboxTarget { incarnation: Epoch }
    shard::HandoffOrigin { incarnation: Epoch }
    shard::Acknowledge { incarnation: Epoch, epoch: Epoch }
    shard::ReceiveQos2 { incarnation: Epoch, epoch: Epoch }
    shard::ShardTargets { shard: GroupId }
    shard::CompleteQos2 { incarnation: Epoch, epoch: Epoch }
    shard::CancelMessage { incarnation: Epoch, epoch: Epoch }
    shard::CloseInbox { incarnation: Epoch, roster_index: LogIndex }
    shard::InboxRecord { incarnation: Epoch, epoch: Epoch, roster_index: LogIndex }
}

/// Generates for each listed repeated field a method of the same name that iterates over it as node ids.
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
    node::VoterSet { ids }
    node::ConfirmReply { members }
    roster::ShardPlacement { members }
}

impl node::NotLeader {
    /// Creates the rejection with a hint at the current leader, if that is known.
    pub fn with_leader(leader: Option<NodeId>) -> Self {
        node::NotLeader { leader: leader.map(|leader| leader.0) }
    }

    pub fn known_leader(&self) -> Option<NodeId> {
        self.leader.map(NodeId)
    }
}

impl roster::ShardPlacement {
    /// Returns whether this placement puts a replica of the shard on `node`.
    pub fn is_on(&self, node: NodeId) -> bool {
        self.members.contains(&node.0)
    }
}

impl shard::InboxTarget {
    /// Creates the target that adds a delivery to the inbox of one session.
    pub fn for_delivery(client_id: &str, incarnation: Epoch, delivery: &Delivery) -> Self {
        shard::InboxTarget {
            client_id: client_id.into(),
            incarnation: incarnation.0,
            qos: delivery.qos as u32,
            retain: delivery.retain,
            subscription_ids: delivery.subscription_ids.as_slice().to_vec(),
            ..shard::InboxTarget::default()
        }
    }
}

impl shard::DeliveryEnd {
    pub fn new(kind: shard::DeliveryEndKind, may_have_been_sent: bool) -> Self {
        shard::DeliveryEnd { kind: kind.into(), may_have_been_sent, ..Self::default() }
    }
}

impl shard::shard_command::Kind {
    /// Returns the encoded message of a command that carries one.
    pub fn message(&self) -> Option<&prost::bytes::Bytes> {
        match self {
            Self::Enqueue(enqueue) => Some(&enqueue.message),
            Self::ReceiveQos2(receive) => Some(&receive.message),
            Self::Retain(retain) => Some(&retain.message),
            Self::Delay(delay) => Some(&delay.message),
            Self::Open(_)
            | Self::Acknowledge(_)
            | Self::CompleteQos2(_)
            | Self::ConfirmHandoffs(_)
            | Self::Close(_)
            | Self::Sweep(_)
            | Self::ForgetOrigins(_)
            | Self::TakeFromGroup(_)
            | Self::PurgeGroup(_)
            | Self::ReleaseClaim(_)
            | Self::MoveDeadLetter(_)
            | Self::RetryDeadLetters(_)
            | Self::Cancel(_)
            | Self::ConfirmReceipts(_)
            | Self::AdvanceDelayed(_)
            | Self::CancelDelayed(_)
            | Self::DiscardBodies(_) => None,
        }
    }
}

impl shard::DeadLetterReason {
    /// Returns the name that logs, the API and dead letters show.
    pub fn as_str(self) -> &'static str {
        match self {
            shard::DeadLetterReason::MaxDeliveries => "max_deliveries",
            shard::DeadLetterReason::Rejected => "rejected",
            shard::DeadLetterReason::SessionEnded => "session_ended",
            shard::DeadLetterReason::Damaged => "damaged",
        }
    }
}

impl node::PingReply {
    /// Returns whether the node counts as a replica of a group of which it is a voter.
    pub fn has_caught_up(&self, group: GroupId) -> bool {
        self.caught_up.as_ref().is_some_and(|caught_up| caught_up.groups.contains(&group.0))
    }
}

/// Adds `client_id()` to messages whose field of that name was checked before it was proposed or stored.
macro_rules! client_id_fields {
    ($($message:ident),* $(,)?) => {
        $(impl roster::$message {
            #[inline]
            pub fn client_id(&self) -> &ClientId {
                ClientId::from_validated(&self.client_id)
            }
        })*
    };
}

client_id_fields! {
    AbsenceRecord, Claim, ErasePresence, InboxOverflowed, KickSession, LifecycleEvent, PendingWillRecord, Release,
    SessionRecord, SubscribeCommand, UnsubscribeCommand, WillId,
}
