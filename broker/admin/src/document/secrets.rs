//! References to secrets, such as `{"env": "NAME"}`. The client resolves them: a node never reads a variable or a file for a
//! document. One that arrives unresolved stands for the stored secret.

use rollcall_sinks::definition::REDACTED_PLACEHOLDER;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::kinds::EntryKind;
use crate::problem::Problem;

/// The only field that has a secret for each of its keys.
pub(super) const HEADERS_FIELD: &str = "headers";

/// Returns the path and the value of each place in a definition that can have a secret.
fn secret_places<'a>(kind: &EntryKind, definition: &'a mut Value) -> Vec<(Vec<&'a str>, &'a mut Value)> {
    let mut places = Vec::new();
    let fields = definition.as_object_mut().into_iter().flatten();
    for (field, value) in fields.filter(|(field, _)| kind.secret_fields.contains(&field.as_str())) {
        if field == HEADERS_FIELD {
            let headers = value.as_object_mut().into_iter().flatten();
            places.extend(headers.map(|(name, value)| (vec![HEADERS_FIELD, name.as_str()], value)));
        } else {
            places.push((vec![field.as_str()], value));
        }
    }
    places
}

fn is_redacted(value: &Value) -> bool {
    value.as_str().is_some_and(|text| text.contains(REDACTED_PLACEHOLDER))
}

/// Replaces each redacted secret by a reference to a variable.
pub(super) fn insert_references(kind: &EntryKind, name: &str, definition: &mut Value) {
    let key = kind.key_of(definition);
    for (path, value) in secret_places(kind, definition).into_iter().filter(|(_, value)| is_redacted(value)) {
        *value = json!({ "env": variable_name(key, name, &path.join("_")) });
    }
}

/// Returns a name such as `ROLLCALL_USERS_PUMP_7_PASSWORD`.
fn variable_name(key: &str, name: &str, field: &str) -> String {
    let text =
        format!("ROLLCALL_{key}_{name}_{field}").replace(|c: char| !c.is_ascii_alphanumeric(), "_").to_uppercase();
    // Otherwise `Pump.7` would get the password of `pump-7`.
    let is_unambiguous = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    if is_unambiguous { text } else { format!("{text}_{}", hex::encode_upper(&Sha256::digest(name)[..4])) }
}

/// Completes a definition with the stored one's values for unresolved references, and for kept fields that it leaves out.
pub(super) fn keep_stored_values(kind: &EntryKind, definition: &mut Value, stored: &Value) -> Result<(), Problem> {
    for (path, value) in secret_places(kind, definition) {
        let Some(variable) = value["env"].as_str() else { continue };
        // A user has one secret, however it is given.
        let stored = if path == ["password_hash"] {
            &stored["password"]
        } else {
            path.iter().fold(stored, |inner, key| &inner[key])
        };
        if stored.is_null() {
            return Err(Problem::invalid(format!(
                "{}: the variable {variable} is not set, and no value is stored",
                path.join(".")
            )));
        }
        *value = stored.clone();
    }
    for field in kind.kept_fields {
        let kept = stored.get(field).filter(|_| is_still_used(field, definition, stored));
        let Some(fields) = definition.as_object_mut() else { break };
        match (fields.get(*field), kept) {
            (Some(Value::Null), _) => drop(fields.shift_remove(*field)),
            (None, Some(value)) => drop(fields.insert((*field).to_owned(), value.clone())),
            _ => {}
        }
    }
    Ok(())
}

/// Returns whether what a stored secret belongs to is still in the definition.
fn is_still_used(field: &str, definition: &Value, stored: &Value) -> bool {
    let is_removed = |field: &str| definition[field].is_null() && !stored[field].is_null();
    let [host, stored_host] = [definition, stored].map(|entry| entry["url"].as_str()?.split(['/', '?']).nth(2));
    definition["type"] == stored["type"]
        && match field {
            "cert_key" => !is_removed("cert"),
            "secret" => !is_removed("username") && !is_removed("sasl"),
            HEADERS_FIELD => host == stored_host,
            _ => true,
        }
}
