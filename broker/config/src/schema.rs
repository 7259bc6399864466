//! Renders the key table as a JSON Schema, for editors, the Helm chart and programs that write configuration files.

use serde_json::{Value, json};

use super::key::{KeySpec, NAME_PLACEHOLDER};
use super::table::sections;
use super::value_type::{RawValue, ValueType};

/// Returns the JSON Schema of a configuration file.
///
/// `x-change` says when a changed value takes effect: after a `restart` or a `reload`, or never, because it is changed
/// `over HTTP`. Secrets are `writeOnly`.
pub fn json_schema() -> Value {
    let mut root = empty_section("Configuration of Rollcall.");
    root["$schema"] = json!("http://json-schema.org/draft-07/schema#");
    for section in sections() {
        let schema = get_or_insert_section(&mut root, &section.name);
        schema["description"] = json!(section.description);
        for key in &section.keys {
            schema["properties"][key.leaf()] = key_schema(key);
        }
    }
    root
}

fn empty_section(description: &str) -> Value {
    json!({ "type": "object", "description": description, "properties": {}, "additionalProperties": false })
}

/// Returns the schema of the section `name`, and creates it if it does not exist yet.
fn get_or_insert_section<'a>(root: &'a mut Value, name: &str) -> &'a mut Value {
    name.split('.').fold(root, |parent, part| {
        if part == NAME_PLACEHOLDER {
            parent["propertyNames"] = json!({ "pattern": "^[a-z0-9_-]{1,64}$" });
            if !parent["additionalProperties"].is_object() {
                parent["additionalProperties"] = empty_section("");
            }
            return &mut parent["additionalProperties"];
        }
        if parent["properties"][part].is_null() {
            parent["properties"][part] = empty_section("");
        }
        &mut parent["properties"][part]
    })
}

fn key_schema(key: &KeySpec) -> Value {
    let mut schema = value_schema(key.value_type);
    schema["description"] = json!(format!("{} Allowed: {}.", key.description, key.value_type.describe_allowed()));
    if let Ok(Some(default)) = key.value_type.validate(&RawValue::Text(key.default.to_owned())) {
        schema["default"] = json!(default);
    }
    schema["x-change"] = json!(key.reload_behavior.as_str());
    schema
}

/// Returns the type and syntax of the values. It covers neither the ranges of durations and sizes, nor the constraints
/// between keys.
fn value_schema(value_type: ValueType) -> Value {
    match value_type {
        ValueType::Name => json!({ "type": "string", "pattern": "^[a-zA-Z0-9._-]{1,64}$" }),
        ValueType::OptionalName => json!({ "type": "string", "pattern": "^[a-zA-Z0-9._-]{0,64}$" }),
        ValueType::Path => json!({ "type": "string", "minLength": 1 }),
        ValueType::Secret | ValueType::Password => json!({ "type": "string", "writeOnly": true }),
        ValueType::OptionalText
        | ValueType::OptionalLines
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
        ValueType::AutoInteger { min, max } => {
            json!({ "type": ["integer", "string"], "minimum": min, "maximum": max, "pattern": "^auto$" })
        }
        ValueType::Limit { min } => json!({ "type": ["integer", "string"], "minimum": min, "pattern": "^unlimited$" }),
        ValueType::Duration { .. } => json!({ "type": "string", "pattern": "^[0-9]+ *(ms|s|m|h|d)$" }),
        ValueType::DurationLimit { .. } => json!({ "type": "string", "pattern": "^([0-9]+ *(ms|s|m|h|d)|unlimited)$" }),
        ValueType::DurationOrNever { .. } => json!({ "type": "string", "pattern": "^([0-9]+ *(ms|s|m|h|d)|never)$" }),
        ValueType::Durations { .. } => {
            json!({ "type": "array", "items": { "type": "string", "pattern": "^[0-9]+ *(ms|s|m|h|d)$" } })
        }
        ValueType::Size { .. } => json!({ "type": "string", "pattern": "^[0-9]+ *(B|KiB|MiB|GiB)$" }),
        ValueType::AutoSize { .. } => json!({ "type": "string", "pattern": "^([0-9]+ *(B|KiB|MiB|GiB)|auto)$" }),
        ValueType::SizeLimit { .. } => json!({ "type": "string", "pattern": "^([0-9]+ *(B|KiB|MiB|GiB)|unlimited)$" }),
        ValueType::Choice(words) => json!({ "enum": words }),
        ValueType::Choices(words) => json!({ "type": "array", "items": { "enum": words } }),
        ValueType::Grace => json!({ "type": "string", "pattern": "^([0-9.]+x|[+][0-9]+ *(ms|s|m|h|d))$" }),
    }
}
