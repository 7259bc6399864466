//! Whether this node takes new clients, and whether these should wait for it or go elsewhere.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rollcall_proto::ids::NodeEpoch;
use rollcall_util::supervisor::NodeFailure;
use tokio::time::{sleep, timeout};

use super::Cluster;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Why this node may not serve.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    #[error("this node is not up in the cluster yet: it waits for its peers, or for a leader")]
    Joining,
    #[error("this node is catching up with what was acknowledged while it was away")]
    Behind,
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
    /// # Errors
    /// Why this node may not take connections.
    pub fn readiness(&self) -> Result<(), NotReady> {
        if let Some(failure) = self.supervisor().failure() {
            Err(NotReady::Failed(failure))
        } else if self.inner.draining.load(Ordering::Acquire) {
            Err(NotReady::Draining)
        } else if self.disk_health().is_stalled {
            Err(NotReady::DiskStalled)
        } else if *self.inner.replica.epoch().borrow() == NodeEpoch(0)
            || !self.roster().placements().iter().all(|placement| placement.formed)
        {
            Err(NotReady::Joining)
        } else if !*self.inner.caught_up.borrow() || self.inner.groups.vote_guard().is_repairing() {
            Err(NotReady::Behind)
        } else if !self.inner.leases.may_keep_connections() {
            Err(NotReady::Fenced)
        } else {
            Ok(())
        }
    }

    /// Whether a new client should wait for this node, although it is not ready: it is starting, or the disks of all nodes hang.
    pub fn is_worth_waiting_for(&self, why: &NotReady) -> bool {
        match why {
            NotReady::Draining | NotReady::Failed(_) => false,
            NotReady::DiskStalled => !self.disk_health().is_sick,
            NotReady::Joining | NotReady::Behind | NotReady::Fenced => self.is_starting(),
        }
    }

    fn is_starting(&self) -> bool {
        let is_forming = self.roster().placements().iter().any(|placement| !placement.formed);
        is_forming || !*self.inner.caught_up.borrow() || !self.inner.leases.was_granted()
    }

    /// Waits until this node is ready or no longer [worth waiting for](Self::is_worth_waiting_for), at most for
    /// `cluster.node_timeout`.
    pub async fn wait_until_ready(&self) {
        let waiting = async {
            // A whole fleet may be waiting. Only the first in line polls.
            let _first = self.inner.readiness_poll.lock().await;
            while self.readiness().is_err_and(|why| self.is_worth_waiting_for(&why)) {
                sleep(POLL_INTERVAL).await;
            }
        };
        drop(timeout(self.inner.config.node_timeout, waiting).await);
    }
}
