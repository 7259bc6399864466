//! Who is in the cluster, which shards are where, and what the leader does for all nodes.

pub mod balance;
pub(crate) mod maintenance;
pub(crate) mod join;
pub(crate) mod bootstrap;
pub(crate) mod placement;
pub(crate) mod time_sync;
pub(crate) mod upgrade;
pub(crate) mod watchdog;
