//! The names of the registry sections that hold access data.

pub use rollcall_state::roster::presence::{CLIENT_GROUPS_SECTION, CLIENTS_SECTION};

pub const USERS_SECTION: &str = "users";
pub const POLICIES_SECTION: &str = "policies";
pub const BLOCK_RULES_SECTION: &str = "block-rules";
pub const CA_CERTIFICATES_SECTION: &str = "ca-certificates";
pub const DEVICE_CERTIFICATES_SECTION: &str = "device-certificates";
pub const TOPIC_SPACES_SECTION: &str = "topic-spaces";
pub const PERMISSION_BINDINGS_SECTION: &str = "permission-bindings";
/// Has an entry `SECTION/NAME` for each entry that `rollcall ctl apply` manages.
pub const APPLIED_SECTION: &str = "applied";

/// The maximum length of the name of a user or a rule.
pub const MAX_NAME_CHARS: usize = 256;
/// The names of removed users that had a tenant. A certificate or a token for such a name would otherwise log in to the platform.
pub const REMOVED_TENANT_USERS_SECTION: &str = "removed-tenant-users";
/// Has an entry for each user, of the registry or of a file, that has ever connected.
pub const CONNECTED_USERS_SECTION: &str = "connected-users";
/// The users to which a file no longer gives a tenant, by the file's key and the name, and by the password hash and the name.
pub(crate) const FORMER_TENANT_USERS_SECTION: &str = "former-tenant-users";
