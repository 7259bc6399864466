//! Routes that declare the group of a shared subscription, so that it keeps its queue without members.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

use axum::{extract::State, http::StatusCode};
use rollcall_cluster::Cluster;
use rollcall_config::{format_duration, parse_duration, parse_size};
use rollcall_proto::topic::{self, SHARE_PREFIX};
use rollcall_state::roster::Roster;
use rollcall_state::roster::level::SHARED_QUEUES;
use rollcall_state::shared_group::{
    QueueOverflow, SHARED_GROUPS_SECTION, ShareStrategy, SharedGroup, SharedGroupEntry, can_have_queue,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{MAX_GROUP_NAME_CHARS, SharedGroupQuery, is_declared, read_queue_depth, select_group};
use crate::extract::{ApiJson, ApiPath, ApiQuery};
use crate::openapi::enums::{QueueOverflowName, ShareStrategyName};
use crate::problem::Problem;
use crate::registry::{encode_entry, remove_entry, validate_entry_name, write_entry};
use crate::responses::{BadRequest, BodyNotJson, ClusterUnavailable, InvalidBody, NotFound};
use crate::state::AdminState;

const MAX_DECLARED_GROUPS: usize = 1_000;
const MAX_MESSAGES_RANGE: RangeInclusive<u64> = 1..=1_000_000_000;
const MAX_BYTES_RANGE: RangeInclusive<u64> = 1..=1 << 40;
const MAX_DELIVERIES_RANGE: RangeInclusive<u32> = 1..=1_000_000;
const ACK_TIMEOUT_RANGE: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(24 * 60 * 60);

/// The declaration of a shared subscription's group. Settings that are left out follow the configuration.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SharedGroupDeclaration {
    /// The topic filter, such as `fleet/+/telemetry`. Members subscribe to `$share/NAME/FILTER`.
    filter: String,
    /// `round_robin`, or the key whose messages stay in order: `client` (the publisher's client id) or `topic`.
    #[schema(value_type = Option<ShareStrategyName>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    strategy: Option<ShareStrategy>,
    /// How many messages the queue holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    max_messages: Option<u64>,
    /// How many bytes the queue holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    max_bytes: Option<QueueSizeLimit>,
    /// What a full queue does: `drop_oldest` or `drop_newest`.
    #[schema(value_type = Option<QueueOverflowName>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    overflow: Option<QueueOverflow>,
    /// How long a member may take to acknowledge its oldest message, such as `30s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    ack_timeout: Option<String>,
    /// After how many failed deliveries a message becomes a dead letter.
    #[serde(skip_serializing_if = "Option::is_none")]
    max_deliveries: Option<u32>,
}

/// A number of bytes, or a size such as `512MiB`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(untagged, expecting = "max_bytes: give a number of bytes, or a size such as \"512MiB\"")]
pub enum QueueSizeLimit {
    Bytes(u64),
    Text(String),
}

impl QueueSizeLimit {
    fn into_bytes(self) -> Result<u64, Problem> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            Self::Text(text) => parse_size(text.trim()).or_else(|| text.trim().parse().ok()).ok_or_else(|| {
                Problem::invalid(format!("max_bytes: {text:?}: give a number of bytes, or a size such as 512MiB"))
            }),
        }
    }
}

impl SharedGroupDeclaration {
    /// Validates the declaration of the group `name`, and converts it to its stored form.
    fn into_entry(self, name: &str) -> Result<SharedGroupEntry, Problem> {
        let Self { filter, strategy, max_messages, max_bytes, overflow, ack_timeout, max_deliveries } = self;
        validate_group_filter(name, &filter)?;
        let max_bytes = max_bytes.map(QueueSizeLimit::into_bytes).transpose()?;
        Ok(SharedGroupEntry {
            filter,
            strategy,
            max_messages: check_range("max_messages", max_messages, &MAX_MESSAGES_RANGE)?,
            max_bytes: check_range("max_bytes", max_bytes, &MAX_BYTES_RANGE)?,
            overflow,
            ack_timeout_ms: ack_timeout.as_deref().map(parse_ack_timeout_ms).transpose()?,
            max_deliveries: check_range("max_deliveries", max_deliveries, &MAX_DELIVERIES_RANGE)?,
        })
    }
}

impl From<&SharedGroupEntry> for SharedGroupDeclaration {
    fn from(entry: &SharedGroupEntry) -> Self {
        SharedGroupDeclaration {
            filter: entry.filter.clone(),
            strategy: entry.strategy,
            max_messages: entry.max_messages,
            max_bytes: entry.max_bytes.map(QueueSizeLimit::Bytes),
            overflow: entry.overflow,
            ack_timeout: entry.ack_timeout_ms.map(Duration::from_millis).map(format_duration),
            max_deliveries: entry.max_deliveries,
        }
    }
}

fn validate_group_name(name: &str) -> Result<(), Problem> {
    if name.contains(['/', '+', '#']) {
        return Err(Problem::bad_request("the name is NAME in $share/NAME/FILTER, so it cannot contain /, + or #"));
    }
    validate_entry_name(name, MAX_GROUP_NAME_CHARS)
}

fn validate_group_filter(name: &str, filter: &str) -> Result<(), Problem> {
    if filter.starts_with(SHARE_PREFIX) {
        return Err(Problem::invalid("filter: give it without $share/NAME/"));
    }
    // The prefix counts towards the length of the filter that members send.
    topic::validate_filter(filter)
        .and_then(|()| topic::validate_filter(&format!("{SHARE_PREFIX}{name}/{filter}")))
        .map_err(|error| Problem::invalid(format!("filter: {error}")))?;
    if !can_have_queue(filter) {
        return Err(Problem::invalid("filter: $SYS and event topics cannot have a queue; use a sink for events"));
    }
    Ok(())
}

/// Returns the optional value of `field`, or a 422 error if it is outside `range`.
fn check_range<T: PartialOrd + Display>(
    field: &str,
    value: Option<T>,
    range: &RangeInclusive<T>,
) -> Result<Option<T>, Problem> {
    match value {
        Some(value) if !range.contains(&value) => {
            Err(Problem::invalid(format!("{field}: {value}: it must be from {} to {}", range.start(), range.end())))
        }
        _ => Ok(value),
    }
}

fn parse_ack_timeout_ms(text: &str) -> Result<u64, Problem> {
    let timeout = parse_duration(text.trim()).filter(|timeout| ACK_TIMEOUT_RANGE.contains(timeout));
    timeout.and_then(|timeout| timeout.as_millis().try_into().ok()).ok_or_else(|| {
        let min = format_duration(*ACK_TIMEOUT_RANGE.start());
        let max = format_duration(*ACK_TIMEOUT_RANGE.end());
        Problem::invalid(format!("ack_timeout: {text:?}: give a duration from {min} to {max}, such as 30s"))
    })
}

fn find_declared_group(roster: &Roster, name: &str) -> Option<SharedGroup> {
    roster.shared_groups_named(name).find(|group| is_declared(group)).cloned()
}

fn check_room_for_new_group(roster: &Roster) -> Result<(), Problem> {
    if roster.registry_entries(SHARED_GROUPS_SECTION, None).count() >= MAX_DECLARED_GROUPS {
        return Err(Problem::invalid(format!(
            "there are {MAX_DECLARED_GROUPS} declared groups, which is the maximum: delete one"
        )));
    }
    Ok(())
}

/// Fails unless the group's queue is empty. Another filter is another group, so a change could delete the messages.
async fn check_filter_may_change(cluster: &Cluster, group: &SharedGroup) -> Result<(), Problem> {
    let Some(queue) = group.queue() else { return Ok(()) };
    let Some(depth) = read_queue_depth(cluster, queue).await else {
        return Err(Problem::unavailable("the filter cannot change now, because the group's queue cannot be read"));
    };
    if depth.messages > 0 {
        return Err(Problem::conflict(format!(
            "the filter cannot change while messages for {:?} are queued ({}): consume or purge them first",
            group.filter(),
            depth.messages
        )));
    }
    Ok(())
}

/// Declares the group of a shared subscription, or replaces its declaration.
///
/// From then on, QoS 1 and 2 messages that match the filter are queued, also while the group has no members. A group
/// that already has a queue keeps it.
#[utoipa::path(
    put, path = "/api/v1/shared-groups/{name}", tag = "shared-groups",
    params(("name" = String, Path, description = "The share name, percent-encoded")),
    request_body = SharedGroupDeclaration,
    responses(
        (status = 204, description = "The declaration is in force on all nodes"),
        (status = 409, description = "The filter would change while messages are queued, or a node must be upgraded"),
        BadRequest, BodyNotJson, InvalidBody, ClusterUnavailable,
    )
)]
pub(crate) async fn declare_shared_group(
    State(state): State<AdminState>,
    ApiPath(name): ApiPath<String>,
    ApiJson(declaration): ApiJson<SharedGroupDeclaration>,
) -> Result<StatusCode, Problem> {
    validate_group_name(&name)?;
    let entry = declaration.into_entry(&name)?;
    let cluster = state.cluster()?;
    if !cluster.wait_for_feature_level(SHARED_QUEUES).await {
        return Err(Problem::conflict(
            "not every node's version supports declared groups: upgrade them all (GET /api/v1/cluster, `level`)",
        ));
    }
    let previous = find_declared_group(&cluster.roster(), &name);
    match previous {
        None => check_room_for_new_group(&cluster.roster())?,
        Some(group) if group.filter() != entry.filter => check_filter_may_change(cluster, &group).await?,
        Some(_) => {}
    }
    write_entry(&state, SHARED_GROUPS_SECTION, &name, encode_entry(&entry)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Removes a group's declaration.
///
/// Its queue and messages are deleted, unless it has members. In that case it continues as an undeclared group, with
/// the limits of one, and ends with its last member.
#[utoipa::path(
    delete, path = "/api/v1/shared-groups/{name}", tag = "shared-groups",
    params(("name" = String, Path, description = "The share name, percent-encoded"), SharedGroupQuery),
    responses(
        (status = 204, description = "The declaration was removed"),
        (status = 409, description = "The group is not declared; it ends with its last member"),
        BadRequest, NotFound, ClusterUnavailable,
    )
)]
pub(crate) async fn delete_shared_group(
    State(state): State<AdminState>,
    ApiPath(name): ApiPath<String>,
    ApiQuery(query): ApiQuery<SharedGroupQuery>,
) -> Result<StatusCode, Problem> {
    let roster = state.cluster()?.roster().clone();
    let is_undeclared = match query.filter.as_deref() {
        Some(filter) => !is_declared(&select_group(&roster, &name, Some(filter))?),
        None => {
            let exists = roster.shared_groups_named(&name).next().is_some();
            exists && roster.registry_entry(SHARED_GROUPS_SECTION, &name).is_none()
        }
    };
    if is_undeclared {
        return Err(Problem::conflict(format!(
            "{name:?} is not declared, so it ends with its last member: end their sessions, or purge its messages"
        )));
    }
    remove_entry(&state, SHARED_GROUPS_SECTION, &name).await
}
