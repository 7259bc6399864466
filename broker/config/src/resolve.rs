//! Builds the configuration from the values that were found, and knows the origin of each.

use std::collections::{BTreeMap, BTreeSet};

use toml::{Table, Value};

use super::{
    dialect,
    error::{Problem, Problems},
    kind::{Kind, Raw, Refused},
    rules,
    source::{Found, Origin, Sources},
    table::{Key, keys},
    typed::Config,
};

/// The value of a key, and where it comes from.
#[derive(Clone, Debug)]
pub struct Setting {
    pub key: &'static Key,
    /// `None`: not set.
    pub value: Option<Value>,
    pub origin: Origin,
}

/// A configuration without errors.
#[derive(Clone, Debug)]
pub struct Effective {
    pub config: Config,
    /// By full name, with the names of listeners in place of `NAME`.
    pub settings: BTreeMap<String, Setting>,
}

impl Setting {
    /// Whether the value must not be shown.
    pub fn is_secret(&self) -> bool {
        matches!(self.key.kind, Kind::Secret | Kind::Password) || self.redacted_url().is_some()
    }

    /// The value as it may be shown, if it is a URL with secrets.
    pub(super) fn redacted_url(&self) -> Option<String> {
        self.key.kind.redacted_url(self.value.as_ref()?.as_str()?)
    }
}

const LISTENERS: &str = "listeners";
/// Sections of which there is one for each name.
const NAMED: [&str; 2] = [LISTENERS, "bridges"];
const DEFAULT_LISTENER: &str = "tcp";

impl Effective {
    /// Reads all sources and checks the result.
    ///
    /// # Errors
    /// Everything that is wrong; each problem with its key, its origin and what is allowed.
    pub fn load(sources: &Sources) -> Result<Self, Problems> {
        let mut problems = Vec::new();
        let found = sources.read(&mut problems);
        let mut settings = defaults(&found);
        for value in found {
            problems.extend(apply(&mut settings, value).err().map(|problem| *problem));
        }
        if !problems.is_empty() {
            return Err(Problems(problems));
        }
        Self::judged(settings)
    }

    /// # Errors
    /// The values that contradict each other.
    pub(super) fn judged(settings: BTreeMap<String, Setting>) -> Result<Self, Problems> {
        let config = typed(&settings).map_err(|cause| Problems(vec![Problem::Shape(Box::new(cause))]))?;
        rules::check(&config, &settings)?;
        Ok(Self { config, settings })
    }

    /// Whether all values are defaults.
    pub fn is_default(&self) -> bool {
        self.settings.values().all(|setting| setting.origin == Origin::Default)
    }
}

/// The key with this full name.
fn lookup(name: &str) -> Option<&'static Key> {
    let pattern = match named_key(name) {
        Some((section, _, rest)) => format!("{section}.NAME.{rest}"),
        None => name.to_owned(),
    };
    keys().find(|key| key.name == pattern)
}

/// `listeners.tcp.bind` → (`listeners`, `tcp`, `bind`).
fn named_key(key: &str) -> Option<(&str, &str, &str)> {
    let (section, rest) = key.split_once('.').filter(|(section, _)| NAMED.contains(section))?;
    rest.split_once('.').map(|(name, rest)| (section, name, rest))
}

fn is_section_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b"_-".contains(&b))
}

fn names_in<'a>(section: &str, found: &'a [Found]) -> BTreeSet<&'a str> {
    let keys = found.iter().filter_map(|value| named_key(&value.key));
    let mut names: BTreeSet<_> =
        keys.filter(|(of, name, _)| *of == section && is_section_name(name)).map(|(_, name, _)| name).collect();
    if names.is_empty() && section == LISTENERS {
        names.insert(DEFAULT_LISTENER);
    }
    names
}

/// All keys with their full names, for the listeners and bridges that were found.
fn full_names(found: &[Found]) -> Vec<(String, &'static Key)> {
    keys()
        .flat_map(|key| match named_key(key.name) {
            Some((section, _, rest)) => {
                names_in(section, found).iter().map(|name| (format!("{section}.{name}.{rest}"), key)).collect()
            }
            None => vec![(key.name.to_owned(), key)],
        })
        .collect()
}

fn defaults(found: &[Found]) -> BTreeMap<String, Setting> {
    full_names(found)
        .into_iter()
        .map(|(name, key)| {
            let of_listener = named_key(&name).filter(|(section, ..)| *section == LISTENERS);
            let of_dialect = of_listener.and_then(|(_, listener, rest)| dialect::default_of(found, listener, rest));
            let default = of_dialect.unwrap_or(key.default);
            // A test checks that all defaults are allowed.
            let value = key.kind.check(&Raw::Text(default.to_owned())).ok().flatten();
            (name, Setting { key, value, origin: Origin::Default })
        })
        .collect()
}

fn apply(settings: &mut BTreeMap<String, Setting>, found: Found) -> Result<(), Box<Problem>> {
    let Found { key: name, raw, origin } = found;
    if let Some((section, given, _)) = named_key(&name)
        && !is_section_name(given)
    {
        return Err(Box::new(Problem::SectionName {
            of: section.trim_end_matches('s').to_owned(),
            name: given.to_owned(),
            origin,
        }));
    }
    let Some(key) = lookup(&name) else { return Err(Box::new(unknown(settings, name, origin))) };
    let shown = match raw.as_text().and_then(|text| key.kind.redacted_url(text)) {
        _ if matches!(key.kind, Kind::Secret | Kind::Password) => "…".to_owned(),
        Some(url) => format!("\"{url}\""),
        None => raw.to_string(),
    };
    let allowed = || key.kind.allowed();
    match key.kind.check(&raw) {
        Ok(value) => {
            settings.insert(name, Setting { key, value, origin });
            Ok(())
        }
        Err(Refused) => {
            let nearest = nearest_word(key, &raw);
            Err(Box::new(Problem::Value { key: name, value: shown, origin, allowed: allowed(), nearest }))
        }
    }
}

fn unknown(settings: &BTreeMap<String, Setting>, name: String, origin: Origin) -> Problem {
    let within = |section: &str| -> Vec<String> {
        let prefix = format!("{section}.");
        settings.keys().filter(|key| key.starts_with(&prefix)).cloned().collect()
    };
    let children = within(&name);
    if !children.is_empty() {
        return Problem::Section { key: name, origin, children };
    }
    let leaf = name.rsplit('.').next().unwrap_or_default();
    let same_leaf = || settings.keys().find(|key| key.rsplit('.').next() == Some(leaf)).cloned();
    let nearest = nearest(&name, settings.keys().map(String::as_str)).or_else(same_leaf);
    let section = name.rsplit_once('.').map_or("", |(section, _)| section);
    let siblings = if nearest.is_some() { Vec::new() } else { within(section) };
    Problem::UnknownKey { key: name, origin, nearest, siblings }
}

fn nearest_word(key: &Key, raw: &Raw) -> Option<String> {
    let (Kind::Choice(words), Raw::Text(text)) = (key.kind, raw) else { return None };
    nearest(text, words.iter().copied())
}

fn nearest<'a>(wrong: &str, right: impl Iterator<Item = &'a str>) -> Option<String> {
    const LIKE_ENOUGH: f64 = 0.7;
    right
        .map(|name| (strsim::normalized_damerau_levenshtein(wrong, name), name))
        .filter(|(likeness, _)| *likeness >= LIKE_ENOUGH)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, name)| name.to_owned())
}

fn typed(settings: &BTreeMap<String, Setting>) -> Result<Config, toml::de::Error> {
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
