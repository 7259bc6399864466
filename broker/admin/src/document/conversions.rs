//! Converts between definitions and stored values, with the checks of the routes for single entries.

use std::fmt::Display;

use bytes::Bytes;
use rollcall_access::certificate::{self, CaCertificateEntry, CertificateStatus};
use rollcall_access::client::ClientEntry;
use rollcall_access::registry::parse_value;
use rollcall_access::space::PermissionBinding;
use rollcall_access::{Account, CLIENT_GROUPS_SECTION, TOPIC_SPACES_SECTION};
use rollcall_cluster::Cluster;
use rollcall_schema::roster::ConnectionLimits;
use rollcall_sinks::SinkEntry;
use rollcall_sinks::definition::{REDACTED_PLACEHOLDER, Sink};
use rollcall_state::receipts::RECEIPT_TOPICS_ENTRY;
use rollcall_state::roster::Roster;
use rollcall_state::roster::presence::{ALL_CLIENTS_GROUP, PresenceGroupEntry};
use rollcall_state::shared_group::SharedGroupEntry;
use rollcall_util::text::without_quoted_value;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::extract::deserialize_naming_field;
use crate::presence::groups::PresenceGroupDefinition;
use crate::problem::Problem;
use crate::receipts::validate_filters;
use crate::registry::ca_certificates::{redact_authority, validate_ca};
use crate::registry::clients::build_client_entry;
use crate::registry::encode_entry;
use crate::registry::sinks::validate_sink_name;
use crate::registry::users::SetUserRequest;
use crate::shared_groups::declaration::{SharedGroupDeclaration, validate_group_name};
use crate::state::AdminState;

/// The section that [`roster_with_limits`] adds. The real registry does not have it.
pub(super) const LIMITS_SECTION: &str = "limits";
const LIMIT_NAMES: [&str; 2] = ["max_connections", "max_connections_per_node"];

/// The value to store, or `None` to keep the stored one.
pub(super) type BuildResult = Result<Option<Bytes>, Problem>;

/// What a definition is validated against.
#[derive(Clone, Copy)]
pub(super) struct EntryContext<'a> {
    pub state: &'a AdminState,
    /// The roster with the document's changes to all earlier kinds.
    pub roster: &'a Roster,
    pub name: &'a str,
    pub stored: Option<&'a Bytes>,
}

fn parse<T: DeserializeOwned>(definition: Value) -> Result<T, Problem> {
    deserialize_naming_field(definition).map_err(|error| {
        let text = without_quoted_value(&error.to_string());
        let is_unquoted = text.contains("expected a string") || text.contains("expected string");
        Problem::invalid(if is_unquoted { format!("{text}: put the value in quotes") } else { text })
    })
}

pub(super) fn read_plain<T: Serialize + DeserializeOwned>(_: &AdminState, stored: &Bytes) -> Option<Value> {
    Some(json!(parse_value::<T>(stored)?))
}

pub(super) fn build_checked<T: Serialize + DeserializeOwned, E: Display>(
    definition: Value,
    check: fn(&T) -> Result<(), E>,
) -> BuildResult {
    let entry = parse(definition)?;
    check(&entry).map_err(Problem::invalid)?;
    encode_entry(&entry)
}

pub(super) fn build_binding(_: EntryContext<'_>, definition: Value) -> BuildResult {
    encode_entry(&parse::<PermissionBinding>(definition)?)
}

/// Returns a warning for each client group or topic space that a definition names, and that would not exist.
pub(super) fn missing_reference_warnings(roster: &Roster, definition: &Value) -> Vec<String> {
    let references = [("client_group", CLIENT_GROUPS_SECTION), ("topic_space", TOPIC_SPACES_SECTION)];
    let warnings = references.into_iter().filter_map(|(field, section)| {
        let name = definition[field].as_str().filter(|name| *name != ALL_CLIENTS_GROUP)?;
        roster
            .registry_entry(section, name)
            .is_none()
            .then(|| format!("{field}: there is no {name:?}, so this matches nothing"))
    });
    warnings.collect()
}

/// A certificate authority that may issue device certificates.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AuthorityDefinition {
    /// Its certificate, as PEM.
    certificate: String,
    /// `active`, which is the default, or `inactive`.
    status: Option<CertificateStatus>,
    /// Whether a device with a new certificate may connect before an operator has activated that.
    #[serde(default)]
    automatic_activation: bool,
    /// Its revocation list, as PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    crl: Option<String>,
}

pub(super) fn serial_number_of_authority(_: &str, definition: &Value) -> Result<String, Problem> {
    let invalid = |error| Problem::invalid(format!("certificate: {error}"));
    let der = certificate::from_pem(&parse::<AuthorityDefinition>(definition.clone())?.certificate).map_err(invalid)?;
    Ok(certificate::serial_number_hex(&certificate::parse(&der).map_err(invalid)?))
}

pub(super) fn read_authority(_: &AdminState, stored: &Bytes) -> Option<Value> {
    let CaCertificateEntry { certificate, status, automatic_activation, crl, .. } =
        redact_authority(parse_value(stored)?);
    Some(json!(AuthorityDefinition { certificate, status: Some(status), automatic_activation, crl }))
}

pub(super) fn build_authority(context: EntryContext<'_>, definition: Value) -> BuildResult {
    let AuthorityDefinition { certificate: pem, status, automatic_activation, crl } = parse(definition)?;
    let status = status.unwrap_or(CertificateStatus::Active);
    if ![CertificateStatus::Active, CertificateStatus::Inactive].contains(&status) {
        return Err(Problem::invalid("status: give active or inactive"));
    }
    if pem.matches("-----BEGIN CERTIFICATE").count() > 1 {
        return Err(Problem::invalid("certificate: it has several certificates: give each authority its own entry"));
    }
    // A stored authority is not checked again, or its expiry would fail every apply.
    let entry = match context.stored.and_then(parse_value::<CaCertificateEntry>) {
        Some(stored) if certificate::from_pem(&stored.certificate).ok() == certificate::from_pem(&pem).ok() => stored,
        Some(_) => return Err(Problem::invalid("certificate: another authority has the same serial number")),
        None => validate_ca(&pem).map_err(Problem::invalid)?.1,
    };
    let entry = CaCertificateEntry { status, automatic_activation, crl: crl.or(entry.crl), ..entry };
    entry.parse().map_err(Problem::invalid)?;
    encode_entry(&entry)
}

pub(super) fn read_client(_: &AdminState, stored: &Bytes) -> Option<Value> {
    Some(json!(parse_value::<ClientEntry>(stored)?.client))
}

pub(super) fn build_client(context: EntryContext<'_>, definition: Value) -> BuildResult {
    build_client_entry(context.name, parse(definition)?, context.stored)?.map_or(Ok(None), |entry| encode_entry(&entry))
}

pub(super) fn read_user(_: &AdminState, stored: &Bytes) -> Option<Value> {
    let account: Account = parse_value(stored)?;
    let mut definition = json!({ "password": REDACTED_PLACEHOLDER });
    for (field, is_set) in [("scram", account.has_scram()), ("superuser", account.superuser)] {
        if is_set {
            definition[field] = true.into();
        }
    }
    Some(definition)
}

pub(super) fn build_user(context: EntryContext<'_>, definition: Value) -> BuildResult {
    // The unknown field may be a part of a password, as in `{password: ab,cd}`.
    let hide_field = |problem: Problem| match problem
        .detail()
        .split_once("unknown field")
        .and_then(|(_, rest)| rest.rsplit_once("`, expected"))
    {
        Some((_, expected)) => Problem::invalid(format!("unknown field, expected{expected}")),
        None => problem,
    };
    let mut user: SetUserRequest = parse(definition).map_err(hide_field)?;
    for secret in [&mut user.password, &mut user.password_hash] {
        secret.take_if(|secret| secret == REDACTED_PLACEHOLDER);
    }
    encode_entry(&user.into_account(context.stored.and_then(parse_value))?)
}

pub(super) fn read_presence_group(_: &AdminState, stored: &Bytes) -> Option<Value> {
    Some(json!(PresenceGroupDefinition::from(parse_value::<PresenceGroupEntry>(stored)?)))
}

pub(super) fn build_presence_group(context: EntryContext<'_>, definition: Value) -> BuildResult {
    encode_entry(&parse::<PresenceGroupDefinition>(definition)?.into_entry(context.roster)?)
}

pub(super) fn read_shared_group(_: &AdminState, stored: &Bytes) -> Option<Value> {
    Some(json!(SharedGroupDeclaration::from(&parse_value::<SharedGroupEntry>(stored)?)))
}

pub(super) fn build_shared_group(context: EntryContext<'_>, definition: Value) -> BuildResult {
    validate_group_name(context.name)?;
    encode_entry(&parse::<SharedGroupDeclaration>(definition)?.into_entry(context.name)?)
}

pub(super) fn read_sink(state: &AdminState, stored: &Bytes) -> Option<Value> {
    let sink = state.sink_secret_cipher().ok()?.redact(parse_value::<SinkEntry>(stored)?.sink);
    Some(json!(Sink { after: None, ..sink }))
}

/// The result has its secrets in plaintext, and is only for `SinkManager::put`.
pub(super) fn build_sink(context: EntryContext<'_>, definition: Value) -> BuildResult {
    validate_sink_name(context.name)?;
    let planned = context.state.sink_manager()?.plan(context.name, context.stored, parse(definition)?);
    planned
        .map_err(Problem::invalid)?
        .map_or(Ok(None), |sink| encode_entry(&SinkEntry { sink, revision: 0, paused: false }))
}

pub(super) fn build_receipt_topics(context: EntryContext<'_>, definition: Value) -> BuildResult {
    if context.name != RECEIPT_TOPICS_ENTRY {
        return Err(Problem::invalid(format!("the only setting of receipts is {RECEIPT_TOPICS_ENTRY}")));
    }
    let filters = parse::<Option<Vec<String>>>(definition)?.unwrap_or_default();
    validate_filters(&filters)?;
    encode_entry(&filters)
}

pub(super) fn build_limit(context: EntryContext<'_>, definition: Value) -> BuildResult {
    if !LIMIT_NAMES.contains(&context.name) {
        return Err(Problem::invalid(format!("the limits are {}", LIMIT_NAMES.join(" and "))));
    }
    encode_entry(
        &parse::<Option<u64>>(definition).map_err(|_| Problem::invalid("give a whole number, or null for no limit"))?,
    )
}

/// Returns a copy of the roster in which each connection limit looks like a registry entry.
pub(super) fn roster_with_limits(cluster: &Cluster) -> Roster {
    let roster = cluster.roster().clone();
    let ConnectionLimits { max_connections, max_connections_per_node } = roster.limits();
    LIMIT_NAMES.into_iter().zip([max_connections, max_connections_per_node]).fold(roster, |roster, (name, limit)| {
        roster.preview_registry_change(LIMITS_SECTION, name, Some(json!(limit).to_string().into()))
    })
}

/// Reads the limits back from such a copy.
pub(super) fn limits_in(roster: &Roster) -> ConnectionLimits {
    let [max_connections, max_connections_per_node] =
        LIMIT_NAMES.map(|name| parse_value(roster.registry_entry(LIMITS_SECTION, name)?));
    ConnectionLimits { max_connections, max_connections_per_node }
}
