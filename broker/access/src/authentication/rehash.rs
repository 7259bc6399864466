//! Replaces the hashes of other brokers by argon2id after a login (`access.rehash`). No client waits for it.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use rollcall_cluster::Cluster;
use tokio::sync::mpsc;

use super::password::{Account, Passwords};
use crate::registry::parsed;
use crate::{USERS, hash};

/// Logins that wait for their turn. Further users keep their hashes until they log in again.
const MOST_WAITING: usize = 1_024;

struct Login {
    cluster: Cluster,
    username: String,
    stored: Bytes,
    account: Account,
    password: Vec<u8>,
}

pub struct Rehasher {
    passwords: Arc<Passwords>,
    /// Its task starts with the first login.
    queue: OnceLock<mpsc::Sender<Login>>,
}

impl Rehasher {
    pub fn new(passwords: Arc<Passwords>) -> Self {
        Rehasher { passwords, queue: OnceLock::new() }
    }

    fn start(&self, cluster: &Cluster) -> mpsc::Sender<Login> {
        let (queue, mut logins) = mpsc::channel(MOST_WAITING);
        let passwords = self.passwords.clone();
        cluster.supervisor().spawn("rehash", async move {
            while let Some(login) = logins.recv().await {
                replace(login, &passwords).await;
            }
        });
        queue
    }

    /// The password was right for the account that is `stored`.
    pub fn logged_in(&self, cluster: &Cluster, username: &str, stored: &Bytes, password: &[u8]) {
        let foreign = parsed::<Account>(stored).filter(|account| !hash::is_own(account.password_hash()));
        if let Some(account) = foreign
            && let Ok(place) = self.queue.get_or_init(|| self.start(cluster)).try_reserve()
        {
            let cluster = cluster.clone();
            let username = username.to_owned();
            place.send(Login { cluster, username, stored: stored.clone(), account, password: password.to_vec() });
        }
    }
}

async fn replace(Login { cluster, username, stored, account, password }: Login, passwords: &Passwords) {
    // The user has changed meanwhile, or comes from a file.
    if cluster.roster().entry(USERS, &username) != Some(&stored) {
        return;
    }
    let Some(rehashed) = passwords.rehash(account, password).await else { return };
    match cluster.exchange(USERS, &username, Some(stored), Some(rehashed.into())).await {
        Ok(_) => tracing::info!(username, "the hash of a password was replaced by argon2id"),
        Err(error) => tracing::debug!(username, %error, "the hash of a password stays until the next login"),
    }
}
