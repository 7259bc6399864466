//! Tracks the outcome of administrative changes whose callers timed out, so that they can query it later.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use rollcall_schema::roster::roster_outcome;

use crate::consensus::error::ClusterError;
use crate::replica::pending::RosterResponse;

/// For how many timed-out administrative changes the status can be queried. Beyond that, the oldest are dropped.
const MAX_UNDECIDED_CHANGES_TRACKED: usize = 256;

/// The status of a change that failed with [`ClusterError::Undecided`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeStatus {
    /// The cluster has not decided yet.
    Pending,
    /// The change has been made.
    Applied,
    /// The change will never be made: it reached the log too late, or conflicted with another change. The text says
    /// which.
    Rejected(String),
    /// This node was declared down before it learned the outcome.
    Unknown,
}

/// The status of the most recent undecided changes, by id. Clones share their state.
#[derive(Debug, Clone, Default)]
pub(crate) struct ChangeTracker(Arc<Mutex<VecDeque<(u32, ChangeStatus)>>>);

impl ChangeTracker {
    /// Awaits the response to a change in the background, and returns the id under which its status can be queried.
    pub(crate) fn track(
        &self,
        response: impl Future<Output = Result<RosterResponse, ClusterError>> + Send + 'static,
    ) -> u32 {
        // The id is random, so that one from before a restart is not mistaken for another change.
        let change_id = rand::random();
        let mut changes = self.0.lock();
        changes.push_back((change_id, ChangeStatus::Pending));
        let excess = changes.len().saturating_sub(MAX_UNDECIDED_CHANGES_TRACKED);
        changes.drain(..excess);
        drop(changes);
        let changes = self.clone();
        tokio::spawn(async move { changes.set_status(change_id, ChangeStatus::from_response(response.await)) });
        change_id
    }

    fn set_status(&self, change_id: u32, status: ChangeStatus) {
        if let Some(change) = self.0.lock().iter_mut().find(|(known, _)| *known == change_id) {
            change.1 = status;
        }
    }

    pub(crate) fn get(&self, change_id: u32) -> Option<ChangeStatus> {
        self.0.lock().iter().find(|(known, _)| *known == change_id).map(|(_, status)| status.clone())
    }
}

impl ChangeStatus {
    fn from_response(response: Result<RosterResponse, ClusterError>) -> Self {
        match response.map(|response| response.outcome) {
            Ok(roster_outcome::Kind::Conflict(conflict)) => ChangeStatus::Rejected(conflict.reason),
            Ok(_) => ChangeStatus::Applied,
            Err(ClusterError::Timeout) => {
                ChangeStatus::Rejected("the change missed its deadline and did not take effect".into())
            }
            Err(_) => ChangeStatus::Unknown,
        }
    }
}
