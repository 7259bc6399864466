//! Pure state machines: what the replicated logs mean, without a clock, a disk or a network.

pub mod flat_map;
pub mod inbox;
pub mod message;
pub mod page_map;
pub mod snapshot_records;
pub mod roster;
pub mod routes;
pub mod sorted_map;
pub mod targets;
pub mod delivery_options;
