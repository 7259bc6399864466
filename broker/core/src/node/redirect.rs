//! Rate-limited redirection of clients to other nodes, for drains and rebalancing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytestring::ByteString;
use rollcall_config::DrainSection;
use rollcall_proto::reason::DisconnectReason;
use tokio::time::interval;

use crate::router::Router;
use crate::router::mailbox::{CloseRequest, Mailbox};

/// The maximum number of batches of clients that are redirected per second.
const STEPS_PER_SECOND: u32 = 20;

/// Moves clients to less loaded nodes, one request at a time.
pub(super) struct Rebalancer {
    /// Provides the rate at which clients are redirected.
    drain_config: Arc<ArcSwap<DrainSection>>,
    is_running: AtomicBool,
    /// How many clients the last request has moved.
    last_count: AtomicU64,
}

impl Rebalancer {
    pub(super) fn new(drain_config: Arc<ArcSwap<DrainSection>>) -> Arc<Self> {
        Arc::new(Rebalancer { drain_config, is_running: AtomicBool::new(false), last_count: AtomicU64::new(0) })
    }

    /// Redirects the given number of clients to each address, in the background.
    ///
    /// A request is ignored while an earlier one is in progress, because it was computed before that one had any
    /// effect.
    pub(super) fn start(self: &Arc<Self>, router: &Router, destinations: Vec<(String, u64)>) {
        if self.is_running.swap(true, Ordering::AcqRel) {
            return;
        }
        let mailboxes = self.select(router, destinations.iter().map(|(_, count)| count).sum());
        tracing::info!(connections = mailboxes.len(), "redirecting clients to less loaded nodes");
        let addresses = destinations
            .into_iter()
            .flat_map(|(address, count)| std::iter::repeat_n(ByteString::from(address), count as usize));
        let rebalancer = self.clone();
        tokio::spawn(async move {
            redirect_clients(&mailboxes, addresses, rebalancer.drain_config.load().rate).await;
            rebalancer.is_running.store(false, Ordering::Release);
        });
    }

    /// Selects `count` connections to move to other nodes.
    ///
    /// Behind a load balancer, many moved clients land on a full node again. They are its newest connections, so moving
    /// those once more spares the other clients. If that has brought no progress, they cannot move, and the oldest go.
    fn select(&self, router: &Router, count: u64) -> Vec<Arc<Mailbox>> {
        let has_progressed = count < self.last_count.swap(count, Ordering::Relaxed);
        let mut numbers = router.connection_numbers();
        numbers.sort_unstable();
        if has_progressed {
            numbers.reverse();
        }
        numbers.into_iter().filter_map(|number| router.mailbox_of_connection(number)).take(count as usize).collect()
    }
}

/// Disconnects `rate` clients per second, or all immediately if `rate` is 0. Each gets the next of `addresses` as its
/// server reference, until these run out.
pub(super) async fn redirect_clients(
    mailboxes: &[Arc<Mailbox>],
    mut addresses: impl Iterator<Item = ByteString>,
    rate: u32,
) {
    let (clients_per_step, step_interval) = match rate {
        // The interval is irrelevant here, because the first tick is immediate.
        0 => (mailboxes.len().max(1), Duration::from_secs(1)),
        rate => {
            let clients_per_step = rate.div_ceil(STEPS_PER_SECOND);
            (clients_per_step as usize, Duration::from_secs(1) * clients_per_step / rate)
        }
    };
    let mut ticks = interval(step_interval);
    for chunk in mailboxes.chunks(clients_per_step) {
        ticks.tick().await;
        for mailbox in chunk {
            mailbox.request_close(CloseRequest {
                reason: DisconnectReason::GoAway,
                server_reference: addresses.next(),
                released: false,
            });
        }
    }
}
