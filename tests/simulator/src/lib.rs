//! Runs the nodes of `rollcall serve` and their clients on one thread and in virtual time. Everything follows from a seed.
//!
//! - [`machines`]: the nodes' processes, and the steps in which time passes
//! - [`network`], [`disk`], [`clock`]: what those machines are made of
//! - [`scripted`]: runs a test that is written for real processes
//!
//! A process can run only one simulation, because the nodes and their libraries have process-wide state.
//! `docs/design/testing.md` says what is real.

// The simulator replaces functions of Linux's C library, in every program that links it.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "only tests use this crate, and a panic fails the test")]

mod c_library;
pub mod clock;
pub mod disk;
mod environment;
pub mod machines;
pub mod network;
mod process;
pub mod scripted;
mod thread;

pub use process::SimulatedProcess;
pub use thread::{ram_disk_dir, simulate};
