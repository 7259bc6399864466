//! Builds the configuration from the values that were found, and knows the origin of each.

use std::collections::{BTreeMap, BTreeSet};

use toml::{Table, Value};

use super::{
    error::{ConfigError, ConfigErrors},
    listener_defaults,
    source::{Assignment, ConfigSources, ValueOrigin},
    table::{KeySpec, keys},
    typed::Config,
    validation,
    value_type::{InvalidValue, RawValue, ValueType},
};

/// The value of a key, and where it comes from.
#[derive(Clone, Debug)]
pub struct ResolvedSetting {
    pub key: &'static KeySpec,
    /// `None`: not set.
    pub value: Option<Value>,
    pub origin: ValueOrigin,
}

/// A configuration without errors.
#[derive(Clone, Debug)]
pub struct EffectiveConfig {
    pub config: Config,
    /// By full name, with the names of listeners in place of `FILE_NAME_FORMAT`.
    pub settings: BTreeMap<String, ResolvedSetting>,
}

impl ResolvedSetting {
    /// Whether the value must not be shown.
    pub fn is_secret(&self) -> bool {
        matches!(self.key.value_type, ValueType::Secret | ValueType::Password) || self.redacted_url().is_some()
    }

    /// The value as it may be shown, if it is a URL with secrets.
    pub(super) fn redacted_url(&self) -> Option<String> {
        self.key.value_type.redacted_url(self.value.as_ref()?.as_str()?)
    }
}

const LISTENERS: &str = "listeners";
/// Sections of which there is one for each name.
const NAMED_SECTIONS: [&str; 2] = [LISTENERS, "bridges"];
const DEFAULT_LISTENER: &str = "tcp";

impl EffectiveConfig {
    /// Reads all sources and checks the result.
    ///
    /// # Errors
    /// Everything that is wrong; each problem with its key, its origin and what is allowed.
    pub fn load(sources: &ConfigSources) -> Result<Self, ConfigErrors> {
        let mut errors = Vec::new();
        let found = sources.read(&mut errors);
        let mut settings = defaults(&found);
        for value in found {
            errors.extend(apply(&mut settings, value).err().map(|problem| *problem));
        }
        if !errors.is_empty() {
            return Err(ConfigErrors(errors));
        }
        Self::from_settings(settings)
    }

    /// # Errors
    /// The values that contradict each other.
    pub(super) fn from_settings(settings: BTreeMap<String, ResolvedSetting>) -> Result<Self, ConfigErrors> {
        let config = typed(&settings).map_err(|cause| ConfigErrors(vec![ConfigError::Deserialize(Box::new(cause))]))?;
        validation::validate(&config, &settings)?;
        Ok(Self { config, settings })
    }

    /// Whether all values are defaults.
    pub fn is_default(&self) -> bool {
        self.settings.values().all(|setting| setting.origin == ValueOrigin::Default)
    }
}

/// The key with this full name.
fn lookup(name: &str) -> Option<&'static KeySpec> {
    let pattern = match split_named_key(name) {
        Some((section, _, rest)) => format!("{section}.NAME.{rest}"),
        None => name.to_owned(),
    };
    keys().find(|key| key.name == pattern)
}

/// `listeners.tcp.bind` → (`listeners`, `tcp`, `bind`).
fn split_named_key(key: &str) -> Option<(&str, &str, &str)> {
    let (section, rest) = key.split_once('.').filter(|(section, _)| NAMED_SECTIONS.contains(section))?;
    rest.split_once('.').map(|(name, rest)| (section, name, rest))
}

fn is_section_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b"_-".contains(&b))
}

fn names_in<'a>(section: &str, found: &'a [Assignment]) -> BTreeSet<&'a str> {
    let keys = found.iter().filter_map(|value| split_named_key(&value.key));
    let mut names: BTreeSet<_> =
        keys.filter(|(of, name, _)| *of == section && is_section_name(name)).map(|(_, name, _)| name).collect();
    if names.is_empty() && section == LISTENERS {
        names.insert(DEFAULT_LISTENER);
    }
    names
}

/// All keys with their full names, for the listeners and bridges that were found.
fn full_names(found: &[Assignment]) -> Vec<(String, &'static KeySpec)> {
    keys()
        .flat_map(|key| match split_named_key(key.name) {
            Some((section, _, rest)) => {
                names_in(section, found).iter().map(|name| (format!("{section}.{name}.{rest}"), key)).collect()
            }
            None => vec![(key.name.to_owned(), key)],
        })
        .collect()
}

fn defaults(found: &[Assignment]) -> BTreeMap<String, ResolvedSetting> {
    full_names(found)
        .into_iter()
        .map(|(name, key)| {
            let of_listener = split_named_key(&name).filter(|(section, ..)| *section == LISTENERS);
            let of_dialect =
                of_listener.and_then(|(_, listener, rest)| listener_defaults::default_override(found, listener, rest));
            let default = of_dialect.unwrap_or(key.default);
            // A test checks that all defaults are allowed.
            let value = key.value_type.validate(&RawValue::Text(default.to_owned())).ok().flatten();
            (name, ResolvedSetting { key, value, origin: ValueOrigin::Default })
        })
        .collect()
}

fn apply(settings: &mut BTreeMap<String, ResolvedSetting>, found: Assignment) -> Result<(), Box<ConfigError>> {
    let Assignment { key: name, raw, origin } = found;
    if let Some((section, given, _)) = split_named_key(&name)
        && !is_section_name(given)
    {
        return Err(Box::new(ConfigError::InvalidSectionName {
            section: section.trim_end_matches('s').to_owned(),
            name: given.to_owned(),
            origin,
        }));
    }
    let Some(key) = lookup(&name) else { return Err(Box::new(unknown_key_error(settings, name, origin))) };
    let shown = match raw.as_text().and_then(|text| key.value_type.redacted_url(text)) {
        _ if matches!(key.value_type, ValueType::Secret | ValueType::Password) => "…".to_owned(),
        Some(url) => format!("\"{url}\""),
        None => raw.to_string(),
    };
    let allowed = || key.value_type.describe_allowed();
    match key.value_type.validate(&raw) {
        Ok(value) => {
            settings.insert(name, ResolvedSetting { key, value, origin });
            Ok(())
        }
        Err(InvalidValue) => {
            let nearest = nearest_word(key, &raw);
            Err(Box::new(ConfigError::InvalidValue { key: name, value: shown, origin, allowed: allowed(), nearest }))
        }
    }
}

fn unknown_key_error(settings: &BTreeMap<String, ResolvedSetting>, name: String, origin: ValueOrigin) -> ConfigError {
    let within = |section: &str| -> Vec<String> {
        let prefix = format!("{section}.");
        settings.keys().filter(|key| key.starts_with(&prefix)).cloned().collect()
    };
    let children = within(&name);
    if !children.is_empty() {
        return ConfigError::NotAKey { key: name, origin, children };
    }
    let leaf = name.rsplit('.').next().unwrap_or_default();
    let same_leaf = || settings.keys().find(|key| key.rsplit('.').next() == Some(leaf)).cloned();
    let nearest = nearest(&name, settings.keys().map(String::as_str)).or_else(same_leaf);
    let section = name.rsplit_once('.').map_or("", |(section, _)| section);
    let siblings = if nearest.is_some() { Vec::new() } else { within(section) };
    ConfigError::UnknownKey { key: name, origin, nearest, siblings }
}

fn nearest_word(key: &KeySpec, raw: &RawValue) -> Option<String> {
    let (ValueType::Choice(words), RawValue::Text(text)) = (key.value_type, raw) else { return None };
    nearest(text, words.iter().copied())
}

fn nearest<'a>(wrong: &str, right: impl Iterator<Item = &'a str>) -> Option<String> {
    const MIN_SIMILARITY: f64 = 0.7;
    right
        .map(|name| (strsim::normalized_damerau_levenshtein(wrong, name), name))
        .filter(|(likeness, _)| *likeness >= MIN_SIMILARITY)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, name)| name.to_owned())
}

fn typed(settings: &BTreeMap<String, ResolvedSetting>) -> Result<Config, toml::de::Error> {
    let mut root = Table::new();
    for (name, setting) in settings {
        insert(&mut root, name, setting.value.as_ref());
    }
    Value::Table(root).try_into()
}

/// Also creates the sections of the path if the value is not set.
fn insert(table: &mut Table, path: &str, value: Option<&Value>) {
    if let Some((section, rest)) = path.split_once('.') {
        let inner = table.entry(section).or_insert_with(|| Value::Table(Table::new()));
        if let Value::Table(inner) = inner {
            insert(inner, rest, value);
        }
    } else if let Some(value) = value {
        table.insert(path.to_owned(), value.clone());
    }
}
