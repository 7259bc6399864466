//! Topic spaces, and which groups of clients may publish or subscribe in them.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use super::client::ClientEntry;
use super::group::GroupQuery;
use super::policy::PolicyAction;
use super::{PolicyEffect, Policy};

/// The group of all clients in the registry.
pub const ALL_CLIENTS_GROUP: &str = "$all";
/// Templates that a topic space may have.
const MAX_TEMPLATES: usize = 10;

/// Clients in the registry, chosen by their attributes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ClientGroup {
    /// For example `attributes.type = "pump" and attributes.floor IN [1, 2]`.
    pub query: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TopicSpace {
    /// Up to ten topic filters. `${client.authenticationName}` and `${client.attributes.NAME}` in them are replaced by
    /// the client's values.
    pub templates: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[schema(as = Permission)] pub enum TopicSpacePermission {
    Publisher,
    Subscriber,
}

/// Lets a group publish or subscribe in a topic space. Policies come first, and may deny it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PermissionBinding {
    /// `$all` stands for all clients in the registry.
    pub client_group: String,
    pub topic_space: String,
    pub permission: TopicSpacePermission,
}

impl ClientGroup {
    /// # Errors
    /// What is wrong with it, and what to do.
    pub fn check(&self) -> Result<(), String> {
        GroupQuery::parse(&self.query).map(drop).map_err(|error| format!("query: {error}"))
    }
}

impl TopicSpace {
    /// # Errors
    /// What is wrong with it, and what to do.
    pub fn check(&self) -> Result<(), String> {
        if self.templates.is_empty() || self.templates.len() > MAX_TEMPLATES {
            return Err(format!("templates: give 1 to {MAX_TEMPLATES}"));
        }
        self.to_policy(TopicSpacePermission::Publisher).check().map_err(|error| error.replacen("resources", "templates", 1))
    }

    fn to_policy(&self, permission: TopicSpacePermission) -> Policy {
        let action = match permission {
            TopicSpacePermission::Publisher => PolicyAction::Publish,
            TopicSpacePermission::Subscriber => PolicyAction::Subscribe,
        };
        Policy::new(PolicyEffect::Allow, action, self.templates.clone())
    }
}

/// A permission binding with its group and topic space looked up.
#[derive(Clone, Debug)]
pub struct ResolvedBinding {
    /// The binding's.
    pub name: String,
    /// `None`: all clients in the registry.
    group: Option<GroupQuery>,
    pub policy: Policy,
}

impl ResolvedBinding {
    pub fn applies_to(&self, client: &ClientEntry) -> bool {
        self.group.as_ref().is_none_or(|query| query.matches(&client.client.attributes))
    }
}

/// Bindings whose group or topic space does not exist are left out.
pub fn resolve_bindings(
    groups: Vec<(String, ClientGroup)>,
    spaces: Vec<(String, TopicSpace)>,
    bindings: Vec<(String, PermissionBinding)>,
) -> Vec<ResolvedBinding> {
    let groups: HashMap<_, _> = groups.into_iter().collect();
    let spaces: HashMap<_, _> = spaces.into_iter().collect();
    let resolve = |(name, binding): (String, PermissionBinding)| {
        let group = match binding.client_group.as_str() {
            ALL_CLIENTS_GROUP => None,
            group => Some(GroupQuery::parse(&groups.get(group)?.query).ok()?),
        };
        Some(ResolvedBinding { name, group, policy: spaces.get(&binding.topic_space)?.to_policy(binding.permission) })
    };
    bindings.into_iter().filter_map(resolve).collect()
}
