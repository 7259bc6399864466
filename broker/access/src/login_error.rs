//! Why a login has failed, in more detail than the client is told.

use crate::Refusal;

/// A [`Refusal`], or its cause in `access.database`. The causes are no variants of `Refusal`, because programs that embed
/// the broker may match that exhaustively.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("the database has no row for the client (access.database.password_query)")]
    RowMissing,
    #[error("the password differs from the hash in the database")]
    HashMismatch,
    #[error("the hash in the database is NULL, too expensive, or not of the kind in access.database.password_hash")]
    HashInvalid,
    #[error("the client's rules in the database are invalid or too many (access.database.acl_query)")]
    RulesInvalid,
    #[error("the database query failed or timed out, and rollcall ctl health says why")]
    QueryFailed,
    #[error("too many logins wait for the database (access.database.max_connections)")]
    PoolOverloaded,
}

impl LoginError {
    /// Returns `cause` for a password that was refused as wrong, and any other refusal unchanged.
    pub(crate) fn of_password_check(refusal: Refusal, cause: LoginError) -> Self {
        if refusal == Refusal::NotAuthenticated { cause } else { refusal.into() }
    }

    /// Returns what the client is told.
    pub fn refusal(self) -> Refusal {
        match self {
            LoginError::Refused(refusal) => refusal,
            LoginError::RowMissing | LoginError::HashMismatch | LoginError::HashInvalid => Refusal::NotAuthenticated,
            LoginError::RulesInvalid => Refusal::NotAuthorized,
            LoginError::QueryFailed | LoginError::PoolOverloaded => Refusal::Busy,
        }
    }

    /// Returns the `detail` for the disconnect event, if the database has caused the refusal.
    pub fn detail(self) -> Option<String> {
        (!matches!(self, LoginError::Refused(_))).then(|| self.to_string())
    }
}
