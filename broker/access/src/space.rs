//! Topic spaces, and which groups of clients may publish or subscribe in them.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use super::client::Entry;
use super::group::Query;
use super::policy::Action;
use super::{Effect, Policy};

/// The group of all clients in the registry.
pub const ALL: &str = "$all";
/// Templates that a topic space may have.
const TEMPLATES: usize = 10;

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
pub enum Permission {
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
    pub permission: Permission,
}

impl ClientGroup {
    /// # Errors
    /// What is wrong with it, and what to do.
    pub fn check(&self) -> Result<(), String> {
        Query::parse(&self.query).map(drop).map_err(|error| format!("query: {error}"))
    }
}

impl TopicSpace {
    /// # Errors
    /// What is wrong with it, and what to do.
    pub fn check(&self) -> Result<(), String> {
        if self.templates.is_empty() || self.templates.len() > TEMPLATES {
            return Err(format!("templates: give 1 to {TEMPLATES}"));
        }
        self.policy(Permission::Publisher).check().map_err(|error| error.replacen("resources", "templates", 1))
    }

    fn policy(&self, permission: Permission) -> Policy {
        let action = match permission {
            Permission::Publisher => Action::Publish,
            Permission::Subscriber => Action::Subscribe,
        };
        Policy::of(Effect::Allow, action, self.templates.clone())
    }
}

/// A permission binding with its group and topic space looked up.
#[derive(Clone, Debug)]
pub struct Grant {
    /// The binding's.
    pub name: String,
    /// `None`: all clients in the registry.
    group: Option<Query>,
    pub policy: Policy,
}

impl Grant {
    pub fn is_for(&self, client: &Entry) -> bool {
        self.group.as_ref().is_none_or(|query| query.holds(&client.client.attributes))
    }
}

/// Bindings whose group or topic space does not exist are left out.
pub fn grants(
    groups: Vec<(String, ClientGroup)>,
    spaces: Vec<(String, TopicSpace)>,
    bindings: Vec<(String, PermissionBinding)>,
) -> Vec<Grant> {
    let groups: HashMap<_, _> = groups.into_iter().collect();
    let spaces: HashMap<_, _> = spaces.into_iter().collect();
    let of = |(name, binding): (String, PermissionBinding)| {
        let group = match binding.client_group.as_str() {
            ALL => None,
            group => Some(Query::parse(&groups.get(group)?.query).ok()?),
        };
        Some(Grant { name, group, policy: spaces.get(&binding.topic_space)?.policy(binding.permission) })
    };
    bindings.into_iter().filter_map(of).collect()
}
