//! The key table: all sections and keys that `sections` declares, and their lookup by name.

use std::sync::LazyLock;

use super::key::{ConfigSection as _, KeySpec, NAME_PLACEHOLDER, SectionSpec};
use super::sections::Config;

pub(crate) const LISTENERS_SECTION: &str = "listeners";
/// The sections that exist once for each name that the operator chooses.
pub(crate) const NAMED_SECTIONS: [&str; 2] = [LISTENERS_SECTION, "bridges"];

/// Returns all sections, in the order of `docs/reference/configuration.md`.
pub(crate) fn sections() -> &'static [SectionSpec] {
    static SECTIONS: LazyLock<Vec<SectionSpec>> = LazyLock::new(|| {
        let mut root = SectionSpec::default();
        Config::register(&mut root);
        root.into_descendants()
    });
    &SECTIONS
}

/// Returns all keys, in the order of `docs/reference/configuration.md`.
pub(crate) fn keys() -> impl Iterator<Item = &'static KeySpec> {
    sections().iter().flat_map(|section| &section.keys)
}

/// Looks up a key by its full name, such as `listeners.tcp.bind`.
pub(crate) fn find_key(name: &str) -> Option<&'static KeySpec> {
    let pattern = match split_named_key(name) {
        Some((section, _, rest)) => format!("{section}.{NAME_PLACEHOLDER}.{rest}"),
        None => name.to_owned(),
    };
    keys().find(|key| key.name == pattern)
}

/// Splits the key of a listener or bridge: `listeners.tcp.bind` becomes (`listeners`, `tcp`, `bind`).
pub(crate) fn split_named_key(key: &str) -> Option<(&str, &str, &str)> {
    let (section, rest) = key.split_once('.').filter(|(section, _)| NAMED_SECTIONS.contains(section))?;
    rest.split_once('.').map(|(name, rest)| (section, name, rest))
}
