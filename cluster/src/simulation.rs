//! Whole nodes in one thread: the real roster, shards, Raft, leases and links, on a simulated network with virtual time,
//! and disks that lose what was not synced. Everything follows from a seed, so a seed that fails fails again.
//!
//! Only the crate's own tests have this, for only they may put another clock, network and chance under its code.

mod appliance;
mod broker;
mod chance;
mod clients;
mod clocks;
mod collector;
mod disks;
mod filler;
mod gates;
mod monotonic;
mod node;
mod record;
mod run;
mod tests;
mod visit;

use std::cell::Cell;
use std::io;
use std::path::Path;
use std::time::Duration;

use rollcall_proto::time::BootTime;
use rollcall_storage::Room;
use rollcall_util::clock;

use crate::transport::wiring::Wire;

/// What has passed since the machine's start when a simulation begins.
const BOOTED: Duration = Duration::from_secs(1_000);

thread_local! {
    /// What time it is for those who look at nodes while none of them runs.
    static BETWEEN_STEPS: Cell<Option<Duration>> = const { Cell::new(None) };
}

pub(crate) fn is_on() -> bool {
    turmoil::in_simulation()
}

/// The simulated monotonic clock, or the real one outside a simulation.
pub(crate) fn boottime() -> BootTime {
    let elapsed = turmoil::sim_elapsed().or_else(|| BETWEEN_STEPS.get());
    elapsed.map_or_else(clock::boottime, |elapsed| BootTime::default() + BOOTED + elapsed)
}

/// The simulated wall clock of the calling node, or the real one outside a simulation.
pub(crate) fn wall_ms() -> u64 {
    let simulated = |since: Duration| (since.as_millis() as u64).saturating_add_signed(clocks::ahead());
    turmoil::since_epoch().map_or_else(clock::wall_ms, simulated)
}

/// How much room a simulated node's disk has.
pub(crate) fn room(folder: &Path) -> Option<io::Result<Room>> {
    is_on().then(|| disks::room(folder))
}

pub(crate) async fn connect(address: String) -> io::Result<Wire> {
    let stream = turmoil::net::TcpStream::connect(address).await?;
    wire(stream)
}

fn wire(stream: turmoil::net::TcpStream) -> io::Result<Wire> {
    Ok(Wire::Encrypted(Box::new(gates::Gated::new(stream)?)))
}
