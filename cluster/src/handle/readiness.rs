//! Decides whether this node accepts new clients and, if not, whether they should wait for it or try another node.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rollcall_util::retry::wait_until;
use rollcall_util::supervisor::NodeFailure;
use tokio::time::timeout;

use super::Cluster;

/// How often a waiting client checks whether this node has become ready.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Why this node does not accept connections.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotReadyReason {
    #[error("this node is not up in the cluster yet: it waits for its peers, or for a leader")]
    Joining,
    #[error("this node is catching up with what was acknowledged while it was away")]
    CatchingUp,
    #[error("this node has no lease: it cannot reach a majority of the cluster")]
    Fenced,
    #[error("this node is draining")]
    Draining,
    #[error("the disk of this node does not complete writes")]
    DiskStalled,
    #[error(transparent)]
    Failed(NodeFailure),
}

impl Cluster {
    /// Checks whether this node accepts connections.
    ///
    /// # Errors
    /// The reason why it does not.
    pub fn readiness(&self) -> Result<(), NotReadyReason> {
        if let Some(failure) = self.supervisor().failure() {
            Err(NotReadyReason::Failed(failure))
        } else if self.inner.draining.load(Ordering::Acquire) {
            Err(NotReadyReason::Draining)
        } else if self.disk_health().is_stalled {
            Err(NotReadyReason::DiskStalled)
        } else if !self.inner.replica.is_up() || !self.roster().placements().iter().all(|placement| placement.formed) {
            Err(NotReadyReason::Joining)
        } else if !*self.inner.caught_up.borrow() || self.inner.groups.vote_guard().is_repairing() {
            Err(NotReadyReason::CatchingUp)
        } else if !self.inner.leases.may_keep_connections() {
            Err(NotReadyReason::Fenced)
        } else {
            Ok(())
        }
    }

    /// Returns whether a new client should wait for this node instead of being rejected. That is the case while the
    /// node starts, and while the disks of the other nodes are stalled too.
    pub fn should_client_wait(&self, reason: &NotReadyReason) -> bool {
        match reason {
            NotReadyReason::Draining | NotReadyReason::Failed(_) => false,
            NotReadyReason::DiskStalled => !self.disk_health().is_unhealthy,
            NotReadyReason::Joining | NotReadyReason::CatchingUp | NotReadyReason::Fenced => self.is_starting(),
        }
    }

    fn is_starting(&self) -> bool {
        let is_forming = self.roster().placements().iter().any(|placement| !placement.formed);
        is_forming || !*self.inner.caught_up.borrow() || !self.inner.leases.was_granted()
    }

    /// Waits until this node is ready or [waiting is pointless](Self::should_client_wait), for at most
    /// `cluster.node_timeout`.
    pub async fn wait_until_ready(&self) {
        let waiting = async {
            // A whole fleet of clients may be waiting, so only the first in line polls.
            let _first = self.inner.readiness_poll.lock().await;
            let should_wait = || self.readiness().is_err_and(|reason| self.should_client_wait(&reason));
            wait_until(POLL_INTERVAL, || !should_wait()).await;
        };
        drop(timeout(self.inner.config.node_timeout, waiting).await);
    }
}
