//! One row of the table of keys.

use super::value_type::ValueType;

/// A configuration key.
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    /// The full name. `FILE_NAME_FORMAT` stands for the name of a listener or a bridge.
    pub name: &'static str,
    pub value_type: ValueType,
    /// The default, as it is written after `--set KEY=`.
    pub default: &'static str,
    /// What it does. With its unit, if the type does not show it.
    pub description: &'static str,
    pub reload_behavior: ReloadBehavior,
}

/// When a running node uses a changed value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReloadBehavior {
    /// After the next start.
    Restart,
    /// At once. Values about connections are used for new ones.
    Reload,
    /// Never: the value was only used to form the cluster, and is changed over HTTP.
    Bootstrap,
}

impl ReloadBehavior {
    pub fn as_str(self) -> &'static str {
        match self {
            ReloadBehavior::Restart => "restart",
            ReloadBehavior::Reload => "reload",
            ReloadBehavior::Bootstrap => "over HTTP",
        }
    }
}

pub(super) const fn key(
    name: &'static str,
    value_type: ValueType,
    default: &'static str,
    description: &'static str,
) -> KeySpec {
    KeySpec { name, value_type, default, description, reload_behavior: ReloadBehavior::Restart }
}

/// A key whose changes need no restart.
pub(super) const fn live(name: &'static str, kind: ValueType, default: &'static str, about: &'static str) -> KeySpec {
    KeySpec { reload_behavior: ReloadBehavior::Reload, ..key(name, kind, default, about) }
}

/// A key that only counts when a cluster is formed.
pub(super) const fn seed(name: &'static str, kind: ValueType, default: &'static str, about: &'static str) -> KeySpec {
    KeySpec { reload_behavior: ReloadBehavior::Bootstrap, ..key(name, kind, default, about) }
}

pub(super) const fn ms(min: u64, max: u64) -> ValueType {
    ValueType::Duration { min, max }
}

pub(super) const fn bytes(min: u64, max: u64) -> ValueType {
    ValueType::Size { min, max }
}

pub(super) const fn count(min: u64, max: u64) -> ValueType {
    ValueType::Integer { min, max }
}
