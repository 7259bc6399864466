//! Selects the settings that should be the same on all nodes of a cluster.

use super::resolve::{EffectiveConfig, ResolvedSetting};
use super::source::ValueOrigin;
use super::value_type::{RawValue, ValueType};

/// The beginnings of the keys that decide how the cluster treats a client or an operator, whichever node it reaches.
const CLUSTER_WIDE_PREFIXES: [&str; 11] = [
    "access.",
    "bridges.",
    "devices.",
    "events.",
    "http.",
    "inbox.",
    "listeners.",
    "retained.",
    "session.",
    "shared.",
    "sinks.",
];
/// The endings of those among them that describe one machine.
const PER_NODE_SUFFIXES: [&str; 2] = [".max_memory", ".max_connections"];

impl EffectiveConfig {
    /// Returns the names and values, including secrets, of the cluster-wide settings that do not have their default.
    pub fn cluster_wide_settings(&self) -> impl Iterator<Item = (&String, String)> {
        let selected = self.settings.iter().filter(|(_, setting)| is_cluster_wide(setting));
        selected.filter_map(|(name, setting)| Some((name, changed_value(setting)?)))
    }
}

fn is_cluster_wide(ResolvedSetting { key, .. }: &ResolvedSetting) -> bool {
    let is_location = key.name == "http.url"
        || matches!(
            key.value_type,
            ValueType::Bind
                | ValueType::OptionalBind
                | ValueType::OptionalAddress
                | ValueType::Path
                | ValueType::OptionalPath
        );
    !is_location
        && CLUSTER_WIDE_PREFIXES.iter().any(|prefix| key.name.starts_with(prefix))
        && !PER_NODE_SUFFIXES.iter().any(|suffix| key.name.ends_with(suffix))
}

/// Returns the value in a form in which `60s` equals `1m`, unless it is the default.
fn changed_value(ResolvedSetting { key, value, origin }: &ResolvedSetting) -> Option<String> {
    let normalize = |value: &Option<_>| value.as_ref().map(|value| key.value_type.to_serde_value(value).to_string());
    let default = key.value_type.validate(&RawValue::Text(key.default.to_owned())).ok().flatten();
    let is_changed = *origin != ValueOrigin::Default && normalize(value) != normalize(&default);
    is_changed.then(|| normalize(value).unwrap_or_default())
}
