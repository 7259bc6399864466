//! The key table: all sections and keys that `sections` declares, and their lookup by current or former name.

use std::sync::LazyLock;

use super::key::{ConfigSection as _, KeySpec, NAME_PLACEHOLDER, SectionSpec, replace_leaf};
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

/// Looks up a key by its current or former full name, and returns it with its current full name.
pub(crate) fn find_key(name: &str) -> Option<(String, &'static KeySpec)> {
    let pattern = match split_named_key(name) {
        Some((section, _, rest)) => format!("{section}.{NAME_PLACEHOLDER}.{rest}"),
        None => name.to_owned(),
    };
    let (section_name, leaf) = pattern.rsplit_once('.')?;
    let section = sections().iter().find(|section| section.name == section_name)?;
    let key = section.keys.iter().find(|key| key.leaf() == leaf || key.former_leaf == Some(leaf))?;
    Some((replace_leaf(name, key.leaf()), key))
}

/// Returns the current full name of the key `name`, followed by its former name if it was renamed.
///
/// `name` may be either of the two. The result is empty if there is no such key.
pub fn key_name_with_alias(name: &str) -> Vec<String> {
    let Some((current_name, key)) = find_key(name) else { return Vec::new() };
    [current_name].into_iter().chain(key.former_name(name)).collect()
}

/// Splits the key of a listener or bridge: `listeners.tcp.bind` becomes (`listeners`, `tcp`, `bind`).
pub(crate) fn split_named_key(key: &str) -> Option<(&str, &str, &str)> {
    let (section, rest) = key.split_once('.').filter(|(section, _)| NAMED_SECTIONS.contains(section))?;
    rest.split_once('.').map(|(name, rest)| (section, name, rest))
}
