//! The queue of this node's roster commands. [`RosterClient`] and [`RosterQueue`] are its two ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use prost::Message as _;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::NodeEpoch;
use rollcall_schema::roster::{RosterBatch, RosterCommand, roster_command, roster_outcome};
use rollcall_state::cost::subscription_work_bytes;
use rollcall_util::clock::boottime;
use rollcall_util::watch::WatchExt as _;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use crate::consensus::changes::{ChangeStatus, ChangeTracker};
use crate::consensus::error::ClusterError;
use crate::consensus::lease::NodeLeases;
use crate::consensus::propose::{BatchSequencer, OutgoingBatch, ProposalSource};
use crate::node::config::ClusterNodeConfig;
use crate::replica::RosterReplica;
use crate::replica::pending::{RosterProposal, RosterResponse};
use crate::transport::peers::MAX_BATCH_BYTES;

/// A handle for proposing roster commands. Clones feed the same queue.
#[derive(Clone)]
pub(crate) struct RosterClient {
    queue: mpsc::Sender<RosterProposal>,
    epoch: watch::Receiver<NodeEpoch>,
    claim_timeout: Duration,
    changes: ChangeTracker,
}

impl RosterClient {
    /// Proposes a command and returns its outcome once this node has applied it, or fails after
    /// `cluster.claim_timeout`.
    pub(crate) fn propose(
        &self,
        kind: roster_command::Kind,
    ) -> impl Future<Output = Result<RosterResponse, ClusterError>> {
        self.propose_boxed(Box::new(RosterCommand { kind: Some(kind) }))
    }

    /// Like [`Self::propose`], for a command that is already boxed.
    pub(crate) fn propose_boxed(
        &self,
        command: Box<RosterCommand>,
    ) -> impl Future<Output = Result<RosterResponse, ClusterError>> {
        // Use `map`, because an async block would reserve space for the inner future twice.
        let proposing = timeout(self.claim_timeout, self.enqueue(command));
        proposing.map(|response| response.unwrap_or(Err(ClusterError::Timeout)))
    }

    /// Like [`Self::propose`], but if the command has left this node and its outcome is unknown, fails with
    /// [`ClusterError::Undecided`] and keeps tracking it.
    pub(crate) async fn propose_tracked(&self, kind: roster_command::Kind) -> Result<RosterResponse, ClusterError> {
        let dispatched = Arc::new(AtomicBool::new(false));
        let command = Box::new(RosterCommand { kind: Some(kind) });
        let proposals = self.clone();
        let dispatched_flag = dispatched.clone();
        let mut response = Box::pin(async move { proposals.enqueue_with_flag(command, Some(dispatched_flag)).await });
        match timeout(self.claim_timeout, &mut response).await {
            Ok(Err(ClusterError::NodeNotUp)) if dispatched.load(Ordering::Acquire) => {
                Err(ClusterError::Undecided(self.changes.track(std::future::ready(Err(ClusterError::NodeNotUp)))))
            }
            Ok(response) => response,
            // A command that is still queued is dropped with its caller, so it will never be applied.
            Err(_) if !dispatched.load(Ordering::Acquire) => Err(ClusterError::Timeout),
            Err(_) => Err(ClusterError::Undecided(self.changes.track(response))),
        }
    }

    /// Returns the status of a change that failed with [`ClusterError::Undecided`].
    pub(crate) fn change_status(&self, change_id: u32) -> Option<ChangeStatus> {
        self.changes.get(change_id)
    }

    /// Like [`Self::propose`], but waits until the command is applied or this node is declared down.
    pub(crate) fn propose_without_timeout(
        &self,
        kind: roster_command::Kind,
    ) -> impl Future<Output = Result<RosterResponse, ClusterError>> {
        self.enqueue(Box::new(RosterCommand { kind: Some(kind) }))
    }

    fn enqueue(&self, command: Box<RosterCommand>) -> impl Future<Output = Result<RosterResponse, ClusterError>> {
        self.enqueue_with_flag(command, None)
    }

    /// Queues a command and waits for its outcome. `dispatched` is set when the command is put into a batch.
    async fn enqueue_with_flag(
        &self,
        command: Box<RosterCommand>,
        dispatched: Option<Arc<AtomicBool>>,
    ) -> Result<RosterResponse, ClusterError> {
        if self.epoch.get() == NodeEpoch(0) {
            return Err(ClusterError::NodeNotUp);
        }
        let (reply, response) = oneshot::channel();
        let proposal = RosterProposal { dispatched, ..RosterProposal::new(command, reply) };
        // `send` also yields when the task has used up its budget, and a later command could then overtake this one.
        if let Err(rejected) = self.queue.try_send(proposal) {
            self.queue.send(rejected.into_inner()).await.map_err(|_| ClusterError::NodeNotUp)?;
        }
        match response.await.map_err(|_| ClusterError::NodeNotUp)? {
            RosterResponse { outcome: roster_outcome::Kind::DeadlineExceeded(_), .. } => Err(ClusterError::Timeout),
            response => Ok(response),
        }
    }
}

/// The receiving end of the queue of roster commands.
pub(crate) struct RosterQueue {
    pub(super) config: Arc<ClusterNodeConfig>,
    pub(super) replica: Arc<RosterReplica>,
    leases: Arc<NodeLeases>,
    queue: mpsc::Receiver<RosterProposal>,
    /// The first command of the next batch, if it has been received already.
    first_proposal: Option<RosterProposal>,
}

impl RosterQueue {
    /// Creates the queue and the client that feeds it.
    pub(crate) fn open(
        config: Arc<ClusterNodeConfig>,
        replica: Arc<RosterReplica>,
        leases: Arc<NodeLeases>,
    ) -> (Self, RosterClient) {
        let (sender, queue) = mpsc::channel(config.roster_queue_capacity);
        let proposals = RosterClient {
            queue: sender,
            epoch: replica.epoch(),
            claim_timeout: config.claim_timeout,
            changes: ChangeTracker::default(),
        };
        (RosterQueue { config, replica, leases, queue, first_proposal: None }, proposals)
    }
}

impl ProposalSource for RosterQueue {
    async fn wait_until_non_empty(&mut self) -> bool {
        while self.first_proposal.is_none() && !self.replica.pending.has_abandoned_claims() {
            tokio::select! {
                biased;
                first = self.queue.recv() => match first {
                    Some(first) => self.first_proposal = Some(first),
                    None => return false,
                },
                // An abandoned claim needs a release, and an idle node has no other batch to add it to.
                () = self.replica.pending.wait_for_abandoned_claim() => {}
            }
        }
        true
    }

    fn clear(&mut self) {
        self.first_proposal = None;
        while self.queue.try_recv().is_ok() {}
    }

    async fn wait_until_node_up(&mut self, sequencer: &mut BatchSequencer) -> bool {
        self.register_node(sequencer).await;
        true
    }

    async fn first_batch(&mut self, sequencer: &mut BatchSequencer) -> Option<OutgoingBatch> {
        self.following_batch(sequencer, 0)
    }

    fn following_batch(&mut self, sequencer: &mut BatchSequencer, in_flight_before: u32) -> Option<OutgoingBatch> {
        let mut proposals = self.take_proposals();
        // Drop the commands whose callers have timed out. They were told that nothing happened.
        proposals.retain(RosterProposal::is_wanted);
        if proposals.is_empty() && !self.replica.pending.has_abandoned_claims() {
            return None;
        }
        // From here on these commands may be applied, so a timeout no longer means that nothing has happened.
        proposals.iter().for_each(RosterProposal::mark_dispatched);
        let oldest_proposed_at = proposals.iter().map(|proposal| proposal.proposed_at).min().unwrap_or_else(boottime);
        let epoch = sequencer.epoch;
        let number = sequencer.next_number();
        let mut commands = self.replica.pending.start(epoch, number, proposals);
        // Append these last, so that the other outcomes still line up with their callers.
        commands.extend(self.replica.pending.take_abandoned_claims());
        self.config.meters.roster.batch_size.record(commands.len() as f64);
        let node = self.replica.node_id().0;
        let deadline_ms = self.batch_deadline(oldest_proposed_at);
        let proposed_at_ms = Some(self.connections_open_at_ms(oldest_proposed_at));
        let batch = RosterBatch {
            node,
            node_epoch: epoch.0,
            number,
            commands,
            deadline_ms,
            proposed_at_ms,
            wall_time_ms: 0,
            in_flight_before,
        };
        // The end of an epoch abandons the batches in flight. If it has ended before `start`, it has missed this one.
        if self.replica.epoch().get() != epoch {
            self.replica.pending.abandon();
            return None;
        }
        let encoded = Bytes::from(batch.encode_to_vec());
        let bytes = encoded.len();
        let replica = self.replica.clone();
        let mut leader_client = sequencer.leader_client.clone();
        let proposal = async move {
            leader_client
                .propose_until_settled((epoch, number), encoded, replica.pending.in_flight(), true, |_| {})
                .await;
            leader_client
        };
        Some(OutgoingBatch { bytes, proposal: proposal.boxed() })
    }
}

impl RosterQueue {
    /// Removes the next commands in order, within the limits of a batch.
    fn take_proposals(&mut self) -> Vec<RosterProposal> {
        let mut proposals = Vec::from_iter(self.first_proposal.take());
        let mut bytes: usize = proposals.iter().map(|proposal| self.size_of(&proposal.command)).sum();
        while proposals.len() < self.config.max_batch_commands && bytes < MAX_BATCH_BYTES {
            let Ok(next) = self.queue.try_recv() else { break };
            bytes += self.size_of(&next.command);
            proposals.push(next);
        }
        proposals
    }

    /// Returns how much a command counts towards the size of a batch. For subscriptions, that is what applying them takes.
    fn size_of(&self, command: &RosterCommand) -> usize {
        let work_bytes = |client_id, filters: &mut dyn Iterator<Item = &String>| {
            let name_bytes = self.replica.roster().sessions().name_bytes_of(client_id);
            filters.map(|filter| subscription_work_bytes(name_bytes, filter) as usize).sum()
        };
        match &command.kind {
            Some(roster_command::Kind::Subscribe(subscribe)) => {
                work_bytes(subscribe.client_id(), &mut subscribe.subscriptions.iter().map(|each| &each.filter))
            }
            Some(roster_command::Kind::Unsubscribe(unsubscribe)) => {
                work_bytes(unsubscribe.client_id(), &mut unsubscribe.filters.iter())
            }
            Some(_) | None => command.encoded_len(),
        }
    }

    /// Returns the log time at which a batch confirms that this node's connections were open. While the roster may
    /// have connections that an interruption has ended, it is 0, which confirms nothing.
    fn connections_open_at_ms(&self, oldest_proposed_at: BootTime) -> u64 {
        if self.leases.interruptions().may_have_ended_connections() {
            return 0;
        }
        let age_ms = boottime().since(oldest_proposed_at).as_millis() as u64;
        self.replica.clock().now().0.saturating_sub(age_ms)
    }

    /// Returns the log time at which the batch's oldest caller times out.
    fn batch_deadline(&self, oldest_proposed_at: BootTime) -> u64 {
        let remaining = (oldest_proposed_at + self.config.claim_timeout).since(boottime());
        self.replica.clock().now().after(remaining.as_millis() as u64).0
    }
}
