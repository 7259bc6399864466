//! Validates the declarations of shared groups, and converts them to and from their stored form.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

use rollcall_api::shared_groups::{QueueSizeLimit, SharedGroupDeclaration};
use rollcall_config::{format_duration, parse_duration};
use rollcall_proto::tenant::{self, Tenant};
use rollcall_proto::topic::{self, SHARE_PREFIX};
use rollcall_state::shared_group::{SharedGroupEntry, can_have_queue};
use serde_json::Value;

use super::size::parse_size_field;
use super::tenants::parse_tenant_field;
use crate::problem::Problem;
use crate::registry::validate_entry_name;

/// The maximum length of the name of a declared group, and of one that has metrics.
pub(crate) const MAX_GROUP_NAME_CHARS: usize = 256;

pub(crate) const MAX_DECLARED_GROUPS: usize = 1_000;
const MAX_MESSAGES_RANGE: RangeInclusive<u64> = 1..=1_000_000_000;
const MAX_BYTES_RANGE: RangeInclusive<u64> = 1..=1 << 40;
const MAX_DELIVERIES_RANGE: RangeInclusive<u32> = 1..=1_000_000;
const ACK_TIMEOUT_RANGE: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(24 * 60 * 60);
const RETRY_BACKOFF_RANGE: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_secs(60 * 60);
const MAX_DEAD_LETTERS_RANGE: RangeInclusive<u64> = 1..=1_000_000;

fn size_limit_bytes(limit: QueueSizeLimit) -> Result<u64, Problem> {
    match limit {
        QueueSizeLimit::Bytes(bytes) => Ok(bytes),
        QueueSizeLimit::Text(text) => parse_size_field("max_bytes", &text),
    }
}

/// Validates the declaration of the group `name`, and converts it to its stored form.
pub(crate) fn declared_group_entry(
    declaration: SharedGroupDeclaration,
    name: &str,
) -> Result<SharedGroupEntry, Problem> {
    validate_group_filter(name, &declaration.filter)?;
    let max_bytes = declaration.max_bytes.map(size_limit_bytes).transpose()?;
    let tenant = declaration.tenant.as_deref().map(parse_tenant_field).transpose()?;
    let filter = tenant.as_ref().map_or(declaration.filter.clone(), |tenant| tenant.full_name(&declaration.filter));
    if let Some(tenant) = &tenant {
        validate_group_filter(&full_group_name(tenant, name)?, &filter)?;
    }
    Ok(SharedGroupEntry {
        filter,
        tenant: declaration.tenant,
        strategy: declaration.strategy,
        max_messages: check_range("max_messages", declaration.max_messages, &MAX_MESSAGES_RANGE)?,
        max_bytes: check_range("max_bytes", max_bytes, &MAX_BYTES_RANGE)?,
        overflow: declaration.overflow,
        ack_timeout_ms: parse_millis("ack_timeout", declaration.ack_timeout.as_deref(), &ACK_TIMEOUT_RANGE)?,
        max_deliveries: check_range("max_deliveries", declaration.max_deliveries, &MAX_DELIVERIES_RANGE)?,
        retry_backoff_ms: parse_millis("retry_backoff", declaration.retry_backoff.as_deref(), &RETRY_BACKOFF_RANGE)?,
        max_dead_letters: check_range("max_dead_letters", declaration.max_dead_letters, &MAX_DEAD_LETTERS_RANGE)?,
        on_error_ack: declaration.on_error_ack,
    })
}

pub(crate) fn shared_group_declaration(entry: &SharedGroupEntry) -> SharedGroupDeclaration {
    let own_filter = entry.tenant.as_ref().and(tenant::split(&entry.filter)).map(|(_, filter)| filter);
    SharedGroupDeclaration {
        filter: own_filter.unwrap_or(&entry.filter).to_owned(),
        tenant: entry.tenant.clone(),
        strategy: entry.strategy,
        max_messages: entry.max_messages,
        max_bytes: entry.max_bytes.map(QueueSizeLimit::Bytes),
        overflow: entry.overflow,
        ack_timeout: entry.ack_timeout_ms.map(Duration::from_millis).map(format_duration),
        max_deliveries: entry.max_deliveries,
        retry_backoff: entry.retry_backoff_ms.map(Duration::from_millis).map(format_duration),
        max_dead_letters: entry.max_dead_letters,
        on_error_ack: entry.on_error_ack,
    }
}

/// Returns the name under which a declared group is stored.
pub(super) fn registry_name(name: &str, declaration: &Value) -> Result<String, Problem> {
    match declaration["tenant"].as_str() {
        Some(tenant) => full_group_name(&parse_tenant_field(tenant)?, name),
        None => Ok(name.to_owned()),
    }
}

/// `name` may be the full name already, so that one document can have groups of the same name for two tenants.
fn full_group_name(tenant: &Tenant, name: &str) -> Result<String, Problem> {
    let full_name = match tenant::split_group_name(name) {
        None => tenant.full_group_name(name),
        Some((named, _)) if named == tenant.name() => name.to_owned(),
        Some((named, _)) => return Err(Problem::invalid(format!("tenant: the name is that of a group of {named:?}"))),
    };
    validate_group_name(&full_name).map(|()| full_name)
}

pub(crate) fn validate_group_name(name: &str) -> Result<(), Problem> {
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

/// Returns the optional duration of `field` in milliseconds, or a 422 error if it is invalid or outside `range`.
fn parse_millis(field: &str, text: Option<&str>, range: &RangeInclusive<Duration>) -> Result<Option<u64>, Problem> {
    let Some(text) = text else { return Ok(None) };
    let duration = parse_duration(text.trim()).filter(|duration| range.contains(duration));
    duration.map(|duration| Some(duration.as_millis() as u64)).ok_or_else(|| {
        let min = format_duration(*range.start());
        let max = format_duration(*range.end());
        Problem::invalid(format!("{field}: {text:?}: give a duration from {min} to {max}, such as 30s"))
    })
}
