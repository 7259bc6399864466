//! A changed configuration for a running node.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::error::Problems;
use super::resolve::{Effective, Setting};
use super::table::Change;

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

impl Effective {
    /// The configuration of a node that runs with `self` and has read `wanted`: with all changes that need no restart.
    ///
    /// # Errors
    /// If the values that change at once contradict those that do not.
    pub fn become_as_far_as_possible(&self, wanted: &Effective) -> Result<(Effective, Changes), Problems> {
        let mut settings = BTreeMap::new();
        let mut changes = Changes::default();
        let names: BTreeSet<&String> = self.settings.keys().chain(wanted.settings.keys()).collect();
        for name in names {
            let old = self.settings.get(name);
            let new = wanted.settings.get(name);
            let change = match (old, new) {
                (Some(old), Some(new)) if old.value == new.value => None,
                (Some(_), Some(new)) => Some(new.key.change),
                // Its listener is new, or was removed.
                (_, _) => Some(Change::Restart),
            };
            let stays = match change {
                None => new,
                Some(Change::Reload) => {
                    changes.applied.push(name.clone());
                    new
                }
                Some(Change::Seed) => {
                    changes.only_seeds.push(name.clone());
                    new
                }
                Some(Change::Restart) => {
                    changes.needs_restart.push(name.clone());
                    old
                }
            };
            settings.extend(stays.map(|setting: &Setting| (name.clone(), setting.clone())));
        }
        Ok((Effective::judged(settings)?, changes))
    }
}
