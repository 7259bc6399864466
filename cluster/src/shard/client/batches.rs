//! Makes batches of a shard's queue, repeats the commands that the shard has refused, and drops obsolete publishes.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use prost::Message as _;
use rollcall_proto::client_id::ClientId;
use rollcall_schema::ids::{LogIndex, LogTime, NodeEpoch};
use rollcall_schema::shard::{ShardBatch, ShardCommand, shard_command, shard_outcome};
use rollcall_state::inbox::is_client_publish;
use rollcall_state::message::from_body;
use rollcall_state::roster::SessionOwner;
use rollcall_state::shard_map::ShardMap;
use rollcall_state::tenants::TenantMode;
use rollcall_util::watch::WatchExt as _;
use tokio::time::timeout;

use super::{RefusedBatch, ShardClient};
use crate::consensus::leader_service::CommittedBatch;
use crate::consensus::propose::{BatchSequencer, OutgoingBatch, ProposalSource};
use crate::replica::shard::BatchListener as _;
use crate::shard::ShardRouter;
use crate::shard::queue::{PublishSource, ReplySlot};
use crate::shard::target_packer::{PackingLimits, RemovedTargets, TargetPacker};
use crate::transport::peers::MAX_BATCH_BYTES;

/// How long lazy commands wait for others.
const MAX_LAZY_DELAY: Duration = Duration::from_millis(200);

/// A batch as it was sent, from which its commands can be restored.
#[derive(Clone)]
pub(super) struct EncodedBatch {
    bytes: Bytes,
    removed_targets: RemovedTargets,
}

/// The commands for one batch, which have left the queue.
struct UnsentBatch {
    commands: Vec<(ShardCommand, ReplySlot)>,
    /// The log entry in which they were refused, so that they need not cross the link again.
    logged: Option<(LogIndex, Bytes)>,
}

/// Feeds a [`ShardClient`]'s queue to its batch proposer.
pub(super) struct ShardProposalSource {
    client: Arc<ShardClient>,
    router: Weak<ShardRouter>,
    /// Oldest first. They are sent before the queue is read again, so later commands cannot overtake refused ones.
    unsent: VecDeque<UnsentBatch>,
    /// The map that the batches name. All of this shard's splits in it are activated.
    map: ShardMap,
    /// The node epoch in which a batch has carried that map.
    map_sent_in: Option<NodeEpoch>,
    /// The node's count of lease lapses when the queue was last checked for obsolete publishes.
    lapse_count: u64,
    packer: TargetPacker,
}

impl ProposalSource for ShardProposalSource {
    async fn wait_until_non_empty(&mut self) -> bool {
        if self.has_unsent() {
            return true;
        }
        self.client.queue.wait_until_non_empty().await;
        // The timer starts only if the queue is not urgent yet.
        drop(timeout(MAX_LAZY_DELAY, self.client.queue.wait_until_urgent()).await);
        true
    }

    fn clear(&mut self) {
        self.client.in_flight.abandon();
        self.client.refused.lock().clear();
        self.unsent.clear();
        self.client.queue.clear();
    }

    async fn wait_until_node_up(&mut self, sequencer: &mut BatchSequencer) -> bool {
        tokio::select! {
            () = self.client.queue.wait_until_non_empty() => true,
            changed = sequencer.node_epoch.changed() => changed.is_ok(),
        }
    }

    async fn first_batch(&mut self, sequencer: &mut BatchSequencer) -> Option<OutgoingBatch> {
        // With the same map the shard would only refuse the commands again. With the newer one, they are rerouted below.
        if self.restore_refused_commands().has_outdated_map && !self.wait_for_newer_map(sequencer).await {
            return None;
        }
        if self.unsent.is_empty() {
            let batch = self.take_from_queue()?;
            self.unsent.push_back(batch);
        }
        if !self.update_map_unless_split() {
            // No batch is in flight here, so nothing that this node has sent to the parent can follow what it sends to a
            // child.
            self.reroute(sequencer).await;
            return None;
        }
        if Self::needs_deadline(self.unsent.front()?) && !self.wait_for_route_lease(sequencer).await {
            return None;
        }
        let batch = self.unsent.pop_front().filter(|batch| !batch.commands.is_empty())?;
        Some(self.start_batch(batch, sequencer, 0))
    }

    fn following_batch(&mut self, sequencer: &mut BatchSequencer, in_flight_before: u32) -> Option<OutgoingBatch> {
        // A refusal, a lapse of the lease and a split affect all commands that are not applied yet. So they are handled when
        // none is in flight.
        let leases = &self.client.env.leases;
        let has_lease = leases.may_route() && leases.lapse_count() == self.lapse_count;
        if self.has_unsent() || !has_lease || !self.update_map_unless_split() {
            return None;
        }
        let batch = self.take_from_queue()?;
        Some(self.start_batch(batch, sequencer, in_flight_before))
    }
}

/// Why the shard has refused commands.
#[derive(Debug, Default)]
struct RefusalCauses {
    is_late: bool,
    has_unknown_targets: bool,
    has_outdated_map: bool,
}

impl ShardProposalSource {
    pub(super) fn new(client: Arc<ShardClient>, router: Weak<ShardRouter>) -> Self {
        ShardProposalSource {
            lapse_count: client.env.leases.lapse_count(),
            client,
            router,
            unsent: VecDeque::new(),
            map: ShardMap::default(),
            map_sent_in: None,
            packer: TargetPacker::new(PackingLimits::for_environment()),
        }
    }

    fn has_unsent(&self) -> bool {
        !self.unsent.is_empty() || !self.client.refused.lock().is_empty()
    }

    fn take_from_queue(&self) -> Option<UnsentBatch> {
        if let Some(router) = self.router.upgrade() {
            router.in_flight.set_reserved_bytes(self.client.reserved_bytes());
        }
        self.client.queue.set_max_bytes(self.client.max_queue_bytes());
        let proposals = self.client.queue.take_batch(self.client.env.config.max_batch_commands, MAX_BATCH_BYTES);
        let commands: Vec<_> = proposals.into_iter().map(|proposal| (proposal.command, proposal.reply)).collect();
        (!commands.is_empty()).then_some(UnsentBatch { commands, logged: None })
    }

    /// Numbers and encodes a batch, and registers its callers.
    fn start_batch(
        &mut self,
        unsent: UnsentBatch,
        sequencer: &mut BatchSequencer,
        in_flight_before: u32,
    ) -> OutgoingBatch {
        let deadline_ms = if Self::needs_deadline(&unsent) { self.batch_deadline() } else { 0 };
        let (commands, replies): (Vec<_>, Vec<_>) = unsent.commands.into_iter().unzip();
        let epoch = sequencer.epoch;
        let number = sequencer.next_number();
        let client = self.client.clone();
        client.env.config.meters.shards.batch_size.record(commands.len() as f64);
        let is_map_new = self.map_sent_in.replace(epoch) != Some(epoch);
        let batch = Arc::new(self.encode(ShardBatch {
            node: client.env.replica.node_id().0,
            node_epoch: epoch.0,
            number,
            in_flight_before,
            commands,
            deadline_ms,
            orders_retained: true,
            accounts_for_groups: true,
            copies_retained: true,
            has_tenants: client.env.replica.tenant_mode() == TenantMode::On,
            packed_targets: None,
            // The local roster may lag. A shard that has split since this version refuses the whole batch.
            map_version: self.map.version(),
            map: if is_map_new { self.map.to_wire() } else { None },
            // The first batch of each node epoch has the map too.
            recovery: if is_map_new { client.recovery_notice() } else { None },
        }));
        // Register the callers first, because the local replica may apply the batch before the leader responds.
        client.in_flight.start((epoch, number), (batch.clone(), replies));
        let mut leader_client = sequencer.leader_client.clone();
        if let Some((index, logged)) = unsent.logged {
            leader_client.record_late_batch(index, logged);
        }
        let bytes = batch.bytes.len();
        let proposal = async move {
            let on_committed = |committed: &CommittedBatch| {
                if !client.has_current_replica() {
                    client.clock.observe(committed.time);
                    client.on_batch_applied(
                        epoch,
                        number,
                        committed.index,
                        &committed.outcomes,
                        &committed.predecessors,
                    );
                }
            };
            let will_apply = client.has_current_replica();
            leader_client
                .propose_until_settled(
                    (epoch, number),
                    batch.bytes.clone(),
                    &client.in_flight,
                    will_apply,
                    on_committed,
                )
                .await;
            leader_client
        };
        OutgoingBatch { bytes, proposal: proposal.boxed() }
    }

    /// Packs the targets of a batch, and encodes it.
    fn encode(&mut self, mut batch: ShardBatch) -> EncodedBatch {
        let now = self.client.env.replica.roster().time();
        let removed_targets = self.packer.pack(&mut batch, now);
        EncodedBatch { bytes: batch.encode_to_vec().into(), removed_targets }
    }

    /// Takes over the roster's map. Returns false instead if that has a new split of this shard.
    fn update_map_unless_split(&mut self) -> bool {
        let roster = self.client.env.replica.roster();
        let map = roster.shards().map();
        let has_split = map.splits_since(self.map.version(), self.client.shard_id).next().is_some();
        if !has_split && map.version() != self.map.version() {
            self.map = map.clone();
            self.map_sent_in = None;
        }
        !has_split
    }

    /// Activates this shard's new splits, and returns all commands to the queues. No batch may be in flight.
    async fn reroute(&mut self, sequencer: &mut BatchSequencer) {
        // A child's proposer would not know that the lease has lapsed, or the epoch ended, since these were queued.
        let has_lease = self.wait_for_route_lease(sequencer).await;
        let is_current = has_lease && sequencer.node_epoch.get() == sequencer.epoch;
        let unsent = std::mem::take(&mut self.unsent);
        let Some(router) = self.router.upgrade().filter(|_| is_current) else { return };
        self.map = self.client.env.replica.roster().shards().map().clone();
        self.map_sent_in = None;
        router.activate_splits(self.client.shard_id, &self.map, unsent.into_iter().flat_map(|batch| batch.commands));
    }

    /// Waits until the local roster has a newer map than the last batch. Returns false if the node epoch ends first.
    async fn wait_for_newer_map(&self, sequencer: &mut BatchSequencer) -> bool {
        let replica = &self.client.env.replica;
        let mut applied = replica.applied();
        while replica.roster().shards().map().version() == self.map.version() {
            tokio::select! {
                _ = applied.changed() => {}
                () = sequencer.wait_for_epoch_end() => return false,
            }
        }
        true
    }

    /// Returns whether the batch needs a deadline, because it has messages of clients.
    fn needs_deadline(batch: &UnsentBatch) -> bool {
        batch.commands.iter().any(|(command, _)| is_client_publish(command))
    }

    /// Waits for a valid route lease, and returns false if the node epoch ends first.
    ///
    /// If the lease has lapsed, clients may have moved to other nodes meanwhile, so the publishes of those that are
    /// gone are dropped.
    async fn wait_for_route_lease(&mut self, sequencer: &mut BatchSequencer) -> bool {
        let env = self.client.env.clone();
        tokio::select! {
            () = env.leases.wait_for_route_lease() => {}
            () = sequencer.wait_for_epoch_end() => return false,
        }
        let lapse_count = env.leases.lapse_count();
        if std::mem::replace(&mut self.lapse_count, lapse_count) != lapse_count {
            self.drop_obsolete_publishes();
        }
        true
    }

    /// Drops the obsolete publishes from all unsent batches and from the queue, so that a client's later messages are never
    /// applied without its earlier ones.
    fn drop_obsolete_publishes(&mut self) {
        let mut unsent = std::mem::take(&mut self.unsent);
        for batch in &mut unsent {
            batch.commands.retain(|(command, reply)| self.is_wanted(command, reply));
        }
        self.unsent = unsent;
        self.client.queue.retain(|command, reply| self.is_wanted(command, reply));
    }

    fn is_wanted(&self, command: &ShardCommand, reply: &ReplySlot) -> bool {
        match reply.source {
            None => true,
            Some(PublishSource::Client) => self.is_publisher_connected(command, reply),
            Some(PublishSource::DelayQueue) => !reply.sender.is_closed(),
        }
    }

    /// Returns the log time after which the shard must reject the clients' messages in a batch: the end of this node's
    /// route lease. From then on, other nodes no longer wait for this one, and its clients may have moved.
    fn batch_deadline(&self) -> u64 {
        let env = &self.client.env;
        let now = match env.groups.shard(self.client.shard_id) {
            Some(replica) => replica.log_time_now(),
            None => self.client.clock.now(),
        };
        // Until this node knows the shard's log time, its batches have no deadline.
        if now == LogTime::NEVER { 0 } else { now.after(env.leases.route_lease_remaining().as_millis() as u64).0 }
    }

    /// Puts the refused commands that are still wanted before all others. No batch may be in flight.
    fn restore_refused_commands(&mut self) -> RefusalCauses {
        let refused = std::mem::take(&mut *self.client.refused.lock());
        let mut causes = RefusalCauses::default();
        if refused.is_empty() {
            return causes;
        }
        for (_, outcome, _) in refused.iter().flat_map(|batch| &batch.commands) {
            causes.is_late |= matches!(outcome, shard_outcome::Kind::DeadlineExceeded(_));
            causes.has_unknown_targets |= matches!(outcome, shard_outcome::Kind::UnknownTargets(_));
            causes.has_outdated_map |= matches!(outcome, shard_outcome::Kind::OutdatedMap(_));
        }
        tracing::debug!(batches = refused.len(), ?causes, "shard refused commands; proposing them again");
        for batch in refused.into_iter().rev().filter_map(restore_commands) {
            self.unsent.push_front(batch);
        }
        if causes.has_unknown_targets {
            self.packer.reset();
        }
        // Without a missed deadline, it is as if the commands had waited in the queue a little longer.
        if causes.is_late {
            self.drop_obsolete_publishes();
        }
        causes
    }

    /// Returns whether the publisher is still connected to this node and waiting; for a retained message, on the same
    /// connection. A message without a publisher counts unless a sink retains it, which then tries again.
    fn is_publisher_connected(&self, command: &ShardCommand, reply: &ReplySlot) -> bool {
        let message = match &command.kind {
            Some(shard_command::Kind::Enqueue(enqueue)) => from_body(enqueue.message.clone(), None),
            Some(shard_command::Kind::Retain(retain)) => from_body(retain.message.clone(), None),
            Some(shard_command::Kind::Delay(delay)) => from_body(delay.message.clone(), None),
            Some(_) | None => None,
        };
        let replica = &self.client.env.replica;
        let owner = |client_id: &str| replica.roster().sessions().get(ClientId::from_validated(client_id))?.owner;
        let is_same = |owner: SessionOwner| {
            owner.node == replica.node_id() && reply.retained_by.is_none_or(|connection| connection == owner.connection)
        };
        message.is_some_and(|message| {
            if message.publisher.is_empty() {
                return reply.retained_by.is_none();
            }
            !reply.sender.is_closed() && owner(&message.publisher).is_some_and(is_same)
        })
    }
}

/// Decodes the refused commands of a batch again.
fn restore_commands(RefusedBatch { batch, index, commands }: RefusedBatch) -> Option<UnsentBatch> {
    let EncodedBatch { bytes, removed_targets } = Arc::unwrap_or_clone(batch);
    let mut sent = ShardBatch::decode(bytes.clone()).ok()?.commands;
    removed_targets.restore(&mut sent);
    let restore = |(at, _, reply): (usize, _, _)| Some((std::mem::take(sent.get_mut(at)?), reply));
    Some(UnsentBatch { commands: commands.into_iter().filter_map(restore).collect(), logged: Some((index, bytes)) })
}
