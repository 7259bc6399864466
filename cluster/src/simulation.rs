//! Deterministic simulation of a whole cluster on one thread.
//!
//! The real roster, shards, Raft, leases and links run on a simulated network (turmoil) with virtual time, and on disks
//! that lose unsynced writes in a crash. Everything is determined by a seed, so a failing seed can be replayed.
//!
//! This module exists only in the crate's own tests, because only they can replace its clock, network and randomness.
//! The functions below are those hooks.

mod appliance;
mod broker;
mod clients;
mod clocks;
mod collector;
mod disks;
mod filler;
mod gates;
mod monotonic;
mod node;
mod recorder;
mod run;
mod seeded_rng;
mod sim_client;
mod tests;

use std::cell::Cell;
use std::io;
use std::path::Path;
use std::time::Duration;

use rollcall_proto::time::BootTime;
use rollcall_storage::DiskSpace;
use rollcall_util::clock;

use crate::transport::socket::NodeSocket;

/// The simulated machines' uptime when a simulation starts.
const UPTIME_AT_START: Duration = Duration::from_secs(1_000);

thread_local! {
    /// The simulated time for code that inspects nodes between two steps, when turmoil reports none.
    static ELAPSED_BETWEEN_STEPS: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Returns whether the caller runs inside a simulation.
pub(crate) fn is_active() -> bool {
    turmoil::in_simulation()
}

/// Returns the simulated monotonic clock, or the real one outside a simulation.
pub(crate) fn boottime() -> BootTime {
    let elapsed = turmoil::sim_elapsed().or_else(|| ELAPSED_BETWEEN_STEPS.get());
    elapsed.map_or_else(clock::boottime, |elapsed| BootTime::default() + UPTIME_AT_START + elapsed)
}

/// Returns the calling node's simulated wall clock, or the real one outside a simulation.
pub(crate) fn wall_ms() -> u64 {
    let simulated = |since: Duration| (since.as_millis() as u64).saturating_add_signed(clocks::current_skew_ms());
    turmoil::since_epoch().map_or_else(clock::wall_ms, simulated)
}

/// Returns the space on a simulated node's disk, or `None` outside a simulation.
pub(crate) fn disk_space(dir: &Path) -> Option<io::Result<DiskSpace>> {
    is_active().then(|| disks::disk_space(dir))
}

/// Connects to another node over the simulated network.
pub(crate) async fn connect(address: String) -> io::Result<NodeSocket> {
    let stream = turmoil::net::TcpStream::connect(address).await?;
    wrap_stream(stream)
}

/// Wraps a simulated TCP stream, so that network partitions can stall it.
fn wrap_stream(stream: turmoil::net::TcpStream) -> io::Result<NodeSocket> {
    Ok(NodeSocket::Encrypted(Box::new(gates::GatedStream::new(stream)?)))
}
