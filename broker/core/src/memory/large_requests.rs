//! The memory for large requests of clients: long lists of filters, and the bodies of HTTP publishes.
//!
//! Memory pressure would come too late for these, because many would be accepted at once and grow only afterwards. So each
//! reserves all that it will need, and then runs at once or is refused. None waits, so none can hold another up.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rollcall_cluster::{MemoryBudget, MemoryPressure};

/// All large requests together may take this fraction (1/N) of `node.max_memory`.
const MEMORY_DIVISOR: u64 = 4;
/// They leave this fraction (1/N) of the limit free, however much else the node holds.
const FREE_MEMORY_DIVISOR: u64 = 10;

/// The reservations of one node's large requests.
pub struct LargeRequestPool {
    budget: Arc<MemoryBudget>,
    reserved: Mutex<ReservedBytes>,
}

#[derive(Default)]
struct ReservedBytes {
    total: u64,
    by_tenant: BTreeMap<Box<str>, u64>,
}

/// The memory of one request, which is released when this is dropped. It counts among the clients' buffers.
pub struct RequestReservation {
    pool: Arc<LargeRequestPool>,
    tenant: Option<Box<str>>,
    bytes: u64,
}

impl LargeRequestPool {
    pub(super) fn new(budget: Arc<MemoryBudget>) -> Arc<Self> {
        Arc::new(LargeRequestPool { budget, reserved: Mutex::default() })
    }

    /// Returns an empty reservation for a request of a client of this tenant, if any.
    pub fn begin_request(self: &Arc<Self>, tenant: Option<&str>) -> RequestReservation {
        RequestReservation { pool: self.clone(), tenant: tenant.map(Box::from), bytes: 0 }
    }

    /// Returns how much the node can still take, whatever is using its memory.
    fn unused_memory_bytes(&self) -> u64 {
        let max_bytes = self.budget.max_bytes();
        (max_bytes - max_bytes / FREE_MEMORY_DIVISOR).saturating_sub(self.budget.measure().unwrap_or_default())
    }
}

impl RequestReservation {
    /// Increases the reservation to at least `bytes`, and returns `false` instead if there is no room.
    pub fn try_grow_to(&mut self, bytes: u64) -> bool {
        let Some(growth) = bytes.checked_sub(self.bytes).filter(|growth| *growth > 0) else { return true };
        let budget = &self.pool.budget;
        let unused_bytes = self.pool.unused_memory_bytes();
        let mut reserved = self.pool.reserved.lock();
        let free_bytes = (budget.max_bytes() / MEMORY_DIVISOR).saturating_sub(reserved.total).min(unused_bytes);
        let of_tenant = self.tenant.as_ref().map(|tenant| reserved.by_tenant.get(tenant).copied().unwrap_or(0));
        // A tenant, or a request without one, may hold only as much as it leaves free. So there is always room for other
        // tenants and for smaller requests.
        let leaves_enough = of_tenant.unwrap_or(self.bytes) + growth <= free_bytes.saturating_sub(growth);
        // Otherwise the largest legal request could never run on a small node.
        let is_alone = reserved.total == self.bytes && budget.pressure() == MemoryPressure::Normal;
        if !leaves_enough && !is_alone {
            return false;
        }
        reserved.total += growth;
        if let Some(tenant) = &self.tenant {
            *reserved.by_tenant.entry(tenant.clone()).or_default() += growth;
        }
        drop(reserved);
        budget.record_client_buffers(self.bytes, bytes);
        self.bytes = bytes;
        true
    }
}

impl Drop for RequestReservation {
    fn drop(&mut self) {
        if self.bytes == 0 {
            return;
        }
        self.pool.budget.record_client_buffers(self.bytes, 0);
        let mut reserved = self.pool.reserved.lock();
        reserved.total -= self.bytes;
        if let Some(tenant) = &self.tenant
            && let Some(of_tenant) = reserved.by_tenant.get_mut(tenant)
        {
            *of_tenant -= self.bytes;
            if *of_tenant == 0 {
                reserved.by_tenant.remove(tenant);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    /// So large that the memory of the test program does not matter.
    const POOL_BYTES: u64 = 1 << 40;
    const SMALL_REQUEST_BYTES: u64 = POOL_BYTES / 128;

    fn new_pool() -> Arc<LargeRequestPool> {
        LargeRequestPool::new(MemoryBudget::new(MEMORY_DIVISOR * POOL_BYTES).into())
    }

    #[test]
    fn neither_one_tenant_nor_larger_requests_ever_lock_a_small_request_out() {
        for seed in 0..20 {
            let mut random = StdRng::seed_from_u64(seed);
            let pool = new_pool();
            let tenant = (seed % 2 == 0).then_some("acme");
            let min_bytes = if tenant.is_some() { 1 } else { 2 * SMALL_REQUEST_BYTES };
            let mut running = Vec::new();
            let mut refusal_count = 0;
            for _ in 0..200 {
                if !running.is_empty() && random.random_ratio(1, 4) {
                    running.swap_remove(random.random_range(0..running.len()));
                }
                let mut request = pool.begin_request(tenant);
                if request
                    .try_grow_to(min_bytes + (random.random_range(0..POOL_BYTES / 2) >> random.random_range(0..8)))
                {
                    running.push(request);
                } else {
                    refusal_count += 1;
                }
                assert!(running.iter().map(|request| request.bytes).sum::<u64>() <= POOL_BYTES, "seed {seed}");
                assert!(pool.begin_request(Some("globex")).try_grow_to(SMALL_REQUEST_BYTES), "seed {seed}");
            }
            assert!(refusal_count > 0, "seed {seed}");
            running.clear();
            assert_eq!((pool.budget.client_buffer_bytes(), pool.reserved.lock().total), (0, 0));
            assert!(pool.reserved.lock().by_tenant.is_empty());
        }
    }

    #[test]
    fn request_larger_than_the_pool_runs_alone() {
        let pool = new_pool();
        let mut request = pool.begin_request(None);
        assert!(request.try_grow_to(POOL_BYTES / 2) && request.try_grow_to(2 * POOL_BYTES));
        assert!(!pool.begin_request(None).try_grow_to(1));
    }

    #[test]
    fn buffers_of_slow_readers_do_not_take_the_room() {
        let pool = new_pool();
        pool.budget.record_client_buffers(0, 2 * POOL_BYTES);
        let mut requests = [pool.begin_request(None), pool.begin_request(None)];
        assert!(requests.iter_mut().all(|request| request.try_grow_to(SMALL_REQUEST_BYTES)));
    }
}
