//! What is remembered of a tenant's user, to recognize it under another source of users or after its removal.

use bytes::Bytes;
use rollcall_proto::tenant::NO_TENANT;
use serde::{Deserialize, Serialize};

use crate::Account;
use crate::certificate::fingerprint;

/// A user that belongs or belonged to a tenant. The default stands for a record that cannot be read, and matches no tenant.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TenantUser {
    pub(crate) tenant: String,
    /// `None` if every account with its name counts as this user.
    hash_fingerprint: Option<String>,
}

impl TenantUser {
    /// Returns `None` if the account has no tenant.
    pub fn of(account: &Account) -> Option<Self> {
        let tenant = account.tenant.clone().filter(|tenant| tenant != NO_TENANT)?;
        Some(TenantUser { tenant, hash_fingerprint: Some(hash_fingerprint(account)) })
    }

    /// Like [`Self::of`], for a stored user. Its name is taken on all listeners, so no other account can be its namesake.
    pub fn of_stored(account: &Account) -> Option<Self> {
        Some(TenantUser { hash_fingerprint: None, ..Self::of(account)? })
    }

    pub(crate) fn from_record(record: &Bytes) -> Self {
        serde_json::from_slice(record).unwrap_or_default()
    }

    /// Returns its form in the registry.
    pub fn to_record(&self) -> Option<Bytes> {
        serde_json::to_vec(self).ok().map(Bytes::from)
    }

    pub(crate) fn covers_all_accounts(&self) -> bool {
        self.hash_fingerprint.is_none()
    }

    /// Returns whether `account` is a copy of this user. Hashes are salted, so another user with the same name has another.
    pub(crate) fn has_hash_of(&self, account: &Account) -> bool {
        self.hash_fingerprint.as_ref().is_none_or(|own| *own == hash_fingerprint(account))
    }
}

/// Returns the name of the record that says that this account was that of a tenant's user.
pub(crate) fn hash_record_name(username: &str, account: &Account) -> String {
    format!("{}/{}", hash_fingerprint(account), username.to_lowercase())
}

fn hash_fingerprint(account: &Account) -> String {
    fingerprint(account.password_hash().as_bytes())
}
