//! Commands on their way into the replicated logs: who proposes, who leads, who holds a lease, and Raft itself.

mod arrival;
pub(crate) mod calendar;
pub(crate) mod changes;
pub(crate) mod context;
pub(crate) mod division;
pub(crate) mod follow;
pub(crate) mod groups;
pub(crate) mod heartbeat;
pub(crate) mod leader_client;
pub(crate) mod leader_service;
pub mod lease;
mod liveness;
pub(crate) mod log_writer;
pub(crate) mod propose;
pub(crate) mod raft;
pub(crate) mod reach;
pub(crate) mod snapshotter;
pub(crate) mod unavailable;
pub(crate) mod vote_guard;
