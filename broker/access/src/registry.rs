//! Helpers for reading the cluster's registry, whose entries are JSON values addressed by section and name.

use bytes::Bytes;
use rollcall_state::roster::Roster;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};

pub use crate::sections::APPLIED_SECTION;

/// Parses a registry value. Returns `None` if it is not a valid `T`.
pub fn parse_value<T: DeserializeOwned>(value: &Bytes) -> Option<T> {
    serde_json::from_slice(value).ok()
}

/// Returns the `tenant` of a stored user, policy, block rule or declared group.
pub fn tenant_of_entry(value: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct TenantField {
        tenant: Option<String>,
    }
    serde_json::from_slice::<TenantField>(value).ok()?.tenant
}

/// Parses the value of a named entry. An invalid value is logged and treated as missing.
pub fn parse_entry<T: DeserializeOwned>(section: &str, name: &str, value: &Bytes) -> Option<T> {
    let read = serde_json::from_slice(value);
    read.inspect_err(|error| {
        tracing::error!(section, name, %error, "failed to parse registry entry; store it again");
    })
    .ok()
}

/// Parses all entries of a section with [`parse_entry`], and returns them with their names.
pub fn parse_section<T: DeserializeOwned>(roster: &Roster, section: &str) -> Vec<(String, T)> {
    let read = roster.registry().entries(section, None);
    read.filter_map(|(name, value)| Some((name.to_owned(), parse_entry(section, name, value)?))).collect()
}

/// Iterates over the entries of a section whose names start with `prefix`, and strips the prefix. Iteration starts
/// after the stripped name `after`.
pub fn entries_with_prefix<'a>(
    roster: &'a Roster,
    section: &str,
    prefix: &'a str,
    after: Option<&str>,
) -> impl Iterator<Item = (&'a str, &'a Bytes)> {
    let after = format!("{prefix}{}", after.unwrap_or_default());
    roster
        .registry()
        .entries(section, Some(&after))
        .map_while(move |(name, value)| Some((name.strip_prefix(prefix)?, value)))
}

/// Returns the name under which [`APPLIED_SECTION`] records an entry.
pub fn applied_name(section: &str, name: &str) -> String {
    format!("{section}/{name}")
}

/// Returns whether `rollcall ctl apply` manages an entry.
pub fn is_applied(roster: &Roster, section: &str, name: &str) -> bool {
    roster.registry().get(APPLIED_SECTION, &applied_name(section, name)).is_some()
}

/// Returns the variable that an export invents for a secret, such as `ROLLCALL_USERS_PUMP_7_PASSWORD`.
pub fn export_variable(kind: &str, name: &str, field: &str) -> String {
    let text =
        format!("ROLLCALL_{kind}_{name}_{field}").replace(|c: char| !c.is_ascii_alphanumeric(), "_").to_uppercase();
    // Otherwise `Pump.7` would get the password of `pump-7`.
    let is_unambiguous = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    if is_unambiguous { text } else { format!("{text}_{}", hex::encode_upper(&Sha256::digest(name)[..4])) }
}
