//! The workload of persistent sessions (P4, P8): streams of numbered messages at QoS 1 and 2.
//!
//! Each subscriber must receive every message that was acknowledged to its publisher: at least once at QoS 1, exactly
//! once at QoS 2, and each stream in order. `run` and `rolling` start it with a [`workload::DurableWorkload`].

pub mod check;
mod dial;
mod phase;
pub mod plan;
mod publisher;
mod publisher_session;
pub mod stats;
mod subscriber;
mod subscriber_session;
pub mod workload;
