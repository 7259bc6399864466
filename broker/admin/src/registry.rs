//! The registry over HTTP: entries that operators make, by section and name. This file has what all sections share.

pub(super) mod access;
pub(super) mod ca_certificates;
pub(super) mod check;
pub(super) mod clients;
pub(super) mod device_certificates;
pub(super) mod dry_run;
pub(super) mod sinks;

use axum::{Json, http::StatusCode};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rollcall_access::registry::below;
use rollcall_proto::schema::roster::Register;
use rollcall_state::roster::Roster;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::{
    paging::{self, List, ListQuery},
    problem::Problem,
    state::AdminState,
};

/// One page of a section; `view` makes of an entry's name and value what is shown.
pub fn list<T: Serialize>(
    state: &AdminState,
    section: &str,
    query: &ListQuery,
    view: impl Fn(&str, &Bytes) -> Result<T, Problem>,
) -> Result<Json<List<T>>, Problem> {
    list_below(state, section, "", query, view)
}

/// Like [`list`], but only entries whose names begin with `prefix`; `view` gets the rest of the name.
pub fn list_below<T: Serialize>(
    state: &AdminState,
    section: &str,
    prefix: &str,
    query: &ListQuery,
    view: impl Fn(&str, &Bytes) -> Result<T, Problem>,
) -> Result<Json<List<T>>, Problem> {
    let limit = paging::limit(query.limit, paging::MOST)?;
    let roster: Roster = state.cluster()?.roster().clone();
    let wanted = query.search.as_ref().map(|text| text.to_lowercase());
    let most = if wanted.is_some() { SEARCHED } else { limit };
    let mut items = Vec::new();
    let mut last = None;
    for (looked_at, (name, value)) in below(&roster, section, prefix, query.cursor.as_deref()).enumerate() {
        if items.len() == limit || looked_at == most {
            return Ok(Json(List { items, next: last.map(str::to_owned) }));
        }
        last = Some(name);
        let item = view(name, value)?;
        if wanted.as_ref().is_none_or(|wanted| has(&json!(item), wanted)) {
            items.push(item);
        }
    }
    Ok(Json(List { items, next: None }))
}

/// Entries that one request searches.
const SEARCHED: usize = 2_000;

/// Whether a text in it has `wanted`, which is in lower case.
fn has(value: &Value, wanted: &str) -> bool {
    match value {
        Value::String(text) => text.to_lowercase().contains(wanted),
        Value::Array(items) => items.iter().any(|item| has(item, wanted)),
        Value::Object(fields) => fields.values().any(|field| has(field, wanted)),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

/// One entry as `view` shows it.
pub(super) fn show<T>(
    state: &AdminState,
    section: &str,
    name: &str,
    view: impl Fn(&str, &Bytes) -> Result<T, Problem>,
) -> Result<Json<T>, Problem> {
    view(name, &find(state, section, name)?).map(Json)
}

/// The value of an entry as it is now.
pub fn find(state: &AdminState, section: &str, name: &str) -> Result<Bytes, Problem> {
    state.cluster()?.roster().entry(section, name).cloned().ok_or_else(|| missing(section, name))
}

pub fn missing(section: &str, name: &str) -> Problem {
    Problem::not_found(format!("there is no {name:?}; see /api/v1/{section}"))
}

/// Reads the value of an entry.
pub fn decode<T: DeserializeOwned>(name: &str, value: &Bytes) -> Result<T, Problem> {
    let entry = serde_json::from_slice(value);
    entry.map_err(|error| Problem::internal(format!("{name} cannot be read ({error}): enter it again")))
}

/// The value that is stored for an entry.
pub fn encode(entry: &impl Serialize) -> Result<Option<Bytes>, Problem> {
    let value = serde_json::to_vec(entry).map_err(|error| Problem::internal(error.to_string()))?;
    Ok(Some(value.into()))
}

pub(super) fn check_name(name: &str, longest: usize) -> Result<(), Problem> {
    if name.chars().count() > longest || name.chars().any(char::is_control) {
        return Err(Problem::bad_request(format!("a name has at most {longest} characters and no control characters")));
    }
    Ok(())
}

/// Stores an entry, or removes it if `value` is `None`. Returns whether there was one with this name.
pub async fn write(state: &AdminState, section: &str, name: &str, value: Option<Bytes>) -> Result<bool, Problem> {
    let register = Register { section: section.into(), name: name.into(), value, ..Register::default() };
    Ok(state.cluster()?.register(register).await?)
}

/// Writes all entries at once: there may be thousands, and one after the other would take long.
pub async fn write_all(
    state: &AdminState,
    section: &str,
    entries: Vec<(String, Option<Bytes>)>,
) -> Result<(), Problem> {
    let writing = entries.iter().map(|(name, value)| write(state, section, name, value.clone()));
    try_join_all(writing).await.map(drop)
}

pub(super) async fn remove(state: &AdminState, section: &str, name: &str) -> Result<StatusCode, Problem> {
    let existed = write(state, section, name, None).await?;
    if existed { Ok(StatusCode::NO_CONTENT) } else { Err(missing(section, name)) }
}
