//! The reasons for which a part of an EMQX export is skipped. Their messages are the rows of the report.

use rollcall_access::AuthenticationSetupError;
use rollcall_config::ConfigErrors;

use crate::import::database::DatabaseSkipReason;

/// Why an authenticator or an authorization source cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum SkipReason {
    #[error("its clients cannot connect: enter them as users, or let a server answer for them (access.http.url)")]
    UnsupportedAuthenticator,
    #[error("MongoDB and LDAP are not supported (a server at access.http.url can answer for them)")]
    UnsupportedDatabase,
    #[error(transparent)]
    Database(#[from] DatabaseSkipReason),
    #[error("a cluster has one authenticator of each kind")]
    DuplicateAuthenticator,
    #[error("there are no preconditions")]
    Precondition,
    #[error("users are found by their usernames, not by client ids")]
    ClientIdAsUserId,
    #[error("of a token's claims, only iss, aud, the username and the client id can be checked")]
    UnsupportedClaim,
    #[error("its key is missing, or its secret is not text")]
    UnusableJwtKey,
    #[error("its rules are not in the export")]
    RulesNotExported,
    #[error("the fields of a request cannot contain objects or lists")]
    NestedRequestField,
    #[error("it has no url")]
    MissingUrl,
    #[error("its url cannot be used")]
    InvalidUrl,
    #[error(transparent)]
    InvalidTemplate(#[from] AuthenticationSetupError),
    /// The default configuration, against which templates are validated, failed to load.
    #[error(transparent)]
    DefaultConfig(#[from] ConfigErrors),
}

/// Why an API key or a dashboard user cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum CredentialSkipReason {
    #[error("for single sign-on, see http.oidc")]
    SingleSignOn,
    #[error("its hash has an unknown form")]
    UnknownHashFormat,
    #[error("it is switched off")]
    Disabled,
    #[error("its name cannot be written to the file")]
    InvalidName,
    #[error("there is no such role")]
    UnknownRole,
    #[error("there are no scopes or namespaces")]
    Scoped,
    #[error("for a second factor, see http.oidc")]
    MultiFactor,
    #[error("it has the default password")]
    DefaultPassword,
}
