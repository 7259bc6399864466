//! Policies, which allow or deny clients to connect, publish, subscribe and receive.

mod effectiveness;
mod lints;
pub(super) mod lists;
pub(super) mod origin;
pub(super) mod resolved;

use std::collections::BTreeMap;
use std::sync::Arc;

use rollcall_proto::tenant::InvalidTenantName;
use rollcall_proto::topic::{self, TopicError};
use rollcall_util::addresses::{AddressMatcher, InvalidAddressMatcher};
use rollcall_util::template::{Segment, segments};
use serde::{Deserialize, Serialize};

use crate::files::PolicyFile;
use crate::principal::check_rule_tenant;

/// A client's values for the variables in policies, such as `Claim.site` → `berlin`.
pub type ClientAttributes = BTreeMap<String, String>;

/// An empty set of attributes, for the unused sources of a [`Principal`](crate::Principal).
pub static NO_ATTRIBUTES: ClientAttributes = ClientAttributes::new();

/// Whether a policy allows or denies the requests that it matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "openapi", schema(as = Effect))]
pub enum PolicyEffect {
    Allow,
    Deny,
}

/// An operation that a policy allows or denies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = Action))]
pub enum PolicyAction {
    #[serde(rename = "connect")]
    Connect,
    #[serde(rename = "pub")]
    Publish,
    #[serde(rename = "sub")]
    Subscribe,
    /// Checked for each message that is delivered to a subscriber. It is allowed if no policy matches.
    #[serde(rename = "receive")]
    Receive,
}

/// How a topic or a filter is compared with the resources of a policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "openapi", schema(as = Match))]
pub enum ResourceMatch {
    /// It must equal a resource. Wildcards match only themselves.
    Exact,
    /// A resource must cover all topics that the filter matches.
    Within,
}

/// A rule that allows or denies actions for some clients. Omitted fields match everything. Policies are evaluated by
/// priority, then by name, and the first match decides.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// Policies with lower numbers come first.
    #[serde(default)]
    pub(super) priority: u32,
    pub(super) effect: PolicyEffect,
    pub(super) actions: Vec<PolicyAction>,
    /// Topic filters. They may contain variables: `${Username}` and `${ClientId}`; `${Certificate.Subject.CN}` (or `O`,
    /// `OU` …) from the client's certificate; `${Claim.NAME}` from its token; `${client.attributes.NAME}` from its
    /// entry in the registry; `${Device.ProductKey}` and `${Device.Name}` for devices of products. Filters that begin
    /// with a wildcard do not match `$events/…`. `${$}` is a plain `$`. `$share/GROUP/#` decides who may join that group.
    /// A claim may be a list, and its name a path such as `realm_access.roles`. Clients choose their own `${ClientId}`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) resources: Vec<String>,
    /// May contain the wildcards `*` and `?`. An allow policy only matches clients that have authenticated as this
    /// user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) username: Option<String>,
    /// May contain the wildcards `*` and `?`. Clients choose their own id, unless their listener binds it to the login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) client_id: Option<String>,
    /// Matches only clients of this tenant, or with `*` of any tenant. `client_id` is then their own id. With or without it, a
    /// tenant's client is judged by the topics as it sees them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) tenant: Option<String>,
    /// Treat `*` and `?` in `username` and `client_id` as ordinary characters.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) literal: bool,
    /// If true, matches only clients without an authenticated username. If false, only clients with one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) anonymous: Option<bool>,
    /// How topics and filters are compared with `resources`. By default, an allow policy must cover the whole filter,
    /// and a deny policy any part of it.
    #[serde(default, rename = "match", skip_serializing_if = "Option::is_none")]
    pub(super) matching: Option<ResourceMatch>,
    /// An address, a network or a pattern: `10.0.0.0/8`, `10.0.*`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub(super) ip: Option<AddressMatcher>,
    /// Matches only clients of the listeners with these names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) listeners: Vec<String>,
    /// Matches only publishes and subscriptions with one of these QoS levels.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) qos: Vec<u8>,
    /// Matches only publishes with this RETAIN flag.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) retain: Option<bool>,
    /// The ACL file that the policy comes from. Such a policy has no registry entry of its own.
    #[serde(skip)]
    pub(super) file: Option<Arc<PolicyFile>>,
}

const ESCAPED_DOLLAR: &str = "${$}";
const USERNAME_VARIABLE: &str = "Username";
const CLIENT_ID_VARIABLE: &str = "ClientId";
/// The prefixes of all variables other than `Username` and `ClientId`.
const ATTRIBUTE_PREFIXES: [&str; 4] = ["Certificate.Subject.", "Claim.", "client.", "Device."];

/// Why a policy is invalid.
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    #[error("actions: give at least one of connect, pub, sub and receive")]
    NoActions,
    #[error("qos: {0} is not one of 0, 1 and 2")]
    InvalidQos(u8),
    #[error("listeners: {0:?} is not the name of a listener")]
    InvalidListenerName(String),
    #[error("tenant: {0}")]
    InvalidTenant(#[from] InvalidTenantName),
    #[error("ip: {0}")]
    InvalidIp(InvalidAddressMatcher),
    #[error("resources: {0}")]
    InvalidResource(#[from] ResourceError),
    #[error("{field} can never match: {reason}")]
    NeverMatches { field: String, reason: &'static str },
}

/// Why a topic filter with variables is invalid, in a policy or a topic space.
#[derive(Debug, thiserror::Error)]
pub enum ResourceError {
    #[error(
        "{resource:?} has a variable that is not one of ${{{USERNAME_VARIABLE}}}, ${{{CLIENT_ID_VARIABLE}}}, \
         ${{Certificate.Subject.…}}, ${{Claim.…}}, ${{client.…}} and ${{Device.…}}"
    )]
    UnknownVariable { resource: String },
    #[error("{resource:?}: {source}")]
    InvalidFilter { resource: String, source: TopicError },
}

impl Policy {
    /// Creates a policy that allows `actions` on `resources`, without further conditions.
    pub fn allowing(actions: &[PolicyAction], resources: Vec<String>) -> Self {
        Policy { actions: actions.to_vec(), ..Policy::new(PolicyEffect::Allow, PolicyAction::Connect, resources) }
    }

    /// Creates a policy for one action on `resources`, with priority 0 and no further conditions.
    pub fn new(effect: PolicyEffect, action: PolicyAction, resources: Vec<String>) -> Self {
        Policy {
            priority: 0,
            effect,
            actions: vec![action],
            resources,
            username: None,
            client_id: None,
            tenant: None,
            literal: false,
            anonymous: None,
            matching: None,
            ip: None,
            listeners: Vec::new(),
            qos: Vec::new(),
            retain: None,
            file: None,
        }
    }

    /// Restricts the policy to clients of these listeners. An empty list means all listeners.
    #[must_use]
    pub fn on_listeners(self, listeners: Vec<String>) -> Self {
        Policy { listeners, ..self }
    }

    /// Validates the policy.
    ///
    /// # Errors
    /// Returns the first invalid field.
    pub fn check(&self) -> Result<(), PolicyError> {
        if self.actions.is_empty() {
            return Err(PolicyError::NoActions);
        }
        if let Some(qos) = self.qos.iter().find(|qos| **qos > 2) {
            return Err(PolicyError::InvalidQos(*qos));
        }
        if let Some(name) = self.listeners.iter().find(|name| !rollcall_config::is_valid_name(name)) {
            return Err(PolicyError::InvalidListenerName(name.clone()));
        }
        if let Some(ip) = &self.ip {
            ip.validate().map_err(PolicyError::InvalidIp)?;
        }
        check_rule_tenant(self.tenant.as_deref())?;
        for resource in &self.resources {
            check_resource(resource)?;
        }
        Ok(())
    }
}

/// Checks that `resource` has only known variables, and is a valid topic filter once they are replaced.
pub(super) fn check_resource(resource: &str) -> Result<(), ResourceError> {
    let is_known = |name: &str| {
        [USERNAME_VARIABLE, CLIENT_ID_VARIABLE].contains(&name)
            || ATTRIBUTE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    };
    let example = expand_variables(resource, |name| is_known(name).then_some("x"))
        .ok_or_else(|| ResourceError::UnknownVariable { resource: resource.to_owned() })?;
    // Unlike in a subscription, the name of a group may be a wildcard.
    topic::validate_filter(example.strip_prefix(topic::SHARE_PREFIX).unwrap_or(&example))
        .map_err(|source| ResourceError::InvalidFilter { resource: resource.to_owned(), source })
}

/// Replaces each `${name}` in `resource` with `value(name)`, and `${$}` with `$`. Returns `None` if a variable has no
/// value or is not closed.
pub(super) fn expand_variables<T: AsRef<str>>(resource: &str, value: impl Fn(&str) -> Option<T>) -> Option<String> {
    let mut text = String::with_capacity(resource.len());
    for segment in segments(resource) {
        match segment.ok()? {
            Segment::Literal(literal) => text.push_str(literal),
            Segment::Variable("$") => text.push('$'),
            Segment::Variable(name) => text.push_str(value(name)?.as_ref()),
        }
    }
    Some(text)
}
