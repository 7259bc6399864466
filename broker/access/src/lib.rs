//! Authentication, authorization and rate limits for MQTT clients.
//!
//! - `authentication`: verifies passwords, tokens and signatures, or asks the operator's HTTP server or database
//! - `identity`: the names that a client claims, and those that its login proves
//! - `tenant`: the tenant that a login belongs to
//! - `plugin`: the traits through which other crates add an [`Authenticator`], an [`Authorizer`] or a
//!   [`DeviceRegistry`]
//! - `certificate`: client certificates and the authorities that issue them
//! - `client`: registered clients; `space` grants them permissions by their attributes
//! - `policy` and `block`: single rules; `rules`: selects those of one client; `permissions`: decides its `request`s
//! - `directory`: this node's view of the registry's `sections`, and of changes to them
//! - `hash`: password hashes, including those of other brokers; `mosquitto`: Mosquitto's password and ACL files
//! - `files`: users and policies from files; `json`: reads documents without dropping a repeated key
//! - `dry_run`: predicts which clients a registry change would disconnect; `snapshot`: evaluates the sessions for that
//! - `quota` and `buckets`: rate limits; `refusal_events`: events about refused connections
//!
//! A client is checked when it connects, and again whenever a registry change affects it.

mod authentication;
mod block;
pub(crate) mod buckets;
pub mod certificate;
pub mod client;
mod delayed;
mod directory;
mod dry_run;
pub mod emqx;
pub mod files;
pub mod hash;
mod identity;
pub mod json;
pub mod keys;
mod login_error;
pub mod mosquitto;
mod permissions;
mod plugin;
mod policy;
mod principal;
mod proof;
pub mod quota;
mod refusal;
pub mod refusal_events;
mod refusal_log;
pub mod registry;
mod request;
mod rules;
mod sections;
mod snapshot;
pub mod space;
pub mod spreadsheet;
mod tenant;
mod tenant_user;

pub use authentication::account::Account;
pub use authentication::scram::ScramExchange;
pub use authentication::{
    AuthenticationBackends, AuthenticationOutage, AuthenticationSetupError, DatabaseWeaknesses, EnhancedAuthStep,
    ListenerAccessControl,
};
pub use block::{BlockRule, BlockRuleError};
pub use certificate::PeerCertificate;
pub use certificate::verification::{
    CertificateVerdict, RejectedCertificate, registration_command, verdict_from_listener_ca,
};
pub use delayed::DeviceRole;
pub use directory::changes::AccessChanges;
pub use directory::{AccessDirectory, AssumedIdentity};
pub use dry_run::{DisconnectEstimate, ProposedChange};
pub use files::current::FileUser;
pub use identity::{ClaimedIdentity, NameProof, ProvedIdentity, VerifiedLogin};
pub use login_error::{ADDRESS_BLOCKED, LoginError};
pub use mosquitto::{LineError, LineErrorKind};
pub use permissions::ClientPermissions;
pub use plugin::{AccessPlugins, Authenticator, Authorizer, ClientAuthorizer, DeviceIdentity, DeviceRegistry, Login};
pub use policy::{ClientAttributes, NO_ATTRIBUTES, Policy, PolicyAction, PolicyEffect, PolicyError};
pub use principal::ANY_TENANT;
pub use principal::Principal;
pub use proof::Proof;
pub use refusal::Refusal;
pub use request::AccessRequest;
pub use rules::{CompiledRules, RuleDecision};
pub use sections::{
    BLOCK_RULES_SECTION, CA_CERTIFICATES_SECTION, CLIENT_GROUPS_SECTION, CLIENTS_SECTION, CONNECTED_USERS_SECTION,
    DEVICE_CERTIFICATES_SECTION, MAX_NAME_CHARS, PERMISSION_BINDINGS_SECTION, POLICIES_SECTION,
    REMOVED_TENANT_USERS_SECTION, TOPIC_SPACES_SECTION, USERS_SECTION,
};
pub use tenant::TenantError;
pub use tenant_user::TenantUser;
