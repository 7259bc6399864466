//! Gets commands into the replicated logs: batching and proposing, the leader's side, leases, heartbeats, and the glue
//! to openraft.

pub(crate) mod admission;
pub(crate) mod batch_committer;
pub(crate) mod catch_up_target;
pub(crate) mod changes;
pub(crate) mod cluster_clock;
pub(crate) mod error;
pub(crate) mod group_environment;
pub(crate) mod group_labels;
pub(crate) mod groups;
pub(crate) mod heartbeat;
pub(crate) mod leader_client;
pub(crate) mod leader_rpc;
pub(crate) mod leader_service;
pub(crate) mod leader_task;
pub mod lease;
pub(crate) mod lease_renewer;
pub(crate) mod link_health;
mod liveness;
pub(crate) mod local_status;
mod logged_part;
mod peer_calls;
pub(crate) mod peer_monitor;
pub(crate) mod peer_server;
mod pipeline;
pub(crate) mod propose;
pub(crate) mod quorum;
pub(crate) mod raft;
mod registration;
pub(crate) mod roster_queue;
pub(crate) mod snapshotter;
pub(crate) mod state_budget;
pub(crate) mod transfer_gate;
pub(crate) mod vote_guard;
