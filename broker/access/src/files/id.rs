//! Identifies a file of users or permissions by its configuration key.

use std::fmt;
use std::path::PathBuf;

use rollcall_config::Config;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AccessFileKind {
    Users,
    Acl,
}

impl AccessFileKind {
    /// The last part of its configuration keys.
    fn key_suffix(self) -> &'static str {
        match self {
            AccessFileKind::Users => "users_file",
            AccessFileKind::Acl => "acl_file",
        }
    }
}

/// It is displayed as its configuration key, which is also the name of its entry in the registry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AccessFileId {
    pub kind: AccessFileKind,
    /// `None` for the file in `access`, which serves all listeners without one of their own.
    pub listener: Option<String>,
}

impl AccessFileId {
    pub fn parse(key: &str) -> Option<Self> {
        let (section, key_suffix) = key.rsplit_once('.')?;
        let kind = [AccessFileKind::Users, AccessFileKind::Acl].into_iter().find(|kind| kind.key_suffix() == key_suffix)?;
        let listener = if section == "access" { None } else { Some(section.strip_prefix("listeners.")?.to_owned()) };
        Some(AccessFileId { kind, listener })
    }

    /// The files that a configuration names.
    pub fn configured(config: &Config) -> Vec<(AccessFileId, PathBuf)> {
        let shared = (None, &config.access.users_file, &config.access.acl_file);
        let per_listener = config.listeners.iter().map(|(name, listener)| (Some(name), &listener.users_file, &listener.acl_file));
        let mut files = Vec::new();
        for (listener, users, acl) in per_listener.chain([shared]) {
            for (kind, path) in [(AccessFileKind::Users, users), (AccessFileKind::Acl, acl)] {
                files.extend(path.clone().map(|path| (AccessFileId { kind, listener: listener.cloned() }, path)));
            }
        }
        files
    }
}

impl fmt::Display for AccessFileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.listener {
            Some(name) => write!(f, "listeners.{name}.{}", self.kind.key_suffix()),
            None => write!(f, "access.{}", self.kind.key_suffix()),
        }
    }
}

/// An ACL file, with the listeners on which its policies count.
#[derive(Debug, PartialEq, Eq)]
pub struct PolicyFile {
    pub id: AccessFileId,
    /// The listeners that have an ACL file of their own.
    pub(super) replaced_on: Vec<String>,
}

impl PolicyFile {
    pub fn applies_to(&self, listener: &str) -> bool {
        match &self.id.listener {
            Some(name) => name == listener,
            None => !self.replaced_on.iter().any(|name| name == listener),
        }
    }
}
