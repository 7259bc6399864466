//! Validates JSON against the subset of JSON Schema that the OpenAPI document uses.
//!
//! It is stricter than the standard in two ways. A field that a schema does not list is a violation, unless the schema
//! explicitly allows further ones. So is a keyword that is not implemented here, so that none is silently ignored.

use serde_json::{Map, Value};

/// The keywords that do not restrict a value. The names of properties are always plain strings.
const ANNOTATIONS: [&str; 6] = ["default", "description", "discriminator", "examples", "format", "propertyNames"];

/// A value does not match its schema.
#[derive(Debug, thiserror::Error)]
#[error("at {pointer:?}: {reason}")]
pub struct SchemaViolation {
    /// The JSON Pointer of the value.
    pointer: String,
    reason: String,
}

impl SchemaViolation {
    fn new(reason: String) -> Self {
        Self { pointer: String::new(), reason }
    }

    /// Prepends the field name or the index of the value's parent.
    fn within(self, segment: impl std::fmt::Display) -> Self {
        Self { pointer: format!("/{segment}{}", self.pointer), ..self }
    }
}

/// Validates `value` against `schema`, whose references are resolved in `document`.
pub(super) fn validate(document: &Value, schema: &Value, value: &Value) -> Result<(), SchemaViolation> {
    for (keyword, argument) in schema.as_object().into_iter().flatten() {
        let is_satisfied = match keyword.as_str() {
            "$ref" => validate(document, resolve(document, argument)?, value).map(|()| true)?,
            "oneOf" => validate_one_of(document, argument, value).map(|()| true)?,
            "type" => one_or_many(argument).iter().any(|name| has_type(value, name)),
            "enum" => one_or_many(argument).contains(value),
            "minimum" => value.as_f64().is_none_or(|number| Some(number) >= argument.as_f64()),
            "maximum" => value.as_f64().is_none_or(|number| Some(number) <= argument.as_f64()),
            "required" => value.as_object().is_none_or(|fields| has_fields(fields, argument)),
            // These apply to the parts of the value, below.
            "items" | "properties" | "additionalProperties" => true,
            _ if ANNOTATIONS.contains(&keyword.as_str()) => true,
            _ => return Err(SchemaViolation::new(format!("the keyword {keyword} is not implemented"))),
        };
        if !is_satisfied {
            return Err(SchemaViolation::new(format!("{value} violates {keyword}: {argument}")));
        }
    }
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        validate(document, &schema["items"], item).map_err(|violation| violation.within(index))?;
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        validate_field(document, schema, name, field).map_err(|violation| violation.within(name))?;
    }
    Ok(())
}

fn validate_field(document: &Value, object: &Value, name: &str, value: &Value) -> Result<(), SchemaViolation> {
    let additional = object.get("additionalProperties").filter(|schema| **schema != false);
    match object["properties"].get(name).or(additional) {
        Some(schema) => validate(document, schema, value),
        None if object["type"] == "object" => Err(SchemaViolation::new("the field is not documented".to_owned())),
        None => Ok(()),
    }
}

fn validate_one_of(document: &Value, branches: &Value, value: &Value) -> Result<(), SchemaViolation> {
    let branches = one_or_many(branches);
    let violations: Vec<_> = branches.iter().filter_map(|branch| validate(document, branch, value).err()).collect();
    match branches.len() - violations.len() {
        1 => Ok(()),
        matching => Err(SchemaViolation::new(format!("{value} matches {matching} branches of oneOf: {violations:#?}"))),
    }
}

fn resolve<'a>(document: &'a Value, reference: &Value) -> Result<&'a Value, SchemaViolation> {
    let target = reference.as_str().and_then(|path| document.pointer(path.trim_start_matches('#')));
    target.ok_or_else(|| SchemaViolation::new(format!("the schema {reference} does not exist")))
}

fn one_or_many(argument: &Value) -> &[Value] {
    argument.as_array().map_or(std::slice::from_ref(argument), Vec::as_slice)
}

fn has_fields(fields: &Map<String, Value>, names: &Value) -> bool {
    one_or_many(names).iter().filter_map(Value::as_str).all(|name| fields.contains_key(name))
}

fn has_type(value: &Value, name: &Value) -> bool {
    match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => name == "number" || (name == "integer" && !number.is_f64()),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_keyword_accepts_one_value_and_rejects_another() {
        let document = json!({ "Text": { "type": "string" } });
        let object = json!({ "type": "object", "required": ["a"], "properties": { "a": { "type": "integer" } } });
        for (schema, valid, invalid) in [
            (json!({ "$ref": "#/Text" }), json!("a"), json!(1)),
            (json!({ "type": ["integer", "null"] }), json!(null), json!(1.5)),
            (json!({ "enum": ["a"] }), json!("a"), json!("b")),
            (json!({ "minimum": 0 }), json!(0), json!(-1)),
            (json!({ "maximum": 2 }), json!(2), json!(3)),
            (json!({ "items": { "type": "string" } }), json!(["a"]), json!(["a", 1])),
            (json!({ "oneOf": [{ "type": "number" }, { "type": "integer" }] }), json!(1.5), json!(1)),
            (json!({ "additionalProperties": { "type": "string" } }), json!({ "a": "b" }), json!({ "a": 1 })),
            (object.clone(), json!({ "a": 1 }), json!({})),
            (object.clone(), json!({ "a": 1 }), json!({ "a": "1" })),
            (object, json!({ "a": 1 }), json!({ "a": 1, "undocumented": 2 })),
        ] {
            assert!(validate(&document, &schema, &valid).is_ok(), "{schema} rejects {valid}");
            assert!(validate(&document, &schema, &invalid).is_err(), "{schema} accepts {invalid}");
        }
        assert!(validate(&document, &json!({ "pattern": "a" }), &json!("a")).is_err());
    }
}
