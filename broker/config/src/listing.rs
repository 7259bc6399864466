//! The configuration in force as a list, for people who cannot run `rollcall config` on the node's machine.

use serde::Serialize;
use serde_json::Value;

use super::resolve::{EffectiveConfig, ResolvedSetting};
use super::source::ValueOrigin;
use super::table::SECTIONS;
use super::value_type::ValueType;

/// A configuration key and its value.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SettingView {
    /// The full name, with the names of listeners.
    key: String,
    /// The value in force; null if the key is not set. Secrets are shown as `…`.
    value: Value,
    /// The default as it would be written after `--set KEY=`; empty if the key is not set by default.
    default: &'static str,
    /// Whether nobody has set the key.
    is_default: bool,
    /// Where the value comes from: `default`, a file with the number of the line, `env` and a variable, or `--set`.
    origin: String,
    /// When a running node uses a changed value: `restart`, `reload`, or `over HTTP`.
    change: &'static str,
    /// What the key does.
    about: &'static str,
}

impl EffectiveConfig {
    /// All keys in the order of `docs/configuration.md`, without secrets.
    pub fn listing(&self) -> Vec<SettingView> {
        let within = |section: &str, setting: &ResolvedSetting| {
            setting.key.name.rsplit_once('.').is_some_and(|(table, _)| table == section)
        };
        let of = |section| self.settings.iter().filter(move |(_, setting)| within(section, setting));
        SECTIONS.iter().flat_map(|(section, _)| of(section)).map(|(name, setting)| view(name, setting)).collect()
    }
}

fn view(name: &str, setting: &ResolvedSetting) -> SettingView {
    let ResolvedSetting { key, value, origin } = setting;
    let value = match (value, key.value_type) {
        (None, kind) => kind.unset_literal().filter(|word| !word.is_empty()).map_or(Value::Null, Value::from),
        (Some(_), ValueType::Secret | ValueType::Password) => "…".into(),
        (Some(value), _) => match setting.redacted_url() {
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
        change: key.reload_behavior.as_str(),
        about: key.description,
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
            "access.http.url=https://ann:top-secret@auth.example.org/ask?key=top-secret",
            "http.grafana_url=https://grafana.example.org",
            "cluster.lease=9s",
        ];
        let sources = ConfigSources { set: set.map(str::to_owned).into(), ..ConfigSources::default() };
        let effective = EffectiveConfig::load(&sources).unwrap();
        let listing = serde_json::to_value(effective.listing()).unwrap();
        assert!(!listing.to_string().contains("top-secret"), "{listing}");
        let listed = |key: &str| listing.as_array().unwrap().iter().find(|setting| setting["key"] == key).unwrap();
        assert_eq!(listing.as_array().unwrap().len(), effective.settings.len());
        assert_eq!(
            (&listed("http.token")["value"], &listed("http.viewer_token")["value"]),
            (&"…".into(), &Value::Null)
        );
        assert_eq!(listed("access.http.url")["value"], "https://…@auth.example.org/ask?…");
        assert_eq!(listed("http.grafana_url")["value"], "https://grafana.example.org");
        assert_eq!(
            (&listed("cluster.lease")["value"], &listed("cluster.lease")["is_default"]),
            (&"9s".into(), &false.into())
        );
        assert_eq!(listed("limits.max_connections")["value"], "unlimited");
    }
}
