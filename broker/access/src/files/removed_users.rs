//! Remembers the users of tenants that leave a users file or lose their tenant there, so that their tokens, their certificates
//! and copies of their accounts cannot log in to the platform.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use futures_util::future::try_join_all;
use rollcall_cluster::{Cluster, OperationError};
use rollcall_schema::roster::SetRegistryEntry;

use super::id::AccessFileKind;
use super::stored::{FILES_SECTION, entries_of, stored_files};
use crate::sections::FORMER_TENANT_USERS_SECTION;
use crate::tenant_user::hash_record_name;
use crate::{Account, REMOVED_TENANT_USERS_SECTION, TenantUser};

/// How many records are written at a time.
const RECORDS_PER_STEP: usize = 500;

/// Must precede the write that replaces the `stored` content of a file with `new_entries`. A record has no effect while its user
/// has that tenant, so it does no harm if that write fails.
pub(super) async fn record_removed_tenant_users(
    cluster: &Cluster,
    file_key: &str,
    stored: Option<&Bytes>,
    new_entries: &[u8],
) -> Result<(), OperationError> {
    let before = tenant_accounts_in(&stored.map(entries_of).unwrap_or_default());
    if before.is_empty() {
        return Ok(());
    }
    let after = tenant_accounts_in(new_entries);
    let copies = hash_records_without_tenant(cluster);
    let mut records = Vec::new();
    for (name, (account, user)) in &before {
        let hash_record = hash_record_name(name, account);
        let mut add = |section: &str, name| {
            let value = user.to_record();
            records.push(SetRegistryEntry { section: section.into(), name, value, ..SetRegistryEntry::default() });
        };
        match after.get(name) {
            None => {
                add(REMOVED_TENANT_USERS_SECTION, name.clone());
                add(FORMER_TENANT_USERS_SECTION, hash_record);
                // This one applies to the file's own account even if its password has changed too.
                add(FORMER_TENANT_USERS_SECTION, record_name(file_key, name));
            }
            // A replaced hash is recorded only if it has a copy. Otherwise each rotation would add a record for good.
            Some((new, _)) if new.password_hash() != account.password_hash() && copies.contains(&hash_record) => {
                add(FORMER_TENANT_USERS_SECTION, hash_record);
            }
            Some(_) => {}
        }
    }
    for step in records.chunks(RECORDS_PER_STEP) {
        try_join_all(step.iter().map(|record| cluster.registry().set_entry(record.clone()))).await?;
    }
    Ok(())
}

/// Returns the name of the record in [`FORMER_TENANT_USERS_SECTION`] for a user of one file.
pub(super) fn record_name(file_key: &str, username: &str) -> String {
    format!("{file_key}/{username}")
}

/// The entries of any other kind of file are no accounts, and give an empty list.
fn accounts_in(entries: &[u8]) -> Vec<(String, Account)> {
    serde_json::from_slice(entries).unwrap_or_default()
}

fn tenant_accounts_in(entries: &[u8]) -> HashMap<String, (Account, TenantUser)> {
    let with_user = |(name, account)| TenantUser::of(&account).map(|user| (name, (account, user)));
    accounts_in(entries).into_iter().filter_map(with_user).collect()
}

/// Returns the [`hash_record_name`] of each account in a users file that has no tenant.
fn hash_records_without_tenant(cluster: &Cluster) -> HashSet<String> {
    let files: Vec<Bytes> = {
        let roster = cluster.roster();
        let ids = stored_files(&roster).filter(|id| id.kind == AccessFileKind::Users);
        ids.filter_map(|id| roster.registry().get(FILES_SECTION, &id.to_string()).map(entries_of)).collect()
    };
    let accounts = files.iter().flat_map(|entries| accounts_in(entries));
    let without_tenant = accounts.filter(|(_, account)| account.tenant.is_none());
    without_tenant.map(|(name, account)| hash_record_name(&name, &account)).collect()
}
