//! The file-based users and policies that are in effect on this node.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rollcall_cluster::Cluster;
use rollcall_proto::tenant::NO_TENANT;
use rollcall_state::roster::Roster;

use super::id::{AccessFileId, AccessFileKind, PolicyFile};
use super::removed_users::record_name;
use super::stored::{FILES_SECTION, entries_of, stored_files};
use crate::registry::parse_entry;
use crate::sections::FORMER_TENANT_USERS_SECTION;
use crate::{Account, Policy, TenantUser};

/// Accounts by username, serialized as in the registry.
type AccountsByUsername = HashMap<String, Bytes>;

#[derive(Default)]
struct FileUsers {
    /// The users in `access.users_file`.
    shared: AccountsByUsername,
    by_listener: HashMap<String, AccountsByUsername>,
    /// The users that have a tenant in any file, by their names in lower case.
    of_tenants: HashMap<String, Vec<TenantUser>>,
    /// The users that a file gives the tenant [`NO_TENANT`], each as its [`record_name`].
    of_platform: HashSet<String>,
}

/// A user in a users file.
pub struct FileUser {
    /// The configuration key of the file.
    pub file: String,
    /// The account, serialized as in the registry.
    pub account: Bytes,
}

/// What a users file says and has said about the tenant of one of its users.
pub struct FileTenantHistory {
    /// Whether it has the tenant [`NO_TENANT`], instead of just leaving the tenant out.
    pub states_no_tenant: bool,
    /// The user when the file last gave it a tenant.
    pub former: Option<TenantUser>,
}

/// Provides the users and policies from files, preferring the copies in the registry to the local ones.
#[derive(Default)]
pub struct ActiveFiles {
    /// The entries of this node's configured files, or `None` for a file that has not been readable since the node
    /// started.
    ///
    /// They are only used while the registry has no copy, as at the first start.
    local: Mutex<BTreeMap<AccessFileId, Option<Bytes>>>,
    /// Built on demand, and reset to `None` after a change.
    users: Mutex<Option<FileUsers>>,
}

impl ActiveFiles {
    /// Sets the entries of a local file. `None` means that it is configured but not loaded.
    pub(super) fn set_local(&self, id: &AccessFileId, entries: Option<Bytes>) {
        self.local.lock().insert(id.clone(), entries);
    }

    pub(super) fn is_configured(&self, id: &AccessFileId) -> bool {
        self.local.lock().contains_key(id)
    }

    /// Discards the cached users, so that the next lookup reads them again.
    pub fn invalidate(&self) {
        *self.users.lock() = None;
    }

    /// Returns whether a configured file is available neither locally nor in the registry. No client can be admitted in
    /// that state.
    pub fn has_unavailable_file(&self, cluster: &Cluster) -> bool {
        let unread = |(id, entries): (&AccessFileId, &Option<Bytes>)| entries.is_none().then(|| id.to_string());
        let keys: Vec<_> = self.local.lock().iter().filter_map(unread).collect();
        keys.iter().any(|key| cluster.roster().registry().get(FILES_SECTION, key).is_none())
    }

    /// Returns a user's serialized account from the listener's own users file, or from the shared one if it has none.
    pub fn account(&self, cluster: &Cluster, listener: &str, username: &str) -> Option<Bytes> {
        let mut users = self.users.lock();
        let users = users.get_or_insert_with(|| self.read_users(cluster));
        users.by_listener.get(listener).unwrap_or(&users.shared).get(username).cloned()
    }

    /// Returns the users with this name, in any spelling, to which a file gives a tenant.
    pub fn tenant_users(&self, cluster: &Cluster, username: &str) -> Vec<TenantUser> {
        let mut users = self.users.lock();
        let users = users.get_or_insert_with(|| self.read_users(cluster));
        users.of_tenants.get(&username.to_lowercase()).cloned().unwrap_or_default()
    }

    /// Returns what the listener's users file says about the tenant of a user, or `None` if it has no such user.
    pub fn tenant_history(&self, cluster: &Cluster, listener: &str, username: &str) -> Option<FileTenantHistory> {
        let mut users = self.users.lock();
        let users = users.get_or_insert_with(|| self.read_users(cluster));
        let own_file = users.by_listener.get(listener);
        own_file.unwrap_or(&users.shared).get(username)?;
        let file = AccessFileId { kind: AccessFileKind::Users, listener: own_file.map(|_| listener.to_owned()) };
        let name = record_name(&file.to_string(), username);
        let former = cluster.roster().registry().get(FORMER_TENANT_USERS_SECTION, &name).map(TenantUser::from_record);
        Some(FileTenantHistory { states_no_tenant: users.of_platform.contains(&name), former })
    }

    pub fn file_with_user(&self, cluster: &Cluster, username: &str) -> Option<AccessFileId> {
        let mut users = self.users.lock();
        let users = users.get_or_insert_with(|| self.read_users(cluster));
        let of_listeners = users.by_listener.iter().map(|(listener, accounts)| (Some(listener), accounts));
        let mut files = [(None, &users.shared)].into_iter().chain(of_listeners);
        let (listener, _) = files.find(|(_, accounts)| accounts.contains_key(username))?;
        Some(AccessFileId { kind: AccessFileKind::Users, listener: listener.cloned() })
    }

    /// Returns the first `count` users whose names follow `after`. Of several files with one name, the shared one comes first.
    pub fn users_after(&self, cluster: &Cluster, after: Option<&str>, count: usize) -> BTreeMap<String, FileUser> {
        let mut users = self.users.lock();
        let users = users.get_or_insert_with(|| self.read_users(cluster));
        let of_listeners = users.by_listener.iter().map(|(listener, accounts)| (Some(listener), accounts));
        let files: BTreeMap<_, _> = of_listeners.chain([(None, &users.shared)]).collect();
        let mut first = BTreeMap::new();
        for (listener, accounts) in files {
            let file = AccessFileId { kind: AccessFileKind::Users, listener: listener.cloned() }.to_string();
            let mut following: Vec<_> = accounts.iter().filter(|(name, _)| Some(name.as_str()) > after).collect();
            // Logins wait for the lock, so a large file is neither sorted nor copied as a whole.
            if following.len() > count {
                following.select_nth_unstable_by_key(count, |(name, _)| *name);
                following.truncate(count);
            }
            for (name, account) in following {
                first.entry(name.clone()).or_insert_with(|| FileUser { file: file.clone(), account: account.clone() });
            }
        }
        first.into_iter().take(count).collect()
    }

    fn read_users(&self, cluster: &Cluster) -> FileUsers {
        let files = self.active_files(&cluster.roster(), AccessFileKind::Users);
        let mut users = FileUsers::default();
        for (id, entries) in files {
            let mut listed = entries
                .and_then(|entries| parse_entry::<Vec<(String, Account)>>(FILES_SECTION, &id.to_string(), &entries));
            for (name, account) in listed.iter_mut().flatten() {
                if account.tenant.take_if(|tenant| tenant == NO_TENANT).is_some() {
                    users.of_platform.insert(record_name(&id.to_string(), name));
                } else if let Some(user) = TenantUser::of(account) {
                    users.of_tenants.entry(name.to_lowercase()).or_default().push(user);
                }
            }
            let stored = |(name, account)| Some((name, serde_json::to_vec(&account).ok()?.into()));
            let accounts = listed.into_iter().flatten().filter_map(stored).collect();
            match id.listener {
                Some(listener) => drop(users.by_listener.insert(listener, accounts)),
                None => users.shared = accounts,
            }
        }
        users
    }

    /// Returns the named policies of all ACL files that are in effect.
    pub fn policies(&self, roster: &Roster) -> Vec<(String, Policy)> {
        let files = self.active_files(roster, AccessFileKind::Acl);
        let replaced_on: Vec<_> = files.iter().filter_map(|(id, _)| id.listener.clone()).collect();
        let mut policies = Vec::new();
        for (id, entries) in files {
            let listed = entries
                .and_then(|entries| parse_entry::<Vec<(String, Policy)>>(FILES_SECTION, &id.to_string(), &entries));
            let file = Arc::new(PolicyFile { id, listeners_with_own_file: replaced_on.clone() });
            let with_file = |(name, policy)| (name, Policy { file: Some(file.clone()), ..policy });
            policies.extend(listed.into_iter().flatten().map(with_file));
        }
        policies
    }

    /// Returns the files of one kind that are in effect, with their entries.
    fn active_files(&self, roster: &Roster, kind: AccessFileKind) -> Vec<(AccessFileId, Option<Bytes>)> {
        let local = self.local.lock();
        let ids: BTreeSet<_> = local.keys().cloned().chain(stored_files(roster)).filter(|id| id.kind == kind).collect();
        let with_entries = |id: AccessFileId| {
            let stored = roster.registry().get(FILES_SECTION, &id.to_string()).map(entries_of);
            let entries = stored.or_else(|| local.get(&id)?.clone());
            (id, entries)
        };
        ids.into_iter().map(with_entries).collect()
    }
}
