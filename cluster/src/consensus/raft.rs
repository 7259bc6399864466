//! The glue to openraft: its type configuration, and the implementations of its log, state machine and network.

pub(crate) mod heartbeat_acks;
mod heartbeat_client;
pub(crate) mod log;
pub(crate) mod machine;
pub(crate) mod network;
mod spiller;
pub(crate) mod state_capture;
pub(crate) mod types;
pub(crate) mod wire;

use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

pub(crate) use machine::RaftSnapshot;
pub(crate) use types::{LogId, RaftLogEntry, RaftMetrics, TypeConfig, Vote};
pub use types::{MemberInfo, StampedBatch};

pub(crate) type Raft = openraft::Raft<TypeConfig, machine::RaftGroupStateMachine>;

/// Builds the openraft configuration that all groups use.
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
        // `HeartbeatSender` triggers the heartbeats, and only for groups that are in use.
        enable_tick: false,
        // Only `RaftGroup::update_candidacy` allows an election, also to a former leader that restarts.
        enable_elect: false,
        enable_leader_restore: Some(false),
        // openraft only counts entries, while `SnapshotScheduler` knows their size. So that triggers snapshots and
        // purges.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // A follower that has lost entries receives them again. It does not vote meanwhile: see `VoteGuard`.
        allow_log_reversion: Some(true),
        install_snapshot_timeout: 60_000,
        max_payload_entries: 256,
        ..Config::default()
    };
    config.validate().map(Arc::new)
}
