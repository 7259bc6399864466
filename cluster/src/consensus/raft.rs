//! Raft, by openraft: the types that it is used with, its log, state machine and network.

mod heartbeat_client;
pub(crate) mod log;
pub(crate) mod machine;
pub(crate) mod heartbeat_acks;
pub(crate) mod network;
pub(crate) mod receive;
#[cfg(test)]
mod tests;
mod types;
pub(crate) mod wire;

use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

pub(crate) use machine::RaftSnapshot;
pub(crate) use types::{RaftLogEntry, LogId, RaftMetrics, TypeConfig, Vote};
pub use types::{MemberInfo, StampedBatch};

pub(crate) type Raft = openraft::Raft<TypeConfig, machine::GroupStateMachine>;

pub(crate) fn build_config(
    cluster: &str,
    heartbeat: Duration,
    election: Duration,
) -> Result<Arc<Config>, openraft::ConfigError> {
    let config = Config {
        cluster_name: cluster.into(),
        heartbeat_interval: heartbeat.as_millis() as u64,
        election_timeout_min: election.as_millis() as u64,
        election_timeout_max: election.as_millis() as u64 * 4 / 3,
        enable_pre_vote: Some(true),
        // A leader's entries reach its followers before its own disk has them. After a crash it could lack what they hold
        // of its term, and number other entries the same: replicas would differ for ever. So it never goes on in its old
        // term, and another election decides whose log counts.
        enable_leader_restore: Some(false),
        // We know the size of the log, openraft only its length: snapshots are asked for, and so is the end of old log.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // A follower that has lost entries gets them again. It does not vote meanwhile: see `VoteGuard`.
        allow_log_reversion: Some(true),
        install_snapshot_timeout: 60_000,
        max_payload_entries: 256,
        ..Config::default()
    };
    config.validate().map(Arc::new)
}
