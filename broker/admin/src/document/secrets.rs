//! References to secrets, such as `{"env": "NAME"}`. The client resolves them: a node never reads a variable or a file for a
//! document. One that arrives unresolved stands for the stored secret, unless that is known to come from elsewhere.

use std::collections::BTreeMap;

use rollcall_access::registry::export_variable;
use rollcall_sinks::definition::REDACTED_PLACEHOLDER;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::plan::blank_values::{describe_invisible_end, describe_unrendered};
use crate::problem::Problem;
use crate::resources::Resource;
use crate::resources::ownership::{SecretReference, SecretReferences};

/// The only field that has a secret for each of its keys.
pub(super) const HEADERS_FIELD: &str = "headers";

/// The limit for the name of a variable or the path of a file.
const MAX_REFERENCE_BYTES: usize = 4_096;

/// How a definition gives one secret.
#[derive(Clone)]
enum SecretSource {
    /// The value itself, or null to remove it.
    Literal,
    Resolved(SecretReference),
    UnsetVariable(String),
}

/// How a definition gives its secrets, by the path of the field. It has none for a secret that is left out or redacted.
#[derive(Clone)]
pub(super) struct SecretSources(BTreeMap<String, SecretSource>);

impl SecretSources {
    /// `resolved` has the references that the client has replaced by their values.
    ///
    /// # Errors
    /// Fails for a literal secret that anybody could guess, because it is the text of a reference or of a template.
    pub fn of(resource: &Resource, definition: &mut Value, resolved: Option<&RawValue>) -> Result<Self, Problem> {
        let resolved = resolved.map(|references| serde_json::from_str::<SecretReferences>(references.get()));
        let mut resolved = resolved.transpose().map_err(Problem::invalid_json)?.unwrap_or_default();
        let mut sources = BTreeMap::new();
        for (path, value) in secret_places(resource, definition) {
            let path = path.join(".");
            let source = if let Some(variable) = value["env"].as_str() {
                SecretSource::UnsetVariable(variable.to_owned())
            } else if let Some(reference) = resolved.remove(&path) {
                let (SecretReference::Env(text) | SecretReference::File(text)) = &reference;
                if text.len() > MAX_REFERENCE_BYTES {
                    return Err(Problem::invalid(format!("{path}: a reference may have {MAX_REFERENCE_BYTES} bytes")));
                }
                SecretSource::Resolved(reference)
            } else if is_redacted(value) {
                continue;
            } else {
                value.as_str().map_or(Ok(()), |secret| check_literal(&path, secret))?;
                SecretSource::Literal
            };
            sources.insert(path, source);
        }
        Ok(SecretSources(sources))
    }

    /// Returns whether the definition has the value of any secret.
    pub fn gives_any(&self) -> bool {
        self.0.values().any(|source| !matches!(source, SecretSource::UnsetVariable(_)))
    }

    pub fn referenced_fields(&self) -> Vec<&str> {
        let resolved = self.0.iter().filter(|(_, source)| matches!(source, SecretSource::Resolved(_)));
        resolved.map(|(path, _)| path.as_str()).collect()
    }

    /// Returns a sentence for each unset variable whose secret is known to come from another variable, or from a file.
    /// `recorded` has the references of each owner.
    pub fn describe_unset_variables(&self, key: &str, name: &str, recorded: &[&SecretReferences]) -> Vec<String> {
        let describe = |(path, source): (&String, &SecretSource)| {
            let SecretSource::UnsetVariable(variable) = source else { return None };
            // An export has this name wherever it cannot have the recorded reference.
            if *variable == export_variable(key, name, path) {
                return None;
            }
            let known = recorded.iter().copied().flatten().filter(|(other, _)| is_same_secret(path, other));
            let known: Vec<_> = known.map(|(_, reference)| reference).collect();
            let origin = known.first().filter(|_| !known.contains(&&SecretReference::Env(variable.clone())))?;
            Some(format!(
                "{path}: the variable {variable} is not set, and the stored secret came from {origin}. An apply refuses \
                 that: set {variable}"
            ))
        };
        self.0.iter().filter_map(describe).collect()
    }

    /// Returns where the secrets come from once the definition is applied. `has_changed` says whether that changes the entry.
    pub fn references_to_record(&self, previous: Option<&SecretReferences>, has_changed: bool) -> SecretReferences {
        let mut references = previous.cloned().unwrap_or_default();
        for (path, source) in &self.0 {
            match source {
                SecretSource::Resolved(reference) => {
                    references.retain(|other, _| !is_same_secret(path, other));
                    references.insert(path.clone(), reference.clone());
                }
                SecretSource::Literal if has_changed => references.retain(|other, _| !is_same_secret(path, other)),
                SecretSource::Literal | SecretSource::UnsetVariable(_) => {}
            }
        }
        references
    }
}

/// A user has one secret, however it is given.
fn is_same_secret(path: &str, other: &str) -> bool {
    path == other || [path, other].iter().all(|path| ["password", "password_hash"].contains(path))
}

fn check_literal(path: &str, secret: &str) -> Result<(), Problem> {
    // A PEM key does end with a line break.
    let invisible_end = describe_invisible_end(secret).filter(|_| path == "password");
    let empty = (path.starts_with(HEADERS_FIELD) && secret.trim().is_empty()).then_some("it is empty");
    let variable = has_shell_variable(path, secret).then_some("a variable is not replaced here: write {env: NAME}");
    let mistake = describe_unrendered(secret).or(invisible_end).or(empty).or(variable);
    mistake.map_or(Ok(()), |mistake| {
        Err(Problem::invalid(format!("{path}: {mistake}. If it really is the secret, read it from a variable")))
    })
}

/// Returns whether a secret is a shell's variable. In a header or a URL, a part is enough, as in `Bearer $TOKEN`.
fn has_shell_variable(path: &str, secret: &str) -> bool {
    let has_parts = path.starts_with(HEADERS_FIELD) || path.ends_with("url");
    is_shell_variable(secret) || (has_parts && secret.split([' ', ':', '@', '=', '&', '/']).any(is_shell_variable))
}

/// Recognizes `$NAME`, `${NAME}`, `$env:NAME` and `%NAME%`. The name is in capitals, has an underscore or says what it
/// holds, unlike in `$ecret`.
fn is_shell_variable(text: &str) -> bool {
    let forms = [("${", "}"), ("$env:", ""), ("$", ""), ("%", "%")];
    forms.iter().filter_map(|(start, end)| text.strip_prefix(start)?.strip_suffix(end)).any(|name| {
        let is_identifier = name.starts_with(|first: char| first.is_ascii_alphabetic())
            && name.chars().all(|character| character.is_ascii_alphanumeric() || character == '_');
        let says_secret = ["password", "secret", "token"].iter().any(|word| name.to_lowercase().contains(word));
        is_identifier && (says_secret || name.contains('_') || !name.contains(char::is_lowercase))
    })
}

/// Returns the path and the value of each place in a definition that can have a secret.
fn secret_places<'a>(resource: &Resource, definition: &'a mut Value) -> Vec<(Vec<&'a str>, &'a mut Value)> {
    let mut places = Vec::new();
    let fields = definition.as_object_mut().into_iter().flatten();
    for (field, value) in fields.filter(|(field, _)| resource.secret_fields.contains(&field.as_str())) {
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

/// Replaces each secret by the reference that it was read from, or else, if it is redacted, by one to a new variable.
pub(super) fn insert_references(resource: &Resource, name: &str, definition: &mut Value, recorded: &SecretReferences) {
    let key = resource.key_of(definition);
    // A user's definition has only a redacted password, even if it was given as a hash.
    if let Some(fields) = definition.as_object_mut().filter(|_| recorded.contains_key("password_hash")) {
        let password = fields.shift_remove("password").unwrap_or_default();
        fields.shift_insert(0, "password_hash".to_owned(), password);
    }
    for (path, value) in secret_places(resource, definition) {
        if let Some(reference) = recorded.get(&path.join(".")) {
            *value = json!(reference);
        } else if is_redacted(value) {
            *value = json!({ "env": export_variable(key, name, &path.join(".")) });
        }
    }
}

/// Completes a definition with the stored one's values for unresolved references, and for kept fields that it leaves out.
pub(super) fn keep_stored_values(resource: &Resource, definition: &mut Value, stored: &Value) -> Result<(), Problem> {
    for (path, value) in secret_places(resource, definition) {
        let Some(variable) = value["env"].as_str() else { continue };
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
    for field in resource.kept_fields {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_variable_is_no_secret() {
        for secret in
            ["$PUMP_PASSWORD", "$PASSWORD", "$pump_password", "$pumpPassword", "${PUMP}", "%PUMP%", "$env:PUMP"]
        {
            assert!(check_literal("password", secret).is_err(), "{secret}");
        }
        assert!(check_literal("headers.authorization", "Bearer ${TOKEN}").is_err());
        assert!(check_literal("url", "postgres://app:$PGPASSWORD@db/app").is_err());
    }

    #[test]
    fn secret_may_have_a_dollar_sign() {
        for secret in ["$ecret", "pa$$WORD", "$100", "$", "a:$B", "100%"] {
            assert!(check_literal("password", secret).is_ok(), "{secret}");
        }
        assert!(check_literal("url", "https://example.com/%C3%A4/$batch?$top=1").is_ok());
    }
}
