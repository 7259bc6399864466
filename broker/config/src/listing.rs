//! Lists the effective configuration for the admin API, with secrets redacted.

use serde::Serialize;
use serde_json::Value;

use super::key::ReloadBehavior;
use super::resolve::{EffectiveConfig, ResolvedSetting};
use super::source::ValueOrigin;
use super::table::sections;

/// A configuration key and its effective value.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SettingView {
    /// The full name, including the name of its listener or bridge.
    key: String,
    /// The effective value; null if the key is not set. Secrets are shown as `…`.
    value: Value,
    /// The default as it would be written after `--set KEY=`; empty if the key is not set by default.
    default: &'static str,
    /// Whether no source sets the key.
    is_default: bool,
    /// Where the value comes from: `default`, a file with a line number, `env` and a variable, or `--set`.
    origin: String,
    change: ReloadBehavior,
    /// The key's description.
    about: &'static str,
    /// Only sent by version 0.4.0, which lists a renamed key twice: the key's current name, if `key` is its former name.
    #[serde(skip_serializing_if = "Option::is_none")]
    replaced_by: Option<String>,
}

impl EffectiveConfig {
    /// Lists all keys without secrets, with sections in the order of `docs/reference/configuration.md`.
    pub fn listing(&self) -> Vec<SettingView> {
        self.settings_by_section().map(|(name, setting)| SettingView::new(name, setting)).collect()
    }

    /// Returns all settings with sections in the order of the reference, and sorted by name within each.
    pub(super) fn settings_by_section(&self) -> impl Iterator<Item = (&String, &ResolvedSetting)> {
        sections().iter().flat_map(|section| {
            self.settings.iter().filter(|(_, setting)| {
                setting.key.name.rsplit_once('.').is_some_and(|(section_name, _)| section_name == section.name)
            })
        })
    }
}

impl SettingView {
    fn new(name: &str, setting: &ResolvedSetting) -> Self {
        let ResolvedSetting { key, value, origin } = setting;
        let value = match value {
            None => key.value_type.unset_literal().filter(|word| !word.is_empty()).map_or(Value::Null, Value::from),
            Some(_) if key.value_type.is_secret() => "…".into(),
            Some(value) => match setting.redacted_url() {
                Some(url) => url.into(),
                None => serde_json::to_value(value).unwrap_or_default(),
            },
        };
        SettingView {
            key: name.to_owned(),
            value,
            default: key.default,
            is_default: *origin == ValueOrigin::Default,
            origin: origin.to_string(),
            change: key.reload_behavior,
            about: key.description,
            replaced_by: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ConfigSources;

    #[test]
    fn listing_has_every_key_and_redacts_secrets() {
        let set = [
            "http.token=top-secret",
            "access.sas.secondary_key=top-secret",
            "access.http.url=https://ann:top-secret@auth.example.org/ask?key=top-secret",
            "http.grafana_url=https://grafana.example.org",
            "cluster.lease=9s",
        ];
        let sources = ConfigSources { set: set.map(str::to_owned).into(), ..ConfigSources::default() };
        let effective = EffectiveConfig::load(&sources).unwrap();
        let listing = serde_json::to_value(effective.listing()).unwrap();
        assert!(!listing.to_string().contains("top-secret"), "{listing}");
        let entries = listing.as_array().unwrap();
        let listed = |key: &str| entries.iter().find(|entry| entry["key"] == key).unwrap();
        assert_eq!(entries.len(), effective.settings.len());
        assert_eq!(listed("http.token")["value"], "…");
        assert_eq!(listed("http.viewer_token")["value"], Value::Null);
        assert_eq!(listed("access.http.url")["value"], "https://…@auth.example.org/ask?…");
        assert_eq!(listed("http.grafana_url")["value"], "https://grafana.example.org");
        assert_eq!(listed("cluster.lease")["value"], "9s");
        assert_eq!(listed("cluster.lease")["is_default"], false);
        assert_eq!(listed("limits.max_connections")["value"], "unlimited");
    }
}
