//! The users and policies from files that are in force on this node.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rollcall_cluster::Cluster;
use rollcall_state::roster::Roster;

use super::content::Kind;
use super::stored::{FILES, entries_of};
use crate::registry::entry;
use crate::{Account, Policy};

/// This node's own file. It counts while the registry holds none: at the first start, and beside nodes of earlier versions.
#[derive(Default)]
struct Own {
    entries: Mutex<Option<Bytes>>,
    /// It is in the configuration, but could not be read since the node's start.
    is_missing: AtomicBool,
}

#[derive(Default)]
pub struct Current {
    /// By [`Kind`].
    own: [Own; 2],
    /// Accounts as the registry would store them. `None` until they are needed, and after a change.
    users: Mutex<Option<HashMap<String, Bytes>>>,
}

impl Current {
    /// `None` if the file cannot be used.
    pub(super) fn set_own(&self, kind: Kind, entries: Option<Bytes>) {
        let (own, is_missing) = (&self.own[kind as usize], entries.is_none());
        *own.entries.lock() = entries;
        own.is_missing.store(is_missing, Ordering::Release);
    }

    pub fn changed(&self) {
        *self.users.lock() = None;
    }

    /// Whether a file is in the configuration of which nothing is known. Nobody can be judged then.
    pub fn is_incomplete(&self, cluster: &Cluster) -> bool {
        [Kind::Users, Kind::Acl].into_iter().any(|kind| {
            self.own[kind as usize].is_missing.load(Ordering::Acquire)
                && cluster.roster().entry(FILES, kind.key()).is_none()
        })
    }

    pub fn account(&self, cluster: &Cluster, username: &str) -> Option<Bytes> {
        let read = || {
            let entries = self.entries(&cluster.roster(), Kind::Users);
            let users = entries.and_then(|entries| entry::<Vec<(String, Account)>>(FILES, Kind::Users.key(), &entries));
            let stored = |(name, account)| Some((name, serde_json::to_vec(&account).ok()?.into()));
            users.into_iter().flatten().filter_map(stored).collect()
        };
        self.users.lock().get_or_insert_with(read).get(username).cloned()
    }

    pub fn policies(&self, roster: &Roster) -> impl Iterator<Item = (String, Policy)> {
        let entries = self.entries(roster, Kind::Acl);
        let policies = entries.and_then(|entries| entry::<Vec<(String, Policy)>>(FILES, Kind::Acl.key(), &entries));
        policies.into_iter().flatten().map(|(name, policy)| (name, Policy { is_from_file: true, ..policy }))
    }

    fn entries(&self, roster: &Roster, kind: Kind) -> Option<Bytes> {
        roster.entry(FILES, kind.key()).map(entries_of).or_else(|| self.own[kind as usize].entries.lock().clone())
    }
}
