//! A changed configuration for a running node.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::error::ConfigErrors;
use super::resolve::{EffectiveConfig, ResolvedSetting};
use super::table::ReloadBehavior;

/// The keys whose values have changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Changes {
    /// The new values are in force.
    pub applied: Vec<String>,
    /// The node keeps the old values until it is restarted.
    pub needs_restart: Vec<String>,
    /// These values are only used when a cluster is formed. Change them over HTTP.
    pub only_seeds: Vec<String>,
}

impl EffectiveConfig {
    /// The configuration of a node that runs with `self` and has read `wanted`: with all changes that need no restart.
    ///
    /// # Errors
    /// If the values that change at once contradict those that do not.
    pub fn apply_reload(&self, reloaded: &EffectiveConfig) -> Result<(EffectiveConfig, Changes), ConfigErrors> {
        let mut settings = BTreeMap::new();
        let mut changes = Changes::default();
        let names: BTreeSet<&String> = self.settings.keys().chain(reloaded.settings.keys()).collect();
        for name in names {
            let old = self.settings.get(name);
            let new = reloaded.settings.get(name);
            let change = match (old, new) {
                (Some(old), Some(new)) if old.value == new.value => None,
                (Some(_), Some(new)) => Some(new.key.reload_behavior),
                // Its listener is new, or was removed.
                (_, _) => Some(ReloadBehavior::Restart),
            };
            let setting_in_effect = match change {
                None => new,
                Some(ReloadBehavior::Reload) => {
                    changes.applied.push(name.clone());
                    new
                }
                Some(ReloadBehavior::Bootstrap) => {
                    changes.only_seeds.push(name.clone());
                    new
                }
                Some(ReloadBehavior::Restart) => {
                    changes.needs_restart.push(name.clone());
                    old
                }
            };
            settings.extend(setting_in_effect.map(|setting: &ResolvedSetting| (name.clone(), setting.clone())));
        }
        Ok((EffectiveConfig::from_settings(settings)?, changes))
    }
}
