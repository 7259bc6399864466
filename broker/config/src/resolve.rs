//! Resolves the assignments of all sources into the effective configuration, and records the origin of each value.

use std::collections::{BTreeMap, BTreeSet};

use toml::{Table, Value};

use super::error::{ConfigError, ConfigErrors};
use super::key::KeySpec;
use super::sections::Config;
use super::source::{Assignment, ConfigSources, ValueOrigin};
use super::table::{LISTENERS_SECTION, NAMED_SECTIONS, find_key, keys, split_named_key};
use super::value_type::{InvalidValue, RawValue, ValueType};
use super::{listener_defaults, memory_defaults, validation};

/// The listener that exists if none is configured.
const DEFAULT_LISTENER: &str = "tcp";

/// Settings by the full name of their key, with the names of listeners and bridges in place of `NAME`.
pub(super) type SettingsByName = BTreeMap<String, ResolvedSetting>;

/// The validated value of one key, and where it was set.
#[derive(Clone, Debug)]
pub struct ResolvedSetting {
    pub key: &'static KeySpec,
    /// `None` if the key is not set.
    pub value: Option<Value>,
    pub origin: ValueOrigin,
}

impl ResolvedSetting {
    /// Returns whether the value must not be displayed: it is a secret, or a URL that contains one.
    pub fn is_secret(&self) -> bool {
        self.key.value_type.is_secret() || self.redacted_url().is_some()
    }

    /// Returns the value with its credentials hidden, if it is a URL that has any.
    pub(super) fn redacted_url(&self) -> Option<String> {
        self.key.value_type.redacted_url(self.value.as_ref()?.as_str()?)
    }
}

/// A validated configuration, both as typed sections and as individual settings with their origins.
#[derive(Clone, Debug)]
pub struct EffectiveConfig {
    pub config: Config,
    /// Every key's setting, by its full name, such as `listeners.tcp.bind`.
    pub settings: BTreeMap<String, ResolvedSetting>,
}

impl EffectiveConfig {
    /// Reads all sources, applies the defaults, and validates the result.
    ///
    /// # Errors
    /// Returns all unknown keys and invalid values or, if there are none, all conflicts between keys.
    pub fn load(sources: &ConfigSources) -> Result<Self, ConfigErrors> {
        let mut errors = Vec::new();
        let assignments = sources.read(&mut errors);
        let mut settings = default_settings(&assignments);
        for assignment in assignments {
            if let Err(error) = apply_assignment(&mut settings, assignment) {
                errors.push(*error);
            }
        }
        if !errors.is_empty() {
            return Err(ConfigErrors(errors));
        }
        Self::from_settings(settings)
    }

    /// Builds the typed sections from individually valid settings.
    ///
    /// # Errors
    /// Returns all conflicts between keys.
    pub(super) fn from_settings(settings: SettingsByName) -> Result<Self, ConfigErrors> {
        let config = deserialize_config(&settings)
            .map_err(|cause| ConfigErrors(vec![ConfigError::Deserialize(Box::new(cause))]))?;
        validation::validate(&config, &settings)?;
        Ok(Self { config, settings })
    }

    /// Returns whether no source sets any key.
    pub fn is_default(&self) -> bool {
        self.settings.values().all(|setting| setting.origin == ValueOrigin::Default)
    }
}

/// Returns whether `name` is allowed as the name of a listener or bridge.
fn is_valid_instance_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b"_-".contains(&b))
}

/// Returns the names of the listeners or bridges, depending on `section`, that the assignments mention.
fn instance_names<'a>(section: &str, assignments: &'a [Assignment]) -> BTreeSet<&'a str> {
    let mut names: BTreeSet<_> = assignments
        .iter()
        .filter_map(|assignment| split_named_key(&assignment.key))
        .filter(|(assigned_section, name, _)| *assigned_section == section && is_valid_instance_name(name))
        .map(|(_, name, _)| name)
        .collect();
    if names.is_empty() && section == LISTENERS_SECTION {
        names.insert(DEFAULT_LISTENER);
    }
    names
}

/// Returns the default of every key, for each listener and bridge that the assignments mention.
fn default_settings(assignments: &[Assignment]) -> SettingsByName {
    let mut settings = SettingsByName::new();
    let mut insert = |name: String, key: &'static KeySpec, default: &str| {
        // A test checks that all defaults are valid.
        let value = key.value_type.validate(&RawValue::Text(default.to_owned())).ok().flatten();
        settings.insert(name, ResolvedSetting { key, value, origin: ValueOrigin::Default });
    };
    for key in keys() {
        let Some((section, _, rest)) = split_named_key(&key.name) else {
            let default = memory_defaults::default_override(assignments, key);
            insert(key.name.clone(), key, default.as_deref().unwrap_or(key.default));
            continue;
        };
        for instance in instance_names(section, assignments) {
            let default = match section {
                LISTENERS_SECTION => listener_defaults::default_override(assignments, instance, rest),
                _ => None,
            };
            insert(format!("{section}.{instance}.{rest}"), key, default.unwrap_or(key.default));
        }
    }
    settings
}

/// Validates an assignment, and stores it.
fn apply_assignment(settings: &mut SettingsByName, assignment: Assignment) -> Result<(), Box<ConfigError>> {
    let Assignment { key: name, raw, origin } = assignment;
    if let Some((section, instance, _)) = split_named_key(&name)
        && !is_valid_instance_name(instance)
    {
        return Err(Box::new(ConfigError::InvalidSectionName {
            section: section.trim_end_matches('s').to_owned(),
            name: instance.to_owned(),
            origin,
        }));
    }
    let Some(key) = find_key(&name) else {
        return Err(Box::new(unknown_key_error(settings, name, origin)));
    };
    match key.value_type.validate(&raw) {
        Ok(value) => {
            settings.insert(name, ResolvedSetting { key, value, origin });
            Ok(())
        }
        Err(InvalidValue) => Err(Box::new(ConfigError::InvalidValue {
            key: name,
            value: display_redacted(key.value_type, &raw),
            origin,
            allowed: key.value_type.describe_allowed(),
            nearest: nearest_choice(key.value_type, &raw),
        })),
    }
}

/// Formats an invalid value for an error message, without its secrets.
fn display_redacted(value_type: ValueType, raw: &RawValue) -> String {
    if value_type.is_secret() {
        return "…".to_owned();
    }
    match raw.as_text().and_then(|text| value_type.redacted_url(text)) {
        Some(url) => format!("\"{url}\""),
        None => raw.to_string(),
    }
}

/// Builds the error for a name that is not a key, with the most similar key of its section, or else all of that section's keys.
fn unknown_key_error(settings: &SettingsByName, name: String, origin: ValueOrigin) -> ConfigError {
    let keys_in = |section: &str| -> Vec<String> {
        let prefix = format!("{section}.");
        settings.keys().filter(|key| key.starts_with(&prefix)).cloned().collect()
    };
    let children = keys_in(&name);
    if !children.is_empty() {
        return ConfigError::NotAKey { key: name, origin, children };
    }
    let (section, leaf) = name.rsplit_once('.').unwrap_or(("", &name));
    let siblings = keys_in(section);
    // The section's name is left out of the comparison, because it would make all of its keys seem similar.
    let leaves = siblings.iter().map(|key| &key[section.len() + 1..]);
    if let Some(similar) = closest_match(leaf, leaves) {
        let nearest = Some(format!("{section}.{similar}"));
        return ConfigError::UnknownKey { key: name, origin, nearest, siblings: Vec::new() };
    }
    let similar_name = closest_match(&name, settings.keys().map(String::as_str)).filter(|_| siblings.is_empty());
    let same_leaf = || settings.keys().find(|key| key.rsplit('.').next() == Some(leaf)).cloned();
    let nearest = similar_name.or_else(same_leaf);
    ConfigError::UnknownKey { key: name, origin, nearest, siblings }
}

/// Returns the allowed word that `raw` is most likely a typo of, if the key takes one of several words.
fn nearest_choice(value_type: ValueType, raw: &RawValue) -> Option<String> {
    let (ValueType::Choice(words), RawValue::Text(text)) = (value_type, raw) else { return None };
    closest_match(text, words.iter().copied())
}

/// Returns the candidate that `input` is most likely a typo of, if any is similar enough.
fn closest_match<'a>(input: &str, candidates: impl Iterator<Item = &'a str>) -> Option<String> {
    const MIN_SIMILARITY: f64 = 0.7;
    candidates
        .map(|candidate| (strsim::normalized_damerau_levenshtein(input, candidate), candidate))
        .filter(|(similarity, _)| *similarity >= MIN_SIMILARITY)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, candidate)| candidate.to_owned())
}

fn deserialize_config(settings: &SettingsByName) -> Result<Config, toml::de::Error> {
    // A named section may have no instances, but its field is still required.
    let mut root: Table = NAMED_SECTIONS.into_iter().map(|name| (name.to_owned(), Table::new().into())).collect();
    for (name, setting) in settings {
        let value = setting.value.as_ref().map(|value| setting.key.value_type.to_serde_value(value));
        insert_at_path(&mut root, name, value);
    }
    Value::Table(root).try_into()
}

/// Inserts `value` at a dotted path. The tables on the path are created even if there is no value.
fn insert_at_path(table: &mut Table, path: &str, value: Option<Value>) {
    if let Some((section, rest)) = path.split_once('.') {
        let inner = table.entry(section).or_insert_with(|| Value::Table(Table::new()));
        if let Value::Table(inner) = inner {
            insert_at_path(inner, rest, value);
        }
    } else if let Some(value) = value {
        table.insert(path.to_owned(), value);
    }
}
