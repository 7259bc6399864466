//! Translates EMQX's tables of banned clients, retained messages, API keys and dashboard users.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;

use bytes::Bytes;
use rollcall_proto::properties::PublishProperties;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::export::EmqxExport;
use super::rule::regex_to_glob;
use super::skip::CredentialSkipReason;
use super::term::ErlangTerm;
use crate::import::error::ImportError;
use crate::import::plan::{ImportPlan, exact_match, merge_objects};
use crate::import::report::ImportOutcome::{Different, MorePermissive, Skipped, Unchanged};
use crate::import::stored::ImportedMessage;

/// Adds these tables to the plan, and reports the export's remaining files as skipped.
pub fn translate(mut export: EmqxExport, plan: &mut ImportPlan) -> Result<(), ImportError> {
    for table in ["emqx_banned", "emqx_banned_rules"] {
        export.for_each_record(table, |fields| translate_ban(fields, plan))?;
    }
    plan.note(Unchanged, "emqx_banned", format!("block rules: {}", plan.block_rules.len()));
    export.for_each_record("emqx_retainer_message", |fields| {
        parse_retained_message(fields).map(|message| plan.add_retained(Rc::new(message)))
    })?;
    match plan.retained.len() {
        0 => plan.note(
            Skipped,
            "retained messages",
            "there are none in this export; if EMQX has any, copy them over MQTT",
        ),
        count => plan.note(Unchanged, "emqx_retainer_message", format!("retained messages: {count}")),
    }
    translate_api_keys(&mut export, plan)?;
    for name in export.remaining_files() {
        let reason = match name {
            "emqx_acl" => "no source that is taken over uses these rules",
            "emqx_psk" => "there is no TLS with pre-shared keys: use certificates",
            _ if name.contains("scram") => "these users need their passwords again: rollcall ctl users set --scram",
            _ => "there is nothing like it",
        };
        plan.note(Skipped, name, reason);
    }
    Ok(())
}

/// Adds a block rule for a record of `emqx_banned`. Returns `None` if the record is malformed.
fn translate_ban(fields: &[ErlangTerm], plan: &mut ImportPlan) -> Option<()> {
    let [principal, _by, _reason, _at, until, ..] = fields else { return None };
    let block = match principal.as_tagged_pair()? {
        ("clientid", id) => exact_match("client_id", id.text()?),
        ("username", name) => exact_match("username", name.text()?),
        ("peerhost", host) => json!({ "ip": parse_address(host)? }),
        ("peerhost_net", network) => {
            let [first, _last, bits] = network.tuple() else { return None };
            json!({ "ip": format!("{}/{}", parse_address(first)?, bits.integer::<u8>()?) })
        }
        (kind @ ("clientid_re" | "username_re"), compiled_and_text) => {
            let expression = compiled_and_text.tuple().last().unwrap_or(compiled_and_text).text()?;
            let Some(pattern) = regex_to_glob(expression) else {
                plan.note(
                    MorePermissive,
                    format!("banned {kind} {expression}"),
                    "not blocked: add block rules with * and ?",
                );
                return Some(());
            };
            let field = if kind == "clientid_re" { "client_id" } else { "username" };
            json!({ field: pattern })
        }
        _ => return None,
    };
    let end = json!({ "expires_at": until.integer::<u64>().map(|seconds| seconds.saturating_mul(1000)) });
    plan.add_block_rule(&format!("banned {block}"), merge_objects(&block, &end));
    Some(())
}

fn parse_address(tuple: &ErlangTerm) -> Option<IpAddr> {
    fn integer_array<T: TryFrom<i64>, const N: usize>(tuple: &ErlangTerm) -> Option<[T; N]> {
        tuple.tuple().iter().map(ErlangTerm::integer).collect::<Option<Vec<T>>>()?.try_into().ok()
    }
    integer_array::<u8, 4>(tuple).map(IpAddr::from).or_else(|| integer_array::<u16, 8>(tuple).map(IpAddr::from))
}

fn text_pair(pair: &ErlangTerm) -> Option<(&str, &str)> {
    Some((pair.tuple().first()?.text()?, pair.tuple().get(1)?.text()?))
}

fn parse_retained_message(fields: &[ErlangTerm]) -> Option<ImportedMessage> {
    let [_levels, message, expires_at, ..] = fields else { return None };
    let [_record, _id, qos, from, _flags, headers, topic, payload, ..] = message.tuple() else { return None };
    let source_properties = headers.get("properties");
    let properties = PublishProperties {
        payload_format: source_properties.get("Payload-Format-Indicator").integer::<u8>().map(|format| format == 1),
        response_topic: source_properties.get("Response-Topic").text().map(Into::into),
        correlation_data: source_properties.get("Correlation-Data").bytes().map(Bytes::copy_from_slice),
        content_type: source_properties.get("Content-Type").text().map(Into::into),
        user: source_properties
            .get("User-Property")
            .list()
            .unwrap_or_default()
            .iter()
            .map(text_pair)
            .collect::<Option<_>>()?,
        ..PublishProperties::default()
    };
    Some(ImportedMessage {
        topic: topic.text()?.into(),
        payload: payload.flatten_iodata()?,
        qos: qos.integer().filter(|qos| *qos <= 2)?,
        publisher: from.text().unwrap_or_default().into(),
        expires_at_ms: expires_at.integer().filter(|time| *time > 0),
        properties,
    })
}

/// An EMQX API key or dashboard user.
struct ApiCredential<'a> {
    name: &'a ErlangTerm,
    /// Four bytes of salt, and the SHA-256 of salt and secret.
    hash: &'a ErlangTerm,
    role: &'a ErlangTerm,
    extra: &'a ErlangTerm,
    is_enabled: bool,
    /// The expiry time, in seconds since the Unix epoch.
    expires_at_secs: Option<u64>,
}

impl ApiCredential<'_> {
    /// Returns the name and the rest of its line in `http.api_keys_file`, or the reason for skipping it.
    fn to_file_line(&self) -> Result<(String, String), CredentialSkipReason> {
        let name = self.name.text().ok_or(CredentialSkipReason::SingleSignOn)?;
        let hash = self.hash.bytes().filter(|hash| hash.len() == 36).ok_or(CredentialSkipReason::UnknownHashFormat)?;
        // Records from before EMQX had roles are administrators.
        let role = self.role.text().filter(|role| *role != "superuser").unwrap_or("administrator");
        let is_set =
            |field: &str| *self.extra.get(field) != ErlangTerm::Other && self.extra.get(field).atom().is_empty();
        let skip_reasons = [
            (!self.is_enabled, CredentialSkipReason::Disabled),
            (name.is_empty() || name.contains([':', '#', '\n', ' ']), CredentialSkipReason::InvalidName),
            (!["administrator", "viewer", "publisher"].contains(&role), CredentialSkipReason::UnknownRole),
            (is_set("scopes") || is_set("namespace"), CredentialSkipReason::Scoped),
            (is_set("mfa_state"), CredentialSkipReason::MultiFactor),
            (
                Sha256::new_with_prefix(&hash[..4]).chain_update("public").finalize()[..] == hash[4..],
                CredentialSkipReason::DefaultPassword,
            ),
        ];
        if let Some((_, reason)) = skip_reasons.into_iter().find(|(applies, _)| *applies) {
            return Err(reason);
        }
        let expiry = self.expires_at_secs.map(|time| format!(":expires={time}")).unwrap_or_default();
        Ok((name.into(), format!("$emqx${}:{role}{expiry}", hex::encode(hash))))
    }
}

fn translate_api_keys(export: &mut EmqxExport, plan: &mut ImportPlan) -> Result<(), ImportError> {
    let mut lines = BTreeMap::new();
    let mut add = |subject: String, key: ApiCredential<'_>| match key.to_file_line() {
        Ok((name, _)) if lines.contains_key(&name) => plan.note(Skipped, subject, "an API key has the same name"),
        Ok((name, line)) => _ = lines.insert(name, line),
        Err(reason) => plan.note(Skipped, subject, reason),
    };
    export.for_each_record("emqx_app", |fields| {
        let [label, name, hash, enabled, extra, expires_at_secs, ..] = fields else { return None };
        let role = extra.get("role");
        let is_enabled = enabled.atom() == "true";
        let expires_at_secs = expires_at_secs.integer();
        add(
            format!("the API key {}", label.text()?),
            ApiCredential { name, hash, role, extra, is_enabled, expires_at_secs },
        );
        Some(())
    })?;
    export.for_each_record("emqx_admin", |fields| {
        let [name, hash, _description, role, extra, ..] = fields else { return None };
        let subject = format!("the dashboard user {}", name.tuple().last().unwrap_or(name).text()?);
        add(subject, ApiCredential { name, hash, role, extra, is_enabled: true, expires_at_secs: None });
        Some(())
    })?;
    if !lines.is_empty() {
        let text = lines.iter().map(|(name, line)| format!("{name}:{line}\n")).collect();
        plan.add_file(format!("API keys and dashboard users: {}", lines.len()), "http.api_keys_file", "api-keys", text);
        plan.note(
            Different,
            "the HTTP interface",
            "it needs credentials now: set http.token, and give it with --token",
        );
    }
    Ok(())
}
