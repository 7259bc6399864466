//! Fault injection, workloads and checkers for Rollcall clusters.
//!
//! The `rollcall-chaos` binary is a command line around this library. The integration tests reuse the disk, clock and
//! network faults, and the simulator in `tests/simulation` executes [`run`] on simulated hosts.

pub mod access;
pub mod api;
pub mod check;
pub mod clock;
pub mod cluster;
pub mod disk;
pub mod durable;
pub mod failover;
pub mod flood;
pub mod gather;
pub mod history;
pub mod load;
pub mod mass;
pub mod mqtt;
pub mod net;
pub mod noisy_tenant;
pub mod options;
pub mod presence;
pub mod rolling;
pub mod run;
pub mod shared_groups;
pub mod sinks;
pub mod sockets;
