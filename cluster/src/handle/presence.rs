//! Gives access to the presence history, and confirms that it is current.

use std::sync::Arc;

use rollcall_schema::ids::GroupId;
use rollcall_schema::roster::{ExpireSessions, roster_command};
use tokio::time::{Instant, timeout_at};

use super::Cluster;
use crate::consensus::error::ClusterError;
use crate::consensus::leader_client::LeaderClient;
use crate::replica::presence_history::{HistoryError, PresenceHistory};

impl Cluster {
    /// Returns the history of which clients were online.
    pub fn presence(&self) -> &Arc<PresenceHistory> {
        &self.inner.presence
    }

    /// Waits until this node has applied everything that was committed before the call, for at most a route lease.
    ///
    /// # Errors
    /// [`HistoryError::Outdated`] if no majority confirms that, or it is not known yet which connections have
    /// outlasted an outage.
    pub async fn confirm_presence_is_current(&self) -> Result<(), HistoryError> {
        let replica = &self.inner.replica;
        if self.leases().time_without_quorum().is_some() {
            return Err(HistoryError::Outdated);
        }
        let deadline = Instant::now() + self.config().route_lease;
        let mut applied = replica.applied();
        let catching_up = async {
            let index =
                LeaderClient::new(self.inner.leader_access.clone(), GroupId::ROSTER).read_index_with_retries().await;
            applied.wait_for(|applied| *applied >= index && replica.is_up()).await.ok()?;
            self.record_pending_outage().await.ok()?;
            applied.wait_for(|_| replica.is_up() && !replica.roster().has_node_unheard_since_outage()).await.ok()?;
            Some(())
        };
        if timeout_at(deadline, catching_up).await != Ok(Some(())) {
            return Err(HistoryError::Outdated);
        }
        // The clients of a dead node count as online until they are reaped, which usually takes a moment.
        drop(timeout_at(deadline, applied.wait_for(|_| replica.roster().nodes().orphans().next().is_none())).await);
        Ok(())
    }

    /// Commits an empty command if the last entry is so old that the next one will record an outage.
    ///
    /// After a pause of all nodes, a majority can confirm a read index before any new entry is committed. Waiting for the
    /// next entry is not enough, because that may have been written before the pause.
    async fn record_pending_outage(&self) -> Result<(), ClusterError> {
        let replica = &self.inner.replica;
        let gap_ms = replica.clock().now().since(replica.roster().time());
        if replica.roster().has_unrecorded_outage(gap_ms) {
            let empty = roster_command::Kind::Expire(ExpireSessions::default());
            self.inner.registry.commands.proposals.propose(empty).await?;
        }
        Ok(())
    }
}
