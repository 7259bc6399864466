//! Records which users have ever connected, so that an operator can list the others.
//!
//! The presence history cannot tell: it has no trace of a client with an assigned id, does not know whether a username was
//! proved, and expires. So a user's first login adds an entry to the registry. A background task writes it, and no client waits.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rollcall_cluster::OperationError;
use rollcall_schema::roster::SetRegistryEntry;
use tokio::time::sleep;

use super::AccessDirectory;
use crate::{CONNECTED_USERS_SECTION, USERS_SECTION};

const MAX_CONCURRENT_WRITES: usize = 256;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The first logins that this node has yet to write. Only existing users are added, which bounds its size.
#[derive(Default)]
pub(super) struct FirstLoginQueue {
    usernames: BTreeSet<String>,
    /// Whether the task that writes them is running.
    has_writer: bool,
}

impl FirstLoginQueue {
    /// Removes the next usernames. If there are none, the calling task must end.
    fn take_batch(&mut self) -> Vec<String> {
        let batch: Vec<_> = std::iter::from_fn(|| self.usernames.pop_first()).take(MAX_CONCURRENT_WRITES).collect();
        self.has_writer = !batch.is_empty();
        batch
    }
}

impl AccessDirectory {
    /// Records that a client which has proved `username` has connected. It ignores a name that is neither in the registry
    /// nor in a users file.
    pub fn record_login(self: &Arc<Self>, username: &str) {
        if !self.is_unrecorded_user(username) {
            return;
        }
        let mut queue = self.first_logins.lock();
        queue.usernames.insert(username.to_owned());
        if !queue.has_writer {
            queue.has_writer = true;
            self.cluster.supervisor().spawn("first-logins", self.clone().write_first_logins());
        }
    }

    fn is_unrecorded_user(&self, username: &str) -> bool {
        let has_entry = |section| self.cluster.roster().registry().get(section, username).is_some();
        !has_entry(CONNECTED_USERS_SECTION) && (has_entry(USERS_SECTION) || self.file_with_user(username).is_some())
    }

    /// Writes the queued logins until none is left.
    async fn write_first_logins(self: Arc<Self>) {
        loop {
            let batch = self.first_logins.lock().take_batch();
            if batch.is_empty() {
                return;
            }
            let results = join_all(batch.iter().map(|username| self.write_first_login(username))).await;
            if let Some(error) = results.into_iter().find_map(Result::err) {
                tracing::debug!(%error, "failed to record first logins; retrying");
                self.first_logins.lock().usernames.extend(batch);
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    async fn write_first_login(&self, username: &str) -> Result<(), OperationError> {
        // The user may have been removed since the login, or recorded by an earlier attempt or another node.
        if !self.is_unrecorded_user(username) {
            return Ok(());
        }
        let entry = SetRegistryEntry {
            section: CONNECTED_USERS_SECTION.into(),
            name: username.into(),
            value: Some(Bytes::from_static(b"{}")),
            ..SetRegistryEntry::default()
        };
        self.cluster.registry().set_entry(entry).await.map(drop)
    }
}
