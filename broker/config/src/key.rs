//! One row of the table of keys.

use super::kind::Kind;

/// A configuration key.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The full name. `NAME` stands for the name of a listener or a bridge.
    pub name: &'static str,
    pub kind: Kind,
    /// The default, as it is written after `--set KEY=`.
    pub default: &'static str,
    /// What it does. With its unit, if the type does not show it.
    pub about: &'static str,
    pub change: Change,
}

/// When a running node uses a changed value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// After the next start.
    Restart,
    /// At once. Values about connections are used for new ones.
    Reload,
    /// Never: the value was only used to form the cluster, and is changed over HTTP.
    Seed,
}

impl Change {
    pub fn word(self) -> &'static str {
        match self {
            Change::Restart => "restart",
            Change::Reload => "reload",
            Change::Seed => "over HTTP",
        }
    }
}

pub(super) const fn key(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Key {
    Key { name, kind, default, about, change: Change::Restart }
}

/// A key whose changes need no restart.
pub(super) const fn live(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Key {
    Key { change: Change::Reload, ..key(name, kind, default, about) }
}

/// A key that only counts when a cluster is formed.
pub(super) const fn seed(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Key {
    Key { change: Change::Seed, ..key(name, kind, default, about) }
}

pub(super) const fn ms(min: u64, max: u64) -> Kind {
    Kind::Duration { min, max }
}

pub(super) const fn bytes(min: u64, max: u64) -> Kind {
    Kind::Size { min, max }
}

pub(super) const fn count(min: u64, max: u64) -> Kind {
    Kind::Integer { min, max }
}
