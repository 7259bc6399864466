//! This node's client for one shard. It queues commands, answers their callers, and merges concurrent ReadIndex requests.

mod batches;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rollcall_schema::ids::{GroupId, LogIndex, LogTime, NodeEpoch, NodeId};
use rollcall_schema::node::RetainPredecessor;
use rollcall_schema::shard::{RecoveryNotice, ShardOutcome, shard_outcome};
use rollcall_state::inbox::{ShardEffects, must_be_repeated};
use rollcall_util::watch::WatchExt as _;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tracing::Instrument as _;

use super::ShardRouter;
use super::ordering::OrderingPermits;
use super::queue::{ReplySlot, ShardQueue};
use super::removals::RemovalReporter;
use super::response::ShardResponse;
use crate::consensus::error::ClusterError;
use crate::consensus::group_labels::group_span;
use crate::consensus::leader_client::LeaderClient;
use crate::consensus::propose::BatchProposer;
use crate::node::clock::LogClock;
use crate::replica::in_flight_batches::InFlightBatches;
use crate::replica::shard::BatchListener;
use crate::shard::environment::ShardEnvironment;
use batches::{EncodedBatch, ShardProposalSource};

/// Queues and proposes this node's commands for one shard, and completes their callers.
pub(crate) struct ShardClient {
    shard_id: GroupId,
    env: Arc<ShardEnvironment>,
    queue: ShardQueue,
    in_flight: InFlightBatches<(Arc<EncodedBatch>, Vec<ReplySlot>)>,
    /// The index with which the callers of the last batch were answered.
    last_index: AtomicU64,
    /// Oldest first.
    refused: Mutex<Vec<RefusedBatch>>,
    /// The shard's log time according to the leader's responses, used if there is no local replica.
    clock: LogClock,
    ordering_permits: Arc<OrderingPermits>,
    /// The callers that wait for the next ReadIndex request.
    read_index_waiters: Mutex<Vec<oneshot::Sender<LogIndex>>>,
    read_index_requested: Notify,
    removals: RemovalReporter,
}

/// A batch with commands that changed nothing and must be proposed again.
struct RefusedBatch {
    batch: Arc<EncodedBatch>,
    index: LogIndex,
    /// The position of each such command in the batch, why it was refused, and its caller.
    commands: Vec<(usize, shard_outcome::Kind, ReplySlot)>,
}

/// A small `disk.reserve` does not lower the limit of a queue below this.
const MIN_QUEUE_BYTES: usize = 256 << 10;

impl ShardClient {
    /// Creates the client and spawns its background tasks.
    pub(crate) fn open(env: Arc<ShardEnvironment>, router: Weak<ShardRouter>, shard_id: GroupId) -> Arc<Self> {
        let queue = ShardQueue::new(env.config.shard_queue_capacity, env.config.shard_queue_bytes);
        let client = Arc::new(ShardClient {
            shard_id,
            env: env.clone(),
            queue,
            in_flight: InFlightBatches::default(),
            last_index: AtomicU64::new(0),
            refused: Mutex::default(),
            clock: LogClock::default(),
            ordering_permits: Arc::default(),
            read_index_waiters: Mutex::default(),
            read_index_requested: Notify::new(),
            removals: RemovalReporter::default(),
        });
        let leader_client = LeaderClient::new(env.leader_access.clone(), shard_id);
        let source = ShardProposalSource::new(client.clone(), router);
        let supervisor = &env.config.supervisor;
        let proposer = BatchProposer::new(&env.leader_access, shard_id, source);
        supervisor.spawn("shard proposer", proposer.run().instrument(group_span(shard_id)));
        let reads = client.clone().serve_read_index_requests(leader_client);
        supervisor.spawn("shard reads", reads.instrument(group_span(shard_id)));
        client
    }

    pub(crate) fn queue(&self) -> &ShardQueue {
        &self.queue
    }

    /// Returns this node's share of what may be [in flight](super::in_flight) when a disk becomes low.
    fn reserved_bytes(&self) -> u64 {
        self.env.disk_space.max_in_flight_bytes() / self.env.replica.roster().nodes().iter().count().max(1) as u64
    }

    /// Returns the limit on the queue's size. It divides the node's share of the reserve among the shards of one disk, so
    /// that a shard without a leader does not take it all.
    fn max_queue_bytes(&self) -> usize {
        let roster = self.env.replica.roster();
        let replicas_per_shard =
            roster.shards().placement(self.shard_id).map_or(1, |placement| placement.members().count());
        let node_count = roster.nodes().iter().count().max(1);
        let shards_per_node = (roster.shards().count() as usize * replicas_per_shard).div_ceil(node_count).max(1);
        // Each queue also has batches in flight, which can be about as large.
        let share_bytes = self.env.disk_space.max_in_flight_bytes() as usize / (2 * node_count * shards_per_node);
        share_bytes.max(MIN_QUEUE_BYTES).min(self.env.config.shard_queue_bytes)
    }

    /// Returns what the shard must know about the cluster's latest recovery, if there has been one.
    fn recovery_notice(&self) -> Option<RecoveryNotice> {
        let roster = self.env.replica.roster();
        let recovery = roster.recovery()?;
        Some(RecoveryNotice {
            generation: recovery.generation,
            roster_index: recovery.roster_index,
            last_event_seq: recovery.last_event_seq,
            is_intact: recovery.intact_shards.contains(&self.shard_id.0),
            session_limits: Some(self.env.config.inbox_limits),
            internal_session_limits: Some(self.env.config.internal_inbox_limits),
        })
    }

    pub(super) fn ordering_permits(&self) -> &OrderingPermits {
        &self.ordering_permits
    }

    /// Records a lower bound of the shard's log time.
    pub(super) fn observe_time(&self, time: LogTime) {
        self.clock.observe(time);
    }

    /// Returns an index that covers everything committed in the shard before the call.
    pub(super) async fn read_index(&self) -> Result<LogIndex, ClusterError> {
        let (reply, response) = oneshot::channel();
        self.read_index_waiters.lock().push(reply);
        self.read_index_requested.notify_one();
        response.await.map_err(|_| ClusterError::NodeNotUp)
    }

    /// Sends one ReadIndex request for all waiting callers, for ever. A caller that arrives during a request waits for
    /// the next, because a response only covers what was committed before it was requested.
    async fn serve_read_index_requests(self: Arc<Self>, mut leader_client: LeaderClient) {
        loop {
            self.read_index_requested.notified().await;
            let waiters = std::mem::take(&mut *self.read_index_waiters.lock());
            if waiters.is_empty() {
                continue;
            }
            let index = leader_client.read_index_with_retries().await;
            for reply in waiters {
                // The caller may have been cancelled.
                let _ = reply.send(index);
            }
        }
    }

    /// Returns whether a local replica can be relied on to apply this node's batches promptly. Otherwise callers are
    /// completed from the leader's response.
    ///
    /// A replica that is moving away is not told when it has been removed from the group.
    fn has_current_replica(&self) -> bool {
        let me = self.env.replica.node_id();
        let is_placed =
            self.env.replica.roster().shards().placement(self.shard_id).is_some_and(|placement| placement.is_on(me));
        is_placed && self.env.local_status.is_caught_up_voter(self.shard_id)
    }
}

impl BatchListener for ShardClient {
    fn on_batch_applied(
        &self,
        epoch: NodeEpoch,
        number: u64,
        index: LogIndex,
        outcomes: &[ShardOutcome],
        predecessors: &[RetainPredecessor],
    ) {
        self.in_flight.settle((epoch, number), |(batch, replies)| {
            let committed_at = Instant::now();
            // The previous batch may have been answered with the index of a snapshot or a repetition. Its retained messages
            // must not look newer than these.
            let index = index.max(LogIndex(self.last_index.fetch_max(index.0, Ordering::Relaxed)));
            if replies.iter().any(|reply| reply.retained_by.is_some()) {
                self.env.replica.retained_progress.record_write(self.shard_id, index);
            }
            let mut refused = Vec::new();
            for (at, (reply, outcome)) in replies.into_iter().zip(outcomes).enumerate() {
                let is_refused = must_be_repeated(outcome);
                let Some(outcome) = outcome.kind else { continue };
                if is_refused {
                    refused.push((at, outcome, reply));
                    continue;
                }
                if let shard_outcome::Kind::QueueFull(_) = outcome {
                    self.env.config.meters.group_rejections.increment(1);
                }
                if let shard_outcome::Kind::DelayedFull(_) = outcome {
                    self.removals.report_refused_delay(&self.env.config.meters);
                }
                let ordering_permit = reply
                    .retained_by
                    .map(|connection| self.ordering_permits.issue((number, at as u32), index, connection));
                let predecessor = predecessors
                    .iter()
                    .find(|predecessor| predecessor.command_index == at as u32)
                    .and_then(|predecessor| predecessor.permit);
                // The caller may have been cancelled.
                let _ = reply.sender.send(ShardResponse {
                    outcome,
                    shard: self.shard_id,
                    index,
                    ordering_permit,
                    predecessor,
                    committed_at,
                });
            }
            self.ordering_permits.mark_committed(epoch, number);
            if !refused.is_empty() {
                self.refused.lock().push(RefusedBatch { batch, index, commands: refused });
            }
        });
    }

    fn on_undelivered(&self, proposer: NodeId, epoch: NodeEpoch, effects: &ShardEffects) {
        let replica = &self.env.replica;
        if replica.is_up() && replica.roster().nodes().is_current(proposer, epoch) {
            replica.observer().on_inbox_drops(self.shard_id, effects);
            if self.env.groups.get(self.shard_id).is_some_and(|group| group.leader_term().is_some()) {
                self.removals.report_removals(effects, &self.env.config.meters);
            }
        }
        if proposer == replica.node_id() && replica.epoch().get() == epoch {
            self.removals.report_overflow(effects, &self.env.config.meters);
        }
    }
}
