//! Pure state machines: what the replicated logs mean, without a clock, a disk or a network.

pub mod flat;
pub mod inbox;
pub mod message;
pub mod pages;
pub mod records;
pub mod roster;
pub mod routes;
pub mod sorted;
pub mod targets;
pub mod wanted;
