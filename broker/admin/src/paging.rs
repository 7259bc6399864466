//! Pagination of lists: query parameters, page sizes and cursors.

pub use rollcall_api::paging::List;
use serde::Deserialize;
use utoipa::IntoParams;

use super::problem::Problem;

const DEFAULT_PAGE_SIZE: usize = 100;
/// The largest page size of most of the admin API's lists.
pub(super) const MAX_PAGE_SIZE: usize = 1_000;

/// A page ends early once the text in it that clients have chosen has this size.
pub(super) const MAX_PAGE_BYTES: usize = 2 << 20;

/// The size of the items on a page.
#[derive(Default)]
pub(super) struct PageBytes(usize);

impl PageBytes {
    /// Counts an item, unless the page is full. The first one always fits.
    pub(super) fn try_add(&mut self, bytes: usize) -> bool {
        let fits = !self.is_full();
        self.0 += if fits { bytes } else { 0 };
        fits
    }

    pub(super) fn is_full(&self) -> bool {
        self.0 >= MAX_PAGE_BYTES
    }
}

/// The query parameters of a searchable list.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ListQuery {
    /// The page size: 1 to 1000, 100 by default.
    #[param(minimum = 1, maximum = 1000)]
    pub limit: Option<usize>,
    /// The `next` of the previous page.
    pub cursor: Option<String>,
    /// Only entries whose name or one of whose values contains this text. Case-insensitive. A page may be short or even
    /// empty, because one request scans a limited number of entries.
    pub search: Option<String>,
    /// Only entries with this `tenant`. A page may be short, as for `search`.
    pub tenant: Option<String>,
}

/// The query parameters of a list that cannot be searched.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct LimitAndCursorQuery {
    /// The page size: 1 to 1000, 100 by default.
    #[param(minimum = 1, maximum = 1000)]
    pub(super) limit: Option<usize>,
    /// The `next` of the previous page.
    pub(super) cursor: Option<String>,
}

/// Returns the requested page size, or the default. A size outside `1..=max` is a 400 error.
pub(super) fn page_size_or_default(requested: Option<usize>, max: usize) -> Result<usize, Problem> {
    let limit = requested.unwrap_or(DEFAULT_PAGE_SIZE);
    if (1..=max).contains(&limit) {
        Ok(limit)
    } else {
        Err(Problem::bad_request(format!("limit={limit}: it must be from 1 to {max}")))
    }
}

/// Encodes the last key of a page as the cursor of the next one. Hexadecimal makes any key safe in a URL.
pub(super) fn encode_cursor(after: &str) -> String {
    hex::encode(after)
}

/// The error for a cursor that no page has returned.
pub(super) fn invalid_cursor() -> Problem {
    Problem::bad_request("cursor: send the `next` of the previous page, unchanged")
}

/// Decodes a hexadecimal page cursor into the last key of the previous page. An invalid one is a 400 error.
pub(super) fn decode_cursor(cursor: &str) -> Result<String, Problem> {
    let bytes = hex::decode(cursor).map_err(|_| invalid_cursor())?;
    String::from_utf8(bytes).map_err(|_| invalid_cursor())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_round_trips_any_key_and_rejects_garbage() {
        for key in ["", "a", "plant/7 &?%\u{0}", "größe 🚗"] {
            assert_eq!(decode_cursor(&encode_cursor(key)).ok().as_deref(), Some(key));
        }
        for invalid in ["\0nonsense", "abc", "zz", "ff", "ä"] {
            assert!(decode_cursor(invalid).is_err(), "{invalid:?}");
        }
    }
}
