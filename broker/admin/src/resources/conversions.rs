//! The functions in the table of resources, which validate definitions and convert them to and from stored values.

use std::fmt::Display;

use bytes::Bytes;
use rollcall_access::certificate::kept_lists::longest_kept_list;
use rollcall_access::certificate::{self, CaCertificateEntry, CertificateStatus};
use rollcall_access::client::ClientEntry;
use rollcall_access::registry::parse_value;
use rollcall_access::space::PermissionBinding;
use rollcall_access::{Account, CLIENT_GROUPS_SECTION, TOPIC_SPACES_SECTION};
use rollcall_api::users::SetUserRequest;
use rollcall_proto::tenant;
use rollcall_sinks::SinkEntry;
use rollcall_sinks::definition::{REDACTED_PLACEHOLDER, SinkDefinition};
use rollcall_state::receipts::{CLEAN_SESSION_RECEIPTS_ENTRY, RECEIPT_TOPICS_ENTRY};
use rollcall_state::roster::presence::{ALL_CLIENTS_GROUP, PresenceGroupEntry};
use rollcall_state::shared_group::SharedGroupEntry;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::authorities::{redact_authority, validate_ca};
use super::clients::build_client_entry;
use super::presence_groups::PresenceGroupDefinition;
use super::receipts::validate_filters;
use super::services::ResourceServices;
use super::shared_groups::validate_group_name;
use super::sinks::validate_sink_name;
use super::tenants::{stored_quotas, tenant_definition};
use super::{BlankValue, BuildResult, EntryContext};
use crate::extract::deserialize_naming_field;
use crate::problem::Problem;
use crate::registry::encode_entry;
use crate::registry::policy_warnings::policy_warnings;
use crate::resources::shared_groups::{declared_group_entry, shared_group_declaration};
use crate::resources::users::requested_account;

/// As milliseconds, lower times would be before 1974. As seconds, they reach beyond the year 5000.
const MIN_PLAUSIBLE_EXPIRY_MS: u64 = 100_000_000_000;

fn parse<T: DeserializeOwned>(definition: Value) -> Result<T, Problem> {
    deserialize_naming_field(definition).map_err(Problem::invalid_json)
}

/// Like [`parse`], for a definition with secrets.
fn parse_with_secrets<T: DeserializeOwned>(definition: Value) -> Result<T, Problem> {
    // In YAML, `{password: ab,cd}` has the field `cd` without a value. Its name is a part of the password.
    let has_null = |fields: &Value| fields.as_object().is_some_and(|fields| fields.values().any(Value::is_null));
    if has_null(&definition["headers"]) {
        return Err(Problem::invalid("headers: a header has no value: put a value that has a comma in quotes"));
    }
    let may_be_split = has_null(&definition) || definition.get("password").is_some();
    parse(definition).map_err(|problem| {
        let unknown = problem.detail().split_once("unknown field").filter(|_| may_be_split);
        match unknown.and_then(|(_, rest)| rest.rsplit_once("`, expected")) {
            Some((_, expected)) => Problem::invalid(format!("unknown field, expected{expected}")),
            None => problem,
        }
    })
}

pub(super) fn read_plain<T: Serialize + DeserializeOwned>(_: &ResourceServices, stored: &Bytes) -> Option<Value> {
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

pub(super) fn warn_about_policy(context: EntryContext<'_>, definition: &Value) -> Vec<String> {
    parse(definition.clone()).map(|policy| policy_warnings(&context.services.access, &policy)).unwrap_or_default()
}

/// Returns a sentence if a block rule's `expires_at` seems to be in seconds, so that the rule blocks nobody.
pub(super) fn describe_expiry_in_seconds(rule: &Value) -> Option<String> {
    let expires_at = rule["expires_at"].as_u64().filter(|time| *time < MIN_PLAUSIBLE_EXPIRY_MS)?;
    Some(format!(
        "expires_at: it is in milliseconds since 1970, so {expires_at} is long past. If that is in seconds, write {expires_at}000"
    ))
}

/// A rule that is stored that way only gets the warning, so that an export applies.
pub(super) fn check_expiry(context: EntryContext<'_>, rule: &Value) -> Result<(), Problem> {
    let is_stored = context.stored.and_then(parse_value::<Value>).as_ref() == Some(rule);
    describe_expiry_in_seconds(rule).filter(|_| !is_stored).map_or(Ok(()), |detail| Err(Problem::invalid(detail)))
}

/// Returns a warning for each client group or topic space that a definition names, and that would not exist.
pub(super) fn warn_about_missing_references(context: EntryContext<'_>, definition: &Value) -> Vec<String> {
    let references = [("client_group", CLIENT_GROUPS_SECTION), ("topic_space", TOPIC_SPACES_SECTION)];
    let warnings = references.into_iter().filter_map(|(field, section)| {
        let name = definition[field].as_str().filter(|name| *name != ALL_CLIENTS_GROUP)?;
        context
            .roster
            .registry()
            .get(section, name)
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

pub(super) fn read_authority(_: &ResourceServices, stored: &Bytes) -> Option<Value> {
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
        None => {
            let (_, new) = validate_ca(&pem).map_err(Problem::invalid)?;
            CaCertificateEntry { crl: longest_kept_list(context.roster, &pem), ..new }
        }
    };
    let entry = CaCertificateEntry { status, automatic_activation, crl: crl.or(entry.crl), ..entry };
    entry.parse().map_err(Problem::invalid)?;
    encode_entry(&entry)
}

pub(super) fn read_client(_: &ResourceServices, stored: &Bytes) -> Option<Value> {
    Some(json!(parse_value::<ClientEntry>(stored)?.client))
}

/// The registry has the name of a client in lowercase.
pub(super) fn name_of_client(key: &str, stored: &Bytes) -> String {
    parse_value::<ClientEntry>(stored).map_or_else(|| key.to_owned(), |entry| entry.name)
}

/// An update keeps the stored spelling, which decides whose password or token proves the name.
pub(super) fn describe_other_spelling(context: EntryContext<'_>) -> Option<String> {
    let stored = Some(name_of_client(context.name, context.stored?)).filter(|stored| stored != context.name)?;
    Some(format!(
        "it is registered as {stored:?}, and a password or token must be for that spelling. To change the spelling, first \
         remove the client with its sessions"
    ))
}

pub(super) fn build_client(context: EntryContext<'_>, definition: Value) -> BuildResult {
    build_client_entry(context.name, parse(definition)?, context.stored)?.map_or(Ok(None), |entry| encode_entry(&entry))
}

pub(super) fn read_user(_: &ResourceServices, stored: &Bytes) -> Option<Value> {
    let account: Account = parse_value(stored)?;
    let mut definition = json!({ "password": REDACTED_PLACEHOLDER });
    for (field, is_set) in [("scram", account.has_scram()), ("superuser", account.superuser)] {
        if is_set {
            definition[field] = true.into();
        }
    }
    if let Some(tenant) = account.tenant {
        definition["tenant"] = tenant.into();
    }
    Some(definition)
}

pub(super) fn build_user(context: EntryContext<'_>, definition: Value) -> BuildResult {
    let mut user: SetUserRequest = parse_with_secrets(definition)?;
    for secret in [&mut user.password, &mut user.password_hash] {
        secret.take_if(|secret| secret == REDACTED_PLACEHOLDER);
    }
    encode_entry(&requested_account(user, context.stored.and_then(parse_value))?)
}

pub(super) fn blank_value_of_user(field: &str, user: &Value) -> BlankValue {
    // With neither, the stored password would silently stay.
    let has_secret = !user["password"].is_null() || !user["password_hash"].is_null();
    // Without its tenant, the user would be one of the platform's.
    let is_harmless = field != "tenant" && (has_secret || !field.starts_with("password"));
    if user[field].is_null() && is_harmless { BlankValue::Default } else { BlankValue::Refused }
}

pub(super) fn read_tenant(_: &ResourceServices, stored: &Bytes) -> Option<Value> {
    Some(json!(tenant_definition(parse_value(stored)?)))
}

pub(super) fn build_tenant(_: EntryContext<'_>, definition: Value) -> BuildResult {
    encode_entry(&stored_quotas(parse(definition)?)?)
}

pub(super) fn read_presence_group(_: &ResourceServices, stored: &Bytes) -> Option<Value> {
    Some(json!(PresenceGroupDefinition::from(parse_value::<PresenceGroupEntry>(stored)?)))
}

pub(super) fn build_presence_group(context: EntryContext<'_>, definition: Value) -> BuildResult {
    encode_entry(&parse::<PresenceGroupDefinition>(definition)?.into_entry(context.roster)?)
}

pub(super) fn read_shared_group(_: &ResourceServices, stored: &Bytes) -> Option<Value> {
    Some(json!(shared_group_declaration(&parse_value::<SharedGroupEntry>(stored)?)))
}

pub(super) fn build_shared_group(context: EntryContext<'_>, definition: Value) -> BuildResult {
    validate_group_name(context.name)?;
    let named_tenant = tenant::split_group_name(context.name).filter(|_| context.roster.has_tenants());
    if let Some((name, _)) = named_tenant.filter(|_| definition["tenant"].is_null()) {
        return Err(Problem::invalid(format!("tenant: this is a group of {name:?}, so give that")));
    }
    encode_entry(&declared_group_entry(parse(definition)?, context.name)?)
}

pub(super) fn read_sink(services: &ResourceServices, stored: &Bytes) -> Option<Value> {
    let sink = services.sinks.get().ok()?.cipher.redact(parse_value::<SinkEntry>(stored)?.into_definition());
    Some(json!(SinkDefinition { after: None, ..sink }))
}

/// The result has its secrets in plaintext, and is only for the sinks' manager.
pub(super) fn build_sink(context: EntryContext<'_>, definition: Value) -> BuildResult {
    validate_sink_name(context.name)?;
    let mut sink: SinkDefinition = parse_with_secrets(definition)?;
    for (field, url) in sink.urls_mut() {
        // Somebody has kept the URL out of the document, and some services have a token in its path.
        if context.referenced_fields.contains(&field) && url.has_http_path() {
            url.hide_path();
        }
    }
    let planned = context.services.sinks.get()?.plan(context.name, context.stored, sink);
    planned.map_err(Problem::invalid)?.map_or(Ok(None), |sink| encode_entry(&SinkEntry::new(sink)))
}

pub(super) fn blank_value_of_sink(field: &str, sink: &Value) -> BlankValue {
    let is_null = sink[field].is_null();
    match field {
        // Null removes a secret.
        "secret" | "cert_key" | "token_url" if is_null => BlankValue::Meaningful,
        "headers" | "enrichments" | "columns" | "sasl_extensions" | "node" => BlankValue::Meaningful,
        "key" if !is_null => BlankValue::Meaningful,
        // Without one of these, the sink would get more than was meant, or trust other servers.
        "messages"
        | "types"
        | "client_id_prefix"
        | "subject_begins_with"
        | "subject_ends_with"
        | "condition"
        | "for_each"
        | "transform"
        | "ca"
        | "secret"
        | "cert_key" => BlankValue::Refused,
        _ => BlankValue::Default,
    }
}

pub(super) fn build_receipt_setting(context: EntryContext<'_>, definition: Value) -> BuildResult {
    if context.name == CLEAN_SESSION_RECEIPTS_ENTRY {
        return encode_entry(&parse::<bool>(definition)?);
    }
    if context.name != RECEIPT_TOPICS_ENTRY {
        return Err(Problem::invalid(format!(
            "the settings of receipts are {RECEIPT_TOPICS_ENTRY} and {CLEAN_SESSION_RECEIPTS_ENTRY}"
        )));
    }
    let filters = parse::<Option<Vec<String>>>(definition)?.unwrap_or_default();
    validate_filters(&filters)?;
    encode_entry(&filters)
}
