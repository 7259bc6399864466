//! The table of keys as a JSON Schema, for editors and for programs that write configuration files.

use serde_json::{Map, Value, json};

use super::{
    table::{KeySpec, SECTIONS, keys},
    value_type::{RawValue, ValueType},
};

/// The schema of a configuration file. `x-change` says when a running node uses a changed value: after a `restart` or a
/// `reload`, or never, as it is changed `over HTTP`. Secrets are `writeOnly`.
pub fn json_schema() -> Value {
    let mut root = section("Configuration of Rollcall.");
    root["$schema"] = json!("http://json-schema.org/draft-07/schema#");
    for (name, about) in SECTIONS {
        let within = |key: &&KeySpec| key.name.rsplit_once('.').is_some_and(|(of, _)| of == name);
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

fn of_key(key: &KeySpec) -> Value {
    let mut of = Map::new();
    of.insert(
        "description".into(),
        json!(format!("{} Allowed: {}.", key.description, key.value_type.describe_allowed())),
    );
    if let Ok(Some(default)) = key.value_type.validate(&RawValue::Text(key.default.to_owned())) {
        of.insert("default".into(), json!(default));
    }
    of.insert("x-change".into(), json!(key.reload_behavior.as_str()));
    if let Value::Object(values) = values(key.value_type) {
        of.extend(values);
    }
    Value::Object(of)
}

/// The type and form of the values. The schema does not contain the ranges of durations and sizes, nor how keys must
/// fit together.
fn values(kind: ValueType) -> Value {
    match kind {
        ValueType::Name => json!({ "type": "string", "pattern": "^[a-zA-Z0-9._-]{1,64}$" }),
        ValueType::OptionalName => json!({ "type": "string", "pattern": "^[a-zA-Z0-9._-]{0,64}$" }),
        ValueType::Path => json!({ "type": "string", "minLength": 1 }),
        ValueType::Secret | ValueType::Password => json!({ "type": "string", "writeOnly": true }),
        ValueType::OptionalText
        | ValueType::OptionalPath
        | ValueType::OptionalAddress
        | ValueType::OptionalBind
        | ValueType::OptionalUrl
        | ValueType::Bind => {
            json!({ "type": "string" })
        }
        ValueType::UrlPath => json!({ "type": "string", "pattern": "^(/|[*]$)" }),
        ValueType::Addresses | ValueType::Networks | ValueType::Texts => {
            json!({ "type": "array", "items": { "type": "string" } })
        }
        ValueType::Bool => json!({ "type": "boolean" }),
        ValueType::OptionalBool => json!({ "enum": [true, false, ""] }),
        ValueType::Integer { min, max } => json!({ "type": "integer", "minimum": min, "maximum": max }),
        ValueType::Limit { min } => json!({ "type": ["integer", "string"], "minimum": min, "pattern": "^unlimited$" }),
        ValueType::Duration { .. } => json!({ "type": "string", "pattern": "^[0-9]+ *(ms|s|m|h|d)$" }),
        ValueType::DurationLimit { .. } => json!({ "type": "string", "pattern": "^([0-9]+ *(ms|s|m|h|d)|unlimited)$" }),
        ValueType::Durations { .. } => {
            json!({ "type": "array", "items": { "type": "string", "pattern": "^[0-9]+ *(ms|s|m|h|d)$" } })
        }
        ValueType::Size { .. } => json!({ "type": "string", "pattern": "^[0-9]+ *(B|KiB|MiB|GiB)$" }),
        ValueType::SizeLimit { .. } => json!({ "type": "string", "pattern": "^([0-9]+ *(B|KiB|MiB|GiB)|unlimited)$" }),
        ValueType::Choice(words) => json!({ "enum": words }),
        ValueType::Choices(words) => json!({ "type": "array", "items": { "enum": words } }),
        ValueType::Grace => json!({ "type": "string", "pattern": "^([0-9.]+x|[+][0-9]+ *(ms|s|m|h|d))$" }),
    }
}
