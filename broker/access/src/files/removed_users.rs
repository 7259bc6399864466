//! Remembers the users of tenants that leave a users file or lose their tenant there, so that their tokens, their certificates
//! and copies of their accounts cannot log in to the platform.

use std::collections::HashMap;

use bytes::Bytes;
use futures_util::future::try_join_all;
use rollcall_cluster::{Cluster, OperationError};
use rollcall_schema::roster::SetRegistryEntry;

use super::stored::entries_of;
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
    let mut records = Vec::new();
    for (name, (account, user)) in &before {
        let hash_record = hash_record_name(name, account);
        let mut add = |section: &str, name| {
            let value = user.to_record();
            records.push(SetRegistryEntry { section: section.into(), name, value, ..SetRegistryEntry::default() });
        };
        match after.get(name) {
            None => {
                // An earlier record may cover more accounts than this one would.
                let earlier = cluster.roster().registry().get(REMOVED_TENANT_USERS_SECTION, name).cloned();
                if !earlier.is_some_and(|record| TenantUser::from_record(&record).covers_all_accounts()) {
                    add(REMOVED_TENANT_USERS_SECTION, name.clone());
                }
                add(FORMER_TENANT_USERS_SECTION, hash_record);
                // This one applies to the file's own account even if its password has changed too.
                add(FORMER_TENANT_USERS_SECTION, record_name(file_key, name));
            }
            // A copy with the old password may exist, or come back with an older file.
            Some((new, _)) if new.password_hash() != account.password_hash() => {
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
fn tenant_accounts_in(entries: &[u8]) -> HashMap<String, (Account, TenantUser)> {
    let accounts: Vec<(String, Account)> = serde_json::from_slice(entries).unwrap_or_default();
    let with_user = |(name, account)| TenantUser::of(&account).map(|user| (name, (account, user)));
    accounts.into_iter().filter_map(with_user).collect()
}
