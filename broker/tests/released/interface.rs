//! Routes, fields, configuration keys, flags and metrics may be added, but none may disappear.

use std::collections::BTreeSet;

use rollcall_testkit::binary::{rollcall_binary, workspace_root};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::external::{command, run_successfully};
use serde_json::Value;

use crate::{files_ending_with, read_json, read_text, released_path};

/// The recursion limit when walking a schema. Only one that refers to itself is deeper.
const MAX_SCHEMA_DEPTH: usize = 24;

#[track_caller]
fn assert_none_removed(old: &BTreeSet<String>, new: &BTreeSet<String>) {
    assert!(!old.is_empty(), "the released file lists nothing");
    let removed: Vec<_> = old.difference(new).collect();
    assert!(removed.is_empty(), "released, but no longer offered: {removed:#?}");
}

async fn run_rollcall(arguments: &[&str]) -> String {
    let output = run_successfully(command(&rollcall_binary().display().to_string(), arguments)).await;
    String::from_utf8(output.stdout).expect("invalid UTF-8")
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
    for (name, field) in object_entries(&schema["properties"]) {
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
    let old = read_json(&released_path("openapi.json"));
    let cluster = TestCluster::start(1).await;
    let new = cluster.nodes[0].api().get("openapi.json").await.expect("failed to get OpenAPI document");
    assert_none_removed(&with_corrections(http_interface_entries(&old)), &http_interface_entries(&new));
}

/// Corrects a mistake in the released document: it gave `health.state` the values of a firmware upgrade, which the
/// route never returned.
fn with_corrections(mut released: BTreeSet<String>) -> BTreeSet<String> {
    let entry = |value| format!("get /api/v1/cluster 200 application/json .health.state = \"{value}\"");
    for invalid in ["told", "upgrading", "succeeded", "failed"] {
        released.remove(&entry(invalid));
    }
    released.extend(["serving", "impaired", "not_serving"].map(entry));
    released
}

#[tokio::test]
async fn every_released_configuration_key_is_accepted() {
    run_rollcall(&["config", "--config", &released_path("config.toml").display().to_string()]).await;
    let new = serde_json::from_str(&run_rollcall(&["config", "--schema"]).await).expect("invalid JSON Schema");
    assert_none_removed(&schema_fields(&read_json(&released_path("config.schema.json"))), &schema_fields(&new));
}

#[test]
fn every_released_event_field_exists() {
    let old = read_json(&released_path("events.schema.json"));
    let new = read_json(&workspace_root().join("docs/events.schema.json"));
    assert_none_removed(&schema_fields(&old), &schema_fields(&new));
}

#[test]
fn every_released_metric_keeps_its_type_unit_and_labels() {
    let metrics = |text: String| -> BTreeSet<String> {
        let rows = text.lines().map(|line| line.split('|').map(str::trim).skip(1).take(4).collect::<Vec<_>>());
        let rows = rows.filter(|row| row.get(1).is_some_and(|kind| ["counter", "gauge", "histogram"].contains(kind)));
        rows.map(|row| row.join(" | ")).collect()
    };
    // A test of `cluster` checks that nodes export the table from which this document is generated.
    let new = read_text(&workspace_root().join("docs/metrics.md"));
    assert_none_removed(&metrics(read_text(&released_path("metrics.md.txt"))), &metrics(new));
}

/// Returns the subcommands and flags in a help text, each prefixed with `command`.
fn parse_help(command: &str, help: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut section = "";
    for line in help.lines().filter(|line| !line.is_empty()) {
        let indent = line.len() - line.trim_start().len();
        let words = line.split([' ', ',', '[', '=']).filter(|word| !word.is_empty());
        let names: Vec<&str> = match (section, indent) {
            (_, 0) => {
                section = line;
                continue;
            }
            ("Commands:", 2) => words.take(1).collect(),
            (_, 2 | 6) => words.take_while(|word| word.starts_with('-')).collect(),
            _ => continue,
        };
        found.extend(names.iter().map(|name| format!("{command} {name}")));
    }
    found
}

#[tokio::test]
async fn every_released_command_and_flag_exists() {
    for file in files_ending_with(&released_path("help"), ".txt") {
        let name = file.file_stem().and_then(|stem| stem.to_str()).expect("invalid file name");
        let mut arguments: Vec<&str> = name.splitn(2, '-').filter(|word| *word != "rollcall").collect();
        arguments.push("--help");
        assert_none_removed(&parse_help(name, &read_text(&file)), &parse_help(name, &run_rollcall(&arguments).await));
    }
}
