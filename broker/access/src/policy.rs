//! Policies: who may connect, publish and subscribe, and to which topics.

pub(super) mod resolved;

use std::collections::BTreeMap;
use std::sync::Arc;

use rollcall_proto::topic;
use rollcall_state::roster::level::{LISTENER_POLICIES, MIGRATION};
use rollcall_util::addresses::AddressMatcher;
use serde::{Deserialize, Serialize};

use crate::files::PolicyFile;

/// What else is known about a client, for variables in policies: `Claim.site` → `berlin`.
pub type ClientAttributes = BTreeMap<String, String>;

pub static NO_ATTRIBUTES: ClientAttributes = ClientAttributes::new();

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[schema(as = Effect)] pub enum PolicyEffect {
    Allow,
    Deny,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[schema(as = Action)] pub enum PolicyAction {
    #[serde(rename = "connect")]
    Connect,
    #[serde(rename = "pub")]
    Publish,
    #[serde(rename = "sub")]
    Subscribe,
    /// Checked for each message that goes to a subscriber. It is allowed where no policy fits.
    #[serde(rename = "receive")]
    Receive,
}

/// How a topic or a filter is compared with the resources of a policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[schema(as = Match)] pub enum ResourceMatch {
    /// It is the same text as a resource: wildcards stand only for themselves.
    Exact,
    /// A resource covers all topics of the filter.
    Within,
}

/// A rule about what some clients may do. A field that is left out restricts nothing. Policies are tried by priority,
/// then by name, and the first that fits decides.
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
    /// with a wildcard do not match `$events/…`. `${$}` is a plain `$`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) resources: Vec<String>,
    /// May contain the wildcards `*` and `?`. A policy that allows something only fits clients that have proved that
    /// they are this user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) username: Option<String>,
    /// May contain the wildcards `*` and `?`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) client_id: Option<String>,
    /// `*` and `?` in `username` and `client_id` are ordinary characters.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) literal: bool,
    /// True: only clients that have not proved a username. False: only those that have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) anonymous: Option<bool>,
    /// Left out: a policy that allows must cover the whole filter, and one that denies any part of it.
    #[serde(default, rename = "match", skip_serializing_if = "Option::is_none")]
    pub(super) matching: Option<ResourceMatch>,
    /// An address, a network or a pattern: `10.0.0.0/8`, `10.0.*`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub(super) ip: Option<AddressMatcher>,
    /// Only clients of the listeners with these names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) listeners: Vec<String>,
    /// Only these QoS, of publishes and subscriptions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) qos: Vec<u8>,
    /// Only publishes with this RETAIN flag.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) retain: Option<bool>,
    /// The file that it comes from. Such a policy has no entry of its own in the registry.
    #[serde(skip)]
    pub(super) file: Option<Arc<PolicyFile>>,
}

const ESCAPED_DOLLAR: &str = "${$}";
const USERNAME_VARIABLE: &str = "Username";
const CLIENT_ID_VARIABLE: &str = "ClientId";
/// All other variables begin with one of these.
const ATTRIBUTE_PREFIXES: [&str; 4] = ["Certificate.Subject.", "Claim.", "client.", "Device."];

impl Policy {
    /// A policy that allows these actions on these topics, without further conditions.
    pub fn allowing(actions: &[PolicyAction], resources: Vec<String>) -> Self {
        Policy { actions: actions.to_vec(), ..Policy::new(PolicyEffect::Allow, PolicyAction::Connect, resources) }
    }

    pub fn new(effect: PolicyEffect, action: PolicyAction, resources: Vec<String>) -> Self {
        Policy {
            priority: 0,
            effect,
            actions: vec![action],
            resources,
            username: None,
            client_id: None,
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

    /// The same policy, only for clients of these listeners. No names stand for all.
    #[must_use]
    pub fn on_listeners(self, listeners: Vec<String>) -> Self {
        Policy { listeners, ..self }
    }

    /// The feature level from which all nodes can read it; `None` if all versions can.
    pub fn required_level(&self) -> Option<u32> {
        if !self.listeners.is_empty() {
            return Some(LISTENER_POLICIES);
        }
        self.needs_migration_level().then_some(MIGRATION)
    }

    fn needs_migration_level(&self) -> bool {
        self.literal
            || self.anonymous.is_some()
            || self.matching.is_some()
            || self.actions.contains(&PolicyAction::Receive)
            || self.resources.iter().any(|resource| resource.contains(ESCAPED_DOLLAR))
    }

    /// # Errors
    /// What is wrong with it, and what to do.
    pub fn check(&self) -> Result<(), String> {
        if self.actions.is_empty() {
            return Err("actions: give at least one of connect, pub, sub and receive".into());
        }
        if let Some(qos) = self.qos.iter().find(|qos| **qos > 2) {
            return Err(format!("qos: {qos} is none of 0, 1 and 2"));
        }
        if let Some(name) = self.listeners.iter().find(|name| !rollcall_config::is_valid_name(name)) {
            return Err(format!("listeners: {name:?} is not the name of a listener"));
        }
        if let Some(ip) = &self.ip {
            ip.validate().map_err(|error| format!("ip: {error}"))?;
        }
        for resource in &self.resources {
            let is_known = |name: &str| {
                [USERNAME_VARIABLE, CLIENT_ID_VARIABLE].contains(&name) || ATTRIBUTE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            };
            let plain = expand_variables(resource, |name| is_known(name).then_some("x")).ok_or_else(|| {
                format!(
                    "resources: {resource:?} has a variable that is none of ${{{USERNAME_VARIABLE}}}, ${{{CLIENT_ID_VARIABLE}}}, \
                     ${{Certificate.Subject.…}}, ${{Claim.…}}, ${{client.…}} and ${{Device.…}}"
                )
            })?;
            topic::validate_filter(&plain).map_err(|error| format!("resources: {resource:?}: {error}"))?;
        }
        Ok(())
    }
}

/// The resource with its variables replaced; `None` if one of them has no value.
pub(super) fn expand_variables<T: AsRef<str>>(resource: &str, value: impl Fn(&str) -> Option<T>) -> Option<String> {
    let mut text = String::with_capacity(resource.len());
    let mut rest = resource;
    while let Some((before, variable)) = rest.split_once("${") {
        let (name, after) = variable.split_once('}')?;
        text.push_str(before);
        match name {
            "$" => text.push('$'),
            name => text.push_str(value(name)?.as_ref()),
        }
        rest = after;
    }
    text.push_str(rest);
    Some(text)
}
