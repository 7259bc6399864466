//! Limits the concurrent handshakes per IP address, so that a peer which connects and then stalls cannot lock out the
//! others.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// Counts the unfinished handshakes of each IP address. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct HandshakeLimiter(Arc<Mutex<HashMap<IpAddr, usize>>>);

/// Counts as one unfinished handshake of an address until it is dropped.
#[derive(Debug)]
pub struct HandshakePermit {
    address: IpAddr,
    limiter: HandshakeLimiter,
}

impl HandshakeLimiter {
    /// Returns a permit, or `None` if `address` already has `max_per_address` of them.
    pub fn try_acquire(&self, address: IpAddr, max_per_address: usize) -> Option<HandshakePermit> {
        let mut counts = self.0.lock();
        let count = counts.entry(address).or_default();
        (*count < max_per_address).then(|| {
            *count += 1;
            HandshakePermit { address, limiter: self.clone() }
        })
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        let mut counts = self.limiter.0.lock();
        if let Entry::Occupied(mut count) = counts.entry(self.address) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}
