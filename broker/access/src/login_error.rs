//! Why a login has failed, in more detail than the client is told.

use std::sync::Arc;

use rollcall_proto::reason::{DisconnectReason, ReasonCode};
use rollcall_proto::session::FullNameTooLong;

use crate::Refusal;
use crate::TenantError;

/// The `detail` of an event about a client whose address is blocked. Consumers compare it as a whole.
pub const ADDRESS_BLOCKED: &str = "address blocked";

/// A [`Refusal`], or its cause. The causes are no variants of `Refusal`, because programs that embed the broker may match
/// that exhaustively.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("the client sent no credentials")]
    NoCredentials,
    #[error("the user is unknown")]
    UnknownUser,
    #[error("the password is wrong")]
    WrongPassword,
    #[error("the client sent no password")]
    NoPassword,
    #[error("the user has no SCRAM credentials")]
    NoScramCredentials,
    #[error("the token or signature is invalid, or is for another client id")]
    InvalidToken,
    #[error("the authentication server has not accepted the login (access.http.url)")]
    DeniedByServer,
    #[error("the client certificate is missing, or does not fit the username")]
    CertificateMismatch,
    #[error("the name belongs to a user of the broker, whose password the client has not proved")]
    NameOfAnotherUser,
    #[error("the login proves no name, and its username may be another client's (client_id_from_username)")]
    NameNotProved,
    #[error("the client sent no username (client_id_from_username)")]
    UsernameRequired,
    #[error("blocked by the block rule {rule}")]
    Blocked { rule: Arc<str>, is_by_address: bool },
    #[error("the database has no row for the client (access.database.password_query)")]
    RowMissing,
    #[error("the name is another spelling of one in the database")]
    OtherSpelling,
    #[error("the username or clientid in the database's row is missing, or is not text")]
    RowNameInvalid,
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
    #[error(transparent)]
    Tenant(#[from] TenantError),
    #[error(transparent)]
    FullNameTooLong(#[from] FullNameTooLong),
    #[error("a client id cannot begin with $tenant/")]
    ReservedClientId,
}

impl LoginError {
    /// Returns this cause for credentials that were refused as wrong, and any other refusal unchanged.
    pub(crate) fn explaining(self, refusal: Refusal) -> Self {
        if refusal == Refusal::NotAuthenticated { self } else { refusal.into() }
    }

    /// Returns what the client is told.
    pub fn refusal(&self) -> Refusal {
        match self {
            LoginError::Refused(refusal) => *refusal,
            LoginError::NoCredentials
            | LoginError::UnknownUser
            | LoginError::WrongPassword
            | LoginError::NoPassword
            | LoginError::NoScramCredentials
            | LoginError::InvalidToken
            | LoginError::DeniedByServer
            | LoginError::CertificateMismatch
            | LoginError::NameOfAnotherUser
            | LoginError::NameNotProved
            | LoginError::RowMissing
            | LoginError::OtherSpelling
            | LoginError::RowNameInvalid
            | LoginError::HashMismatch
            | LoginError::HashInvalid => Refusal::NotAuthenticated,
            LoginError::Blocked { is_by_address: false, .. } => Refusal::Blocked,
            LoginError::Blocked { is_by_address: true, .. } => Refusal::AddressBlocked,
            LoginError::Tenant(TenantError::NotEnabled(_)) => Refusal::Busy,
            LoginError::UsernameRequired
            | LoginError::RulesInvalid
            | LoginError::Tenant(_)
            | LoginError::FullNameTooLong(_)
            | LoginError::ReservedClientId => Refusal::NotAuthorized,
            LoginError::QueryFailed | LoginError::PoolOverloaded => Refusal::Busy,
        }
    }

    /// Returns the reason for the disconnect event, and the reason code for the CONNACK.
    pub fn reason_and_code(&self) -> (DisconnectReason, ReasonCode) {
        match self {
            LoginError::ReservedClientId => (DisconnectReason::ClientIdInvalid, ReasonCode::ClientIdentifierNotValid),
            LoginError::FullNameTooLong(_) => (DisconnectReason::ClientIdTooLong, ReasonCode::ClientIdentifierNotValid),
            other => (other.refusal().disconnect_reason(), other.refusal().connack_reason_code()),
        }
    }

    /// Returns the `detail` for the disconnect event, unless its reason says as much.
    pub fn detail(&self) -> Option<String> {
        if self.refusal() == Refusal::AddressBlocked {
            return Some(ADDRESS_BLOCKED.to_owned());
        }
        let is_general = matches!(
            self,
            LoginError::Refused(
                Refusal::NotAuthenticated | Refusal::NotAuthorized | Refusal::WillNotAuthorized | Refusal::Expired
            )
        );
        (!is_general).then(|| self.to_string())
    }
}
