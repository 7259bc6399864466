//! Entries of the cluster's registry: JSON values, each in a section and under a name.

use bytes::Bytes;
use rollcall_state::roster::Roster;
use serde::de::DeserializeOwned;

/// `None` for a value that is not a `T`.
pub fn parse_value<T: DeserializeOwned>(value: &Bytes) -> Option<T> {
    serde_json::from_slice(value).ok()
}

/// One entry. One that cannot be read is logged, and counts as missing.
pub fn parse_entry<T: DeserializeOwned>(section: &str, name: &str, value: &Bytes) -> Option<T> {
    let read = serde_json::from_slice(value);
    read.inspect_err(|error| {
        tracing::error!(section, name, %error, "an entry of the registry cannot be read: enter it again");
    })
    .ok()
}

/// All entries of a section, by name, as [`parse_entry`] reads them.
pub fn parse_section<T: DeserializeOwned>(roster: &Roster, section: &str) -> Vec<(String, T)> {
    let read = roster.registry_entries(section, None);
    read.filter_map(|(name, value)| Some((name.to_owned(), parse_entry(section, name, value)?))).collect()
}

/// The entries of a section whose names begin with `prefix`, by the rest of their names; only those after `after`.
pub fn entries_with_prefix<'a>(
    roster: &'a Roster,
    section: &str,
    prefix: &'a str,
    after: Option<&str>,
) -> impl Iterator<Item = (&'a str, &'a Bytes)> {
    let after = format!("{prefix}{}", after.unwrap_or_default());
    roster.registry_entries(section, Some(&after)).map_while(move |(name, value)| Some((name.strip_prefix(prefix)?, value)))
}
