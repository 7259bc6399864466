//! Query filters and numbered pages for the lists of the EMQX API.

use std::str::FromStr;

use chrono::DateTime;
use rollcall_state::roster::Roster;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use crate::problem::Problem;
use crate::state::AdminState;

const DEFAULT_PAGE_SIZE: usize = 100;
const MAX_PAGE_SIZE: usize = 10_000;

/// The query parameters of an EMQX API request. A name may be repeated. Unknown names and empty values are ignored.
#[derive(Deserialize)]
#[serde(transparent)]
pub struct EmqxQuery(Vec<(String, String)>);

/// One page of a list, in EMQX's format.
#[derive(Serialize)]
pub struct EmqxPage {
    pub data: Vec<Value>,
    meta: Value,
}

impl EmqxQuery {
    /// Iterates over the non-empty values of a parameter.
    pub fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(key, value)| key == name && !value.is_empty()).map(|(_, value)| value.as_str())
    }

    /// Returns whether the parameter is absent or one of its values satisfies `predicate`.
    pub fn param_is_absent_or_matches(&self, name: &str, predicate: impl FnMut(&str) -> bool) -> bool {
        self.values(name).next().is_none() || self.values(name).any(predicate)
    }

    /// Converts the first value of a parameter with `parse`. A value that it rejects is a 400 error.
    pub fn parse_with<T>(&self, name: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Option<T>, Problem> {
        let invalid = |value| Problem::bad_request(format!("{name}={value}: this is not a valid value"));
        self.values(name).next().map(|value| parse(value).ok_or_else(|| invalid(value))).transpose()
    }

    /// Parses the first value of a parameter with [`FromStr`].
    pub fn parse<T: FromStr>(&self, name: &str) -> Result<Option<T>, Problem> {
        self.parse_with(name, |value| value.parse().ok())
    }

    /// Counts all items, and renders those on the requested page with `view`.
    pub fn paginate<T>(&self, items: impl Iterator<Item = T>, view: impl Fn(T) -> Value) -> Result<EmqxPage, Problem> {
        let page = self.parse::<usize>("page")?.unwrap_or(1);
        let limit = self.parse("limit")?.unwrap_or(DEFAULT_PAGE_SIZE);
        if page == 0 || !(1..=MAX_PAGE_SIZE).contains(&limit) {
            return Err(Problem::bad_request(format!("page begins at 1, and limit must be from 1 to {MAX_PAGE_SIZE}")));
        }
        let page_range = (page - 1).saturating_mul(limit)..page.saturating_mul(limit);
        let mut data = Vec::new();
        let mut count = 0;
        for item in items {
            data.extend(page_range.contains(&count).then(|| view(item)));
            count += 1;
        }
        Ok(EmqxPage {
            data,
            meta: json!({ "page": page, "limit": limit, "count": count, "hasnext": count > page_range.end }),
        })
    }
}

/// Runs `scan` on a copy of the roster. It uses a blocking thread, because there may be millions of entries.
pub async fn scan_roster<T: Send + 'static>(
    state: &AdminState,
    scan: impl FnOnce(&Roster) -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    let roster = state.cluster()?.roster().clone();
    spawn_blocking(move || scan(&roster)).await.map_err(Problem::internal)?
}

/// Parses an RFC 3339 time, or a Unix timestamp in units of `unit_ms`, into milliseconds since the Unix epoch.
pub fn parse_time_ms(text: &str, unit_ms: u64) -> Option<u64> {
    match text.parse::<u64>() {
        Ok(units) => units.checked_mul(unit_ms),
        Err(_) => DateTime::parse_from_rfc3339(text).ok()?.timestamp_millis().try_into().ok(),
    }
}
