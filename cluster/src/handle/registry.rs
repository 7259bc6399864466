//! Changes what operators manage in the roster: registry entries, limits and the presence history.

use std::sync::Arc;

use bytes::Bytes;
use rollcall_schema::ids::GroupId;
use rollcall_schema::roster::{
    ConnectionLimits, ErasePresence, ExpectedValue, RegistryTransaction, SetRegistryEntry, roster_command,
    roster_outcome,
};
use rollcall_state::cost::registry_growth_bytes;
use rollcall_util::watch::WatchExt as _;
use tokio::time::timeout;

use super::OperationError;
use super::commands::{RosterCommands, unexpected_outcome};
use crate::consensus::changes::ChangeStatus;
use crate::consensus::error::ClusterError;
use crate::consensus::groups::RaftGroups;
use crate::consensus::leader_client::{LeaderAccess, LeaderClient};
use crate::consensus::state_budget::{StateBudget, StateGrowth, StateReservation};
use crate::node::config::ClusterNodeConfig;
use crate::replica::RosterReplica;
use crate::transport::peers::PeerConnections;

/// An entry that exists may always grow by this much, so that sinks can store their progress and their errors.
const MAX_FREE_GROWTH_BYTES: u64 = 4 << 10;

/// Makes operators' changes, and tracks those whose outcome is open.
pub struct Registry {
    pub(crate) config: Arc<ClusterNodeConfig>,
    pub(crate) replica: Arc<RosterReplica>,
    pub(crate) groups: Arc<RaftGroups>,
    pub(crate) peers: PeerConnections,
    pub(crate) leader_access: Arc<LeaderAccess>,
    pub(crate) state_budget: Arc<StateBudget>,
    pub(crate) commands: RosterCommands,
}

impl Registry {
    /// Replaces the cluster-wide limits in the roster.
    ///
    /// # Errors
    /// [`ClusterError`] if the cluster did not confirm it.
    pub async fn set_limits(&self, limits: ConnectionLimits) -> Result<(), ClusterError> {
        self.commands.proposals.propose_tracked(roster_command::Kind::SetLimits(limits)).await.map(|_| ())
    }

    /// Creates, updates or deletes a registry entry, and returns whether it existed before.
    ///
    /// Returns only after every node that may accept clients has applied the change.
    ///
    /// # Errors
    /// [`OperationError::Rejected`] if the entry does not have the expected value.
    /// [`OperationError::Unavailable`] if the cluster did not confirm it.
    pub async fn set_entry(&self, command: SetRegistryEntry) -> Result<bool, OperationError> {
        let _reservation = self.reserve_entries(std::slice::from_ref(&command))?;
        let response = self.commands.proposals.propose_tracked(roster_command::Kind::SetRegistryEntry(command)).await?;
        match &response.outcome {
            roster_outcome::Kind::RegistryUpdated(registered) => {
                self.commands.wait_for_barrier(response.index).await.map_err(|_| ClusterError::BarrierTimeout)?;
                Ok(registered.existed)
            }
            roster_outcome::Kind::Conflict(conflict) => Err(OperationError::Rejected(conflict.reason.clone())),
            other => Err(unexpected_outcome(other).into()),
        }
    }

    /// Like [`Self::set_entry`], for several different entries. All of them change together, or none does.
    ///
    /// # Errors
    /// As [`Self::set_entry`].
    pub async fn commit(&self, transaction: RegistryTransaction) -> Result<(), OperationError> {
        let _reservation = self.reserve_entries(&transaction.entries)?;
        let command = roster_command::Kind::RegistryTransaction(transaction);
        let response = self.commands.proposals.propose_tracked(command).await?;
        match response.outcome {
            roster_outcome::Kind::Done(_) => {
                Ok(self.commands.wait_for_barrier(response.index).await.map_err(|_| ClusterError::BarrierTimeout)?)
            }
            roster_outcome::Kind::Conflict(conflict) => Err(OperationError::Rejected(conflict.reason)),
            other => Err(unexpected_outcome(&other).into()),
        }
    }

    fn reserve_entries(&self, commands: &[SetRegistryEntry]) -> Result<StateReservation<'_>, ClusterError> {
        let roster = self.replica.roster();
        let charged_bytes = |command: &SetRegistryEntry| {
            let before = roster.registry().get(&command.section, &command.name);
            let bytes = registry_growth_bytes(command, before.map(|value| &value[..]));
            if before.is_some() && bytes <= MAX_FREE_GROWTH_BYTES { 0 } else { bytes }
        };
        let bytes = commands.iter().map(charged_bytes).sum();
        drop(roster);
        Ok(self.state_budget.reserve(StateGrowth::RegistryEntry, bytes, None)?)
    }

    /// Waits until every node that may accept clients has applied what this node has.
    ///
    /// # Errors
    /// [`ClusterError::BarrierTimeout`] if some node does not confirm that in time.
    pub async fn wait_for_all_nodes(&self) -> Result<(), ClusterError> {
        let index = self.replica.applied().get();
        self.commands.wait_for_barrier(index).await.map_err(|_| ClusterError::BarrierTimeout)
    }

    /// Waits until this node has applied everything that was committed before the call.
    ///
    /// # Errors
    /// [`ClusterError::Timeout`] if no majority confirms that within `cluster.claim_timeout`.
    pub async fn confirm_is_current(&self) -> Result<(), ClusterError> {
        let catching_up = async {
            let index = LeaderClient::new(self.leader_access.clone(), GroupId::ROSTER).read_index_with_retries().await;
            self.replica.applied().wait_for(|applied| *applied >= index).await.is_ok()
        };
        // A gRPC call's future is nested so deeply that, without the box, callers exceed the compiler's recursion limit.
        let is_current = timeout(self.config.claim_timeout, Box::pin(catching_up)).await == Ok(true);
        is_current.then_some(()).ok_or(ClusterError::Timeout)
    }

    /// Like [`Self::set_entry`], but only if the entry still has `expected_value`. `None` stands for a missing
    /// entry.
    ///
    /// # Errors
    /// As [`Self::set_entry`].
    pub async fn compare_and_swap(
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
        self.set_entry(command).await
    }

    /// Erases an offline client from the history of all nodes.
    ///
    /// # Errors
    /// [`OperationError::Rejected`] if it is online.
    /// [`OperationError::Unavailable`] if the cluster did not confirm it.
    pub async fn erase_presence(&self, erase: ErasePresence) -> Result<(), OperationError> {
        match self.commands.proposals.propose_tracked(roster_command::Kind::ErasePresence(erase)).await?.outcome {
            roster_outcome::Kind::Done(_) => Ok(()),
            roster_outcome::Kind::Conflict(conflict) => Err(OperationError::Rejected(conflict.reason)),
            other => Err(unexpected_outcome(&other).into()),
        }
    }

    /// Returns the status of a change that failed with [`ClusterError::Undecided`] on this node, or `None` if the id is
    /// unknown.
    pub fn change_status(&self, change_id: u32) -> Option<ChangeStatus> {
        self.commands.proposals.change_status(change_id)
    }
}
