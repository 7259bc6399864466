//! Keeps the local [presence history](crate::replica::presence_history) up to date.
//!
//! A background task (`indexer`) adds the events in large batches. A node whose event log no longer reaches back far
//! enough copies the store of another node (`transfer`). `heartbeat` bounds how late the end of a dead node's
//! connections is dated, and `size_limit` drops history when it grows too large.

pub(crate) mod heartbeat;
pub(crate) mod indexer;
mod size_limit;
pub(crate) mod transfer;
