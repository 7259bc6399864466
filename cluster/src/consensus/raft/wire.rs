//! Converts between openraft's types and their protobuf messages, which are used both on the network and on disk.

use std::collections::{BTreeMap, BTreeSet};

use openraft::vote::RaftLeaderId as _;
use openraft::{EntryPayload, Membership};
use rollcall_schema::ids::{LogTime, NodeId, Seq};
use rollcall_schema::node as wire;

use super::types::{LogId, MemberInfo, RaftLogEntry, SnapshotMeta, StampedBatch, StoredMembership, TypeConfig, Vote};

type LeaderId = openraft::type_config::alias::LeaderIdOf<TypeConfig>;

/// Why a protobuf message could not be converted to its openraft type.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WireError {
    #[error("a message between nodes lacks its {0}: the other side runs an incompatible version")]
    MissingField(&'static str),
    #[error("invalid membership: {0}")]
    InvalidMembership(String),
}

pub(crate) fn encode_log_id(id: &LogId) -> wire::LogId {
    wire::LogId { term: id.leader_id.term, node: id.leader_id.node_id.0, index: id.index }
}

pub(crate) fn decode_log_id(id: &wire::LogId) -> LogId {
    LogId { leader_id: LeaderId { term: id.term, node_id: id.node() }.to_committed(), index: id.index }
}

pub(crate) fn encode_vote(vote: &Vote) -> wire::Vote {
    wire::Vote { term: vote.leader_id.term, node: vote.leader_id.node_id.0, committed: vote.committed }
}

pub(crate) fn decode_vote(vote: Option<wire::Vote>) -> Result<Vote, WireError> {
    let vote = vote.ok_or(WireError::MissingField("vote"))?;
    Ok(Vote { leader_id: LeaderId { term: vote.term, node_id: vote.node() }, committed: vote.committed })
}

pub(crate) fn encode_entry(entry: &RaftLogEntry) -> wire::RaftEntry {
    let payload = match &entry.payload {
        EntryPayload::Blank => None,
        EntryPayload::Normal(stamped) => Some(wire::raft_entry::Payload::Command(wire::LoggedBatch {
            log_time_ms: stamped.time.0,
            batch: stamped.batch.clone(),
        })),
        EntryPayload::Membership(membership) => {
            Some(wire::raft_entry::Payload::Membership(encode_membership(membership)))
        }
    };
    wire::RaftEntry { log_id: Some(encode_log_id(&entry.log_id)), payload }
}

pub(crate) fn decode_entry(entry: wire::RaftEntry) -> Result<RaftLogEntry, WireError> {
    let log_id = decode_log_id(&entry.log_id.ok_or(WireError::MissingField("log id"))?);
    let payload = match entry.payload {
        None => EntryPayload::Blank,
        Some(wire::raft_entry::Payload::Command(command)) => {
            EntryPayload::Normal(StampedBatch { time: LogTime(command.log_time_ms), batch: command.batch })
        }
        Some(wire::raft_entry::Payload::Membership(membership)) => {
            EntryPayload::Membership(decode_membership(&membership)?)
        }
    };
    Ok(RaftLogEntry { log_id, payload })
}

pub(crate) fn encode_membership(membership: &Membership<NodeId, MemberInfo>) -> wire::RaftMembership {
    wire::RaftMembership {
        configs: membership
            .get_joint_config()
            .iter()
            .map(|voters| wire::VoterSet { ids: voters.iter().map(|voter| voter.0).collect() })
            .collect(),
        members: membership
            .nodes()
            .map(|(id, member)| wire::RaftMember {
                id: id.0,
                rpc_address: member.rpc_address.clone(),
                name: member.name.clone(),
            })
            .collect(),
    }
}

pub(crate) fn decode_membership(
    membership: &wire::RaftMembership,
) -> Result<Membership<NodeId, MemberInfo>, WireError> {
    let configs: Vec<BTreeSet<NodeId>> = membership.configs.iter().map(|voters| voters.ids().collect()).collect();
    let members: BTreeMap<NodeId, MemberInfo> = membership
        .members
        .iter()
        .map(|member| (member.id(), MemberInfo { rpc_address: member.rpc_address.clone(), name: member.name.clone() }))
        .collect();
    Membership::new(configs, members).map_err(|error| WireError::InvalidMembership(error.to_string()))
}

/// Encodes a snapshot's metadata. `seq` is the number of the last event before the snapshot.
pub(crate) fn encode_snapshot_meta(meta: &SnapshotMeta, seq: Seq) -> wire::SnapshotMeta {
    wire::SnapshotMeta {
        last_log_id: meta.last_log_id.as_ref().map(encode_log_id),
        membership_log_id: meta.last_membership.log_id().as_ref().map(encode_log_id),
        membership: Some(encode_membership(meta.last_membership.membership())),
        seq: seq.0,
    }
}

pub(crate) fn decode_snapshot_meta(meta: &wire::SnapshotMeta) -> Result<SnapshotMeta, WireError> {
    let membership = decode_membership(meta.membership.as_ref().ok_or(WireError::MissingField("membership"))?)?;
    Ok(SnapshotMeta {
        last_log_id: meta.last_log_id.as_ref().map(decode_log_id),
        last_membership: StoredMembership::new(meta.membership_log_id.as_ref().map(decode_log_id), membership),
    })
}

#[cfg(test)]
mod tests;
