//! Rewrites the schemas that utoipa derives into forms that validators and client generators handle correctly.

use serde_json::{Map, Value, json};

/// The prefix of the names that utoipa gives to each instance of [`List`](crate::paging::List).
const LIST_PREFIX: &str = "List_";

/// Returns the target of a `$ref` to the schema called `name`.
pub(super) fn schema_path(name: &str) -> String {
    format!("#/components/schemas/{name}")
}

/// Makes each list refer to the schema of its items. utoipa copies it, so generators would create a second type.
pub(super) fn reference_list_items(schemas: &mut Value) {
    let names: Vec<String> = schemas.as_object().into_iter().flat_map(Map::keys).cloned().collect();
    for name in &names {
        if let Some(item) = name.strip_prefix(LIST_PREFIX).filter(|item| schemas.get(item).is_some()) {
            schemas[name]["properties"]["items"]["items"] = json!({ "$ref": schema_path(item) });
        }
    }
}

/// Replaces each schema that is an `allOf`, which utoipa derives for `#[serde(flatten)]`, by one object with all fields.
///
/// A part that is also a request body has `additionalProperties: false`, and so would reject the other parts' fields.
pub(super) fn merge_flattened_structs(document: &mut Value) {
    let schemas = document["components"]["schemas"].as_object().into_iter().flatten();
    let merged: Vec<_> = schemas
        .filter(|(_, schema)| schema.get("allOf").is_some())
        .map(|(name, schema)| (name.clone(), merge_parts(document, schema)))
        .collect();
    for (name, schema) in merged {
        document["components"]["schemas"][name] = schema;
    }
}

fn merge_parts(document: &Value, schema: &Value) -> Value {
    let mut properties = Map::new();
    let mut required = Vec::new();
    let mut parts = vec![schema];
    while let Some(part) = parts.pop() {
        parts.extend(part["$ref"].as_str().and_then(|path| document.pointer(path.trim_start_matches('#'))));
        parts.extend(part["allOf"].as_array().into_iter().flatten());
        for (name, property) in part["properties"].as_object().into_iter().flatten() {
            // The outer struct comes first, and its field replaces an inner one of the same name.
            properties.entry(name).or_insert_with(|| property.clone());
        }
        required.extend(part["required"].as_array().into_iter().flatten());
    }
    let mut merged = json!({ "type": "object", "required": required, "properties": properties });
    if let Some(description) = schema.get("description") {
        merged["description"] = description.clone();
    }
    merged
}

/// States that objects without listed fields can have any. Some generators would otherwise take them to be empty.
pub(super) fn open_free_form_objects(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.values_mut().for_each(open_free_form_objects);
            if fields.get("type").is_some_and(|kind| kind == "object") && !fields.contains_key("properties") {
                fields.entry("additionalProperties").or_insert(Value::Bool(true));
            }
        }
        Value::Array(items) => items.iter_mut().for_each(open_free_form_objects),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Marks uploads and downloads as binary. utoipa describes them as text, which generated clients would decode.
pub(super) fn mark_files_as_binary(document: &mut Value) {
    const FILE_SCHEMAS: [&str; 3] = [
        "/requestBody/content/application~1octet-stream/schema",
        "/requestBody/content/text~1csv/schema",
        "/responses/200/content/application~1octet-stream/schema",
    ];
    let items = document["paths"].as_object_mut().into_iter().flat_map(Map::values_mut);
    for operation in items.filter_map(Value::as_object_mut).flat_map(Map::values_mut) {
        for pointer in FILE_SCHEMAS {
            if let Some(schema) = operation.pointer_mut(pointer) {
                schema["format"] = "binary".into();
            }
        }
    }
}
