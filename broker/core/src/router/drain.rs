//! Sends clients to other nodes, at a limited rate.

use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use rollcall_proto::reason::DisconnectReason;
use tokio::time::interval;

use crate::router::mailbox::{End, Mailbox};

const STEPS_PER_SECOND: u32 = 20;

/// Disconnects `rate` clients per second, or all at once if it is 0. Each is told the next address, as long as there
/// are any.
pub async fn send_away(mailboxes: &[Arc<Mailbox>], mut addresses: impl Iterator<Item = ByteString>, rate: u32) {
    let (step, every) = match rate {
        // With a single step, the interval is never waited for.
        0 => (mailboxes.len().max(1), Duration::from_secs(1)),
        rate => {
            let step = rate.div_ceil(STEPS_PER_SECOND);
            (step as usize, Duration::from_secs(1) * step / rate)
        }
    };
    let mut ticks = interval(every);
    for some in mailboxes.chunks(step) {
        ticks.tick().await;
        for mailbox in some {
            mailbox.end(End { reason: DisconnectReason::GoAway, server_reference: addresses.next(), released: false });
        }
    }
}
