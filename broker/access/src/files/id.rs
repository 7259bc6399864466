//! Identifies a users file or an ACL file by its configuration key.

use std::fmt;
use std::path::PathBuf;

use rollcall_config::Config;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AccessFileKind {
    Users,
    Acl,
}

impl AccessFileKind {
    /// Returns the last part of the configuration key for this kind of file.
    fn key_suffix(self) -> &'static str {
        match self {
            AccessFileKind::Users => "users_file",
            AccessFileKind::Acl => "acl_file",
        }
    }
}

/// Identifies a users file or an ACL file. It is displayed as its configuration key, which is also the name of its
/// registry entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AccessFileId {
    pub kind: AccessFileKind,
    /// The listener that has this file, or `None` for the file under `access`, which serves all other listeners.
    pub listener: Option<String>,
}

impl AccessFileId {
    /// Parses a configuration key such as `access.users_file` or `listeners.tcp.acl_file`.
    pub fn parse(key: &str) -> Option<Self> {
        let (section, key_suffix) = key.rsplit_once('.')?;
        let kind =
            [AccessFileKind::Users, AccessFileKind::Acl].into_iter().find(|kind| kind.key_suffix() == key_suffix)?;
        let listener = if section == "access" { None } else { Some(section.strip_prefix("listeners.")?.to_owned()) };
        Some(AccessFileId { kind, listener })
    }

    /// Returns all files that `config` names, with their paths.
    pub fn all_configured(config: &Config) -> Vec<(AccessFileId, PathBuf)> {
        let shared = (None, &config.access.users_file, &config.access.acl_file);
        let per_listener =
            config.listeners.iter().map(|(name, listener)| (Some(name), &listener.users_file, &listener.acl_file));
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

/// An ACL file, with what is needed to determine the listeners that its policies apply to.
#[derive(Debug, PartialEq, Eq)]
pub struct PolicyFile {
    pub id: AccessFileId,
    /// The listeners that have an ACL file of their own.
    pub listeners_with_own_file: Vec<String>,
}

impl PolicyFile {
    pub fn applies_to(&self, listener: &str) -> bool {
        match &self.id.listener {
            Some(name) => name == listener,
            None => !self.listeners_with_own_file.iter().any(|name| name == listener),
        }
    }
}
