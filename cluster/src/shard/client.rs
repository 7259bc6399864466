//! One node's way to one shard: its commands in numbered batches, one in flight; and its questions, those of one moment
//! as one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use rollcall_proto::ids::{GroupId, LogIndex, LogTime, NodeEpoch};
use rollcall_proto::schema::node::RetainPredecessor;
use rollcall_proto::schema::shard::{ShardBatch, ShardCommand, ShardOutcome, shard_command, shard_outcome};
use rollcall_proto::time::BootTime;
use rollcall_state::inbox::is_client_publish;
use rollcall_state::message::from_body;
use rollcall_state::roster::SessionOwner;
use rollcall_state::roster::level::{ORDERED_TAKEOVER, RETAINED_ORDER};
use tokio::sync::{Notify, oneshot};

use super::response::ShardResponse;
use super::queue::{ShardProposal, ShardQueue, ReplySlot};
use super::ordering::OrderingPermits;
use crate::consensus::context::NodeContext;
use crate::consensus::leader_client::LeaderClient;
use crate::consensus::leader_service::CommittedBatch;
use crate::consensus::propose::{BatchSequencer, BatchProposer, ProposalSource};
use crate::consensus::error::ClusterError;
use crate::node::clock::{LogClock, boottime};
use crate::replica::pending::InFlightBatch;
use crate::replica::shard::BatchListener;

pub(crate) struct ShardClient {
    shard_id: GroupId,
    context: Arc<NodeContext>,
    queue: ShardQueue,
    in_flight: InFlightBatch<ReplySlot>,
    /// Messages of the last batch that came too late, by their place in it, and who waits for them.
    late: Mutex<Vec<(usize, ReplySlot)>>,
    /// The time of the shard's log, as far as this node has heard of it.
    clock: LogClock,
    ordering_permits: Arc<OrderingPermits>,
    /// Who waits for the next question's answer.
    read_index_waiters: Mutex<Vec<oneshot::Sender<LogIndex>>>,
    read_index_requested: Notify,
    /// When the log last said that an inbox is full.
    last_overflow_warning: Mutex<Option<BootTime>>,
}

/// Between two words about full inboxes.
const OVERFLOW_WARNING_INTERVAL: Duration = Duration::from_secs(60);

impl ShardClient {
    pub(crate) fn open(context: Arc<NodeContext>, shard_id: GroupId) -> Arc<Self> {
        let queue = ShardQueue::new(context.config.shard_queue_capacity, context.config.shard_queue_bytes);
        let client = Arc::new(ShardClient {
            shard_id,
            context: context.clone(),
            queue,
            in_flight: InFlightBatch::default(),
            late: Mutex::default(),
            clock: LogClock::default(),
            ordering_permits: Arc::default(),
            read_index_waiters: Mutex::default(),
            read_index_requested: Notify::new(),
            last_overflow_warning: Mutex::default(),
        });
        let leader_client = LeaderClient::new(context.clone(), shard_id);
        let source = ShardProposalSource { client: client.clone(), lapse_count: context.leases.lapse_count() };
        context.config.supervisor.spawn("shard proposer", BatchProposer::new(&context, shard_id, source).run());
        context.config.supervisor.spawn("shard reads", client.clone().serve_read_index_requests(leader_client));
        client
    }

    pub(crate) fn queue(&self) -> &ShardQueue {
        &self.queue
    }

    pub(super) fn ordering_permits(&self) -> &OrderingPermits {
        &self.ordering_permits
    }

    /// Who waits for the answer; `None` while this node is not up. A retained message is of some connection.
    pub(super) fn submit(
        &self,
        command: ShardCommand,
        retained_by: Option<u64>,
        is_publish: bool,
    ) -> Option<oneshot::Receiver<ShardResponse>> {
        if *self.context.replica.epoch().borrow() == NodeEpoch(0) {
            return None;
        }
        let (sender, response) = oneshot::channel();
        self.queue.push(ShardProposal::new(command, ReplySlot { sender, retained_by, is_publish }));
        Some(response)
    }

    pub(super) async fn read_index(&self) -> Result<LogIndex, ClusterError> {
        let (reply, response) = oneshot::channel();
        self.read_index_waiters.lock().push(reply);
        self.read_index_requested.notify_one();
        response.await.map_err(|_| ClusterError::NodeNotUp)
    }

    /// Whoever comes while a question is under way waits for the next: an answer counts only for those before it.
    async fn serve_read_index_requests(self: Arc<Self>, mut leader_client: LeaderClient) {
        loop {
            self.read_index_requested.notified().await;
            let waiters = std::mem::take(&mut *self.read_index_waiters.lock());
            if waiters.is_empty() {
                continue;
            }
            let index = leader_client.read_index_with_retries().await;
            for reply in waiters {
                // The caller may have gone.
                let _ = reply.send(index);
            }
        }
    }

    /// Whether this node's replica speaks for itself; one that still catches up would keep callers waiting. So would one that is
    /// moving away: it is not told when it has been removed from the group.
    fn has_voting_replica(&self) -> bool {
        let me = self.context.replica.node_id();
        let is_placed =
            self.context.replica.roster().placement(self.shard_id).is_some_and(|placement| placement.is_on(me));
        is_placed && self.context.groups.get(self.shard_id).is_some_and(|group| group.voters().contains(&me))
    }
}

impl BatchListener for ShardClient {
    fn on_batch_applied(&self, epoch: NodeEpoch, number: u64, index: LogIndex, outcomes: &[ShardOutcome], predecessors: &[RetainPredecessor]) {
        self.in_flight.settle(epoch, number, |replies| {
            for (at, (reply, outcome)) in replies.into_iter().zip(outcomes).enumerate() {
                let Some(outcome) = outcome.kind else { continue };
                if let shard_outcome::Kind::DeadlineExceeded(_) = outcome {
                    self.late.lock().push((at, reply));
                    continue;
                }
                let ordering_permit = reply.retained_by.map(|connection| self.ordering_permits.issue((number, at as u32), index, connection));
                let predecessor = predecessors.iter().find(|predecessor| predecessor.command_index == at as u32).and_then(|predecessor| predecessor.permit);
                // The caller may have gone.
                let _ = reply.sender.send(ShardResponse { outcome, index, ordering_permit, predecessor });
            }
            self.ordering_permits.mark_committed(epoch, number);
        });
    }

    fn on_messages_dropped(&self, epoch: NodeEpoch, messages: u64, full_client_id: Option<&str>) {
        if messages == 0 || *self.context.replica.epoch().borrow() != epoch {
            return;
        }
        self.context.config.meters.inbox_dropped.increment(messages);
        let now = boottime();
        let mut last_warning = self.last_overflow_warning.lock();
        if last_warning.is_none_or(|last_warning| now >= last_warning + OVERFLOW_WARNING_INTERVAL) {
            *last_warning = Some(now);
            tracing::warn!(
                client_id = full_client_id,
                "messages for a session were dropped, as for others maybe: its inbox is full. If it is to hold more, raise inbox.max_messages or inbox.max_bytes"
            );
        }
    }
}

/// What waits for the shard.
struct ShardProposalSource {
    client: Arc<ShardClient>,
    /// [`NodeLeases::lapse_count`] when this node was last known to be in touch.
    ///
    /// [`NodeLeases::lapse_count`]: crate::consensus::lease::Leases::lapses
    lapse_count: u64,
}

impl ProposalSource for ShardProposalSource {
    type Item = ShardProposal;

    async fn wait_until_non_empty(&mut self) -> bool {
        self.client.queue.wait_for_commands(1).await;
        true
    }

    async fn wait_for_commands(&mut self, commands: usize) {
        self.client.queue.wait_for_commands(commands).await;
    }

    fn take_batch(&mut self, commands: usize, bytes: usize) -> Option<Vec<ShardProposal>> {
        Some(self.client.queue.take_batch(commands, bytes)).filter(|proposals| !proposals.is_empty())
    }

    fn clear(&mut self) {
        self.client.queue.clear();
    }

    async fn wait_until_node_up(&mut self, sequencer: &mut BatchSequencer) -> bool {
        tokio::select! {
            () = self.client.queue.wait_for_commands(1) => true,
            changed = sequencer.node_epoch.changed() => changed.is_ok(),
        }
    }

    async fn propose_batch(&mut self, proposals: Vec<ShardProposal>, sequencer: &mut BatchSequencer) {
        let (mut commands, mut replies): (Vec<_>, Vec<_>) =
            proposals.into_iter().map(|proposal| (proposal.command, proposal.reply)).unzip();
        while !commands.is_empty() {
            let mut deadline_ms = 0;
            if self.needs_deadline(&commands) {
                if !self.wait_for_route_lease(&mut commands, &mut replies, sequencer).await || commands.is_empty() {
                    return;
                }
                deadline_ms = self.batch_deadline();
            }
            let epoch = sequencer.epoch;
            let number = sequencer.next_number();
            self.client.context.config.meters.shards.batch_size.record(commands.len() as f64);
            let node = self.client.context.replica.node_id().0;
            let orders_retained = self.client.context.replica.roster().level() >= RETAINED_ORDER;
            let batch = ShardBatch { node, node_epoch: epoch.0, number, commands, deadline_ms, orders_retained };
            let encoded = Bytes::from(batch.encode_to_vec());
            drop(batch);
            self.client.in_flight.start(epoch, number, replies);
            self.send_batch(encoded.clone(), number, sequencer).await;
            (commands, replies) = self.take_late(encoded);
        }
    }
}

impl ShardProposalSource {
    async fn send_batch(&self, batch: Bytes, number: u64, sequencer: &mut BatchSequencer) {
        let client = &self.client;
        let epoch = sequencer.epoch;
        let on_committed = |committed: &CommittedBatch| {
            if !client.has_voting_replica() {
                client.clock.observe(committed.time);
                client.on_batch_applied(epoch, number, committed.index, &committed.outcomes, &committed.predecessors);
            }
        };
        let BatchSequencer { leader_client, node_epoch, .. } = sequencer;
        tokio::select! {
            () = leader_client.propose_until_settled(batch, &client.in_flight, on_committed) => {}
            _ = node_epoch.wait_for(|now| *now != epoch) => client.in_flight.abandon(),
        }
    }

    /// Whether clients' messages are among them.
    fn needs_deadline(&self, commands: &[ShardCommand]) -> bool {
        self.client.context.replica.roster().level() >= ORDERED_TAKEOVER && commands.iter().any(is_client_publish)
    }

    /// Waits until this node is in touch; `false` if its epoch ends before that. If it was out of touch it knows now whose clients
    /// are still here, and what others have published is nobody's business any more.
    async fn wait_for_route_lease(
        &mut self,
        commands: &mut Vec<ShardCommand>,
        replies: &mut Vec<ReplySlot>,
        sequencer: &mut BatchSequencer,
    ) -> bool {
        let context = self.client.context.clone();
        tokio::select! {
            () = context.leases.wait_for_route_lease() => {}
            () = sequencer.wait_for_epoch_end() => return false,
        }
        let lapse_count = context.leases.lapse_count();
        if std::mem::replace(&mut self.lapse_count, lapse_count) != lapse_count {
            let pairs = std::mem::take(commands).into_iter().zip(std::mem::take(replies));
            (*commands, *replies) = self.drop_unwanted(pairs);
        }
        true
    }

    /// Those of them that still count, and none that wait after them and do not: a client's later messages never go without its
    /// earlier ones.
    fn drop_unwanted(&self, pairs: impl Iterator<Item = (ShardCommand, ReplySlot)>) -> (Vec<ShardCommand>, Vec<ReplySlot>) {
        let wanted = pairs.filter(|(command, reply)| self.is_wanted(command, reply)).unzip();
        self.client.queue.retain(|command, reply| self.is_wanted(command, reply));
        wanted
    }

    fn is_wanted(&self, command: &ShardCommand, reply: &ReplySlot) -> bool {
        !reply.is_publish || self.is_publisher_connected(command, reply)
    }

    /// The time of the shard's log until which clients' messages may be taken: that at which this node's route lease ends. From
    /// then on others no longer wait for it, and their clients may have moved on.
    fn batch_deadline(&self) -> u64 {
        let context = &self.client.context;
        let now = match context.groups.shard(self.client.shard_id) {
            Some(replica) => replica.log_now(),
            None => self.client.clock.now(),
        };
        // Who has not heard of the shard yet sets no limit, this once.
        if now == LogTime::NEVER { 0 } else { now.after(context.leases.route_lease_remaining().as_millis() as u64).0 }
    }

    /// What came too late, to be offered again where it still counts.
    fn take_late(&mut self, batch: Bytes) -> (Vec<ShardCommand>, Vec<ReplySlot>) {
        let late = std::mem::take(&mut *self.client.late.lock());
        if late.is_empty() {
            return Default::default();
        }
        let Ok(mut batch) = ShardBatch::decode(batch) else { return Default::default() };
        tracing::debug!(shard = self.client.shard_id.0, messages = late.len(), "messages came too late");
        let retries =
            late.into_iter().filter_map(|(at, reply)| Some((std::mem::take(batch.commands.get_mut(at)?), reply)));
        self.drop_unwanted(retries)
    }

    /// Whether the client that has published it is connected to this node and waits for it, by the same connection where one is named.
    /// What no client has published is from here.
    fn is_publisher_connected(&self, command: &ShardCommand, reply: &ReplySlot) -> bool {
        let message = match &command.kind {
            Some(shard_command::Kind::Enqueue(enqueue)) => from_body(enqueue.message.clone(), None),
            Some(shard_command::Kind::Retain(retain)) => from_body(retain.message.clone(), None),
            Some(_) | None => None,
        };
        let replica = &self.client.context.replica;
        let owner = |client_id: &str| replica.roster().session(client_id)?.owner;
        let is_same = |owner: SessionOwner| {
            owner.node == replica.node_id() && reply.retained_by.is_none_or(|connection| connection == owner.connection)
        };
        message.is_some_and(|message| {
            message.publisher.is_empty() || !reply.sender.is_closed() && owner(&message.publisher).is_some_and(is_same)
        })
    }
}
