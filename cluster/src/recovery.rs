//! Recovery from data loss: backups, rebuilding a cluster from a backup or from one surviving node, and detecting and
//! repairing corruption.

pub mod backup;
pub(crate) mod body_repair;
pub(crate) mod divergence;
mod event_fetch;
pub mod recover;
pub(crate) mod repair;
pub mod restore;
pub(crate) mod scrub;
pub(crate) mod second_cluster;
pub(crate) mod state_check;
pub(crate) mod stored_data;
pub(crate) mod survey;
