//! Remembers which subscribers of a large route have changed lately.

use std::collections::VecDeque;

use rollcall_proto::client_id::SharedClientId;

/// A route gets a log once it has this many sessions. A smaller one is cheap to read in full.
pub const MIN_LOGGED_SESSIONS: usize = 64;
/// A log may grow by one change for this many of the route's sessions. Reading them all costs little more than that.
const SESSIONS_PER_LOGGED_CHANGE: usize = 4;

/// The latest changes to the sessions of one route.
#[derive(Debug)]
pub(crate) struct ChangeLog {
    /// The log has every change after this version of the table.
    complete_after: u64,
    /// The log may always have this many changes.
    min_capacity: usize,
    /// The version of each change with its client id, oldest first.
    changes: VecDeque<(u64, SharedClientId)>,
}

impl ChangeLog {
    pub(super) fn starting_after(version: u64, min_capacity: usize) -> Self {
        ChangeLog { complete_after: version, min_capacity, changes: VecDeque::new() }
    }

    /// Adds a change to a route that has `session_count` sessions, and forgets the oldest if there are too many.
    pub(super) fn record(&mut self, version: u64, client_id: &SharedClientId, session_count: usize) {
        self.changes.push_back((version, client_id.clone()));
        let max_len = self.min_capacity.max(session_count / SESSIONS_PER_LOGGED_CHANGE);
        while self.changes.len() > max_len
            && let Some((forgotten, _)) = self.changes.pop_front()
        {
            self.complete_after = forgotten;
        }
    }

    /// Returns the clients that have changed after `version`, or `None` if the log does not reach back that far.
    pub(super) fn clients_after(&self, version: u64) -> Option<impl Iterator<Item = &SharedClientId>> {
        let newer = self.changes.iter().rev().take_while(move |(changed_at, _)| *changed_at > version);
        (version >= self.complete_after).then(|| newer.map(|(_, client_id)| client_id))
    }
}
