//! EMQX's lists: filters in the query, and numbered pages.

use std::str::FromStr;

use chrono::DateTime;
use rollcall_state::roster::Roster;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use crate::problem::Problem;
use crate::state::AdminState;

/// Items on a page.
const DEFAULT_PAGE_SIZE: usize = 100;
const MAX_PAGE_SIZE: usize = 10_000;

/// A name may be there several times. Unknown names and empty values are ignored.
#[derive(Deserialize)]
#[serde(transparent)]
pub struct EmqxQuery(Vec<(String, String)>);

#[derive(Serialize)]
pub struct EmqxPage {
    pub data: Vec<Value>,
    meta: Value,
}

impl EmqxQuery {
    pub fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(key, value)| key == name && !value.is_empty()).map(|(_, value)| value.as_str())
    }

    /// Whether the parameter is absent, or one of its values fits.
    pub fn matches(&self, name: &str, predicate: impl FnMut(&str) -> bool) -> bool {
        self.values(name).next().is_none() || self.values(name).any(predicate)
    }

    pub fn read<T>(&self, name: &str, read: impl Fn(&str) -> Option<T>) -> Result<Option<T>, Problem> {
        let invalid = |value| Problem::bad_request(format!("{name}={value}: this is not a valid value"));
        self.values(name).next().map(|value| read(value).ok_or_else(|| invalid(value))).transpose()
    }

    pub fn parse<T: FromStr>(&self, name: &str) -> Result<Option<T>, Problem> {
        self.read(name, |value| value.parse().ok())
    }

    /// Counts all items, and shows those on the page that is asked for.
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
        Ok(EmqxPage { data, meta: json!({ "page": page, "limit": limit, "count": count, "hasnext": count > page_range.end }) })
    }
}

/// Goes through a copy of the roster on a thread of its own: it may have millions of entries.
pub async fn scan_roster<T: Send + 'static>(
    state: &AdminState,
    scan: impl FnOnce(&Roster) -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    let roster = state.cluster()?.roster().clone();
    spawn_blocking(move || scan(&roster)).await.map_err(|cause| Problem::internal(cause.to_string()))?
}

/// Milliseconds since 1970, from a time in the form of RFC 3339 or a number of units of so many milliseconds.
pub fn parse_time_ms(text: &str, unit_ms: u64) -> Option<u64> {
    match text.parse::<u64>() {
        Ok(units) => units.checked_mul(unit_ms),
        Err(_) => DateTime::parse_from_rfc3339(text).ok()?.timestamp_millis().try_into().ok(),
    }
}
