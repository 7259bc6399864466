//! Finds what a template or an editor has left in a definition: blank values, placeholders and typographic quotes.

use serde_json::Value;

use crate::problem::Problem;
use crate::resources::{BlankValue, Resource};

/// The fields that are compared with names or topics, so that one wrong character makes them match nothing.
const MATCHED_FIELDS: [&str; 9] = [
    "username",
    "client_id",
    "resources",
    "templates",
    "filter",
    "messages",
    "client_id_prefix",
    "subject_begins_with",
    "subject_ends_with",
];

/// Refuses the null and empty fields that could widen access, and returns a warning for each harmless one.
pub(super) fn check_blank_values(
    resource: &Resource,
    name: &str,
    definition: &Value,
    stored: &Value,
) -> Result<Vec<String>, Problem> {
    if (resource.is_union)(name) && definition.is_null() {
        return Ok(vec!["it has no value, so it counts as an empty list".to_owned()]);
    }
    let mut warnings = Vec::new();
    let fields = definition.as_object().into_iter().flatten();
    // An export has whatever a `PUT` has stored.
    for (field, value) in fields.filter(|(field, value)| stored.get(field) != Some(value)) {
        if !is_blank(value) {
            let mistake =
                find_in_texts(value, describe_invisible_end).filter(|_| MATCHED_FIELDS.contains(&field.as_str()));
            mistake.map_or(Ok(()), |mistake| Err(Problem::invalid(format!("{field}: {mistake}"))))?;
            continue;
        }
        let state = if value.is_null() { "has no value" } else { "is empty" };
        match (resource.blank_value)(field, definition) {
            BlankValue::Meaningful => {}
            BlankValue::Default => warnings.push(format!("{field}: it {state}: give a value, or leave the field out")),
            BlankValue::Refused => {
                return Err(Problem::invalid(format!(
                    "{field}: it {state}: give a value, or leave the field out if that is what you mean"
                )));
            }
        }
    }
    Ok(warnings)
}

fn is_blank(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.trim().is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Returns a warning for each field of a redacted definition with text that was probably not meant literally.
pub(super) fn warn_about_unrendered_text(definition: &Value) -> Vec<String> {
    let fields = definition.as_object().into_iter().flatten();
    fields
        .filter_map(|(field, value)| Some(format!("{field}: {}", find_in_texts(value, describe_unrendered)?)))
        .collect()
}

fn find_in_texts(value: &Value, describe: fn(&str) -> Option<&'static str>) -> Option<&'static str> {
    match value {
        Value::String(text) => describe(text),
        Value::Array(items) => items.iter().find_map(|item| find_in_texts(item, describe)),
        Value::Object(fields) => fields.values().find_map(|field| find_in_texts(field, describe)),
        Value::Null | Value::Bool(_) | Value::Number(_) => None,
    }
}

/// Returns a sentence if a text begins or ends with a character that nobody sees. A plain space needs quotes, so it is meant.
pub(in crate::document) fn describe_invisible_end(text: &str) -> Option<&'static str> {
    let is_invisible = |character: char| {
        (character.is_whitespace() && character != ' ') || matches!(character, '\u{200b}' | '\u{feff}')
    };
    let has_invisible_end = text.starts_with(is_invisible) || text.ends_with(is_invisible);
    has_invisible_end
        .then_some("it begins or ends with a line break or an invisible character, as after | or > without -")
}

/// Returns why a text looks like something that should have been replaced or removed before it got here.
pub(in crate::document) fn describe_unrendered(text: &str) -> Option<&'static str> {
    let compact = text.replace(char::is_whitespace, "").replace(['"', '\''], "").to_ascii_lowercase();
    let encloses = |start: &str, end: &str| compact.split_once(start).is_some_and(|(_, rest)| rest.contains(end));
    if encloses("{env:", "}") || encloses("{file:", "}") {
        return Some("a reference in quotes is plain text: write only the reference, without quotes");
    }
    // `<no value>` is what Go's templates, and so Helm, write for a missing variable.
    if encloses("{{", "}}") || compact.contains("<novalue>") || (compact.starts_with("$(") && compact.ends_with(')')) {
        return Some("it has a template that was not rendered");
    }
    let has_quotes = compact.starts_with(['“', '‘', '„']) && compact.ends_with(['”', '’', '“']);
    has_quotes.then_some("its typographic quotes are a part of the text: use straight ones")
}
