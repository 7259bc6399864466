//! Retained messages on one topic reach everybody in the order in which the shard has them, so that the last one that
//! subscribers were given is the one that stays. A node passes one on only when everybody has the one before it; who wrote
//! that is remembered for a few seconds, by which time everybody has it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rollcall_proto::ids::{LogIndex, NodeEpoch};
use rollcall_proto::schema::node::OrderingPermitId as Place;
use tokio::sync::watch;

/// This node's retained messages in one shard that not everybody has yet.
#[derive(Debug, Default)]
pub(super) struct OrderingPermits {
    /// By batch and place in it.
    active: Mutex<BTreeMap<(u64, u32), ActivePermit>>,
    /// Epoch and number of the last batch that was answered.
    last_committed: watch::Sender<(NodeEpoch, u64)>,
}

#[derive(Debug)]
struct ActivePermit {
    connection: u64,
    /// Who waits learns it by its end.
    released: watch::Sender<()>,
}

/// As long as there is this, others on its topic are held back.
#[derive(Debug)]
pub struct OrderingPermit {
    permits: Weak<OrderingPermits>,
    key: (u64, u32),
    index: LogIndex,
}

impl OrderingPermit {
    /// The index of the message's entry in the shard's log.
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
    pub(super) fn issue(self: &Arc<Self>, (number, at): (u64, u32), index: LogIndex, connection: u64) -> OrderingPermit {
        self.active.lock().insert((number, at), ActivePermit { connection, released: watch::Sender::new(()) });
        OrderingPermit { permits: Arc::downgrade(self), key: (number, at), index }
    }

    /// All of that batch that nobody has gone away from has begun.
    pub(super) fn mark_committed(&self, epoch: NodeEpoch, number: u64) {
        self.last_committed.send_replace((epoch, number));
    }

    /// Waits until everybody has what is at that place. What the same connection has published before goes the same way, and
    /// is not waited for.
    pub(super) async fn wait_for_release(&self, position: &Place, connection: Option<u64>) {
        let is_known = |last: &(NodeEpoch, u64)| *last >= (position.node_epoch(), position.batch_number);
        // Never closed: this very struct holds the sender.
        if self.last_committed.subscribe().wait_for(is_known).await.is_ok_and(|last| last.0 != position.node_epoch()) {
            return;
        }
        let waited_for = |permit: &ActivePermit| permit.connection == 0 || Some(permit.connection) != connection;
        let waiting = {
            let active = self.active.lock();
            active.get(&(position.batch_number, position.command_index)).filter(|permit| waited_for(permit)).map(|permit| permit.released.subscribe())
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
        let position = Place { node: 1, node_epoch: 1, batch_number: 2, command_index: 0 };
        let mut early = Box::pin(permits.wait_for_release(&position, Some(6)));
        assert!(early.as_mut().now_or_never().is_none(), "its batch has not been answered");
        let permit = permits.issue((2, 0), LogIndex(9), 5);
        permits.mark_committed(NodeEpoch(1), 2);
        assert!(early.as_mut().now_or_never().is_none());
        assert!(permits.wait_for_release(&position, Some(5)).now_or_never().is_some());
        drop(permit);
        assert!(early.now_or_never().is_some());
        assert!(permits.wait_for_release(&position, None).now_or_never().is_some(), "whoever asks late");
    }
}
