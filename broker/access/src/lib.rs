//! Who may connect, and what they may do then.
//!
//! - `authentication`: how a client proves who it is: by password, token or signature, or by the operator's own HTTP
//!   server
//! - `plugin`: the traits by which other crates add an [`Authenticator`], an [`Authorizer`] or a [`DeviceRegistry`]
//! - `certificate`: the certificates of clients and of the authorities that issue them
//! - `client`: clients in the registry, with `group` and `space` for what they may do by their attributes
//! - `policy` and `block`: one rule each; `rules`: all of them, applied to one client
//! - `directory`: this node's view of the registry's `sections`, and what has changed there
//! - `hash`: hashes of passwords, also those of other brokers; `mosquitto`: its password file and ACL file
//! - `files`: users and policies from files
//! - `dry_run`: whom a change there would disconnect
//! - `quota` and `buckets`: how fast clients may connect and publish; `refusal_events`: events of those that were
//!   refused
//!
//! A client is judged when it connects, and again when something that concerns it has changed.

mod authentication;
mod block;
pub(crate) mod buckets;
pub mod certificate;
pub mod client;
mod directory;
mod dry_run;
pub mod emqx;
pub mod files;
mod group;
pub mod hash;
pub mod keys;
pub mod mosquitto;
mod plugin;
mod policy;
mod proof;
pub mod quota;
mod refusal;
pub mod refusal_events;
pub mod registry;
mod rules;
mod sections;
pub mod space;
mod principal;

pub use authentication::password::Account;
pub use authentication::scram::ScramExchange;
pub use authentication::{ListenerAccessControl, AuthenticationBackends, AuthenticationSetupError, EnhancedAuthStep};
pub use block::BlockRule;
pub use certificate::PeerCertificate;
pub use certificate::verification::{CertificateVerdict, RejectedCertificate, verdict_from_listener_ca, registration_command};
pub use directory::AccessDirectory;
pub use directory::changes::AccessChanges;
pub use dry_run::{ProposedChange, DisconnectEstimate};
pub use mosquitto::LineError;
pub use plugin::{AccessPlugins, Authenticator, Authorizer, ClientAuthorizer, DeviceIdentity, DeviceRegistry, Login};
pub use policy::{PolicyAction, ClientAttributes, PolicyEffect, NO_ATTRIBUTES, Policy};
pub use proof::Proof;
pub use refusal::Refusal;
pub use rules::{RuleDecision, ClientPermissions, CompiledRules, AccessRequest};
pub use sections::{
    BLOCK_RULES_SECTION, CA_CERTIFICATES_SECTION, CLIENT_GROUPS_SECTION, CLIENTS_SECTION, DEVICE_CERTIFICATES_SECTION, MAX_NAME_CHARS, PERMISSION_BINDINGS_SECTION,
    POLICIES_SECTION, TOPIC_SPACES_SECTION, USERS_SECTION,
};
pub use principal::Principal;
