//! The client that policies and block rules are applied to.

use std::net::IpAddr;

use rollcall_util::glob;

use super::client::ClientEntry;
use super::{ClientAttributes, Policy};

/// What is known about one client.
#[derive(Clone, Copy, Debug)]
pub struct Principal<'a> {
    pub client_id: &'a str,
    pub username: Option<&'a str>,
    /// The client has proved that it is this user. Without proof, the username can only take rights away.
    pub is_proven: bool,
    /// No policy about topics applies to it.
    pub is_superuser: bool,
    pub address: IpAddr,
    /// The name of the listener that it has connected to; empty if that is not known.
    pub listener: &'a str,
    /// They are searched in this order; the first that has a name gives its value.
    pub attributes: [&'a ClientAttributes; 3],
    /// Its entry in the registry, if it has proved that it is this client.
    pub client: Option<&'a ClientEntry>,
    /// From its token. The registry's policies come first.
    pub policies: &'a [Policy],
}

/// Whether a rule's `pattern` stands for this name. `literal`: it has no wildcards.
pub fn matches_name_pattern(pattern: &str, literal: bool, name: &str) -> bool {
    if literal { pattern == name } else { glob::matches(pattern, name) }
}

/// The one user or client that a rule is about. Rules with wildcards, or for an address, have none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleSubject<'a> {
    User(&'a str),
    Client(&'a str),
}

impl<'a> RuleSubject<'a> {
    pub fn from_patterns(username: &'a Option<String>, client_id: &'a Option<String>, literal: bool) -> Option<Self> {
        let exact =
            |pattern: &'a Option<String>| pattern.as_deref().filter(|pattern| literal || !glob::has_wildcard(pattern));
        exact(username).map(RuleSubject::User).or_else(|| exact(client_id).map(RuleSubject::Client))
    }
}
