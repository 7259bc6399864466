//! [`Cluster`], the handle through which the broker uses the roster, the shards and the links to other nodes.
//!
//! This file has the roster commands for subscriptions, the registry and draining. The submodules add claims, inboxes,
//! the queues of shared subscriptions, membership operations, presence, readiness and status, and start the node.

mod attempt;
mod claim;
pub(crate) mod durable;
pub(crate) mod files;
mod members;
mod presence;
mod readiness;
pub(crate) mod server;
mod shared_groups;
pub(crate) mod start;
mod status;
mod stopping;
mod unavailable;

use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use rollcall_proto::ids::{Epoch, LogIndex, NodeId, Seq};
use rollcall_proto::schema::roster::{
    CertificateRejected, ConnectionLimits, ConnectionRefused, ExpectedValue, KickSession, NodeDraining, NodeStopped,
    Release, SetRegistryEntry, SubscribeCommand, Subscription, UnsubscribeCommand, roster_command, roster_outcome,
};
use rollcall_state::roster::level::{REGISTERED_CLIENTS, REGISTRY};
use rollcall_state::roster::{Roster, RosterSession};
use rollcall_storage::{DataDir, RaftLogStats};
use rollcall_util::supervisor::Supervisor;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::consensus::changes::ChangeStatus;
use crate::consensus::context::NodeContext;
use crate::consensus::error::ClusterError;
use crate::consensus::groups::{GroupError, RaftGroups};
use crate::consensus::leader_service::LeaderService;
use crate::consensus::lease::NodeLeases;
use crate::consensus::peer_monitor::PeerMonitor;
use crate::consensus::propose::RosterClient;
use crate::node::blocking::run_blocking;
use crate::node::config::ClusterNodeConfig;
use crate::node::damage::DamageStatus;
use crate::node::disk_health::DiskHealth;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::node::tls::NodeTlsError;
use crate::recovery::backup::{BackupPauseError, ClusterBackup};
use crate::recovery::stored_data::DiskError;
use crate::replica::RosterReplica;
use crate::replica::feed::EventFeed;
use crate::replica::pending::RosterResponse;
use crate::replica::retained_watermarks::RetainedWatermarks;
use crate::shard::ShardRouter;
use crate::shared_group::link::GroupLinks;
use crate::shared_group::room::BacklogEstimates;
use crate::transport::forward::OutboundLinks;

pub use attempt::ConnectAttempt;
pub use claim::ClaimOutcome;
pub use members::OperationError;
pub use readiness::NotReadyReason;
pub use status::{GroupStatus, PeerStatus, ShardTotals};

/// Why [`Cluster::open`] failed.
#[derive(Debug, thiserror::Error)]
pub enum ClusterStartError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{key} {address} cannot be bound: {source}; free the port, or set {key} to another")]
    Bind { key: &'static str, address: String, source: io::Error },
    #[error("cluster.heartbeat_interval and cluster.election_timeout do not fit together: {0}")]
    InvalidTiming(String),
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error("cluster.tls: {0}")]
    Tls(#[from] NodeTlsError),
}

/// The result of [`Cluster::subscribe`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SubscribeOutcome {
    /// Every node has applied the subscriptions. They take effect after the event numbered `seq`. `existed` has one
    /// element per filter: whether the session was subscribed to it already.
    Accepted { seq: Seq, existed: Vec<bool> },
    /// The session would exceed its [`SubscriptionLimits`], so nothing was changed.
    LimitExceeded,
}

/// A handle to the local node's part in the cluster. It is cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    inner: Arc<ClusterInner>,
}

rollcall_util::impl_send_and_sync!(Cluster: inner);

/// The components that all clones of a [`Cluster`] share.
struct ClusterInner {
    config: Arc<ClusterNodeConfig>,
    replica: Arc<RosterReplica>,
    leases: Arc<NodeLeases>,
    links: Arc<OutboundLinks>,
    leader_service: Arc<LeaderService>,
    proposals: RosterClient,
    /// The highest barrier that a roster leader has announced: the log index that every node with a route lease has
    /// applied.
    barrier: watch::Receiver<LogIndex>,
    groups: Arc<RaftGroups>,
    shards: Arc<ShardRouter>,
    group_links: Arc<GroupLinks>,
    backlog_estimates: BacklogEstimates,
    /// Held by the one caller of [`Cluster::wait_until_ready`] that polls, while the others queue.
    readiness_poll: tokio::sync::Mutex<()>,
    draining: AtomicBool,
    /// Becomes true, once per start, when the local replicas have caught up.
    caught_up: watch::Receiver<bool>,
    drain_requested: watch::Sender<bool>,
    context: Arc<NodeContext>,
    peer_monitor: PeerMonitor,
    retained_watermarks: RetainedWatermarks,
    /// Keeps the data directory locked.
    _data_dir: DataDir,
}

/// Limits on the subscriptions of one session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubscriptionLimits {
    /// The maximum number of topic filters. 0 means no limit.
    pub max_filters: u32,
    /// The maximum total memory cost of the subscriptions, as the roster computes it. 0 means no limit.
    pub max_bytes: u64,
}

impl SubscriptionLimits {
    pub const UNLIMITED: Self = SubscriptionLimits { max_filters: 0, max_bytes: 0 };
}

impl Cluster {
    pub fn config(&self) -> &ClusterNodeConfig {
        &self.inner.config
    }

    /// Returns the id of the local node.
    pub fn node_id(&self) -> NodeId {
        self.inner.replica.node_id()
    }

    /// Read-locks the local copy of the roster. Hold the guard briefly, because no log entry can be applied meanwhile.
    pub fn roster(&self) -> impl Deref<Target = Roster> + '_ {
        self.inner.replica.roster()
    }

    /// Returns the local roster replica, which also holds the routing table and the log clock.
    pub fn replica(&self) -> &Arc<RosterReplica> {
        &self.inner.replica
    }

    /// Returns the tracker of the newest retained message per topic that local subscribers have received.
    pub fn retained_watermarks(&self) -> &RetainedWatermarks {
        &self.inner.retained_watermarks
    }

    /// Returns the log of lifecycle events.
    pub fn events(&self) -> &EventFeed {
        self.inner.replica.feed()
    }

    /// Returns the route lease and the node lease of the local node.
    pub fn leases(&self) -> &Arc<NodeLeases> {
        &self.inner.leases
    }

    /// Returns the links that forward publishes to other nodes.
    pub fn links(&self) -> &Arc<OutboundLinks> {
        &self.inner.links
    }

    /// Returns the entry point for commands to shards.
    pub fn shards(&self) -> &Arc<ShardRouter> {
        &self.inner.shards
    }

    /// Releases the ownership of a session.
    ///
    /// Waits without a timeout until the release is applied or this node is declared down, which releases all of its
    /// sessions.
    pub async fn release(&self, release: Release) {
        match self.inner.proposals.propose_without_timeout(roster_command::Kind::Release(release)).await {
            Ok(_) | Err(ClusterError::NodeNotUp) => {}
            Err(error) => tracing::warn!(%error, "failed to confirm session release"),
        }
    }

    /// Records an event for a connection that this node has rejected.
    ///
    /// # Errors
    /// [`ClusterError`] if the cluster did not confirm it. The event may or may not exist then.
    pub async fn record_rejected_connection(&self, rejection: ConnectionRefused) -> Result<(), ClusterError> {
        self.inner.proposals.propose(roster_command::Kind::ConnectionRefused(rejection)).await.map(|_| ())
    }

    /// Records an event for a device certificate that this node has rejected.
    ///
    /// # Errors
    /// [`ClusterError`] if the cluster did not confirm it. The event may or may not exist then.
    pub async fn record_rejected_certificate(&self, rejected: CertificateRejected) -> Result<(), ClusterError> {
        if !self.wait_for_feature_level(REGISTRY).await {
            return Err(ClusterError::FeatureLevelTooLow);
        }
        self.inner.proposals.propose(roster_command::Kind::CertificateRejected(rejected)).await.map(|_| ())
    }

    /// Adds subscriptions to a session, and waits until every node that may route a publish has applied them.
    ///
    /// # Errors
    /// [`ClusterError::Superseded`] if the session is no longer owned at `epoch`; another [`ClusterError`] if the
    /// cluster does not respond.
    pub async fn subscribe(
        &self,
        client_id: &str,
        epoch: Epoch,
        subscriptions: Vec<Subscription>,
        limits: SubscriptionLimits,
    ) -> Result<SubscribeOutcome, ClusterError> {
        let mut results = self.subscribe_each(client_id, epoch, vec![subscriptions], limits).await;
        results.pop().unwrap_or(Err(ClusterError::UnexpectedOutcome))
    }

    /// Like [`Self::subscribe`] for several requests. They are accepted or refused separately and in order, but share
    /// the wait for the other nodes.
    pub async fn subscribe_each(
        &self,
        client_id: &str,
        epoch: Epoch,
        requests: Vec<Vec<Subscription>>,
        limits: SubscriptionLimits,
    ) -> Vec<Result<SubscribeOutcome, ClusterError>> {
        let SubscriptionLimits { max_filters, max_bytes } = limits;
        let propose = |subscriptions| {
            let command =
                SubscribeCommand { client_id: client_id.into(), epoch: epoch.0, subscriptions, max_filters, max_bytes };
            self.inner.proposals.propose(roster_command::Kind::Subscribe(command))
        };
        let responses = join_all(requests.into_iter().map(propose)).await;
        let last_accepted = responses
            .iter()
            .flatten()
            .rfind(|response| matches!(response.outcome, roster_outcome::Kind::Subscribed(_)));
        let is_applied_on_all_nodes = match last_accepted {
            Some(response) => self.wait_for_barrier(response.index).await.is_ok(),
            None => true,
        };
        let to_outcome = |response: Result<RosterResponse, ClusterError>| match response?.outcome {
            roster_outcome::Kind::Subscribed(subscribed) if is_applied_on_all_nodes => {
                Ok(SubscribeOutcome::Accepted { seq: Seq(subscribed.after_seq), existed: subscribed.existed })
            }
            roster_outcome::Kind::Subscribed(_) => Err(ClusterError::Timeout),
            roster_outcome::Kind::TooManySubscriptions(_) => Ok(SubscribeOutcome::LimitExceeded),
            roster_outcome::Kind::Stale(_) => Err(ClusterError::Superseded),
            other => Err(unexpected_outcome(&other)),
        };
        responses.into_iter().map(to_outcome).collect()
    }

    /// Removes subscriptions from a session, and waits until no node matches them any more. Returns for each filter
    /// whether the session was subscribed to it.
    ///
    /// # Errors
    /// As [`Self::subscribe`].
    pub async fn unsubscribe(
        &self,
        client_id: &str,
        epoch: Epoch,
        filters: Vec<String>,
    ) -> Result<Vec<bool>, ClusterError> {
        let command = UnsubscribeCommand { client_id: client_id.into(), epoch: epoch.0, filters };
        let response = self.inner.proposals.propose(roster_command::Kind::Unsubscribe(command)).await?;
        match &response.outcome {
            roster_outcome::Kind::Unsubscribed(unsubscribed) => {
                self.wait_for_barrier(response.index).await?;
                Ok(unsubscribed.existed.clone())
            }
            roster_outcome::Kind::Stale(_) => Err(ClusterError::Superseded),
            other => Err(unexpected_outcome(other)),
        }
    }

    /// Waits until every node with a valid route lease has applied the routing changes up to `index`.
    ///
    /// An unresponsive node delays this by at most one route lease.
    async fn wait_for_barrier(&self, index: LogIndex) -> Result<(), ClusterError> {
        let mut barrier = self.inner.barrier.clone();
        // If the entry did not change any route, it is enough to wait for the last one that did.
        let target_index = index.min(self.inner.replica.route_index());
        let passed = barrier.wait_for(|index| *index >= target_index);
        match timeout(self.inner.config.claim_timeout, passed).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(ClusterError::Timeout),
        }
    }

    /// Closes a client's connection and, with `purge`, also ends its session. Returns whether the session existed.
    ///
    /// Internal sessions are treated as missing, because ending the session of a sink would drop its messages.
    ///
    /// # Errors
    /// [`ClusterError`] if the cluster did not confirm it.
    pub async fn kick(&self, client_id: &str, purge: bool) -> Result<bool, ClusterError> {
        if self.roster().session(client_id).is_some_and(RosterSession::is_internal) {
            return Ok(false);
        }
        self.kick_including_internal(client_id, purge).await
    }

    /// Ends an internal session, such as that of a sink, and drops its queued messages.
    ///
    /// # Errors
    /// [`ClusterError`] if the cluster did not confirm it.
    pub async fn end_internal_session(&self, client_id: &str) -> Result<(), ClusterError> {
        self.kick_including_internal(client_id, true).await.map(drop)
    }

    /// Kicks a session, whether or not it is internal.
    async fn kick_including_internal(&self, client_id: &str, purge: bool) -> Result<bool, ClusterError> {
        let command = KickSession { client_id: client_id.into(), purge };
        let response = self.inner.proposals.propose_tracked(roster_command::Kind::Kick(command)).await?;
        Ok(matches!(response.outcome, roster_outcome::Kind::Done(_)))
    }

    /// Replaces the cluster-wide limits in the roster.
    ///
    /// # Errors
    /// [`ClusterError`] if the cluster did not confirm it.
    pub async fn set_limits(&self, limits: ConnectionLimits) -> Result<(), ClusterError> {
        self.inner.proposals.propose_tracked(roster_command::Kind::SetLimits(limits)).await.map(|_| ())
    }

    /// Returns whether the cluster is at least at this feature level.
    ///
    /// Waits up to `cluster.claim_timeout`, because a cluster that was just formed or upgraded needs a moment to raise
    /// its level.
    pub async fn wait_for_feature_level(&self, level: u32) -> bool {
        let is_reached = |_: &LogIndex| self.roster().level() >= level;
        timeout(self.inner.config.claim_timeout, self.inner.replica.applied().wait_for(is_reached)).await.is_ok()
    }

    /// Creates, updates or deletes a registry entry, and returns whether it existed before.
    ///
    /// Returns only after every node that may accept clients has applied the change.
    ///
    /// # Errors
    /// [`OperationError::Rejected`] if some node's version does not support the registry yet, or the entry does not
    /// have the expected value. [`OperationError::Unavailable`] if the cluster did not confirm it.
    pub async fn set_registry_entry(&self, set_registry_entry: SetRegistryEntry) -> Result<bool, OperationError> {
        if !self
            .wait_for_feature_level(if set_registry_entry.client.is_some() { REGISTERED_CLIENTS } else { REGISTRY })
            .await
        {
            let reason = "not every node's version knows the registry: upgrade them all (GET /api/v1/cluster, `level`)";
            return Err(OperationError::Rejected(reason.into()));
        }
        let response =
            self.inner.proposals.propose_tracked(roster_command::Kind::SetRegistryEntry(set_registry_entry)).await?;
        match &response.outcome {
            roster_outcome::Kind::RegistryUpdated(registered) => {
                self.wait_for_barrier(response.index).await.map_err(|_| ClusterError::BarrierTimeout)?;
                Ok(registered.existed)
            }
            roster_outcome::Kind::Conflict(conflict) => Err(OperationError::Rejected(conflict.reason.clone())),
            other => Err(unexpected_outcome(other).into()),
        }
    }

    /// Like [`Self::set_registry_entry`], but only if the entry still has `expected_value`. `None` stands for a missing
    /// entry.
    ///
    /// # Errors
    /// As [`Self::set_registry_entry`].
    pub async fn compare_and_swap_registry_entry(
        &self,
        section: &str,
        name: &str,
        expected_value: Option<Bytes>,
        value: Option<Bytes>,
    ) -> Result<bool, OperationError> {
        let expected = Some(ExpectedValue { value: expected_value });
        let command = SetRegistryEntry {
            section: section.into(),
            name: name.into(),
            value,
            expected,
            ..SetRegistryEntry::default()
        };
        self.set_registry_entry(command).await
    }

    /// Returns the status of a change that failed with [`ClusterError::Undecided`] on this node, or `None` if the id is
    /// unknown.
    pub fn change_status(&self, change_id: u32) -> Option<ChangeStatus> {
        self.inner.proposals.change_status(change_id)
    }

    /// Returns the Raft term if this node leads the roster. Tasks that must run once per cluster run on that node.
    pub fn leader_term(&self) -> Option<u64> {
        self.inner.leader_service.leader_term()
    }

    /// Starts a graceful shutdown: stops accepting connections and transfers all Raft leadership, so that stopping
    /// causes no election.
    ///
    /// # Errors
    /// [`ClusterError`] if the cluster does not respond. The other nodes then do not learn why this one stops.
    pub fn begin_drain(&self) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(async move {
            self.inner.draining.store(true, Ordering::Release);
            self.inner.proposals.propose(roster_command::Kind::NodeDraining(NodeDraining {})).await?;
            self.transfer_all_leadership().await;
            Ok(())
        })
    }

    /// Completes a graceful shutdown: stops routing for good, and has the roster release this node's remaining sessions
    /// as drained.
    ///
    /// # Errors
    /// [`ClusterError`] if the cluster did not confirm it.
    pub async fn finish_drain(&self) -> Result<(), ClusterError> {
        self.inner.leases.revoke_route_lease_permanently();
        self.inner.proposals.propose(roster_command::Kind::NodeStopped(NodeStopped {})).await.map(|_| ())
    }

    /// Stops all Raft groups, and syncs the event log and the presence history. Everything that was acknowledged is on disk already.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.inner.groups.shutdown().await;
            let replica = self.inner.replica.clone();
            if let Err(error) = run_blocking(move || replica.feed().sync()).await.flatten() {
                tracing::error!(%error, "failed to sync event log; it will be rebuilt from the Raft log");
            }
            self.presence().shutdown().await;
        })
    }

    /// Captures a consistent backup with everything that was acknowledged before this call. Writes pause for a few
    /// milliseconds.
    ///
    /// # Errors
    /// [`BackupPauseError`] if a group has no leader, or a node is too busy.
    pub fn backup(&self) -> BoxFuture<'_, Result<ClusterBackup, BackupPauseError>> {
        Box::pin(ClusterBackup::capture(&self.inner.context))
    }

    /// Returns the monitor of free disk space.
    pub fn disk_space(&self) -> &DiskSpaceMonitor {
        &self.inner.context.disk_space
    }

    pub(crate) fn context(&self) -> &Arc<NodeContext> {
        &self.inner.context
    }

    /// Returns how well the local disk keeps up with writes.
    pub fn disk_health(&self) -> DiskHealth {
        *self.inner.context.disk_health.borrow()
    }

    /// Returns the corruption that has been found on the local disk.
    pub fn damage_status(&self) -> DamageStatus {
        self.inner.groups.damage().status()
    }

    /// Returns the supervisor of this node's long-lived tasks.
    pub fn supervisor(&self) -> &Supervisor {
        &self.inner.config.supervisor
    }

    /// Returns the size and sync statistics of the write-ahead log.
    pub fn log_stats(&self) -> RaftLogStats {
        self.inner.groups.log().stats()
    }
}

/// Logs an outcome that the command cannot have, and converts it to an error.
fn unexpected_outcome(outcome: &roster_outcome::Kind) -> ClusterError {
    tracing::error!(?outcome, "unexpected outcome for roster command");
    ClusterError::UnexpectedOutcome
}

#[cfg(test)]
mod tests;
