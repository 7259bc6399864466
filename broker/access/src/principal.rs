//! The principal: the identity of a client, as policies and block rules see it.

use std::net::IpAddr;

use rollcall_proto::tenant::{self, InvalidTenantName, Tenant};
use rollcall_util::glob;

use super::client::ClientEntry;
use super::{ClientAttributes, Policy};

/// The identity and attributes of a client that is being authorized.
#[derive(Clone, Copy, Debug)]
pub struct Principal<'a> {
    /// For a client of a tenant, this is its full name: `$tenant/NAME/ID`.
    pub client_id: &'a str,
    pub username: Option<&'a str>,
    /// Whether the client has authenticated as this user. An unproven username only matches rules that deny.
    pub is_proven: bool,
    /// Whether the client is exempt from all policies about topics.
    pub is_superuser: bool,
    pub address: IpAddr,
    /// The name of the client's listener, or empty if it is unknown.
    pub listener: &'a str,
    /// The values for policy variables. The maps are searched in order, and the first match wins.
    pub attributes: [&'a ClientAttributes; 3],
    /// The client's registry entry, if it has authenticated as a registered client.
    pub client: Option<&'a ClientEntry>,
    /// Policies from the client's token or authenticator. They are evaluated after those in the registry.
    pub policies: &'a [Policy],
}

/// Returns whether `name` matches a rule's `pattern`. With `literal`, `*` and `?` are ordinary characters.
pub fn matches_name_pattern(pattern: &str, literal: bool, name: &str) -> bool {
    if literal { pattern == name } else { glob::matches(pattern, name) }
}

/// The value of a rule's `tenant` that stands for every tenant.
pub const ANY_TENANT: &str = "*";

/// Returns the client id to compare with a rule, or `None` if the rule is for another tenant. A rule that names a tenant is
/// written with its own names, and any other with full names.
pub fn client_id_for_rule<'a>(rule_tenant: Option<&str>, client_id: &'a str) -> Option<&'a str> {
    let Some(wanted) = rule_tenant else { return Some(client_id) };
    let (tenant, own_id) = tenant::split(client_id)?;
    [ANY_TENANT, tenant].contains(&wanted).then_some(own_id)
}

/// Validates the `tenant` of a rule.
pub fn check_rule_tenant(rule_tenant: Option<&str>) -> Result<(), InvalidTenantName> {
    rule_tenant.filter(|name| *name != ANY_TENANT).map_or(Ok(()), |name| Tenant::parse(name).map(drop))
}

/// The single user or client that a rule names. Rules with wildcards or for addresses have no such subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleSubject<'a> {
    User(&'a str),
    Client(&'a str),
}

impl<'a> RuleSubject<'a> {
    /// Returns the subject of a rule with these patterns, or `None` if neither is an exact name. The username takes
    /// precedence.
    /// The own id of a tenant's client is no subject either, because sessions are found by their full names.
    pub fn from_patterns(
        username: &'a Option<String>,
        client_id: &'a Option<String>,
        literal: bool,
        has_tenant: bool,
    ) -> Option<Self> {
        let exact =
            |pattern: &'a Option<String>| pattern.as_deref().filter(|pattern| literal || !glob::has_wildcard(pattern));
        exact(username)
            .map(RuleSubject::User)
            .or_else(|| exact(client_id).filter(|_| !has_tenant).map(RuleSubject::Client))
    }
}
