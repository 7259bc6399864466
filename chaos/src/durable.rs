//! The workload of persistent sessions (P4, P8): streams of numbered messages at QoS 1 and 2.
//!
//! Each subscriber must receive every message that was acknowledged to its publisher: at least once at QoS 1, exactly
//! once at QoS 2, and each stream in order. `run` and `rolling` start this workload with a [`workload::DurableWorkload`].

pub mod check;
pub mod workload;
mod dial;
mod subscriber_session;
mod publisher_session;
mod phase;
pub mod plan;
mod publisher;
mod subscriber;
pub mod stats;
