//! Ends sessions in the roster. `claim` has their beginning, and `subscriptions` their changes.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::client_id::ClientId;
use rollcall_schema::roster::{
    CertificateRejected, ConnectionRefused, KickSession, Release, RevokeWills, WillId, roster_command, roster_outcome,
};
use rollcall_state::roster::RosterSession;

use super::Inboxes;
use super::commands::RosterCommands;
use crate::consensus::error::ClusterError;
use crate::consensus::peer_monitor::PeerMonitor;
use crate::consensus::state_budget::StateBudget;
use crate::node::config::ClusterNodeConfig;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::replica::RosterReplica;
use crate::transport::peers::PeerConnections;

/// Claims, changes and releases sessions.
pub struct Sessions {
    pub(crate) config: Arc<ClusterNodeConfig>,
    pub(crate) replica: Arc<RosterReplica>,
    pub(crate) peers: PeerConnections,
    pub(crate) disk_space: Arc<DiskSpaceMonitor>,
    pub(crate) session_expiry_max: Arc<Mutex<Option<Duration>>>,
    pub(crate) state_budget: Arc<StateBudget>,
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
