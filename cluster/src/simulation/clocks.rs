//! Wall clocks that are wrong, each node's by as much as the simulation wants.

use std::cell::RefCell;
use std::collections::HashMap;

use tokio::runtime::{Handle, Id};

#[derive(Default)]
struct ClockSkews {
    /// In milliseconds, by node.
    skew_ms: Vec<i64>,
    /// Which node a runtime is of; a node has another one after each start.
    nodes: HashMap<Id, usize>,
}

thread_local! {
    static CLOCK_SKEWS: RefCell<ClockSkews> = RefCell::default();
}

/// The calling runtime is that node's.
pub(super) fn register_runtime(node: usize) {
    CLOCK_SKEWS.with_borrow_mut(|clocks| clocks.nodes.insert(Handle::current().id(), node));
}

pub(super) fn set_skew(node: usize, skew_ms: i64) {
    CLOCK_SKEWS.with_borrow_mut(|clocks| {
        clocks.skew_ms.resize(clocks.skew_ms.len().max(node + 1), 0);
        clocks.skew_ms[node] = skew_ms;
    });
}

/// By how much the clock of the node that asks is ahead.
pub(super) fn current_skew_ms() -> i64 {
    let Ok(runtime) = Handle::try_current() else { return 0 };
    CLOCK_SKEWS.with_borrow(|clocks| {
        let node = clocks.nodes.get(&runtime.id());
        node.and_then(|node| clocks.skew_ms.get(*node)).copied().unwrap_or_default()
    })
}
