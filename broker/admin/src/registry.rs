//! Helpers that the routes of all registry sections share. The submodules have the routes themselves.
//!
//! The registry holds what operators configure, as JSON values by section and name.

pub(super) mod access;
pub(super) mod access_check;
pub(super) mod access_settings;
pub(super) mod access_state;
pub(super) mod ca_certificates;
pub(super) mod clients;
pub(super) mod device_certificates;
pub(super) mod dry_run;
pub(super) mod policy_warnings;
pub(super) mod saving;
pub(super) mod sinks;
pub(super) mod users;

use axum::{Json, http::StatusCode};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rollcall_access::registry::entries_with_prefix;
use rollcall_access::registry::tenant_of_entry;
use rollcall_cluster::Cluster;
use rollcall_schema::roster::SetRegistryEntry;
use rollcall_state::roster::Roster;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::{
    paging::{self, List, ListQuery},
    problem::Problem,
};
use crate::deferred::Deferred;

/// Returns one page of a registry section. `view` converts an entry's name and value into a list item.
pub fn list_entries<T: Serialize>(
    cluster: &Deferred<Cluster>,
    section: &str,
    query: &ListQuery,
    view: impl Fn(&str, &Bytes) -> Result<T, Problem>,
) -> Result<Json<List<T>>, Problem> {
    list_entries_with_prefix(cluster, section, "", query, view)
}

/// Returns one page of the entries of a registry section whose names start with `prefix`. `view` converts the rest of
/// an entry's name and its value into a list item.
pub fn list_entries_with_prefix<T: Serialize>(
    cluster: &Deferred<Cluster>,
    section: &str,
    prefix: &str,
    query: &ListQuery,
    view: impl Fn(&str, &Bytes) -> Result<T, Problem>,
) -> Result<Json<List<T>>, Problem> {
    let roster: Roster = cluster.get()?.roster().clone();
    let entries = entries_with_prefix(&roster, section, prefix, query.cursor.as_deref());
    filter_page(entries, query, |name, value| view(name, value).map(Some)).map(Json)
}

/// Returns the page that begins with `entries`, which are sorted by name. An entry for which `view` has no item is left out.
fn filter_page<'a, T: Serialize>(
    entries: impl Iterator<Item = (&'a str, &'a Bytes)>,
    query: &ListQuery,
    view: impl Fn(&str, &Bytes) -> Result<Option<T>, Problem>,
) -> Result<List<T>, Problem> {
    let limit = paging::page_size_or_default(query.limit, paging::MAX_PAGE_SIZE)?;
    let needle = query.search.as_ref().map(|text| text.to_lowercase());
    let mut items = Vec::new();
    let mut last = None;
    for (scanned, (name, value)) in entries.enumerate() {
        if items.len() == limit || scanned == MAX_ENTRIES_SCANNED_PER_SEARCH {
            return Ok(List { items, next: last.map(str::to_owned) });
        }
        last = Some(name);
        if query.tenant.is_some() && query.tenant != tenant_of_entry(value) {
            continue;
        }
        let Some(item) = view(name, value)? else { continue };
        if needle.as_ref().is_none_or(|needle| any_json_string_contains(&json!(item), needle)) {
            items.push(item);
        }
    }
    Ok(List { items, next: None })
}

/// How many registry entries one search request scans before it returns a short page.
const MAX_ENTRIES_SCANNED_PER_SEARCH: usize = 2_000;

/// Returns whether any string in `value`, at any depth, contains `needle`. `needle` must be lowercase.
fn any_json_string_contains(value: &Value, needle: &str) -> bool {
    match value {
        Value::String(text) => text.to_lowercase().contains(needle),
        Value::Array(items) => items.iter().any(|item| any_json_string_contains(item, needle)),
        Value::Object(fields) => fields.values().any(|field| any_json_string_contains(field, needle)),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Looks up one registry entry, and returns it as a JSON response, converted by `view`. A missing entry is a 404 error.
pub(super) fn get_entry_as_json<T>(
    cluster: &Cluster,
    section: &str,
    name: &str,
    view: impl Fn(&str, &Bytes) -> Result<T, Problem>,
) -> Result<Json<T>, Problem> {
    view(name, &find_entry(cluster, section, name)?).map(Json)
}

/// Returns the current value of a registry entry, or a 404 error.
pub fn find_entry(cluster: &Cluster, section: &str, name: &str) -> Result<Bytes, Problem> {
    cluster.roster().registry().get(section, name).cloned().ok_or_else(|| entry_not_found(section, name))
}

/// Builds the 404 error for a missing registry entry. `section` is the path of its list below `/api/v1/`.
pub fn entry_not_found(section: &str, name: &str) -> Problem {
    Problem::not_found(format!("there is no {name:?}; see /api/v1/{section}"))
}

/// Deserializes the stored value of a registry entry.
pub fn decode_entry<T: DeserializeOwned>(name: &str, value: &Bytes) -> Result<T, Problem> {
    let entry = serde_json::from_slice(value);
    entry.map_err(|error| Problem::internal(format!("{name} cannot be read ({error}): enter it again")))
}

/// Serializes a registry entry as JSON, into the optional value that [`write_entry`] takes. The result is never `None`.
pub fn encode_entry(entry: &impl Serialize) -> Result<Option<Bytes>, Problem> {
    let value = serde_json::to_vec(entry).map_err(Problem::internal)?;
    Ok(Some(value.into()))
}

/// Fails with 400 if the name of a registry entry has more than `max_chars` characters or contains control characters.
pub(super) fn validate_entry_name(name: &str, max_chars: usize) -> Result<(), Problem> {
    if name.chars().count() > max_chars || name.chars().any(char::is_control) {
        return Err(Problem::bad_request(format!(
            "a name has at most {max_chars} characters and no control characters"
        )));
    }
    Ok(())
}

/// Stores a registry entry, or removes it if `value` is `None`. Returns whether it existed before.
pub async fn write_entry(cluster: &Cluster, section: &str, name: &str, value: Option<Bytes>) -> Result<bool, Problem> {
    let command = SetRegistryEntry { section: section.into(), name: name.into(), value, ..SetRegistryEntry::default() };
    Ok(cluster.registry().set_entry(command).await?)
}

/// Stores or removes many registry entries of one section concurrently, because thousands of sequential writes would be
/// slow. It is not atomic.
pub async fn write_entries(
    cluster: &Cluster,
    section: &str,
    entries: Vec<(String, Option<Bytes>)>,
) -> Result<(), Problem> {
    let writing = entries.iter().map(|(name, value)| write_entry(cluster, section, name, value.clone()));
    try_join_all(writing).await.map(drop)
}

/// Removes a registry entry. Returns 204, or a 404 error if it did not exist.
pub(super) async fn remove_entry(cluster: &Cluster, section: &str, name: &str) -> Result<StatusCode, Problem> {
    let existed = write_entry(cluster, section, name, None).await?;
    if existed { Ok(StatusCode::NO_CONTENT) } else { Err(entry_not_found(section, name)) }
}
