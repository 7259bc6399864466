//! Simulated skew of each node's wall clock.

use std::cell::RefCell;
use std::collections::HashMap;

use tokio::runtime::{Handle, Id};

#[derive(Default)]
struct ClockSkews {
    /// How far each node's clock is ahead, by node index. Negative if it is behind.
    skew_ms: Vec<i64>,
    /// The node that each Tokio runtime belongs to. A node gets a new runtime with each start.
    nodes: HashMap<Id, usize>,
}

thread_local! {
    static CLOCK_SKEWS: RefCell<ClockSkews> = RefCell::default();
}

/// Records that the calling runtime belongs to `node`.
pub(super) fn register_runtime(node: usize) {
    CLOCK_SKEWS.with_borrow_mut(|clocks| clocks.nodes.insert(Handle::current().id(), node));
}

pub(super) fn set_skew(node: usize, skew_ms: i64) {
    CLOCK_SKEWS.with_borrow_mut(|clocks| {
        clocks.skew_ms.resize(clocks.skew_ms.len().max(node + 1), 0);
        clocks.skew_ms[node] = skew_ms;
    });
}

/// Returns how far the calling node's clock is ahead. 0 outside a node.
pub(super) fn current_skew_ms() -> i64 {
    let Ok(runtime) = Handle::try_current() else { return 0 };
    CLOCK_SKEWS.with_borrow(|clocks| {
        let node = clocks.nodes.get(&runtime.id());
        node.and_then(|node| clocks.skew_ms.get(*node)).copied().unwrap_or_default()
    })
}
