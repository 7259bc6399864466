//! The sections of the cluster's registry that say who may connect, and what they may do.

pub const USERS: &str = "users";
pub const POLICIES: &str = "policies";
pub const BLOCK_RULES: &str = "block-rules";
pub const CA_CERTIFICATES: &str = "ca-certificates";
pub const DEVICE_CERTIFICATES: &str = "device-certificates";
pub const CLIENTS: &str = "clients";
pub const CLIENT_GROUPS: &str = "client-groups";
pub const TOPIC_SPACES: &str = "topic-spaces";
pub const PERMISSION_BINDINGS: &str = "permission-bindings";

/// The most characters that the name of a user or a rule may have.
pub const LONGEST_NAME: usize = 256;
