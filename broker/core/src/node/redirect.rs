//! Rate-limited redirection of clients to other nodes, for drains and rebalancing.

use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use rollcall_proto::reason::DisconnectReason;
use tokio::time::interval;

use crate::router::mailbox::{CloseRequest, Mailbox};

/// The maximum number of batches of clients that are redirected per second.
const STEPS_PER_SECOND: u32 = 20;

/// Disconnects `rate` clients per second, or all immediately if `rate` is 0. Each gets the next of `addresses` as its
/// server reference, until these run out.
pub async fn redirect_clients(mailboxes: &[Arc<Mailbox>], mut addresses: impl Iterator<Item = ByteString>, rate: u32) {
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
