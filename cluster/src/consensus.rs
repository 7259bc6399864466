//! Commands on their way into the replicated logs: who proposes, who leads, who holds a lease, and Raft itself.

mod registration;
pub(crate) mod cluster_clock;
pub(crate) mod changes;
pub(crate) mod context;
pub(crate) mod partition;
pub(crate) mod lease_renewer;
pub(crate) mod groups;
pub(crate) mod heartbeat;
pub(crate) mod leader_client;
pub(crate) mod leader_service;
pub mod lease;
mod liveness;
pub(crate) mod log_writer;
pub(crate) mod propose;
pub(crate) mod raft;
pub(crate) mod peer_monitor;
pub(crate) mod snapshotter;
pub(crate) mod error;
pub(crate) mod vote_guard;
