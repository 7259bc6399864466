//! Tests that the former names of renamed keys keep working in every source and every output.

use std::collections::BTreeSet;

use serde_json::Value;

use super::*;

/// Returns the former and current name of each renamed key, for the listener `tcp`, with a valid non-default value.
fn renamed_keys() -> Vec<(String, String, String)> {
    let renamed = table::keys().filter_map(|key| {
        let name = key.name.replace("NAME", "tcp");
        Some((key.former_name(&name)?, name, non_default_value(key)))
    });
    renamed.collect()
}

fn non_default_value(key: &KeySpec) -> String {
    match key.value_type {
        ValueType::Bool => (key.default != "true").to_string(),
        ValueType::Integer { .. } => (key.default.parse::<u64>().unwrap() + 1).to_string(),
        ValueType::Duration { .. } => format_duration(parse_duration(key.default).unwrap() + Duration::from_millis(1)),
        ValueType::Durations { .. } => "1s,2s".to_owned(),
        ValueType::Size { .. } => format_size(parse_size(key.default).unwrap() + 1),
        ValueType::Choice(words) => words.iter().find(|word| **word != key.default).unwrap().to_string(),
        _ => sample_value(key).to_owned(),
    }
}

#[test]
fn former_names_are_accepted_in_every_source() {
    let dir = tempfile::tempdir().unwrap();
    let defaults = format!("{:?}", load_with_set(&[]).unwrap().config);
    for (former, current, value) in renamed_keys() {
        let expected = load_with_set(&[&format!("{current}={value}")]).unwrap();
        // `Debug` does not show the value of a secret, but it does show that it is set.
        assert_ne!(format!("{:?}", expected.config), defaults, "{current}");
        let variable = format!("ROLLCALL__{}", former.replace('.', "__").to_uppercase());
        for sources in [
            write_config_file(&dir, &format!("{former} = \"{value}\"")),
            ConfigSources { env: [(variable, value.clone())].into(), ..ConfigSources::default() },
            ConfigSources { set: vec![format!("{former}={value}")], ..ConfigSources::default() },
        ] {
            let actual = EffectiveConfig::load(&sources).unwrap();
            assert_eq!(format!("{:?}", actual.config), format!("{:?}", expected.config), "{sources:?}");
            assert_eq!(actual.setting(&former).unwrap().value, expected.settings[&current].value, "{sources:?}");
        }
    }
}

#[test]
fn renamed_keys_set_their_fields() {
    let set = ["access.wrong_burst=7", "sinks.at_once=3", "sinks.lock=90s", "devices.firmware_url=2h"];
    let config = load_with_set(&set).unwrap().config;
    assert_eq!(config.access.failed_login_burst, 7);
    assert_eq!(config.sinks.max_concurrent_requests, 3);
    assert_eq!(config.sinks.visibility_timeout, Duration::from_secs(90));
    assert_eq!(config.devices.firmware_url_ttl, Duration::from_secs(7_200));
}

#[test]
fn no_two_keys_or_sections_share_a_name() {
    let keys = table::keys().flat_map(|key| [Some(key.name.clone()), key.former_name(&key.name)]).flatten();
    let mut names = BTreeSet::new();
    for name in keys.chain(table::sections().iter().map(|section| section.name.clone())) {
        assert!(names.insert(name.clone()), "{name}");
    }
}

#[test]
fn different_values_under_both_names_in_one_source_are_rejected() {
    assert_eq!(
        load_error_text(&["sinks.at_once=3", "sinks.max_concurrent_requests=4"]),
        "sinks.at_once (--set) is the former name of sinks.max_concurrent_requests (--set), but their values differ: \
         set only sinks.max_concurrent_requests"
    );
    let dir = tempfile::tempdir().unwrap();
    let sources = write_config_file(&dir, "[listeners.a]\nmax_packet_size = \"1MiB\"\nmax_packet = \"2MiB\"\n");
    let text = EffectiveConfig::load(&sources).unwrap_err().to_string();
    assert!(text.contains("rollcall.toml:3) is the former name of listeners.a.max_packet_size"), "{text}");

    let env = [("ROLLCALL__ACCESS__SAS__SECOND_KEY", "s3cret-1"), ("ROLLCALL__ACCESS__SAS__SECONDARY_KEY", "s3cret-2")];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let text = EffectiveConfig::load(&ConfigSources { env, ..ConfigSources::default() }).unwrap_err().to_string();
    assert!(text.contains("their values differ") && !text.contains("s3cret"), "{text}");
}

#[test]
fn equal_values_under_both_names_are_accepted() {
    let effective = load_with_set(&["sinks.lock=5s", "sinks.lock=120s", "sinks.visibility_timeout=2m"]).unwrap();
    assert_eq!(effective.config.sinks.visibility_timeout, Duration::from_secs(120));
}

#[test]
fn later_source_overrides_earlier_one_under_either_name() {
    let dir = tempfile::tempdir().unwrap();
    for (in_file, in_set) in [("at_once", "max_concurrent_requests"), ("max_concurrent_requests", "at_once")] {
        let mut sources = write_config_file(&dir, &format!("sinks.{in_file} = 3"));
        sources.set = vec![format!("sinks.{in_set}=4")];
        assert_eq!(EffectiveConfig::load(&sources).unwrap().config.sinks.max_concurrent_requests, 4);
    }
}

#[test]
fn invalid_value_error_uses_the_name_as_written() {
    let text = load_error_text(&["sinks.at_once=0"]);
    assert_eq!(text, "sinks.at_once = \"0\" (--set): allowed is a whole number from 1 to 256");
}

#[test]
fn listing_has_renamed_keys_under_both_names() {
    for (former, current, value) in renamed_keys() {
        let listing = serde_json::to_value(load_with_set(&[&format!("{current}={value}")]).unwrap().listing()).unwrap();
        let entry = |key: &str| listing.as_array().unwrap().iter().find(|entry| entry["key"] == key).unwrap();
        let mut expected = entry(&current).clone();
        assert_eq!(expected["is_default"], false, "{current}");
        expected["key"] = former.clone().into();
        expected["replaced_by"] = current.into();
        assert_eq!(*entry(&former), expected);
    }
}

#[test]
fn reload_reports_renamed_keys_under_both_names() {
    let running = load_with_set(&["sinks.lock=5s"]).unwrap();
    let set = ["sinks.visibility_timeout=5s", "sinks.at_once=3", "listeners.tcp.max_subscriptions=5"];
    let (reloaded, changes) = running.apply_reload(&load_with_set(&set).unwrap()).unwrap();
    assert_eq!(changes.applied, ["listeners.tcp.max_filters", "listeners.tcp.max_subscriptions"]);
    assert_eq!(changes.needs_restart, ["sinks.at_once", "sinks.max_concurrent_requests"]);
    assert_eq!(reloaded.config.listeners["tcp"].max_subscriptions, 5);
    assert_eq!(reloaded.config.sinks.max_concurrent_requests, 16);
}

#[test]
fn schema_allows_the_same_values_under_former_names() {
    let schema = json_schema();
    for key in table::keys() {
        let Some(former_name) = key.former_name(&key.name) else { continue };
        let former = key_schema(&schema, &former_name);
        let mut expected = key_schema(&schema, &key.name).clone();
        expected["description"] = former["description"].clone();
        expected["deprecated"] = Value::Bool(true);
        expected["x-replaced-by"] = key.leaf().into();
        assert_eq!(*former, expected);
    }
}

/// The chart renders former names, so that an older image accepts its configuration.
#[test]
fn helm_chart_knows_every_former_name() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../helm/rollcall/files/former-keys");
    let listed: BTreeSet<String> = fs::read_to_string(path).unwrap().lines().map(str::to_owned).collect();
    let declared = table::keys().filter_map(|key| Some(format!("{}: {}", key.name, key.former_leaf?))).collect();
    assert_eq!(listed, declared, "run helm/generate");
}
