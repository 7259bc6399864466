//! What became of changes that were not decided for as long as their callers waited.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use rollcall_proto::schema::roster::roster_outcome;

use crate::consensus::error::ClusterError;
use crate::replica::pending::RosterResponse;

/// Changes whose outcome is kept; the oldest are forgotten.
const MAX_TRACKED_CHANGES: usize = 256;

/// What is known of one of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeStatus {
    /// There is none yet.
    Pending,
    Applied,
    /// It will never be made: it came too late, or something else had changed meanwhile.
    Rejected(String),
    /// This node was declared down before it heard of it.
    Unknown,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct ChangeTracker(Arc<Mutex<VecDeque<(u32, ChangeStatus)>>>);

impl ChangeTracker {
    /// Waits for the answer of a change in its caller's place; by this number it is asked for.
    pub(crate) fn track(&self, response: impl Future<Output = Result<RosterResponse, ClusterError>> + Send + 'static) -> u32 {
        // Random, so that a number from before a restart is not taken for another change.
        let change_id = rand::random();
        let mut changes = self.0.lock();
        changes.push_back((change_id, ChangeStatus::Pending));
        let excess = changes.len().saturating_sub(MAX_TRACKED_CHANGES);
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
            Err(ClusterError::Timeout) => ChangeStatus::Rejected("the cluster could decide only when it was too late".into()),
            Err(_) => ChangeStatus::Unknown,
        }
    }
}
