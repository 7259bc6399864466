//! The batches that this node has proposed to one group, and whose outcomes it does not know yet.

use std::collections::VecDeque;

use parking_lot::Mutex;
use rollcall_schema::ids::NodeEpoch;
use tokio::sync::watch;

/// The most batches that a node has in flight to one group. A commit across zones takes up to three syncs on busy disks,
/// and a batch may leave three times in each.
pub(crate) const MAX_BATCHES_IN_FLIGHT: usize = 8;

/// A node's epoch, and the number of a batch in it.
pub(crate) type BatchId = (NodeEpoch, u64);

/// The batches in flight, oldest first, each with the `T` that answers its callers. They are settled in that order.
#[derive(Debug)]
pub(crate) struct InFlightBatches<T> {
    batches: Mutex<VecDeque<(BatchId, T)>>,
    /// Changes whenever a batch is settled or abandoned.
    removed: watch::Sender<()>,
}

impl<T> Default for InFlightBatches<T> {
    fn default() -> Self {
        InFlightBatches { batches: Mutex::default(), removed: watch::Sender::new(()) }
    }
}

impl<T> InFlightBatches<T> {
    /// Registers a batch that is about to be proposed.
    pub(crate) fn start(&self, id: BatchId, callers: T) {
        self.batches.lock().push_back((id, callers));
    }

    /// Passes a batch to `respond` if it is the oldest one in flight. A duplicate of an earlier batch has no effect.
    pub(crate) fn settle(&self, id: BatchId, respond: impl FnOnce(T)) {
        // The lock is held while responding. So another thread can neither answer the next batch first, nor find this one
        // gone before its refused commands are stored.
        let mut batches = self.batches.lock();
        let Some((_, callers)) = batches.pop_front_if(|(oldest, _)| *oldest == id) else { return };
        respond(callers);
        drop(batches);
        self.removed.send_replace(());
    }

    /// Gives up all batches. Their callers see a closed reply channel.
    pub(crate) fn abandon(&self) {
        self.batches.lock().clear();
        self.removed.send_replace(());
    }

    pub(crate) fn contains(&self, id: BatchId) -> bool {
        self.position_of(id).is_some()
    }

    fn position_of(&self, id: BatchId) -> Option<usize> {
        self.batches.lock().iter().position(|(known, _)| *known == id)
    }

    /// Waits until a batch is settled or abandoned.
    pub(crate) async fn wait_until_settled(&self, id: BatchId) {
        self.wait_until(|| !self.contains(id)).await;
    }

    /// Waits until no batch is in flight before this one.
    pub(crate) async fn wait_for_predecessors(&self, id: BatchId) {
        self.wait_until(|| self.position_of(id).is_none_or(|position| position == 0)).await;
    }

    async fn wait_until(&self, is_met: impl Fn() -> bool) {
        // Subscribe before the first check, so that a batch which is settled in between still ends the wait.
        let mut removed = self.removed.subscribe();
        // The channel never closes, because `self` holds the sender.
        while !is_met() && removed.changed().await.is_ok() {}
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn batches_are_settled_once_and_oldest_first() {
        let batches = InFlightBatches::default();
        let id = |number| (NodeEpoch(1), number);
        batches.start(id(1), "first");
        batches.start(id(2), "second");
        let mut answered = Vec::new();
        batches.settle(id(2), |callers| answered.push(callers));
        assert!(batches.wait_for_predecessors(id(2)).now_or_never().is_none());
        for number in [1, 1, 2] {
            batches.settle(id(number), |callers| answered.push(callers));
        }
        assert_eq!(answered, ["first", "second"]);
        assert!(batches.wait_until_settled(id(2)).now_or_never().is_some());
    }
}
