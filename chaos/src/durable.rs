//! The workload of persistent sessions (P4, P8): streams of numbered messages at QoS 1 and 2.
//!
//! Each subscriber must receive every message that was acknowledged to its publisher: at least once at QoS 1, exactly
//! once at QoS 2, and each stream in order. `run` and `rolling` start this workload with a [`crew::Crew`].

pub mod check;
pub mod crew;
mod dial;
mod inbox;
mod outbox;
mod phase;
pub mod plan;
mod publisher;
mod subscriber;
pub mod tally;
