//! Where a policy comes from, so that a decision can name it.

use std::fmt;
use std::sync::Arc;

use crate::files::PolicyFile;
use crate::{PERMISSION_BINDINGS_SECTION, POLICIES_SECTION};

/// The source of a policy that applies to a client.
#[derive(Clone, Debug)]
pub enum PolicyOrigin {
    Policy(Arc<str>),
    /// A policy from an ACL file.
    File(Arc<str>, Arc<PolicyFile>),
    /// A permission binding.
    Binding(Arc<str>),
    Token,
}

impl PolicyOrigin {
    /// Returns the section and the name of its entry in the registry, if it has one.
    pub fn registry_entry(&self) -> Option<(&'static str, String)> {
        match self {
            PolicyOrigin::Policy(name) => Some((POLICIES_SECTION, name.to_string())),
            PolicyOrigin::Binding(name) => Some((PERMISSION_BINDINGS_SECTION, name.to_string())),
            PolicyOrigin::File(..) | PolicyOrigin::Token => None,
        }
    }
}

impl fmt::Display for PolicyOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PolicyOrigin::Policy(name) => write!(f, "the policy {name}"),
            PolicyOrigin::Binding(name) => write!(f, "the permission binding {name}"),
            PolicyOrigin::File(name, file) => write!(f, "the policy {name} of {}", file.id),
            PolicyOrigin::Token => f.write_str("the client's token or its rows in the database"),
        }
    }
}
