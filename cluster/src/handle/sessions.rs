//! Changes sessions in the roster: their subscriptions and their end. `claim` has their beginning.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use rollcall_proto::client_id::ClientId;
use rollcall_schema::ids::{Epoch, Seq};
use rollcall_schema::roster::{
    CertificateRejected, ConnectionRefused, KickSession, Release, RevokeWills, SubscribeCommand, Subscription,
    UnsubscribeCommand, WillId, roster_command, roster_outcome,
};
use rollcall_state::roster::RosterSession;

use super::Inboxes;
use super::commands::{RosterCommands, unexpected_outcome};
use crate::consensus::error::ClusterError;
use crate::consensus::peer_monitor::PeerMonitor;
use crate::node::config::ClusterNodeConfig;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::replica::RosterReplica;
use crate::replica::pending::RosterResponse;
use crate::tenants::effective_quotas;
use crate::transport::peers::PeerConnections;

/// The result of [`Sessions::subscribe`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SubscribeOutcome {
    /// Every node has applied the subscriptions. They take effect after the event numbered `seq`. `existed` has one
    /// element per filter: whether the session was subscribed to it already.
    Accepted { seq: Seq, existed: Vec<bool> },
    /// The session would exceed its [`SubscriptionLimits`], so nothing was changed.
    LimitExceeded,
}

/// Limits on the subscriptions of one session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubscriptionLimits {
    /// The maximum number of topic filters. 0 means no limit.
    pub max_filters: u32,
    /// The maximum total memory cost of the subscriptions, as the roster computes it. 0 means no limit.
    pub max_bytes: u64,
    /// Whether the caller has authorized the filters by the rules for tenants. If not, those below `$tenant/` are refused
    /// once the cluster has tenants.
    pub is_checked_for_tenants: bool,
}

impl SubscriptionLimits {
    pub const UNLIMITED: Self = SubscriptionLimits { max_filters: 0, max_bytes: 0, is_checked_for_tenants: true };
}

/// Claims, changes and releases sessions.
pub struct Sessions {
    pub(crate) config: Arc<ClusterNodeConfig>,
    pub(crate) replica: Arc<RosterReplica>,
    pub(crate) peers: PeerConnections,
    pub(crate) disk_space: Arc<DiskSpaceMonitor>,
    pub(crate) session_expiry_max: Arc<Mutex<Option<Duration>>>,
    pub(crate) commands: RosterCommands,
    pub(crate) inboxes: Inboxes,
    pub(crate) peer_monitor: Arc<PeerMonitor>,
}

impl Sessions {
    /// Changes this node's `session.expiry_max`. The highest value of any node limits all sessions.
    pub fn set_expiry_max(&self, max: Option<Duration>) {
        *self.session_expiry_max.lock() = max;
    }

    /// Releases the ownership of a session.
    ///
    /// Waits without a timeout until the release is applied or this node is declared down, which releases all of its
    /// sessions.
    pub async fn release(&self, release: Release) {
        match self.commands.proposals.propose_without_timeout(roster_command::Kind::Release(release)).await {
            Ok(_) | Err(ClusterError::NodeNotUp) => {}
            Err(error) => tracing::warn!(%error, "failed to confirm session release"),
        }
    }

    /// Records an event for a connection that this node has rejected.
    ///
    /// # Errors
    /// [`ClusterError`] if the cluster did not confirm it. The event may or may not exist then.
    pub async fn record_rejected_connection(&self, rejection: ConnectionRefused) -> Result<(), ClusterError> {
        self.commands.proposals.propose(roster_command::Kind::ConnectionRefused(rejection)).await.map(|_| ())
    }

    /// Records an event for a device certificate that this node has rejected.
    ///
    /// # Errors
    /// [`ClusterError`] if the cluster did not confirm it. The event may or may not exist then.
    pub async fn record_rejected_certificate(&self, rejected: CertificateRejected) -> Result<(), ClusterError> {
        self.commands.proposals.propose(roster_command::Kind::CertificateRejected(rejected)).await.map(|_| ())
    }

    /// Adds subscriptions to a session, and waits until every node that may route a publish has applied them.
    ///
    /// # Errors
    /// [`ClusterError::Superseded`] if the session is no longer owned at `epoch`; another [`ClusterError`] if the
    /// cluster does not respond.
    pub async fn subscribe(
        &self,
        client_id: &ClientId,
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
        client_id: &ClientId,
        epoch: Epoch,
        requests: Vec<Vec<Subscription>>,
        limits: SubscriptionLimits,
    ) -> Vec<Result<SubscribeOutcome, ClusterError>> {
        let SubscriptionLimits { max_filters, max_bytes, is_checked_for_tenants } = limits;
        let quotas =
            self.replica.tenant_of(client_id).map(|tenant| effective_quotas(&self.config, &self.replica, tenant));
        let max_tenant_bytes = quotas.and_then(|quotas| quotas.max_subscription_bytes);
        let propose = |subscriptions| {
            let command = SubscribeCommand {
                client_id: client_id.into(),
                epoch: epoch.0,
                subscriptions,
                max_filters,
                max_bytes,
                is_checked_for_tenants,
                max_tenant_bytes,
            };
            self.commands.proposals.propose(roster_command::Kind::Subscribe(command))
        };
        let responses = join_all(requests.into_iter().map(propose)).await;
        let last_accepted = responses
            .iter()
            .flatten()
            .rfind(|response| matches!(response.outcome, roster_outcome::Kind::Subscribed(_)));
        let is_applied_on_all_nodes = match last_accepted {
            Some(response) => self.commands.wait_for_barrier(response.index).await.is_ok(),
            None => true,
        };
        let to_outcome = |response: Result<RosterResponse, ClusterError>| match response?.outcome {
            roster_outcome::Kind::Subscribed(subscribed) if is_applied_on_all_nodes => {
                Ok(SubscribeOutcome::Accepted { seq: Seq(subscribed.after_seq), existed: subscribed.existed })
            }
            roster_outcome::Kind::Subscribed(_) => Err(ClusterError::Timeout),
            roster_outcome::Kind::TooManySubscriptions(_) => Ok(SubscribeOutcome::LimitExceeded),
            roster_outcome::Kind::TenantQuotaReached(reached) => Err(ClusterError::TenantQuota(reached.quota())),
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
        client_id: &ClientId,
        epoch: Epoch,
        filters: Vec<String>,
    ) -> Result<Vec<bool>, ClusterError> {
        let command = UnsubscribeCommand { client_id: client_id.into(), epoch: epoch.0, filters };
        let response = self.commands.proposals.propose(roster_command::Kind::Unsubscribe(command)).await?;
        match &response.outcome {
            roster_outcome::Kind::Unsubscribed(unsubscribed) => {
                self.commands.wait_for_barrier(response.index).await?;
                Ok(unsubscribed.existed.clone())
            }
            roster_outcome::Kind::Stale(_) => Err(ClusterError::Superseded),
            other => Err(unexpected_outcome(other)),
        }
    }

    /// Discards those of the wills that are not due yet.
    ///
    /// # Errors
    /// [`ClusterError`] if this node is declared down first.
    pub async fn revoke_wills(&self, wills: Vec<WillId>) -> Result<(), ClusterError> {
        let command = roster_command::Kind::RevokeWills(RevokeWills { wills });
        self.commands.proposals.propose_without_timeout(command).await.map(drop)
    }

    /// Closes a client's connection and, with `purge`, also ends its session. Returns whether the session existed.
    ///
    /// Internal sessions are treated as missing, because ending the session of a sink would drop its messages.
    ///
    /// # Errors
    /// [`ClusterError`] if the cluster did not confirm it.
    pub async fn kick(&self, client_id: &ClientId, purge: bool) -> Result<bool, ClusterError> {
        if self.replica.roster().sessions().get(client_id).is_some_and(RosterSession::is_internal) {
            return Ok(false);
        }
        self.kick_including_internal(client_id, purge).await
    }

    /// Ends an internal session, such as that of a sink, and drops its queued messages.
    ///
    /// # Errors
    /// [`ClusterError`] if the cluster did not confirm it.
    pub async fn end_internal_session(&self, client_id: &ClientId) -> Result<(), ClusterError> {
        self.kick_including_internal(client_id, true).await.map(drop)
    }

    /// Kicks a session, whether or not it is internal.
    async fn kick_including_internal(&self, client_id: &ClientId, purge: bool) -> Result<bool, ClusterError> {
        let command = KickSession { client_id: client_id.into(), purge };
        let response = self.commands.proposals.propose_tracked(roster_command::Kind::Kick(command)).await?;
        Ok(matches!(response.outcome, roster_outcome::Kind::Done(_)))
    }
}
