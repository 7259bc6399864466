//! Proposes commands to the roster, and waits for their effect on other nodes.

use std::sync::Arc;

use rollcall_schema::ids::LogIndex;
use rollcall_schema::roster::roster_outcome;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::consensus::error::ClusterError;
use crate::consensus::roster_queue::RosterClient;
use crate::node::config::ClusterNodeConfig;
use crate::replica::RosterReplica;

/// The access to the roster that the parts of a [`Cluster`](super::Cluster) share.
#[derive(Clone)]
pub(crate) struct RosterCommands {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub proposals: RosterClient,
    /// The highest barrier that a roster leader has announced: the log index that every node with a route lease has
    /// applied.
    pub barrier: watch::Receiver<LogIndex>,
}

impl RosterCommands {
    /// Waits until every node with a valid route lease has applied the routing changes up to `index`.
    ///
    /// An unresponsive node delays this by at most one route lease.
    pub(super) async fn wait_for_barrier(&self, index: LogIndex) -> Result<(), ClusterError> {
        let mut barrier = self.barrier.clone();
        // If the entry did not change any route, it is enough to wait for the last one that did.
        let target_index = index.min(self.replica.route_index());
        let passed = barrier.wait_for(|index| *index >= target_index);
        match timeout(self.config.claim_timeout, passed).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(ClusterError::Timeout),
        }
    }
}

/// Logs an outcome that the command cannot have, and converts it to an error.
pub(super) fn unexpected_outcome(outcome: &roster_outcome::Kind) -> ClusterError {
    tracing::error!(?outcome, "unexpected outcome for roster command");
    ClusterError::UnexpectedOutcome
}
