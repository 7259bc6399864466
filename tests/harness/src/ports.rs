//! TCP ports for the processes under test.

use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

/// Below the range from which the kernel takes the source ports of outgoing connections (32768 and up on Linux): a
/// restarted node must find its port free although thousands of clients came and went meanwhile.
const FIRST: u16 = 12_000;
const LAST: u16 = 31_000;
/// Ports that a process reserves at once.
const BLOCK: u16 = 50;

/// The first of `count` consecutive ports of 127.0.0.1 that nobody listens on. No other test gets them while this
/// process runs, not even while the node that they are for is down.
pub fn consecutive(count: u16) -> u16 {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    assert!(count <= BLOCK, "at most {BLOCK} consecutive ports");
    let mut unused = UNUSED.lock().expect("there were free ports so far");
    if unused.len() < count.into() {
        *unused = reserve_block();
    }
    unused.start += count;
    unused.start - count
}

/// The UDP port with the block's first number serves as a lock, which the kernel releases when the process ends.
fn reserve_block() -> Range<u16> {
    let blocks = (FIRST..LAST).step_by(BLOCK.into());
    // Not the block of the test that has just ended: its programs may still be connecting.
    let start = std::process::id() as usize % blocks.len();
    for first in blocks.clone().skip(start).chain(blocks.take(start)) {
        if let Ok(lock) = UdpSocket::bind(("127.0.0.1", first))
            && (first..first + BLOCK).all(is_free)
        {
            std::mem::forget(lock);
            return first..first + BLOCK;
        }
    }
    panic!("no {BLOCK} free ports between {FIRST} and {LAST}");
}

fn is_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}
