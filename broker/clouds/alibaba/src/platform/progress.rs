//! What follows from a device's report about its firmware: its entries in the registry, and the answers to it.

use std::sync::Arc;

use rollcall_access::registry::parsed;
use rollcall_util::clock::wall_ms;
use serde_json::Value;
use tokio::sync::mpsc;

use super::Platform;
use super::campaign::{
    CAMPAIGNS, Entry, Stage, State, UPGRADES, Upgrade, VERSIONS, Version, upgrade_name, version_name,
};
use super::firmware::{Firmware, firmware};
use super::reports::{Kind, Report};
use crate::device::DeviceId;

/// Characters of a version, and bytes of a module's name.
const LONGEST: usize = 64;

/// Some devices write the number as text.
fn step_of(params: &Value) -> Option<i32> {
    let step = &params["step"];
    step.as_str().map_or_else(|| step.as_i64().and_then(|step| step.try_into().ok()), |text| text.trim().parse().ok())
}

fn module_of(params: &Value) -> Option<&str> {
    params["module"]
        .as_str()
        .filter(|module| !["", "default"].contains(module) && module.len() <= LONGEST && !module.contains('/'))
}

impl Platform {
    pub(super) async fn handle_reports(self: Arc<Self>, mut heard: mpsc::Receiver<Report>) {
        while let Some(Report { device, kind, payload, handled }) = heard.recv().await {
            let Ok(said) = serde_json::from_slice::<Value>(&payload) else {
                tracing::debug!(%device, ?kind, "a device's report is no JSON");
                continue;
            };
            let params = &said["params"];
            match kind {
                Kind::Version => self.version_reported(&device, params).await,
                Kind::Progress => self.progress_reported(&device, params).await,
                Kind::Request | Kind::Get => self.firmware_requested(&device, kind, &said).await,
            }
            drop(handled);
        }
    }

    /// The device runs the version of its campaign, which is a success. Or it still runs another one after it was
    /// notified: it may have missed that, and is notified again.
    async fn version_reported(&self, device: &DeviceId, params: &Value) {
        let version =
            params["version"].as_str().filter(|version| !version.is_empty() && version.chars().count() <= LONGEST);
        let Some(version) = version else { return };
        let module = module_of(params);
        let name = version_name(device, module_of(params));
        let before = self.cluster.roster().entry(VERSIONS, &name).cloned();
        if before.as_ref().and_then(parsed::<Version>).is_none_or(|known| known.version != version) {
            self.write(VERSIONS, &name, before, &Version { version: version.into(), reported_at: wall_ms() }).await;
        }
        for (name, entry, firmware) in self.open_campaigns(device, module) {
            let is_there = entry.campaign.version == version;
            let changed = self.change(&name, device, |upgrade| {
                let has_come = is_there && upgrade.state != State::Succeeded;
                has_come.then(|| Upgrade { step: upgrade.step, ..Upgrade::new(State::Succeeded) })
            });
            let upgrade = changed.await;
            if !is_there && entry.stage == Stage::Running && upgrade.is_some_and(|upgrade| upgrade.is_under_way()) {
                self.notify(device, &entry.campaign.version, &firmware).await;
            }
        }
    }

    async fn progress_reported(&self, device: &DeviceId, params: &Value) {
        let Some(step) = step_of(params) else { return };
        let detail = params["desc"].as_str().unwrap_or_default();
        for (name, ..) in self.open_campaigns(device, module_of(params)) {
            self.change(&name, device, |upgrade| upgrade.at_step(step, detail)).await;
        }
    }

    async fn firmware_requested(&self, device: &DeviceId, kind: Kind, said: &Value) {
        let params = &said["params"];
        let module = module_of(params);
        let known = || {
            let roster = self.cluster.roster();
            parsed::<Version>(roster.entry(VERSIONS, &version_name(device, module))?).map(|known| known.version)
        };
        let version = params["version"].as_str().map(str::to_owned).or_else(known).unwrap_or_default();
        let campaigns = self.open_campaigns(device, module);
        let found = campaigns
            .iter()
            .find(|(name, entry, _)| entry.stage == Stage::Running && entry.campaign.wants(name, device, &version));
        if let Some((name, ..)) = found {
            let name = upgrade_name(name, device);
            if self.cluster.roster().entry(UPGRADES, &name).is_none() {
                self.write(UPGRADES, &name, None, &Upgrade::new(State::Notified)).await;
            }
        }
        let found = found.map(|(_, entry, firmware)| (&*entry.campaign.version, firmware));
        match (kind, found) {
            (Kind::Get, found) => self.answer_get(device, &said["id"], found).await,
            (_, Some((version, firmware))) => drop(self.notify(device, version, firmware).await),
            (_, None) => {}
        }
    }

    /// The campaigns for the device's product that are not over, with their firmware.
    fn open_campaigns(&self, device: &DeviceId, module: Option<&str>) -> Vec<(String, Entry, Firmware)> {
        let roster = self.cluster.roster();
        let entries = roster.entries(CAMPAIGNS, None).filter_map(|(name, value)| Some((name, parsed::<Entry>(value)?)));
        let open = entries.filter(|(_, entry)| {
            *entry.campaign.product_key == *device.product_key && matches!(entry.stage, Stage::Running | Stage::Paused)
        });
        let with_firmware = open.filter_map(|(name, entry)| {
            let firmware = firmware(&roster, &entry.campaign.product_key, &entry.campaign.version)?;
            (firmware.module.as_deref() == module).then(|| (name.to_owned(), entry, firmware))
        });
        with_firmware.collect()
    }

    /// Changes the progress of a device in a campaign, and returns it. `change` is called again if somebody else has
    /// changed the entry in the meantime.
    pub(super) async fn change(
        &self,
        campaign: &str,
        device: &DeviceId,
        change: impl Fn(&Upgrade) -> Option<Upgrade>,
    ) -> Option<Upgrade> {
        const ATTEMPTS: u32 = 5;
        let name = upgrade_name(campaign, device);
        for _ in 0..ATTEMPTS {
            let before = self.cluster.roster().entry(UPGRADES, &name).cloned();
            let upgrade: Upgrade = parsed(before.as_ref()?)?;
            let Some(changed) = change(&upgrade) else { return Some(upgrade) };
            if self.write(UPGRADES, &name, before, &changed).await {
                return Some(changed);
            }
        }
        tracing::warn!(campaign, %device, "the progress of an upgrade could not be stored");
        None
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_step_may_be_a_number_or_text() {
        assert_eq!(step_of(&json!({ "step": "50" })), Some(50));
        assert_eq!(step_of(&json!({ "step": -2 })), Some(-2));
        assert_eq!((step_of(&json!({})), step_of(&json!({ "step": "half" }))), (None, None));
    }
}
