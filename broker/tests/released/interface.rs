//! Routes, fields, configuration keys, flags and metrics may be added, but none may disappear.

use std::collections::BTreeSet;
use std::path::PathBuf;

use rollcall_testkit::binary::{read_source, workspace_root};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::released::{RecordedRelease, list_dir, read_json, run_rollcall, subcommands_and_flags};
use serde_json::Value;

/// The recursion limit when walking a schema. Only one that refers to itself is deeper.
const MAX_SCHEMA_DEPTH: usize = 24;

#[track_caller]
fn assert_none_removed(old: &BTreeSet<String>, new: &BTreeSet<String>) {
    assert!(!old.is_empty(), "the released file lists nothing");
    let removed: Vec<_> = old.difference(new).collect();
    assert!(removed.is_empty(), "released, but no longer offered: {removed:#?}");
}

fn released_file(name: &str) -> PathBuf {
    RecordedRelease::latest().dir.join(name)
}

fn object_entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn array_items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Adds the path of every field and enum value of a JSON Schema, however its definitions are named or arranged.
fn collect_fields(document: &Value, schema: &Value, path: &str, depth: usize, found: &mut BTreeSet<String>) {
    if depth > MAX_SCHEMA_DEPTH || !schema.is_object() {
        return;
    }
    let referenced = schema["$ref"].as_str().and_then(|target| document.pointer(target.trim_start_matches('#')));
    let variants = ["oneOf", "anyOf", "allOf"].into_iter().flat_map(|key| array_items(&schema[key]));
    for part in variants.chain(referenced).chain([&schema["items"], &schema["additionalProperties"]]) {
        collect_fields(document, part, path, depth + 1, found);
    }
    found.extend(array_items(&schema["enum"]).map(|value| format!("{path} = {value}")));
    // The release itself has marked the former names of its keys as replaced. The changelog lists them.
    for (name, field) in object_entries(&schema["properties"]).filter(|(_, field)| field["x-replaced-by"].is_null()) {
        let path = format!("{path}.{name}");
        collect_fields(document, field, &path, depth + 1, found);
        found.insert(path);
    }
}

fn schema_fields(document: &Value) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    collect_fields(document, document, "", 0, &mut found);
    found
}

/// Returns one line for each route, parameter, field and enum value of an OpenAPI document.
fn http_interface_entries(document: &Value) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (path, methods) in object_entries(&document["paths"]) {
        for (method, operation) in object_entries(methods) {
            let route = format!("{method} {path}");
            found.extend(
                array_items(&operation["parameters"]).map(|parameter| format!("{route} ? {}", parameter["name"])),
            );
            let responses = object_entries(&operation["responses"]).map(|(status, body)| (status.as_str(), body));
            for (part, body) in responses.chain([("request", &operation["requestBody"])]) {
                for (media_type, content) in object_entries(&body["content"]) {
                    let path = format!("{route} {part} {media_type} ");
                    collect_fields(document, &content["schema"], &path, 0, &mut found);
                }
            }
            found.insert(route);
        }
    }
    found
}

#[tokio::test]
async fn every_released_route_parameter_and_field_exists() {
    let old = http_interface_entries(&read_json(&released_file("openapi.json")));
    let cluster = TestCluster::start(1).await;
    let new = cluster.nodes[0].api().get("openapi.json").await.expect("failed to get OpenAPI document");
    assert_none_removed(&old, &http_interface_entries(&new));
}

#[tokio::test]
async fn every_released_configuration_key_is_accepted() {
    run_rollcall(&["config", "--config", &released_file("config.toml").display().to_string()]).await;
    let old = read_json(&released_file("config.schema.json"));
    let new = serde_json::from_str(&run_rollcall(&["config", "--schema"]).await).expect("invalid JSON Schema");
    assert_none_removed(&schema_fields(&old), &schema_fields(&new));
}

#[test]
fn every_released_event_field_exists() {
    let old = schema_fields(&read_json(&released_file("events.schema.json")));
    let new = read_json(&workspace_root().join("docs/events.schema.json"));
    assert_none_removed(&old, &schema_fields(&new));
}

#[test]
fn every_released_metric_keeps_its_type_unit_and_labels() {
    let metrics = |text: String| -> BTreeSet<String> {
        let rows = text.lines().map(|line| line.split('|').map(str::trim).skip(1).take(4).collect::<Vec<_>>());
        let rows = rows.filter(|row| row.get(1).is_some_and(|kind| ["counter", "gauge", "histogram"].contains(kind)));
        rows.map(|row| row.join(" | ")).collect()
    };
    // A test of `cluster` checks that nodes export the table from which this document is generated.
    let new = metrics(read_source(&workspace_root().join("docs/reference/metrics.md")));
    assert_none_removed(&metrics(read_source(&released_file("metrics.md.txt"))), &new);
}

#[tokio::test]
async fn every_released_command_and_flag_exists() {
    for file in list_dir(&released_file("help")) {
        let old = read_source(&file);
        let usage = old.lines().find_map(|line| line.strip_prefix("Usage: rollcall ")).expect("no usage line");
        let words: Vec<_> = usage.split(' ').take_while(|word| word.starts_with(char::is_lowercase)).collect();
        let new = run_rollcall(&[&words[..], &["--help"]].concat()).await;
        let names = |help: &str| subcommands_and_flags(help).iter().map(|name| format!("{words:?} {name}")).collect();
        assert_none_removed(&names(&old), &names(&new));
    }
}
