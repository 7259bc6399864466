//! The table of keys as a JSON Schema, for editors and for programs that write configuration files.

use serde_json::{Map, Value, json};

use super::{
    kind::{Kind, Raw},
    table::{Key, SECTIONS, keys},
};

/// The schema of a configuration file. `x-change` says when a running node uses a changed value: after a `restart` or a
/// `reload`, or never, as it is changed `over HTTP`. Secrets are `writeOnly`.
pub fn schema() -> Value {
    let mut root = section("Configuration of Rollcall.");
    root["$schema"] = json!("http://json-schema.org/draft-07/schema#");
    for (name, about) in SECTIONS {
        let within = |key: &&Key| key.name.rsplit_once('.').is_some_and(|(of, _)| of == name);
        let place = place(&mut root, name);
        place["description"] = json!(about);
        for key in keys().filter(within) {
            let leaf = key.name.rsplit('.').next().unwrap_or_default();
            place["properties"][leaf] = of_key(key);
        }
    }
    root
}

fn section(about: &str) -> Value {
    json!({ "type": "object", "description": about, "properties": {}, "additionalProperties": false })
}

/// The section with this name. It is created if it does not exist yet.
fn place<'a>(root: &'a mut Value, name: &str) -> &'a mut Value {
    name.split('.').fold(root, |at, part| {
        if part == "NAME" {
            at["propertyNames"] = json!({ "pattern": "^[a-z0-9_-]{1,64}$" });
            if !at["additionalProperties"].is_object() {
                at["additionalProperties"] = section("");
            }
            return &mut at["additionalProperties"];
        }
        if at["properties"][part].is_null() {
            at["properties"][part] = section("");
        }
        &mut at["properties"][part]
    })
}

fn of_key(key: &Key) -> Value {
    let mut of = Map::new();
    of.insert("description".into(), json!(format!("{} Allowed: {}.", key.about, key.kind.allowed())));
    if let Ok(Some(default)) = key.kind.check(&Raw::Text(key.default.to_owned())) {
        of.insert("default".into(), json!(default));
    }
    of.insert("x-change".into(), json!(key.change.word()));
    if let Value::Object(values) = values(key.kind) {
        of.extend(values);
    }
    Value::Object(of)
}

/// The type and form of the values. The schema does not contain the ranges of durations and sizes, nor how keys must
/// fit together.
fn values(kind: Kind) -> Value {
    match kind {
        Kind::Name => json!({ "type": "string", "pattern": "^[a-zA-Z0-9._-]{1,64}$" }),
        Kind::OptionalName => json!({ "type": "string", "pattern": "^[a-zA-Z0-9._-]{0,64}$" }),
        Kind::Path => json!({ "type": "string", "minLength": 1 }),
        Kind::Secret | Kind::Password => json!({ "type": "string", "writeOnly": true }),
        Kind::OptionalText
        | Kind::OptionalPath
        | Kind::OptionalAddress
        | Kind::OptionalBind
        | Kind::OptionalUrl
        | Kind::Bind => {
            json!({ "type": "string" })
        }
        Kind::UrlPath => json!({ "type": "string", "pattern": "^(/|[*]$)" }),
        Kind::Addresses | Kind::Networks | Kind::Texts => json!({ "type": "array", "items": { "type": "string" } }),
        Kind::Bool => json!({ "type": "boolean" }),
        Kind::OptionalBool => json!({ "enum": [true, false, ""] }),
        Kind::Integer { min, max } => json!({ "type": "integer", "minimum": min, "maximum": max }),
        Kind::Limit { min } => json!({ "type": ["integer", "string"], "minimum": min, "pattern": "^unlimited$" }),
        Kind::Duration { .. } => json!({ "type": "string", "pattern": "^[0-9]+ *(ms|s|m|h|d)$" }),
        Kind::DurationLimit { .. } => json!({ "type": "string", "pattern": "^([0-9]+ *(ms|s|m|h|d)|unlimited)$" }),
        Kind::Durations { .. } => {
            json!({ "type": "array", "items": { "type": "string", "pattern": "^[0-9]+ *(ms|s|m|h|d)$" } })
        }
        Kind::Size { .. } => json!({ "type": "string", "pattern": "^[0-9]+ *(B|KiB|MiB|GiB)$" }),
        Kind::SizeLimit { .. } => json!({ "type": "string", "pattern": "^([0-9]+ *(B|KiB|MiB|GiB)|unlimited)$" }),
        Kind::Choice(words) => json!({ "enum": words }),
        Kind::Choices(words) => json!({ "type": "array", "items": { "enum": words } }),
        Kind::Grace => json!({ "type": "string", "pattern": "^([0-9.]+x|[+][0-9]+ *(ms|s|m|h|d))$" }),
    }
}
