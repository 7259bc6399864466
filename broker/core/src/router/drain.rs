//! Sends clients to other nodes, at a limited rate.

use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use rollcall_proto::reason::DisconnectReason;
use tokio::time::interval;

use crate::router::mailbox::{CloseRequest, Mailbox};

const STEPS_PER_SECOND: u32 = 20;

/// Disconnects `rate` clients per second, or all at once if it is 0. Each is told the next address, as long as there
/// are any.
pub async fn redirect_clients(mailboxes: &[Arc<Mailbox>], mut addresses: impl Iterator<Item = ByteString>, rate: u32) {
    let (clients_per_step, step_interval) = match rate {
        // With a single step, the interval is never waited for.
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
            mailbox.request_close(CloseRequest { reason: DisconnectReason::GoAway, server_reference: addresses.next(), released: false });
        }
    }
}
