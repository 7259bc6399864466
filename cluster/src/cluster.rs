//! The handle to this node's part in the cluster.

mod claim;
pub(crate) mod durable;
pub(crate) mod files;
mod members;
mod readiness;
pub(crate) mod server;
mod start;
mod status;

use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rollcall_proto::ids::{Epoch, LogIndex, NodeId, Seq};
use rollcall_proto::schema::roster::{
    CertificateRejected, ExpectedValue, KickSession, ConnectionLimits, NodeDraining, NodeStopped, SetRegistryEntry, Release, SubscribeCommand, Subscription,
    ConnectionRefused, UnsubscribeCommand, roster_command, roster_outcome,
};
use rollcall_state::roster::level::{REGISTERED_CLIENTS, REGISTRY};
use rollcall_state::roster::{Roster, RosterSession};
use rollcall_storage::{DataDir, RaftLogStats};
use rollcall_util::supervisor::Supervisor;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::consensus::changes::ChangeStatus;
use crate::consensus::context::NodeContext;
use crate::consensus::groups::{GroupError, RaftGroups};
use crate::consensus::leader_service::LeaderService;
use crate::consensus::lease::NodeLeases;
use crate::consensus::propose::RosterClient;
use crate::consensus::peer_monitor::PeerMonitor;
use crate::consensus::error::ClusterError;
use crate::node::blocking::run_blocking;
use crate::node::config::ClusterNodeConfig;
use crate::node::damage::DamageStatus;
use crate::node::disk::DiskError;
use crate::node::disk_health::DiskHealth;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::node::tls::NodeTlsError;
use crate::recovery::backup::{ClusterBackup, BackupPauseError};
use crate::replica::RosterReplica;
use crate::replica::feed::EventFeed;
use crate::replica::retained_watermarks::RetainedWatermarks;
use crate::shard::ShardRouter;
use crate::transport::forward::OutboundLinks;

pub use claim::ClaimOutcome;
pub use members::OperationError;
pub use readiness::NotReadyReason;
pub use status::{GroupStatus, PeerStatus, ShardTotals};

/// Why this node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ClusterStartError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{key} {address} cannot be bound: {source}; free the port, or set {key} to another")]
    Bind { key: &'static str, address: String, source: io::Error },
    #[error("cluster.heartbeat and cluster.election do not fit together: {0}")]
    InvalidTiming(String),
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error("cluster.tls: {0}")]
    Tls(#[from] NodeTlsError),
}

/// What a subscription came to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SubscribeOutcome {
    /// Every node knows it; it follows the event of that `seq`. One per filter: whether it was subscribed before.
    Accepted { seq: Seq, existed: Vec<bool> },
    /// The session would hold more than it may: nothing was changed.
    LimitExceeded,
}

#[derive(Clone)]
pub struct Cluster {
    inner: Arc<ClusterInner>,
}

struct ClusterInner {
    config: Arc<ClusterNodeConfig>,
    replica: Arc<RosterReplica>,
    leases: Arc<NodeLeases>,
    links: Arc<OutboundLinks>,
    leader_service: Arc<LeaderService>,
    proposals: RosterClient,
    barrier: watch::Receiver<LogIndex>,
    groups: Arc<RaftGroups>,
    shards: Arc<ShardRouter>,
    /// Held by the one of all who wait for readiness that polls it.
    readiness_poll: tokio::sync::Mutex<()>,
    draining: AtomicBool,
    /// Once for each start.
    caught_up: watch::Receiver<bool>,
    drain_requested: watch::Sender<bool>,
    context: Arc<NodeContext>,
    peer_monitor: PeerMonitor,
    retained_watermarks: RetainedWatermarks,
    _data_dir: DataDir,
}

/// What a session may be subscribed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubscriptionLimits {
    /// 0 means no limit.
    pub max_filters: u32,
    /// The highest sum of [`rollcall_state::roster::subscription_cost`]. 0 means no limit.
    pub max_bytes: u64,
}

impl SubscriptionLimits {
    pub const UNLIMITED: Self = SubscriptionLimits { max_filters: 0, max_bytes: 0 };
}

impl Cluster {
    pub fn config(&self) -> &ClusterNodeConfig {
        &self.inner.config
    }

    pub fn node_id(&self) -> NodeId {
        self.inner.replica.node_id()
    }

    /// This node's copy of the roster; hold it briefly, entries wait meanwhile.
    pub fn roster(&self) -> impl Deref<Target = Roster> + '_ {
        self.inner.replica.roster()
    }

    pub fn replica(&self) -> &Arc<RosterReplica> {
        &self.inner.replica
    }

    /// What this node's live subscribers were given last.
    pub fn retained_watermarks(&self) -> &RetainedWatermarks {
        &self.inner.retained_watermarks
    }

    pub fn events(&self) -> &EventFeed {
        self.inner.replica.feed()
    }

    pub fn leases(&self) -> &Arc<NodeLeases> {
        &self.inner.leases
    }

    pub fn links(&self) -> &Arc<OutboundLinks> {
        &self.inner.links
    }

    pub fn shards(&self) -> &Arc<ShardRouter> {
        &self.inner.shards
    }

    /// Gives a session back; waits until it is done or this node has gone down, which gives back everything.
    pub async fn release(&self, release: Release) {
        match self.inner.proposals.propose_without_timeout(roster_command::Kind::Release(release)).await {
            Ok(_) | Err(ClusterError::NodeNotUp) => {}
            Err(error) => tracing::warn!(%error, "a release was not confirmed"),
        }
    }

    /// Makes the event of a connection that this node has refused.
    ///
    /// # Errors
    /// [`ClusterError`]: there may be no such event.
    pub async fn record_rejected_connection(&self, rejection: ConnectionRefused) -> Result<(), ClusterError> {
        self.inner.proposals.propose(roster_command::Kind::ConnectionRefused(rejection)).await.map(|_| ())
    }

    /// Makes the event of a device's certificate that this node has not taken.
    ///
    /// # Errors
    /// [`ClusterError`]: there may be no such event.
    pub async fn record_rejected_certificate(&self, rejected: CertificateRejected) -> Result<(), ClusterError> {
        if !self.wait_for_level(REGISTRY).await {
            return Err(ClusterError::FeatureLevelTooLow);
        }
        self.inner.proposals.propose(roster_command::Kind::CertificateRejected(rejected)).await.map(|_| ())
    }

    /// Returns only when every node that may match a publish knows the subscriptions.
    ///
    /// # Errors
    /// [`ClusterError`]; [`ClusterError::Superseded`] when the session is no longer owned at that epoch.
    pub async fn subscribe(
        &self,
        client_id: &str,
        epoch: Epoch,
        subscriptions: Vec<Subscription>,
        limits: SubscriptionLimits,
    ) -> Result<SubscribeOutcome, ClusterError> {
        let SubscriptionLimits { max_filters, max_bytes } = limits;
        let command = SubscribeCommand { client_id: client_id.into(), epoch: epoch.0, subscriptions, max_filters, max_bytes };
        let response = self.inner.proposals.propose(roster_command::Kind::Subscribe(command)).await?;
        match &response.outcome {
            roster_outcome::Kind::Subscribed(subscribed) => {
                self.wait_for_barrier(response.index).await?;
                Ok(SubscribeOutcome::Accepted { seq: Seq(subscribed.after_seq), existed: subscribed.existed.clone() })
            }
            roster_outcome::Kind::TooManySubscriptions(_) => Ok(SubscribeOutcome::LimitExceeded),
            roster_outcome::Kind::Stale(_) => Err(ClusterError::Superseded),
            other => Err(unexpected_outcome(other)),
        }
    }

    /// For each filter whether there was a subscription; returns only when no node matches them any more.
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

    /// The barrier: a lease that still runs somewhere holds it for at most one route lease.
    async fn wait_for_barrier(&self, index: LogIndex) -> Result<(), ClusterError> {
        let mut barrier = self.inner.barrier.clone();
        // What changed nothing has nothing to wait for but the last change before it.
        let target_index = index.min(self.inner.replica.route_index());
        let passed = barrier.wait_for(|index| *index >= target_index);
        match timeout(self.inner.config.claim_timeout, passed).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(ClusterError::Timeout),
        }
    }

    /// Closes a client's connection; with `purge` ends its session too. Whether there was such a session. The cluster's own
    /// sessions do not count: ending the session of a sink would drop its messages.
    ///
    /// # Errors
    /// [`ClusterError`]
    pub async fn kick(&self, client_id: &str, purge: bool) -> Result<bool, ClusterError> {
        if self.roster().session(client_id).is_some_and(RosterSession::is_internal) {
            return Ok(false);
        }
        self.kick_any(client_id, purge).await
    }

    /// Ends one of the cluster's own sessions, and drops the messages that wait for it.
    ///
    /// # Errors
    /// [`ClusterError`]
    pub async fn end_internal_session(&self, client_id: &str) -> Result<(), ClusterError> {
        self.kick_any(client_id, true).await.map(drop)
    }

    async fn kick_any(&self, client_id: &str, purge: bool) -> Result<bool, ClusterError> {
        let command = KickSession { client_id: client_id.into(), purge };
        let response = self.inner.proposals.propose_tracked(roster_command::Kind::Kick(command)).await?;
        Ok(matches!(response.outcome, roster_outcome::Kind::Done(_)))
    }

    /// # Errors
    /// [`ClusterError`]
    pub async fn set_limits(&self, limits: ConnectionLimits) -> Result<(), ClusterError> {
        self.inner.proposals.propose_tracked(roster_command::Kind::SetLimits(limits)).await.map(|_| ())
    }

    /// Whether the cluster has this feature level. One that was just formed or upgraded is given a moment to reach it.
    pub async fn wait_for_level(&self, level: u32) -> bool {
        let is_reached = |_: &LogIndex| self.roster().level() >= level;
        timeout(self.inner.config.claim_timeout, self.inner.replica.applied().wait_for(is_reached)).await.is_ok()
    }

    /// Makes an entry in the registry, or changes or removes it; whether there was one. Returns only when every node that may
    /// let clients in knows it.
    ///
    /// # Errors
    /// [`OperationError::Rejected`] while some node's version does not know the registry yet, and where the entry is not as expected;
    /// [`OperationError::ClusterError`].
    pub async fn register(&self, register: SetRegistryEntry) -> Result<bool, OperationError> {
        if !self.wait_for_level(if register.client.is_some() { REGISTERED_CLIENTS } else { REGISTRY }).await {
            let reason = "not every node's version knows the registry: upgrade them all (GET /api/v1/cluster, `level`)";
            return Err(OperationError::Rejected(reason.into()));
        }
        let response = self.inner.proposals.propose_tracked(roster_command::Kind::SetRegistryEntry(register)).await?;
        match &response.outcome {
            roster_outcome::Kind::RegistryUpdated(registered) => {
                self.wait_for_barrier(response.index).await.map_err(|_| ClusterError::BarrierTimeout)?;
                Ok(registered.existed)
            }
            roster_outcome::Kind::Conflict(conflict) => Err(OperationError::Rejected(conflict.reason.clone())),
            other => Err(unexpected_outcome(other).into()),
        }
    }

    /// As [`Self::register`], if the entry is still as it was `before`.
    ///
    /// # Errors
    /// As [`Self::register`].
    pub async fn compare_and_swap(
        &self,
        section: &str,
        name: &str,
        expected_value: Option<Bytes>,
        value: Option<Bytes>,
    ) -> Result<bool, OperationError> {
        let expected = Some(ExpectedValue { value: expected_value });
        let register = SetRegistryEntry { section: section.into(), name: name.into(), value, expected, ..SetRegistryEntry::default() };
        self.register(register).await
    }

    /// What has become of a change that was [`ClusterError::Undecided`] on this node; `None` where it knows of none.
    pub fn change_status(&self, change_id: u32) -> Option<ChangeStatus> {
        self.inner.proposals.change_status(change_id)
    }

    /// The term in which this node leads the roster, if it does: who does something for all nodes does it here.
    pub fn leader_term(&self) -> Option<u64> {
        self.inner.leader_service.leader_term()
    }

    /// No new connections from now on, and another leader, so that what follows holds up nobody.
    ///
    /// # Errors
    /// [`ClusterError`] when the cluster does not answer; the node then stops without the others knowing why.
    pub fn begin_drain(&self) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(async move {
            self.inner.draining.store(true, Ordering::Release);
            self.inner.proposals.propose(roster_command::Kind::NodeDraining(NodeDraining {})).await?;
            self.transfer_all_leadership().await;
            Ok(())
        })
    }

    /// The last word of this node: whatever it still held is released as drained, and it routes nothing any more.
    ///
    /// # Errors
    /// [`ClusterError`]
    pub async fn finish_drain(&self) -> Result<(), ClusterError> {
        self.inner.leases.revoke_route_lease_permanently();
        self.inner.proposals.propose(roster_command::Kind::NodeStopped(NodeStopped {})).await.map(|_| ())
    }

    /// Stops all groups; what was acknowledged is on disk already.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.inner.groups.shutdown().await;
            let replica = self.inner.replica.clone();
            if let Err(error) = run_blocking(move || replica.feed().sync()).await.flatten() {
                tracing::error!(%error, "the event log was not synced; it will be made again from the log");
            }
        })
    }

    /// Everything that is acknowledged when this is called is in it. Commands wait for some milliseconds meanwhile.
    ///
    /// # Errors
    /// [`BackupPauseError`] where a group has no leader, or a node is too busy.
    pub fn backup(&self) -> BoxFuture<'_, Result<ClusterBackup, BackupPauseError>> {
        Box::pin(ClusterBackup::capture(&self.inner.context))
    }

    /// How much room there is on disks.
    pub fn disk_space(&self) -> &DiskSpaceMonitor {
        &self.inner.context.disk_space
    }

    pub(crate) fn context(&self) -> &Arc<NodeContext> {
        &self.inner.context
    }

    pub fn disk_health(&self) -> DiskHealth {
        *self.inner.context.disk_health.borrow()
    }

    /// What was found damaged on this node's disk.
    pub fn damage_status(&self) -> DamageStatus {
        self.inner.groups.damage().status()
    }

    /// Runs this node's long-lived tasks.
    pub fn supervisor(&self) -> &Supervisor {
        &self.inner.config.supervisor
    }

    /// Size and speed of the write-ahead log.
    pub fn log_stats(&self) -> RaftLogStats {
        self.inner.groups.log().stats()
    }
}

fn unexpected_outcome(outcome: &roster_outcome::Kind) -> ClusterError {
    tracing::error!(?outcome, "the roster gave an answer that does not fit the command");
    ClusterError::UnexpectedOutcome
}

#[cfg(test)]
mod tests;
