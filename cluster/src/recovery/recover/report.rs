//! What the disk of a stopped node holds. The operator carries these reports between the surviving nodes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The replicas on one surviving node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurvivorReport {
    pub(super) name: String,
    pub(super) node_id: u64,
    pub(super) rpc_address: String,
    /// Random, so that no two recoveries assign the same node ids.
    pub(super) nonce: u64,
    /// The number of shards before any split. 0 if the node has not received the start of the roster's log.
    pub(super) shard_count: u32,
    /// Whether the node has found that its data contradicts the cluster's.
    pub(super) is_diverged: bool,
    /// By group id.
    pub(super) replicas: BTreeMap<u32, StoredReplica>,
}

/// One node's replica of one Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredReplica {
    pub last: LastEntry,
    pub voted_term: u64,
    /// The names of the voters and learners in its latest membership, by node id.
    pub members: BTreeMap<u64, String>,
    /// There are two sets during a membership change.
    pub voter_sets: Vec<BTreeSet<u64>>,
    /// False if it was still being copied or repaired.
    pub is_complete: bool,
    /// Whether files of its messages are missing. Its log still counts, and it may have the files that others lack.
    #[serde(default)]
    pub lacks_body_files: bool,
    /// The index of its snapshot. A replica that is behind that can catch up only by getting the snapshot.
    #[serde(default)]
    pub snapshot_index: u64,
    /// The parent and the first slot of each split that it knows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub splits: Vec<(u32, u32)>,
    /// How many of those its snapshot knows. The data of a later child is still in this replica.
    #[serde(default)]
    pub snapshot_split_count: usize,
    /// The generation of the latest recovery that it knows.
    #[serde(default)]
    pub generation: u64,
    /// Only for the roster, by the id of a split's child: its first voters that have been its members ever since.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub founders: BTreeMap<u32, Vec<u64>>,
}

/// The id of a log's last entry. As in Raft's elections, the greater one belongs to the better log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct LastEntry {
    pub term: u64,
    pub leader: u64,
    pub index: u64,
}

impl StoredReplica {
    pub(super) fn has_voter(&self, node_id: u64) -> bool {
        self.voter_sets.iter().any(|voters| voters.contains(&node_id))
    }
}
