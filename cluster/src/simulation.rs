//! Whole nodes in one thread: the real roster, shards, Raft, leases and links, on a simulated network with virtual time,
//! and disks that lose what was not synced. Everything follows from a seed, so a seed that fails fails again.
//!
//! Only the crate's own tests have this, for only they may put another clock, network and chance under its code.

mod appliance;
mod broker;
mod seeded_rng;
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
mod tests;
mod sim_client;

use std::cell::Cell;
use std::io;
use std::path::Path;
use std::time::Duration;

use rollcall_proto::time::BootTime;
use rollcall_storage::DiskSpace;
use rollcall_util::clock;

use crate::transport::socket::NodeSocket;

/// What has passed since the machine's start when a simulation begins.
const UPTIME_AT_START: Duration = Duration::from_secs(1_000);

thread_local! {
    /// What time it is for those who look at nodes while none of them runs.
    static ELAPSED_BETWEEN_STEPS: Cell<Option<Duration>> = const { Cell::new(None) };
}

pub(crate) fn is_active() -> bool {
    turmoil::in_simulation()
}

/// The simulated monotonic clock, or the real one outside a simulation.
pub(crate) fn boottime() -> BootTime {
    let elapsed = turmoil::sim_elapsed().or_else(|| ELAPSED_BETWEEN_STEPS.get());
    elapsed.map_or_else(clock::boottime, |elapsed| BootTime::default() + UPTIME_AT_START + elapsed)
}

/// The simulated wall clock of the calling node, or the real one outside a simulation.
pub(crate) fn wall_ms() -> u64 {
    let simulated = |since: Duration| (since.as_millis() as u64).saturating_add_signed(clocks::current_skew_ms());
    turmoil::since_epoch().map_or_else(clock::wall_ms, simulated)
}

/// How much room a simulated node's disk has.
pub(crate) fn disk_space(dir: &Path) -> Option<io::Result<DiskSpace>> {
    is_active().then(|| disks::disk_space(dir))
}

pub(crate) async fn connect(address: String) -> io::Result<NodeSocket> {
    let stream = turmoil::net::TcpStream::connect(address).await?;
    wrap_stream(stream)
}

fn wrap_stream(stream: turmoil::net::TcpStream) -> io::Result<NodeSocket> {
    Ok(NodeSocket::Encrypted(Box::new(gates::GatedStream::new(stream)?)))
}
