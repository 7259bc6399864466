//! Remembers the users of tenants that leave a users file or lose their tenant there, so that their tokens and certificates cannot log in to the platform.

use std::collections::HashSet;

use bytes::Bytes;
use futures_util::future::try_join_all;
use rollcall_cluster::{Cluster, OperationError};
use rollcall_schema::roster::SetRegistryEntry;

use super::stored::entries_of;
use crate::sections::FORMER_TENANT_USERS_SECTION;
use crate::{Account, REMOVED_TENANT_USERS_SECTION, TenantUser};

/// How many users are recorded at a time.
const USERS_PER_STEP: usize = 250;

/// Must precede the write that replaces the `stored` content of a file with `new_entries`. A record has no effect while its user
/// has that tenant, so it does no harm if that write fails.
pub(super) async fn record_removed_tenant_users(
    cluster: &Cluster,
    file_key: &str,
    stored: Option<&Bytes>,
    new_entries: &[u8],
) -> Result<(), OperationError> {
    // The entries of any other kind of file are no accounts, and give an empty list.
    let tenant_users_in = |entries: &[u8]| {
        let accounts = serde_json::from_slice::<Vec<(String, Account)>>(entries).unwrap_or_default();
        accounts.into_iter().filter_map(|(name, account)| Some((name, TenantUser::of(&account)?))).collect::<Vec<_>>()
    };
    let mut removed = tenant_users_in(&stored.map(entries_of).unwrap_or_default());
    if removed.is_empty() {
        return Ok(());
    }
    let kept: HashSet<String> = tenant_users_in(new_entries).into_iter().map(|(name, _)| name).collect();
    removed.retain(|(name, _)| !kept.contains(name));
    for step in removed.chunks(USERS_PER_STEP) {
        let writes = step.iter().flat_map(|(name, user)| {
            // The second record applies to this file's account even if its password has changed too.
            let records = [
                (REMOVED_TENANT_USERS_SECTION, name.clone()),
                (FORMER_TENANT_USERS_SECTION, record_name(file_key, name)),
            ];
            records.map(|(section, name)| {
                let value = user.to_record();
                let record = SetRegistryEntry { section: section.into(), name, value, ..SetRegistryEntry::default() };
                cluster.registry().set_entry(record)
            })
        });
        try_join_all(writes).await?;
    }
    Ok(())
}

/// Returns the name of a record in [`FORMER_TENANT_USERS_SECTION`].
pub(super) fn record_name(file_key: &str, username: &str) -> String {
    format!("{file_key}/{username}")
}
