//! Builds a node's Tokio runtime, and saves wakeups while its load is moderate.
//!
//! Waking a thread costs more than handling a message. Two measures reduce the number of wakeups:
//!
//! - While one worker thread can do all the work, the others are on standby (see `standby`).
//! - Under a [`FleetLoad`], that worker polls its sockets at an interval, instead of waking up for each packet.

mod standby;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rollcall_cluster::FleetLoad;
use rollcall_util::clock::boottime;
use tokio::runtime::{Builder, Handle, Runtime};

use standby::StandbyController;

/// The poll interval is this fraction (1/n) of `cluster.batch_interval`.
const POLLS_PER_BATCH_INTERVAL: u32 = 8;
/// The longest poll interval. A message between two nodes waits for it twice.
const MAX_POLL_INTERVAL: Duration = Duration::from_micros(500);

thread_local! {
    /// Until when this worker should not poll the sockets again.
    static NEXT_POLL: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Decides what the worker threads of one runtime do when they run out of tasks.
#[derive(Default)]
pub struct IdlePolicy {
    standby: Arc<StandbyController>,
    /// Set once the node has started.
    polling: OnceLock<(Arc<FleetLoad>, Duration)>,
}

impl IdlePolicy {
    /// Builds a runtime with one worker per core, which follow the returned policy.
    ///
    /// # Errors
    /// If the operating system refuses a thread or a file descriptor.
    pub fn build_runtime(builder: &mut Builder) -> io::Result<(Runtime, Arc<IdlePolicy>)> {
        let policy = Arc::new(IdlePolicy::default());
        let for_workers = policy.clone();
        let runtime = builder.on_thread_park(move || for_workers.before_park()).enable_all().build()?;
        Ok((runtime, policy))
    }

    /// Enables polling at an interval for the node that runs on this runtime.
    pub fn enable_interval_polling(&self, server: &crate::server::Server) {
        let config = server.node.cluster.config();
        let interval = MAX_POLL_INTERVAL.min(config.batch_interval / POLLS_PER_BATCH_INTERVAL);
        // A runtime has only one node.
        let _ = self.polling.set((config.fleet_load.clone(), interval));
    }

    fn before_park(&self) {
        let runtime = Handle::current();
        if !self.standby.before_park(&runtime) {
            return;
        }
        if let Some((_, interval)) = self.polling.get().filter(|(load, _)| load.is_present(boottime())) {
            wait_for_next_poll(&runtime, *interval);
        }
    }
}

/// Sleeps until `interval` after the last poll. Packets and wakeups from other threads accumulate meanwhile.
fn wait_for_next_poll(runtime: &Handle, interval: Duration) {
    if let Some(next_poll) = NEXT_POLL.take() {
        std::thread::sleep(next_poll.saturating_duration_since(Instant::now()));
        // Tokio runs the tasks that other threads have woken without polling first. So the next park must not wait.
        if runtime.metrics().global_queue_depth() > 0 {
            return;
        }
    }
    NEXT_POLL.set(Some(Instant::now() + interval));
}
