//! Identifies a file of users or permissions by its configuration key.

use std::fmt;
use std::path::PathBuf;

use rollcall_config::Config;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileKind {
    Users,
    Acl,
}

impl FileKind {
    /// The last part of its configuration keys.
    fn leaf(self) -> &'static str {
        match self {
            FileKind::Users => "users_file",
            FileKind::Acl => "acl_file",
        }
    }
}

/// It is displayed as its configuration key, which is also the name of its entry in the registry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileId {
    pub kind: FileKind,
    /// `None` for the file in `access`, which serves all listeners without one of their own.
    pub listener: Option<String>,
}

impl FileId {
    pub fn parse(key: &str) -> Option<Self> {
        let (section, leaf) = key.rsplit_once('.')?;
        let kind = [FileKind::Users, FileKind::Acl].into_iter().find(|kind| kind.leaf() == leaf)?;
        let listener = if section == "access" { None } else { Some(section.strip_prefix("listeners.")?.to_owned()) };
        Some(FileId { kind, listener })
    }

    /// The files that a configuration names.
    pub fn configured(config: &Config) -> Vec<(FileId, PathBuf)> {
        let shared = (None, &config.access.users_file, &config.access.acl_file);
        let own = config.listeners.iter().map(|(name, it)| (Some(name), &it.users_file, &it.acl_file));
        let mut files = Vec::new();
        for (listener, users, acl) in own.chain([shared]) {
            for (kind, path) in [(FileKind::Users, users), (FileKind::Acl, acl)] {
                files.extend(path.clone().map(|path| (FileId { kind, listener: listener.cloned() }, path)));
            }
        }
        files
    }
}

impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.listener {
            Some(name) => write!(f, "listeners.{name}.{}", self.kind.leaf()),
            None => write!(f, "access.{}", self.kind.leaf()),
        }
    }
}

/// An ACL file, with the listeners on which its policies count.
#[derive(Debug, PartialEq, Eq)]
pub struct PolicyFile {
    pub id: FileId,
    /// The listeners that have an ACL file of their own.
    pub(super) replaced_on: Vec<String>,
}

impl PolicyFile {
    pub fn applies_to(&self, listener: &str) -> bool {
        match &self.id.listener {
            Some(own) => own == listener,
            None => !self.replaced_on.iter().any(|name| name == listener),
        }
    }
}
