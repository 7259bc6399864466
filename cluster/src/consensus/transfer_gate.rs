//! Lets a leader finish a piece of work before it gives up its leadership on purpose.
//!
//! The next leader can always take over unfinished work, but may have to wait or to repeat some of it.

use std::sync::Arc;
use std::time::Duration;

use rollcall_util::watch::WatchExt as _;
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard, watch};
use tokio::time::timeout;

use crate::consensus::liveness::RaftGroupLiveness;

/// How long a transfer waits for the work if this node is stopping or has faulty links.
pub(crate) const URGENT_TRANSFER_WAIT: Duration = Duration::from_millis(250);
/// How long it waits if it only balances the nodes. Unfinished work can hold the next leader up for as long.
pub(crate) const BALANCING_TRANSFER_WAIT: Duration = Duration::from_secs(2);

/// Keeps a group's leader from starting work while its leadership is transferred.
pub(crate) struct TransferGate {
    /// Work holds this for reading. A writer that waits already keeps new readers out.
    lock: RwLock<()>,
    liveness: Arc<RaftGroupLiveness>,
    leader_term: watch::Receiver<u64>,
}

impl TransferGate {
    pub(super) fn new(liveness: Arc<RaftGroupLiveness>, leader_term: watch::Receiver<u64>) -> Self {
        TransferGate { lock: RwLock::default(), liveness, leader_term }
    }

    /// Returns a guard to hold during the work, or `None` if a transfer is waiting or has begun.
    pub(crate) fn try_enter(&self) -> Option<RwLockReadGuard<'_, ()>> {
        let term = self.leader_term.get();
        self.lock.try_read().ok().filter(|_| !self.liveness.is_transferring(term))
    }

    /// Returns whether the work in progress should end soon.
    pub(crate) fn is_closing(&self) -> bool {
        self.try_enter().is_none()
    }

    /// Waits up to `max_wait` for the work in progress. Hold the result until the transfer has begun.
    pub(crate) async fn close(&self, max_wait: Duration) -> Option<RwLockWriteGuard<'_, ()>> {
        timeout(max_wait, self.lock.write()).await.ok()
    }
}
