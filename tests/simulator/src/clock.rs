//! Virtual time, and which node is running.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::runtime::{self, Handle};

/// The machines' uptime when a simulation starts.
pub const UPTIME_AT_START: Duration = Duration::from_secs(100);
/// The wall-clock time at the start: 1 January 2026.
const UNIX_TIME_AT_START: Duration = Duration::from_secs(1_767_225_600);

static STEP_TIME_MS: AtomicU64 = AtomicU64::new(0);
static STARTED_AT: OnceLock<Instant> = OnceLock::new();

thread_local! {
    /// The node that each runtime belongs to.
    static NODES: RefCell<HashMap<runtime::Id, usize>> = RefCell::default();
    /// How far each node's wall clock is ahead, in seconds.
    static WALL_CLOCK_OFFSETS: RefCell<HashMap<usize, i64>> = RefCell::default();
    /// Set while [`now`] reads Tokio's clock, which may read the system's in turn.
    static IS_READING: Cell<bool> = const { Cell::new(false) };
}

/// Starts virtual time. The calling thread's system clock must already be simulated.
pub(crate) fn start() {
    STARTED_AT.set(Instant::now()).unwrap();
}

/// Returns the virtual time at which the current step began. Each host then advances its own clock to the next step.
pub fn step_time() -> Duration {
    Duration::from_millis(STEP_TIME_MS.load(Ordering::Relaxed))
}

pub(crate) fn set_step_time(time: Duration) {
    STEP_TIME_MS.store(time.as_millis() as u64, Ordering::Relaxed);
}

/// Returns the virtual time of the running host.
pub fn now() -> Duration {
    let Some(started_at) = STARTED_AT.get().filter(|_| !IS_READING.get()) else { return step_time() };
    IS_READING.set(true);
    let now = tokio::time::Instant::now();
    IS_READING.set(false);
    now.into_std() - *started_at
}

/// Returns the running host's wall clock.
pub(crate) fn unix_time() -> Duration {
    let offset = current_node().and_then(|node| WALL_CLOCK_OFFSETS.with_borrow(|offsets| offsets.get(&node).copied()));
    let time = UNIX_TIME_AT_START + now();
    Duration::new(time.as_secs().saturating_add_signed(offset.unwrap_or(0)), time.subsec_nanos())
}

pub fn set_wall_clock_offset(node: usize, seconds: i64) {
    WALL_CLOCK_OFFSETS.with_borrow_mut(|offsets| offsets.insert(node, seconds));
}

/// Makes the calling task's runtime that of `node`.
pub(crate) fn register_runtime(node: usize) {
    NODES.with_borrow_mut(|nodes| nodes.insert(Handle::current().id(), node));
}

pub(crate) fn unregister_runtime(node: usize) {
    NODES.with_borrow_mut(|nodes| nodes.retain(|_, owner| *owner != node));
}

/// Returns the running node. It is `None` for the clients.
pub fn current_node() -> Option<usize> {
    let runtime = Handle::try_current().ok()?.id();
    NODES.with_borrow(|nodes| nodes.get(&runtime).copied())
}
