//! Keeps the local [presence history](crate::replica::presence_history) up to date.
//!
//! A background task (`indexer`) adds the events in large batches. A node whose event log no longer reaches back far
//! enough copies the store of another node (`transfer`).

pub(crate) mod indexer;
pub(crate) mod transfer;
