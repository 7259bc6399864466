//! A cluster that was lost, made again: from a backup, or from what one node has on its disk.

pub mod backup;
pub mod recover;
pub(crate) mod repair;
pub mod restore;
pub(crate) mod scrub;
pub(crate) mod survey;
