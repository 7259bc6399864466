//! Configuration errors. Each message names the key, and says how to fix it.

use std::{fmt, path::PathBuf};

use super::source::ValueOrigin;

/// One error in a configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// A running node cannot switch to the key's new value.
    #[error("{key}: {reason}")]
    Unusable { key: &'static str, reason: String },
    #[error("cannot read the configuration file {path}: {cause}", path = .path.display())]
    ReadFile { path: PathBuf, cause: std::io::Error },
    #[error("{path} is not TOML: {cause}", path = .path.display())]
    InvalidToml { path: PathBuf, cause: Box<toml::de::Error> },
    #[error("--set {0} has no `=`: write --set section.key=value")]
    SetWithoutValue(String),
    #[error("unknown key {key} ({origin}){}{}", format_suggestion(.nearest), format_sibling_list(.siblings))]
    UnknownKey { key: String, origin: ValueOrigin, nearest: Option<String>, siblings: Vec<String> },
    /// A value was assigned to the name of a section.
    #[error("{key} ({origin}) is a section, not a key: give one of {}", .children.join(", "))]
    NotAKey { key: String, origin: ValueOrigin, children: Vec<String> },
    /// A listener or bridge has a name with characters that are not allowed.
    #[error("{section} name `{name}` ({origin}): use 1 to 64 of the characters a-z 0-9 _ -")]
    InvalidSectionName { section: String, name: String, origin: ValueOrigin },
    #[error("{key} = {value} ({origin}): allowed is {allowed}{}", format_suggestion(.nearest))]
    InvalidValue { key: String, value: String, origin: ValueOrigin, allowed: String, nearest: Option<String> },
    /// The value is valid by itself, but contradicts another key.
    #[error("{key} = {value} ({origin}): {rule}")]
    Conflict { key: String, value: String, origin: ValueOrigin, rule: String },
    /// Another key requires this one to be set.
    #[error("{key} is not set: {rule}")]
    MissingKey { key: String, rule: String },
    /// The file that `key` names cannot be read or used.
    #[error("{key}: {path}: {reason}", path = .path.display())]
    File { key: &'static str, path: PathBuf, reason: String },
    /// A key's declared value type does not match its field's Rust type, which is a bug.
    #[error("internal error: a key's declared type does not match its field: {0}")]
    Deserialize(Box<toml::de::Error>),
}

/// All errors found in a configuration, displayed one per line.
#[derive(Debug)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, error) in self.0.iter().enumerate() {
            if index > 0 {
                writeln!(f)?;
            }
            write!(f, "{error}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigErrors {}

fn format_suggestion(nearest: &Option<String>) -> String {
    nearest.as_ref().map(|near| format!("; did you mean {near}?")).unwrap_or_default()
}

fn format_sibling_list(siblings: &[String]) -> String {
    if siblings.is_empty() { String::new() } else { format!(" Allowed here: {}", siblings.join(", ")) }
}
