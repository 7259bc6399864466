//! The interface through which a simulator replaces a node's clock, network, disk and threads.
//!
//! In production none is installed, and each use costs one load and one branch. Libraries read the wall clock and random
//! bytes, and write and sync files, through the C library, so a simulator replaces those functions there.

use std::any::Any;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;
/// The result of [`BlockingWork`], with its type erased.
pub type BlockingOutput = Box<dyn Any + Send>;
pub type BlockingWork = Box<dyn FnOnce() -> BlockingOutput + Send>;

static SIMULATOR: OnceLock<&'static dyn Simulator> = OnceLock::new();

/// Simulates the machines of all nodes in this process. Each call refers to the node on whose runtime it is made.
pub trait Simulator: Sync {
    /// Replaces [`crate::time_since_boot`].
    fn time_since_boot(&self) -> Duration;

    /// Listens on a port.
    ///
    /// # Errors
    /// If the port is in use.
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn SimulatedListener>>;

    fn connect(&self, address: SocketAddr) -> BoxFuture<io::Result<Box<dyn SimulatedStream>>>;

    /// Returns the size and the free space of the disk that holds `path`.
    ///
    /// # Errors
    /// If `path` cannot be read.
    fn disk_space(&self, path: &Path) -> io::Result<DiskSpace>;

    /// Returns how much of its memory limit the node seems to use.
    fn used_memory_percent(&self) -> u64;

    /// Returns the feature level of another version that the node stands for, if it stands for one.
    fn feature_level(&self) -> Option<u32>;

    /// Decides what goes wrong with the next attempt to send a batch of commands to a leader.
    fn next_proposal_fault(&self) -> Option<ProposalFault>;

    /// Replaces the pool of threads for blocking work.
    fn run_blocking(&self, work: BlockingWork) -> BoxFuture<BlockingOutput>;

    /// Replaces a thread that writes files. `write` is called once the returned waker has been woken and the disk is ready.
    fn spawn_disk_worker(&self, write: Box<dyn FnMut() + Send>) -> Waker;
}

/// What can happen to a batch of commands when connections break and leaders change. A network alone causes these too rarely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalFault {
    /// The batch does not reach the leader.
    LostRequest,
    /// The batch reaches the leader, but its node does not learn that.
    LostResponse,
    /// The batch is held up for this long, so that later ones overtake it.
    Delayed(Duration),
    /// A second copy reaches the leader this much later.
    Repeated(Duration),
}

/// A listening socket of a [`Simulator`].
pub trait SimulatedListener: Send + Sync {
    fn local_addr(&self) -> SocketAddr;
    /// Polls for the next connection, which comes with its peer's address.
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<(Box<dyn SimulatedStream>, SocketAddr)>;
}

/// One end of a TCP connection of a [`Simulator`]. Dropping it closes the connection.
pub trait SimulatedStream: Send + Sync {
    fn local_addr(&self) -> SocketAddr;
    /// Returns whether [`Self::poll_peek`] is ready.
    fn is_readable(&self) -> bool;
    /// Replaces [`crate::has_peer_closed`].
    fn has_peer_closed(&self) -> bool;
    /// Replaces [`crate::time_since_last_data`].
    fn time_since_last_data(&self) -> Duration;
    /// Polls for a copy of the first received bytes, which is empty at the end of the stream.
    fn poll_peek(&self, cx: &mut Context<'_>, max_bytes: usize) -> Poll<io::Result<Vec<u8>>>;
    /// Removes the first received bytes.
    fn consume(&self, bytes: usize);
    /// Polls for room in the send window, and sends as many bytes as fit.
    fn poll_write(&self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>>;
    /// Ends the outgoing direction.
    fn shutdown(&self);
}

/// The size and free space of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// The space that is available to unprivileged processes.
    pub free_bytes: u64,
    pub total_bytes: u64,
}

impl DiskSpace {
    /// Stands for a file system without a fixed size: 1 PiB, all of it free.
    pub const UNLIMITED: DiskSpace = DiskSpace { free_bytes: 1 << 50, total_bytes: 1 << 50 };

    /// Queries the file system that contains `path`.
    ///
    /// # Errors
    /// If `statvfs` fails.
    pub fn query(path: &Path) -> io::Result<DiskSpace> {
        if let Some(simulator) = simulator() {
            return simulator.disk_space(path);
        }
        let stat = rustix::fs::statvfs(path)?;
        Ok(DiskSpace::from_blocks(stat.f_bavail, stat.f_blocks, stat.f_frsize))
    }

    /// Some network and FUSE file systems have no fixed size. They report 0, or a number that is too large to compute with.
    fn from_blocks(free_blocks: u64, total_blocks: u64, block_bytes: u64) -> DiskSpace {
        let bytes = |blocks: u64| blocks.saturating_mul(block_bytes).min(Self::UNLIMITED.total_bytes);
        match bytes(total_blocks) {
            0 => Self::UNLIMITED,
            total_bytes => DiskSpace { free_bytes: bytes(free_blocks), total_bytes },
        }
    }
}

/// Runs all nodes of this process on `simulator`. Call it before the first node starts.
///
/// # Panics
/// If a simulator is already installed.
pub fn install_simulator(simulator: &'static dyn Simulator) {
    assert!(SIMULATOR.set(simulator).is_ok(), "a simulator is already installed");
}

/// Returns the installed simulator, or `None` in production.
#[inline]
pub fn simulator() -> Option<&'static dyn Simulator> {
    SIMULATOR.get().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_system_without_a_size_is_unlimited_and_a_full_one_is_not() {
        assert_eq!(DiskSpace::from_blocks(0, 0, 4096), DiskSpace::UNLIMITED);
        assert_eq!(DiskSpace::from_blocks(5, 10, 0), DiskSpace::UNLIMITED);
        assert_eq!(DiskSpace::from_blocks(u64::MAX, u64::MAX, 4096), DiskSpace::UNLIMITED);
        assert_eq!(DiskSpace::from_blocks(0, 10, 4096), DiskSpace { free_bytes: 0, total_bytes: 40_960 });
    }
}
