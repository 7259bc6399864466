//! Validates the definitions of presence groups, and converts them to and from their stored form.

use std::time::Duration;

use rollcall_config::{format_duration, parse_duration};
use rollcall_state::roster::Roster;
use rollcall_state::roster::presence::{ALL_CLIENTS_GROUP, CLIENT_GROUPS_SECTION, PresenceGroupEntry};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::problem::Problem;

/// Every connect is matched against all groups, and each has its own metrics.
pub(crate) const MAX_GROUPS: usize = 256;
/// The maximum length of a pattern.
const MAX_TEXT_CHARS: usize = 256;
const MAX_GRACE: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The definition of a presence group. Give `client_id`, `username` or both, or else `client_group`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PresenceGroupDefinition {
    /// A pattern for the client ids of the members, with `*` and `?`.
    #[serde(skip_serializing_if = "Option::is_none")]
    client_id: Option<String>,
    /// A pattern for their usernames.
    #[serde(skip_serializing_if = "Option::is_none")]
    username: Option<String>,
    /// The name of a group of registered clients, or `$all`.
    #[serde(skip_serializing_if = "Option::is_none")]
    client_group: Option<String>,
    /// How long a member must stay away before `client.offline`, such as `5m`. It replaces `presence.grace`.
    #[serde(skip_serializing_if = "Option::is_none")]
    grace: Option<String>,
    /// The maximum number of connected members in the whole cluster. More are refused with `too_many_connection`.
    #[serde(skip_serializing_if = "Option::is_none")]
    max_connections: Option<u64>,
    /// The messages that each member may publish in a second. A faster one is slowed down.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1)]
    publish_rate: Option<u64>,
}

impl PresenceGroupDefinition {
    /// Validates the definition, and converts it to its stored form.
    pub(crate) fn into_entry(self, roster: &Roster) -> Result<PresenceGroupEntry, Problem> {
        let Self { client_id, username, client_group, grace, max_connections, publish_rate } = self;
        let has_pattern = client_id.is_some() || username.is_some();
        if has_pattern == client_group.is_some() {
            return Err(Problem::invalid(
                "give a pattern for client_id, username or both (`*` matches all), or else a client_group",
            ));
        }
        for (field, pattern) in [("client_id", &client_id), ("username", &username)] {
            if pattern.as_ref().is_some_and(|pattern| !(1..=MAX_TEXT_CHARS).contains(&pattern.chars().count())) {
                return Err(Problem::invalid(format!("{field}: a pattern has 1 to {MAX_TEXT_CHARS} characters")));
            }
        }
        let is_unknown =
            |name: &&str| *name != ALL_CLIENTS_GROUP && roster.registry().get(CLIENT_GROUPS_SECTION, name).is_none();
        if let Some(name) = client_group.as_deref().filter(is_unknown) {
            return Err(Problem::invalid(format!("client_group: there is no {name:?}; see /api/v1/client-groups")));
        }
        if publish_rate == Some(0) {
            return Err(Problem::invalid("publish_rate: give at least 1, or leave it out for no limit"));
        }
        let grace_ms = grace.as_deref().map(parse_grace_ms).transpose()?;
        Ok(PresenceGroupEntry { client_id, username, client_group, grace_ms, max_connections, publish_rate })
    }
}

impl From<PresenceGroupEntry> for PresenceGroupDefinition {
    fn from(
        PresenceGroupEntry { client_id, username, client_group, grace_ms, max_connections, publish_rate }: PresenceGroupEntry,
    ) -> Self {
        PresenceGroupDefinition {
            client_id,
            username,
            client_group,
            grace: grace_ms.map(format_grace),
            max_connections,
            publish_rate,
        }
    }
}

pub(crate) fn format_grace(grace_ms: u32) -> String {
    format_duration(Duration::from_millis(grace_ms.into()))
}

fn parse_grace_ms(text: &str) -> Result<u32, Problem> {
    let grace = parse_duration(text.trim()).filter(|grace| !grace.is_zero() && *grace <= MAX_GRACE);
    grace.and_then(|grace| grace.as_millis().try_into().ok()).ok_or_else(|| {
        let max = format_duration(MAX_GRACE);
        Problem::invalid(format!("grace: {text:?}: give a duration above 0 and up to {max}, such as 90s, 15m or 2h"))
    })
}
