//! Counts the messages that a connection drops, and charges them to its client.
//!
//! A client that does not keep up with a flood drops nearly every message, so drops are charged in batches.

use rollcall_proto::session::DropReason;

use super::Connection;
use crate::accounting::drop_cause::{DropCause, QueueLimit};

/// Consecutive drops with the same cause that are not charged yet. It is small enough for a connection's padding.
#[derive(Clone, Copy)]
pub(super) struct UnchargedDrops {
    cause: DropCause,
    count: u8,
}

impl Connection {
    /// Counts a message that the session has dropped instead of sending it.
    pub(super) fn count_session_drop(&mut self, reason: DropReason) {
        let cause = match reason {
            DropReason::Congested => DropCause::ClientSlow,
            DropReason::QueueFull if self.session.queued() >= self.listener.session_config.max_queued_messages => {
                DropCause::QueueFull(QueueLimit::Messages)
            }
            DropReason::QueueFull => DropCause::QueueFull(QueueLimit::Bytes),
            DropReason::Offline => DropCause::Offline,
            DropReason::Expired => DropCause::Expired,
            DropReason::TooLarge => DropCause::TooLargeToReceive,
        };
        self.count_drop(cause);
    }

    /// Counts a dropped message in the metrics. It is charged to the client by the next [`Self::charge_drops`].
    pub(super) fn count_drop(&mut self, cause: DropCause) {
        if let Some(counter) = cause.counter(&self.listener.meters.dropped) {
            counter.increment(1);
        }
        match &mut self.uncharged_drops {
            Some(uncharged) if uncharged.cause == cause && uncharged.count < u8::MAX => uncharged.count += 1,
            Some(_) | None => {
                self.charge_drops();
                self.uncharged_drops = Some(UnchargedDrops { cause, count: 1 });
            }
        }
    }

    /// Counts publishes that are discarded because their connection ends before they could be routed.
    pub(super) fn count_discarded_publishes(&self, count: usize) {
        if count > 0 {
            let client_id = self.session.client_id();
            tracing::info!(%client_id, count, "discarding held publishes of a connection that has ended");
            self.listener.meters.dropped.publisher_closed.increment(count as u64);
        }
    }

    /// Charges the drops that were counted since the last call to the client.
    pub(super) fn charge_drops(&mut self) {
        if let Some(UnchargedDrops { cause, count }) = self.uncharged_drops {
            self.uncharged_drops = None;
            self.listener.router.accounting.drops.charge(self.session.client_id(), cause, count.into());
        }
    }

    /// Charges the messages that did not fit into the mailbox. The router has counted them in the metrics.
    pub(super) fn charge_mailbox_drops(&self) {
        if let Some((count, limit)) = self.mailbox.take_drops() {
            let drops = &self.listener.router.accounting.drops;
            drops.charge(self.session.client_id(), DropCause::MailboxFull(limit), count.into());
        }
    }
}
