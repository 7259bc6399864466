//! The registry: a replicated key-value store for what operators configure by name, such as users and policies.
//!
//! Entries are grouped into sections. The roster interprets only the values that define [presence groups](super::presence)
//! and [shared subscriptions](crate::shared_group).

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use rollcall_schema::roster::{SetRegistryEntry, roster_outcome};

use super::effects::conflict;
use crate::cost::registry_entry_bytes;
use crate::sorted_map::SortedMap;

/// Separates the section from the name in a key. Section names cannot contain it.
const KEY_SEPARATOR: &str = "/";
pub(super) const CONCURRENT_CHANGE: &str = "another has changed it meanwhile: look again";

/// The registry's values, by section and name. It is copy-on-write, so a clone is cheap.
#[derive(Debug, Clone, Default)]
pub struct Registry {
    values: SortedMap<Arc<str>, Bytes>,
    cost_bytes: u64,
}

impl Registry {
    /// Returns the value of a registry entry.
    pub fn get(&self, section: &str, name: &str) -> Option<&Bytes> {
        self.values.get(&*registry_key(section, name))
    }

    /// Iterates over the names and values in a registry section, in name order, starting after `after`.
    pub fn entries<'a>(
        &'a self,
        section: &str,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&'a str, &'a Bytes)> + use<'a> {
        let prefix = registry_key(section, "");
        let start = registry_key(section, after.unwrap_or_default());
        let start = if after.is_some() { Bound::Excluded(&*start) } else { Bound::Included(&*start) };
        let rest = self.values.range_from(start);
        rest.map_while(move |(key, value)| Some((key.strip_prefix(&*prefix)?, value)))
    }

    /// Returns the values in a section whose names differ from `name` at most in the case of letters.
    pub fn get_ignoring_case(&self, section: &str, name: &str) -> Vec<&Bytes> {
        // Spellings are extended one character at a time, and only while a stored key begins with them.
        let mut spellings = vec![registry_key(section, "").to_string()];
        for character in name.chars() {
            let cases = BTreeSet::from([
                character.to_string(),
                character.to_lowercase().collect(),
                character.to_uppercase().collect(),
            ]);
            let longer = spellings.iter().flat_map(|start| cases.iter().map(move |next| format!("{start}{next}")));
            let begins_a_key = |start: &String| {
                self.values
                    .range_from(Bound::Included(&**start))
                    .next()
                    .is_some_and(|(key, _)| key.starts_with(&**start))
            };
            spellings = longer.filter(begins_a_key).collect();
            if spellings.is_empty() {
                break;
            }
        }
        spellings.iter().filter_map(|key| self.values.get(&**key)).collect()
    }

    /// Returns all registry entries as snapshot records.
    pub(super) fn records(&self) -> impl Iterator<Item = SetRegistryEntry> + '_ {
        self.values.iter().filter_map(|(key, value)| {
            let (section, name) = key.split_once(KEY_SEPARATOR)?;
            let section = section.into();
            let name = name.into();
            let value = Some(value.clone());
            Some(SetRegistryEntry { section, name, value, ..SetRegistryEntry::default() })
        })
    }

    pub(super) fn count(&self) -> usize {
        self.values.len()
    }

    /// Sets or removes an entry, and returns its previous value.
    pub(super) fn set(&mut self, section: &str, name: &str, value: Option<Bytes>) -> Option<Bytes> {
        let key = registry_key(section, name);
        self.cost_bytes += registry_entry_bytes(section, name, value.as_deref());
        let before = match value {
            Some(value) => self.values.insert(key.into(), value),
            None => self.values.remove(&*key),
        };
        self.cost_bytes -= registry_entry_bytes(section, name, before.as_deref());
        before
    }

    pub(super) fn cost_bytes(&self) -> u64 {
        self.cost_bytes
    }

    /// Panics if the cost disagrees with the entries.
    pub(super) fn check_invariants(&self) {
        let entries = self.values.iter().filter_map(|(key, value)| Some((key.split_once(KEY_SEPARATOR)?, value)));
        let costs = entries.map(|((section, name), value)| registry_entry_bytes(section, name, Some(value)));
        assert_eq!(self.cost_bytes, costs.sum::<u64>(), "cost of the registry");
    }

    /// Returns the outcome of a command that must be refused.
    pub(super) fn conflict_of(&self, command: &SetRegistryEntry) -> Option<roster_outcome::Kind> {
        let SetRegistryEntry { section, name, expected, .. } = command;
        if section.is_empty() || section.contains(KEY_SEPARATOR) {
            return Some(conflict("no section of the registry is called so"));
        }
        let has_changed = expected.as_ref()?.value.as_ref() != self.get(section, name);
        has_changed.then(|| conflict(CONCURRENT_CHANGE))
    }
}

fn registry_key(section: &str, name: &str) -> String {
    [section, KEY_SEPARATOR, name].concat()
}
