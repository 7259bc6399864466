//! Reserves TCP ports of 127.0.0.1 for the processes under test.
//!
//! Ports are reserved in blocks. The lock on a block is the UDP port with its first number, so it works across threads,
//! processes and users, and the kernel releases it when its owner dies.

use std::net::{Ipv4Addr, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use tokio::net::TcpSocket;

use crate::simulation;

/// The ports that can be reserved. They are below the ephemeral ports (32768 and up on Linux), so that no client takes
/// the port of a node while it restarts.
const PORT_RANGE: Range<u16> = 12_000..31_000;
/// The ports that the released data directories name, in their rosters and sinks. They are never reserved.
pub const RELEASED_DATA_PORTS: Range<u16> = 21_000..22_000;
const BLOCK_SIZE: u16 = 50;
const BLOCK_COUNT: usize = ((PORT_RANGE.end - PORT_RANGE.start) / BLOCK_SIZE) as usize;

/// A block of consecutive ports that nobody else gets until it is dropped, even while nothing listens on them.
#[derive(Debug)]
pub struct PortBlock {
    unused: Range<u16>,
    /// `None` in a simulation, which has a network of its own.
    _lock: Option<UdpSocket>,
}

impl PortBlock {
    /// Reserves a block in which nothing listens. Panics if all blocks are taken.
    pub fn reserve() -> Self {
        // The search continues after the previous block. A released block is therefore reused last, when the clients
        // of its test have long stopped reconnecting.
        static CURSOR: AtomicUsize = AtomicUsize::new(0);
        if simulation::is_simulated() {
            let first = PORT_RANGE.start + CURSOR.fetch_add(1, Ordering::Relaxed) as u16 * BLOCK_SIZE;
            return Self { unused: first..first + BLOCK_SIZE, _lock: None };
        }
        let offset = std::process::id() as usize;
        let block = (0..2 * BLOCK_COUNT).find_map(|_| {
            let index = (offset + CURSOR.fetch_add(1, Ordering::Relaxed)) % BLOCK_COUNT;
            Self::try_reserve(PORT_RANGE.start + index as u16 * BLOCK_SIZE)
        });
        block.unwrap_or_else(|| panic!("no block of {BLOCK_SIZE} free ports in {PORT_RANGE:?}"))
    }

    fn try_reserve(first: u16) -> Option<Self> {
        if RELEASED_DATA_PORTS.contains(&first) {
            return None;
        }
        let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?;
        let unused = first..first + BLOCK_SIZE;
        unused.clone().all(is_free).then_some(Self { unused, _lock: Some(lock) })
    }

    /// Takes `count` consecutive ports from the block and returns the first. Panics if fewer are left.
    pub fn take(&mut self, count: u16) -> u16 {
        assert!(
            self.has_unused_ports(count),
            "{count} ports requested, but only {} are left in the block",
            self.unused.len()
        );
        let first = self.unused.start;
        self.unused.start += count;
        first
    }

    fn has_unused_ports(&self, count: u16) -> bool {
        self.unused.len() >= usize::from(count)
    }
}

/// Reserves `count` consecutive ports until this process exits, and returns the first.
///
/// Clusters use a [`PortBlock`] instead, which is released with them.
pub fn reserve_consecutive(count: u16) -> u16 {
    static BLOCKS: Mutex<Vec<PortBlock>> = Mutex::new(Vec::new());
    let mut blocks = BLOCKS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(block) = blocks.iter_mut().find(|block| block.has_unused_ports(count)) {
        return block.take(count);
    }
    let mut block = PortBlock::reserve();
    let first = block.take(count);
    blocks.push(block);
    first
}

fn is_free(port: u16) -> bool {
    // The probe must not listen. A process that another thread spawns at this moment holds a copy of the socket until
    // its exec, and a listening copy would make the node's own bind fail.
    let socket = TcpSocket::new_v4().expect("failed to create a socket");
    socket.set_reuseaddr(true).expect("failed to set SO_REUSEADDR");
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn concurrent_reservations_never_overlap_and_never_run_out() {
        const THREADS: usize = 8;
        let in_use = Mutex::new(HashSet::new());
        let reserve_many = || {
            for _ in 0..2 * BLOCK_COUNT / THREADS {
                let mut block = PortBlock::reserve();
                let first = block.take(BLOCK_SIZE);
                assert!(in_use.lock().unwrap().insert(first), "{first} is reserved twice");
                std::thread::yield_now();
                in_use.lock().unwrap().remove(&first);
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(reserve_many);
            }
        });
    }

    #[test]
    fn reserved_block_cannot_be_reserved_again() {
        let mut block = PortBlock::reserve();
        assert!(PortBlock::try_reserve(block.take(1)).is_none());
    }

    #[test]
    fn ports_of_released_data_are_never_reserved() {
        for _ in 0..BLOCK_COUNT {
            let block = PortBlock::reserve();
            assert!(!block.unused.clone().any(|port| RELEASED_DATA_PORTS.contains(&port)), "{block:?}");
        }
    }

    #[test]
    fn port_with_a_listener_is_not_free() {
        let mut block = PortBlock::reserve();
        let port = block.take(1);
        assert!(is_free(port));
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        assert!(!is_free(port));
    }

    #[test]
    fn consecutive_ranges_are_disjoint_across_blocks() {
        let ports: HashSet<u16> = (0..20).map(|_| reserve_consecutive(9)).flat_map(|first| first..first + 9).collect();
        assert_eq!(ports.len(), 20 * 9);
    }
}
