//! How many callers from one address are connecting at once: who only connects and is silent takes nobody else's place.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// Callers that have not come in yet, by address.
#[derive(Debug, Clone, Default)]
pub struct HandshakeLimiter(Arc<Mutex<HashMap<IpAddr, usize>>>);

/// One of them, as long as it is kept.
#[derive(Debug)]
pub struct HandshakePermit {
    address: IpAddr,
    limiter: HandshakeLimiter,
}

impl HandshakeLimiter {
    /// `None` where `most` from that address are there already.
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
