//! Determines which changes of a reloaded configuration a running node can apply.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::error::ConfigErrors;
use super::key::ReloadBehavior;
use super::resolve::EffectiveConfig;

/// The keys whose values a reload found changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ConfigChanges {
    /// Keys whose new values are now in effect.
    pub applied: Vec<String>,
    /// Keys that keep their old values until the node is restarted.
    pub needs_restart: Vec<String>,
    /// Keys that are only used when a cluster is formed. Change their values through the API instead.
    pub only_seeds: Vec<String>,
}

impl EffectiveConfig {
    /// Returns this configuration with every change from `reloaded` that needs no restart, and the changed keys.
    ///
    /// # Errors
    /// Fails if the new values conflict with the old values that stay in effect.
    pub fn apply_reload(&self, reloaded: &EffectiveConfig) -> Result<(EffectiveConfig, ConfigChanges), ConfigErrors> {
        let mut settings = BTreeMap::new();
        let mut changes = ConfigChanges::default();
        let names: BTreeSet<&String> = self.settings.keys().chain(reloaded.settings.keys()).collect();
        for name in names {
            let old = self.settings.get(name);
            let new = reloaded.settings.get(name);
            let behavior = match (old, new) {
                (Some(old), Some(new)) if old.value == new.value => None,
                (Some(_), Some(new)) => Some(new.key.reload_behavior),
                // The key's listener or bridge was added or removed.
                (_, _) => Some(ReloadBehavior::Restart),
            };
            if let Some(behavior) = behavior {
                changes.record(name, behavior);
            }
            let in_effect = if behavior == Some(ReloadBehavior::Restart) { old } else { new };
            settings.extend(in_effect.map(|setting| (name.clone(), setting.clone())));
        }
        Ok((EffectiveConfig::from_settings(settings)?, changes))
    }
}

impl ConfigChanges {
    /// Adds a changed key to the list for its `behavior`.
    fn record(&mut self, name: &str, behavior: ReloadBehavior) {
        let list = match behavior {
            ReloadBehavior::Reload => &mut self.applied,
            ReloadBehavior::Restart => &mut self.needs_restart,
            ReloadBehavior::Bootstrap => &mut self.only_seeds,
        };
        list.push(name.to_owned());
    }
}
