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
    hash_fingerprint: String,
}

impl TenantUser {
    /// Returns `None` if the account has no tenant.
    pub fn of(account: &Account) -> Option<Self> {
        let tenant = account.tenant.clone().filter(|tenant| tenant != NO_TENANT)?;
        Some(TenantUser { tenant, hash_fingerprint: fingerprint(account.password_hash().as_bytes()) })
    }

    pub(crate) fn from_record(record: &Bytes) -> Self {
        serde_json::from_slice(record).unwrap_or_default()
    }

    /// Returns its form in the registry.
    pub fn to_record(&self) -> Option<Bytes> {
        serde_json::to_vec(self).ok().map(Bytes::from)
    }

    /// Returns whether `account` is a copy of this user. Hashes are salted, so another user with the same name has another.
    pub(crate) fn has_hash_of(&self, account: &Account) -> bool {
        self.hash_fingerprint == fingerprint(account.password_hash().as_bytes())
    }
}
