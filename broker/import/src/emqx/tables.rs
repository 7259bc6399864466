//! EMQX's tables of banned clients, retained messages, API keys and dashboard users.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;

use bytes::Bytes;
use rollcall_proto::properties::PublishProperties;
use rollcall_util::text::hex;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::export::Export;
use super::rule::glob;
use super::term::Term;
use crate::error::Error;
use crate::plan::{Plan, exactly, joined};
use crate::report::Verdict::{Differs, LeftOut, Same, Wider};
use crate::stored::Message;

pub fn translate(mut export: Export, plan: &mut Plan) -> Result<(), Error> {
    for table in ["emqx_banned", "emqx_banned_rules"] {
        export.each(table, |fields| banned(fields, plan))?;
    }
    plan.note(Same, "emqx_banned", format!("block rules: {}", plan.blocks.len()));
    export.each("emqx_retainer_message", |fields| retained(fields).map(|message| plan.retain(Rc::new(message))))?;
    match plan.retained.len() {
        0 => plan.note(
            LeftOut,
            "retained messages",
            "there are none in this export; if EMQX has any, copy them over MQTT",
        ),
        count => plan.note(Same, "emqx_retainer_message", format!("retained messages: {count}")),
    }
    keys(&mut export, plan)?;
    for name in export.remaining() {
        let why = match name {
            "emqx_acl" => "no source that is taken over uses these rules",
            "emqx_psk" => "there is no TLS with pre-shared keys: use certificates",
            _ if name.contains("scram") => "these users need their passwords again: rollcall ctl users set --scram",
            _ => "there is nothing like it",
        };
        plan.note(LeftOut, name, why);
    }
    Ok(())
}

fn banned(fields: &[Term], plan: &mut Plan) -> Option<()> {
    let [who, _by, _reason, _at, until, ..] = fields else { return None };
    let block = match who.tagged()? {
        ("clientid", id) => exactly("client_id", id.text()?),
        ("username", name) => exactly("username", name.text()?),
        ("peerhost", host) => json!({ "ip": address(host)? }),
        ("peerhost_net", network) => {
            let [first, _last, bits] = network.tuple() else { return None };
            json!({ "ip": format!("{}/{}", address(first)?, bits.integer::<u8>()?) })
        }
        (kind @ ("clientid_re" | "username_re"), compiled_and_text) => {
            let expression = compiled_and_text.tuple().last().unwrap_or(compiled_and_text).text()?;
            let Some(pattern) = glob(expression) else {
                plan.note(Wider, format!("banned {kind} {expression}"), "not blocked: add block rules with * and ?");
                return Some(());
            };
            let field = if kind == "clientid_re" { "client_id" } else { "username" };
            json!({ field: pattern })
        }
        _ => return None,
    };
    let end = json!({ "expires_at": until.integer::<u64>().map(|seconds| seconds.saturating_mul(1000)) });
    plan.block(&format!("banned {block}"), joined(&block, &end));
    Some(())
}

fn address(tuple: &Term) -> Option<IpAddr> {
    fn parts<T: TryFrom<i64>, const N: usize>(tuple: &Term) -> Option<[T; N]> {
        tuple.tuple().iter().map(Term::integer).collect::<Option<Vec<T>>>()?.try_into().ok()
    }
    parts::<u8, 4>(tuple).map(IpAddr::from).or_else(|| parts::<u16, 8>(tuple).map(IpAddr::from))
}

fn text_pair(pair: &Term) -> Option<(&str, &str)> {
    Some((pair.tuple().first()?.text()?, pair.tuple().get(1)?.text()?))
}

fn retained(fields: &[Term]) -> Option<Message> {
    let [_levels, message, expires_at, ..] = fields else { return None };
    let [_record, _id, qos, from, _flags, headers, topic, payload, ..] = message.tuple() else { return None };
    let given = headers.get("properties");
    let properties = PublishProperties {
        payload_format: given.get("Payload-Format-Indicator").integer::<u8>().map(|format| format == 1),
        response_topic: given.get("Response-Topic").text().map(Into::into),
        correlation_data: given.get("Correlation-Data").bytes().map(Bytes::copy_from_slice),
        content_type: given.get("Content-Type").text().map(Into::into),
        user: given.get("User-Property").list().unwrap_or_default().iter().map(text_pair).collect::<Option<_>>()?,
        ..PublishProperties::default()
    };
    Some(Message {
        topic: topic.text()?.into(),
        payload: payload.flattened()?,
        qos: qos.integer().filter(|qos| *qos <= 2)?,
        publisher: from.text().unwrap_or_default().into(),
        expires_at: expires_at.integer().filter(|time| *time > 0),
        properties,
    })
}

/// An API key, or a user of the dashboard.
struct Key<'a> {
    name: &'a Term,
    /// Four bytes of salt, and the SHA-256 of salt and secret.
    hash: &'a Term,
    role: &'a Term,
    extra: &'a Term,
    is_enabled: bool,
    /// Seconds since 1970.
    expires: Option<u64>,
}

impl Key<'_> {
    /// Its name, and the rest of its line in `http.api_keys_file`.
    fn line(&self) -> Result<(String, String), &'static str> {
        let name = self.name.text().ok_or("for single sign-on, see http.oidc")?;
        let hash = self.hash.bytes().filter(|hash| hash.len() == 36).ok_or("its hash has an unknown form")?;
        // Before there were roles, everybody was an administrator.
        let role = self.role.text().filter(|role| *role != "superuser").unwrap_or("administrator");
        let is_set = |field: &str| *self.extra.get(field) != Term::Other && self.extra.get(field).atom().is_empty();
        let obstacles = [
            (!self.is_enabled, "it is switched off"),
            (name.is_empty() || name.contains([':', '#', '\n', ' ']), "its name cannot be written to the file"),
            (!["administrator", "viewer", "publisher"].contains(&role), "there is no such role"),
            (is_set("scopes") || is_set("namespace"), "there are no scopes or namespaces"),
            (is_set("mfa_state"), "for a second factor, see http.oidc"),
            (
                Sha256::new_with_prefix(&hash[..4]).chain_update("public").finalize()[..] == hash[4..],
                "it has the default password",
            ),
        ];
        let expires = self.expires.map(|time| format!(":expires={time}")).unwrap_or_default();
        let obstacle = obstacles.into_iter().find_map(|(is_so, why)| is_so.then_some(why));
        obstacle.map_or_else(|| Ok((name.into(), format!("$emqx${}:{role}{expires}", hex(hash)))), Err)
    }
}

fn keys(export: &mut Export, plan: &mut Plan) -> Result<(), Error> {
    let mut lines = BTreeMap::new();
    let mut add = |what: String, key: Key<'_>| match key.line() {
        Ok((name, _)) if lines.contains_key(&name) => plan.note(LeftOut, what, "an API key has the same name"),
        Ok((name, line)) => _ = lines.insert(name, line),
        Err(why) => plan.note(LeftOut, what, why),
    };
    export.each("emqx_app", |fields| {
        let [label, name, hash, enabled, extra, expires, ..] = fields else { return None };
        let role = extra.get("role");
        let is_enabled = enabled.atom() == "true";
        let expires = expires.integer();
        add(format!("the API key {}", label.text()?), Key { name, hash, role, extra, is_enabled, expires });
        Some(())
    })?;
    export.each("emqx_admin", |fields| {
        let [name, hash, _description, role, extra, ..] = fields else { return None };
        let what = format!("the dashboard user {}", name.tuple().last().unwrap_or(name).text()?);
        add(what, Key { name, hash, role, extra, is_enabled: true, expires: None });
        Some(())
    })?;
    if !lines.is_empty() {
        let text = lines.iter().map(|(name, line)| format!("{name}:{line}\n")).collect();
        plan.file(format!("API keys and dashboard users: {}", lines.len()), "http.api_keys_file", "api-keys", text);
        plan.note(Differs, "the HTTP interface", "it needs credentials now: set http.token, and give it with --token");
    }
    Ok(())
}
