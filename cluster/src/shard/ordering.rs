//! Delivers the retained messages on one topic in the order of the shard's log, so that the last one that subscribers
//! receive is the one that stays retained.
//!
//! The publishing node holds an [`OrderingPermit`] until all subscribers have its message. The next publisher on the
//! topic learns from the shard who wrote before it, and waits for that permit. The shard remembers a write for a few
//! seconds, by which time it has been delivered.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rollcall_schema::ids::{LogIndex, NodeEpoch};
use rollcall_schema::node::OrderingPermitId;
use tokio::sync::watch;

/// The permits for this node's retained messages in one shard that are still being delivered.
#[derive(Debug, Default)]
pub(super) struct OrderingPermits {
    /// The permits that are held, by batch number and position in the batch.
    active: Mutex<BTreeMap<(u64, u32), DeliveryInProgress>>,
    /// The node epoch and the number of the last committed batch.
    last_committed: watch::Sender<(NodeEpoch, u64)>,
}

/// A retained message that is being delivered, which later messages on its topic wait for.
#[derive(Debug)]
struct DeliveryInProgress {
    connection: u64,
    /// Waiters subscribe to this, and are woken when it is dropped.
    released: watch::Sender<()>,
}

/// Holds back later retained messages on the same topic until it is dropped. Keep it until all subscribers have the
/// message.
#[derive(Debug)]
pub struct OrderingPermit {
    permits: Weak<OrderingPermits>,
    key: (u64, u32),
    index: LogIndex,
}

impl OrderingPermit {
    /// Returns the index of the message's entry in the shard's log.
    pub fn index(&self) -> LogIndex {
        self.index
    }
}

impl Drop for OrderingPermit {
    fn drop(&mut self) {
        if let Some(permits) = self.permits.upgrade() {
            permits.active.lock().remove(&self.key);
        }
    }
}

impl OrderingPermits {
    /// Issues the permit for the command at position `at` of batch `number`.
    pub(super) fn issue(
        self: &Arc<Self>,
        (number, at): (u64, u32),
        index: LogIndex,
        connection: u64,
    ) -> OrderingPermit {
        self.active.lock().insert((number, at), DeliveryInProgress { connection, released: watch::Sender::new(()) });
        OrderingPermit { permits: Arc::downgrade(self), key: (number, at), index }
    }

    /// Marks the batch as committed. Every retained message in it whose caller is still waiting now holds its permit.
    pub(super) fn mark_committed(&self, epoch: NodeEpoch, number: u64) {
        self.last_committed.send_replace((epoch, number));
    }

    /// Waits until the permit for the message at `position` has been released.
    ///
    /// A connection does not wait for its own earlier message, which takes the same path and so stays in order.
    pub(super) async fn wait_for_release(&self, position: &OrderingPermitId, connection: Option<u64>) {
        let is_known = |last: &(NodeEpoch, u64)| *last >= (position.node_epoch(), position.batch_number);
        // The channel never closes, because `self` holds the sender. Permits of an earlier epoch no longer count.
        if self.last_committed.subscribe().wait_for(is_known).await.is_ok_and(|last| last.0 != position.node_epoch()) {
            return;
        }
        let waited_for = |permit: &DeliveryInProgress| permit.connection == 0 || Some(permit.connection) != connection;
        let waiting = {
            let active = self.active.lock();
            active
                .get(&(position.batch_number, position.command_index))
                .filter(|permit| waited_for(permit))
                .map(|permit| permit.released.subscribe())
        };
        let Some(mut waiting) = waiting else { return };
        while waiting.changed().await.is_ok() {}
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn permit_blocks_other_connections_until_dropped() {
        let permits = Arc::new(OrderingPermits::default());
        let position = OrderingPermitId { node: 1, node_epoch: 1, batch_number: 2, command_index: 0, shard: 0 };
        let mut early = Box::pin(permits.wait_for_release(&position, Some(6)));
        assert!(early.as_mut().now_or_never().is_none(), "its batch is not committed yet");
        let permit = permits.issue((2, 0), LogIndex(9), 5);
        permits.mark_committed(NodeEpoch(1), 2);
        assert!(early.as_mut().now_or_never().is_none());
        assert!(permits.wait_for_release(&position, Some(5)).now_or_never().is_some());
        drop(permit);
        assert!(early.now_or_never().is_some());
        assert!(permits.wait_for_release(&position, None).now_or_never().is_some(), "a released permit blocks nobody");
    }
}
