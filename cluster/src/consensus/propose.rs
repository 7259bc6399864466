//! Collects this node's commands for one group into numbered batches, and proposes them.
//!
//! [`BatchProposer`] is the loop that the roster and the shards have in common. `docs/design/commits.md` says why several
//! batches in flight keep their order.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use rollcall_schema::ids::{GroupId, NodeEpoch};
use rollcall_util::watch::WatchReceiverExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::consensus::leader_client::{LeaderAccess, LeaderClient};
use crate::consensus::pipeline::BatchPipeline;

/// The queue of commands for one group, as a [`BatchProposer`] consumes it.
pub(crate) trait ProposalSource: Send + 'static {
    /// Waits until there is something to propose. Returns false if all senders are gone. Cancel safe.
    fn wait_until_non_empty(&mut self) -> impl Future<Output = bool> + Send;

    /// Drops all commands, because their node epoch has ended. Their callers see a closed reply channel.
    fn clear(&mut self);

    /// Called while this node has no epoch. Returns true when that is worth checking again, and false if the node is
    /// stopping.
    fn wait_until_node_up(&mut self, sequencer: &mut BatchSequencer) -> impl Future<Output = bool> + Send;

    /// Makes a batch of the next commands, while no other is in flight. Returns `None` if there is no reason to send one.
    fn first_batch(&mut self, sequencer: &mut BatchSequencer) -> impl Future<Output = Option<OutgoingBatch>> + Send;

    /// Like [`Self::first_batch`], behind `in_flight_before` others. Also returns `None` if the commands must wait for those.
    fn following_batch(&mut self, sequencer: &mut BatchSequencer, in_flight_before: u32) -> Option<OutgoingBatch>;
}

/// A batch whose callers are registered as in flight.
pub(crate) struct OutgoingBatch {
    pub bytes: usize,
    /// Proposes the batch until it is settled or abandoned, and returns what it has learned about the leader.
    pub proposal: BoxFuture<'static, LeaderClient>,
}

/// Numbers the batches within this node's epoch, so that the state machine can detect one that is repeated or out of order.
pub(crate) struct BatchSequencer {
    pub leader_client: LeaderClient,
    pub node_epoch: watch::Receiver<NodeEpoch>,
    /// The epoch in which batches are currently numbered.
    pub epoch: NodeEpoch,
    last_number: u64,
}

impl BatchSequencer {
    pub(super) fn start_epoch(&mut self, epoch: NodeEpoch) {
        self.epoch = epoch;
        self.last_number = 0;
    }

    pub(crate) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Waits until the current epoch has ended.
    pub(crate) async fn wait_for_epoch_end(&mut self) {
        let epoch = self.epoch;
        // An error means that the node has stopped, which also ends the epoch.
        drop(self.node_epoch.wait_for(|now| *now != epoch).await);
    }
}

/// The task that takes batches from a [`ProposalSource`] and proposes them.
///
/// A command leaves at once if no batch is in flight. Otherwise it leaves with all others that arrive until those are
/// settled, or the [pipeline](super::pipeline) takes another. So batches grow with the load.
pub(crate) struct BatchProposer<W> {
    access: Arc<LeaderAccess>,
    source: W,
    sequencer: BatchSequencer,
    pipeline: BatchPipeline<LeaderClient>,
}

impl<W: ProposalSource> BatchProposer<W> {
    pub(crate) fn new(access: &Arc<LeaderAccess>, group: GroupId, source: W) -> Self {
        let leader_client = LeaderClient::new(access.clone(), group);
        let sequencer =
            BatchSequencer { leader_client, node_epoch: access.replica.epoch(), epoch: NodeEpoch(0), last_number: 0 };
        BatchProposer { access: access.clone(), source, sequencer, pipeline: BatchPipeline::default() }
    }

    pub(crate) async fn run(mut self) {
        loop {
            self.sync_epoch();
            let is_running = if self.sequencer.epoch == NodeEpoch(0) {
                self.source.wait_until_node_up(&mut self.sequencer).await
            } else if self.pipeline.is_empty() {
                self.send_first_batch().await
            } else {
                self.advance_pipeline().await
            };
            if !is_running {
                return;
            }
        }
    }

    /// Waits for commands and sends them, unless the epoch changes first. Returns false if the node is stopping.
    async fn send_first_batch(&mut self) -> bool {
        tokio::select! {
            is_open = self.source.wait_until_non_empty() => if !is_open { return false },
            changed = self.sequencer.node_epoch.changed() => return changed.is_ok(),
        }
        // Even a sleep of zero would last until the timer's next millisecond.
        if !self.access.config.batch_interval.is_zero() {
            sleep(self.access.config.batch_interval).await;
        }
        if let Some(batch) = self.source.first_batch(&mut self.sequencer).await {
            self.pipeline.push(batch.bytes, batch.proposal);
        }
        true
    }

    /// Sends further batches until the oldest one is settled or the epoch changes. Returns false if the node is stopping.
    async fn advance_pipeline(&mut self) -> bool {
        let mut next_batch_at = self.next_batch_at();
        loop {
            let source = &mut self.source;
            let batch_is_due = async move {
                let due = next_batch_at?;
                source.wait_until_non_empty().await.then_some(())?;
                if due > Instant::now() {
                    sleep_until(due).await;
                }
                Some(())
            };
            tokio::select! {
                biased;
                changed = self.sequencer.node_epoch.changed() => return changed.is_ok(),
                Some(leader_client) = self.pipeline.wait_for_oldest() => {
                    self.sequencer.leader_client = leader_client;
                    return true;
                }
                Some(()) = batch_is_due => {}
            }
            // The count includes batches that were just settled. So if one of them was refused, this one is too.
            let batch = self.source.following_batch(&mut self.sequencer, self.pipeline.len() as u32);
            next_batch_at = batch.and_then(|batch| {
                self.pipeline.push(batch.bytes, batch.proposal);
                self.next_batch_at()
            });
        }
    }

    fn next_batch_at(&self) -> Option<Instant> {
        let LeaderAccess { config, groups, .. } = &*self.access;
        // This node's disk stands for those of the leader and its followers.
        self.pipeline.next_batch_at(groups.log().typical_sync_time(), config.batch_interval)
    }

    /// Restarts the numbering when the node epoch changes, and drops the commands of an epoch that has ended. Commands
    /// that are queued when an epoch begins belong to it.
    fn sync_epoch(&mut self) {
        let before = self.sequencer.epoch;
        let epoch = self.sequencer.node_epoch.get_and_update();
        if epoch == NodeEpoch(0) || epoch != before && before != NodeEpoch(0) {
            self.source.clear();
            self.pipeline = BatchPipeline::default();
        }
        if epoch != before {
            self.sequencer.start_epoch(epoch);
        }
    }
}
