//! Shows and finalizes an upgrade, for operators.

use rollcall_schema::ids::GroupId;
use rollcall_state::roster::upgrade::{PendingUpgrade, finalize_command};

use super::{ClusterStatus, OperationError, Registry};
use crate::consensus::error::ClusterError;
use crate::membership::upgrade::{MemberLevel, query_other_members, raise_level};
use crate::node::level::supported_level;

impl ClusterStatus {
    /// Returns what keeps the cluster below this version's feature level, or `None` if it has reached it.
    pub fn pending_upgrade(&self) -> Option<PendingUpgrade> {
        self.replica.roster().upgrade().pending(supported_level())
    }
}

impl Registry {
    /// Ends the wait of `cluster.finalize_after`, and raises the cluster to this version's feature level. If the raise is
    /// interrupted, the leader completes it.
    ///
    /// # Errors
    /// [`OperationError::Rejected`] if a member has an older version or does not respond.
    /// [`OperationError::Unavailable`] if the cluster did not confirm it.
    pub async fn finalize_upgrade(&self) -> Result<(), OperationError> {
        let target = supported_level();
        if self.replica.roster().level() >= target {
            return Ok(());
        }
        // A node that is not up may not know all members yet.
        let group = self.groups.get(GroupId::ROSTER).filter(|_| self.replica.is_up());
        let group = group.ok_or(ClusterError::NodeNotUp)?;
        let members = query_other_members(&self.config, &self.groups, &self.peers, &group).await;
        if let Some(reason) = reason_to_refuse_finalization(&members, target) {
            return Err(OperationError::Rejected(reason));
        }
        self.set_entry(finalize_command(target)).await?;
        if let Err(error) = raise_level(&self.replica, &self.commands.proposals, target).await {
            tracing::warn!(%error, "failed to raise feature level after finalizing; the leader will retry");
        }
        Ok(())
    }
}

/// Names the members that have not confirmed their support for `target`, if there are any.
fn reason_to_refuse_finalization(members: &[MemberLevel], target: u32) -> Option<String> {
    let mut obstacles = Vec::new();
    for MemberLevel { name, level } in members {
        match level {
            None => obstacles.push(format!("{name} does not respond (start or remove it)")),
            Some(level) if *level < target => obstacles.push(format!("{name} runs an older version (upgrade it)")),
            Some(_) => {}
        }
    }
    obstacles.sort();
    (!obstacles.is_empty()).then(|| format!("the upgrade cannot be finalized: {}", obstacles.join(", ")))
}
