//! Client groups, topic spaces and the permission bindings between them, as in Azure Event Grid.

use std::collections::HashMap;
use std::sync::Arc;

use rollcall_state::group_query::{PresenceGroupQuery, QueryError};
use serde::{Deserialize, Serialize};

use super::client::ClientEntry;
use super::policy::{PolicyAction, ResourceError, check_resource};
use super::{Policy, PolicyEffect};

pub use rollcall_state::roster::presence::ALL_CLIENTS_GROUP;

/// The maximum number of topic templates in a topic space.
const MAX_TEMPLATES: usize = 10;

/// A group of registered clients, selected by their attributes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ClientGroup {
    /// For example `attributes.type = "pump" and attributes.floor IN [1, 2]`.
    pub query: String,
}

/// A set of topics that permission bindings grant access to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TopicSpace {
    /// Up to ten topic filters. `${client.authenticationName}` and `${client.attributes.NAME}` in them are replaced by
    /// the client's values.
    pub templates: Vec<String>,
}

/// What a permission binding allows in its topic space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = Permission))]
pub enum TopicSpacePermission {
    Publisher,
    Subscriber,
}

/// Allows a client group to publish or subscribe in a topic space. Policies take precedence, and may deny it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PermissionBinding {
    /// The name of the group. `$all` stands for all registered clients.
    pub client_group: String,
    pub topic_space: String,
    pub permission: TopicSpacePermission,
}

/// The query of a client group is invalid.
#[derive(Debug, thiserror::Error)]
#[error("query: {0}")]
pub struct ClientGroupError(#[from] QueryError);

/// Why a topic space is invalid.
#[derive(Debug, thiserror::Error)]
pub enum TopicSpaceError {
    #[error("templates: give 1 to {MAX_TEMPLATES}")]
    TemplateCountOutOfRange,
    #[error("templates: {0}")]
    InvalidTemplate(#[from] ResourceError),
}

impl ClientGroup {
    /// Validates the query.
    ///
    /// # Errors
    /// Returns its first syntax error.
    pub fn check(&self) -> Result<(), ClientGroupError> {
        PresenceGroupQuery::parse(&self.query)?;
        Ok(())
    }
}

impl TopicSpace {
    /// Validates the templates.
    ///
    /// # Errors
    /// Fails if there are none or too many, or one is not a valid topic filter.
    pub fn check(&self) -> Result<(), TopicSpaceError> {
        if self.templates.is_empty() || self.templates.len() > MAX_TEMPLATES {
            return Err(TopicSpaceError::TemplateCountOutOfRange);
        }
        for template in &self.templates {
            check_resource(template)?;
        }
        Ok(())
    }

    fn to_policy(&self, permission: TopicSpacePermission) -> Policy {
        let action = match permission {
            TopicSpacePermission::Publisher => PolicyAction::Publish,
            TopicSpacePermission::Subscriber => PolicyAction::Subscribe,
        };
        Policy::new(PolicyEffect::Allow, action, self.templates.clone())
    }
}

/// A permission binding with its group's query and its topic space's policy.
#[derive(Clone, Debug)]
pub struct ResolvedBinding {
    /// The name of the binding.
    pub name: Arc<str>,
    /// The group's query, or `None` for all registered clients.
    group: Option<PresenceGroupQuery>,
    pub policy: Policy,
}

impl ResolvedBinding {
    pub fn applies_to(&self, client: &ClientEntry) -> bool {
        self.group.as_ref().is_none_or(|query| query.matches(&client.client.attributes))
    }
}

/// Looks up the group and the topic space of each binding. Bindings for which either is missing are skipped.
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
            group => Some(PresenceGroupQuery::parse(&groups.get(group)?.query).ok()?),
        };
        Some(ResolvedBinding {
            name: name.into(),
            group,
            policy: spaces.get(&binding.topic_space)?.to_policy(binding.permission),
        })
    };
    bindings.into_iter().filter_map(resolve).collect()
}
