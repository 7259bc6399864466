//! Who is in the cluster, which shards are where, and what the leader does for all nodes.

pub mod balance;
pub(crate) mod housekeeper;
pub(crate) mod join;
pub(crate) mod member;
pub(crate) mod placement;
pub(crate) mod timekeeper;
pub(crate) mod upgrade;
pub(crate) mod watchdog;
