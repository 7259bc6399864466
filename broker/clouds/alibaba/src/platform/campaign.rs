//! Which devices are to get which firmware, and how far each of them is.

use rollcall_access::registry::{entries_with_prefix, parse_value};
use rollcall_state::roster::Roster;
use rollcall_util::clock::wall_ms;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use utoipa::ToSchema;

use crate::device::DeviceId;

/// The section with all campaigns, by their names.
pub const CAMPAIGNS_SECTION: &str = "campaigns";
/// How far each device is: `CAMPAIGN/PRODUCT_KEY/DEVICE_NAME`.
pub const UPGRADES_SECTION: &str = "upgrades";
/// The versions that devices run: `PRODUCT_KEY/DEVICE_NAME`, or `PRODUCT_KEY/DEVICE_NAME/MODULE` for a part of a
/// device.
pub const VERSIONS_SECTION: &str = "device-versions";

/// Gives devices of a product a version of its firmware, if they run another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Campaign {
    pub product_key: String,
    /// A version of the product's firmware.
    pub version: String,
    /// How many of the product's devices take part, in percent: 1 to 100. With a higher number, more devices join those
    /// that already did.
    #[serde(default = "all")]
    pub percent: u8,
    /// How many devices are notified each second: 1 to 10000.
    #[serde(default = "some")]
    pub rate: u32,
    /// Only devices that run one of these versions. Left out: all that run another one than `version`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub from: Vec<String>,
}

fn all() -> u8 {
    100
}

fn some() -> u32 {
    50
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = Stage)] pub enum CampaignStage {
    #[default]
    Running,
    /// No more devices are notified. Those that were can go on.
    Paused,
    Cancelled,
    /// Every device has the firmware, or has failed.
    Finished,
}

/// A campaign as it is stored in the registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CampaignEntry {
    pub campaign: Campaign,
    #[serde(default)]
    pub stage: CampaignStage,
    /// Milliseconds since 1970.
    pub created_at: u64,
}

/// The version that a device has reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedVersion {
    pub version: String,
    /// Milliseconds since 1970.
    pub reported_at: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = State)] pub enum UpgradeState {
    /// The device was notified.
    #[serde(rename = "told")]
    Notified,
    /// The device has reported progress.
    Upgrading,
    /// The device runs the new version.
    Succeeded,
    Failed,
}

/// The progress of one device in a campaign.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Upgrade)] pub struct DeviceUpgrade {
    pub state: UpgradeState,
    /// The last progress that it has reported, in percent. Numbers below 0 are errors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<i32>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// Milliseconds since 1970.
    pub changed_at: u64,
}

impl Campaign {
    /// # Errors
    /// What is wrong with it, and what to do.
    pub fn validate(&self) -> Result<(), String> {
        if !(1..=100).contains(&self.percent) {
            return Err(format!("percent: {} is not from 1 to 100", self.percent));
        }
        if !(1..=10_000).contains(&self.rate) {
            return Err(format!("rate: {} is not from 1 to 10000", self.rate));
        }
        Ok(())
    }

    /// Whether a device that runs `version` takes part.
    pub fn targets(&self, name: &str, device: &DeviceId, version: &str) -> bool {
        version != self.version
            && (self.from.is_empty() || self.from.iter().any(|from| from == version))
            && self.is_in_rollout_percentage(name, device)
    }

    fn is_in_rollout_percentage(&self, name: &str, device: &DeviceId) -> bool {
        let digest = Sha256::digest(format!("{name}/{device}"));
        let number = digest.first_chunk::<8>().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        number % 100 < u64::from(self.percent)
    }
}

impl DeviceUpgrade {
    pub fn new(state: UpgradeState) -> Self {
        DeviceUpgrade { state, step: None, detail: String::new(), changed_at: wall_ms() }
    }

    pub fn is_in_progress(&self) -> bool {
        matches!(self.state, UpgradeState::Notified | UpgradeState::Upgrading)
    }

    /// After the device has reported progress. `None` if that is not worth an entry in the registry.
    pub fn with_progress(&self, step: i32, detail: &str) -> Option<Self> {
        /// In percent. Devices may report each single one.
        const MIN_STORED_PROGRESS_DELTA: i32 = 10;
        let is_significant = !(0..100).contains(&step) || self.step.is_none_or(|known| (step - known).abs() >= MIN_STORED_PROGRESS_DELTA);
        if !self.is_in_progress() || !is_significant || self.step == Some(step) {
            return None;
        }
        let state = if step < 0 { UpgradeState::Failed } else { UpgradeState::Upgrading };
        let detail = if detail.is_empty() { failure_reason(step) } else { detail };
        Some(DeviceUpgrade { step: Some(step), detail: detail.chars().take(200).collect(), ..DeviceUpgrade::new(state) })
    }
}

/// What the steps below 0 mean.
fn failure_reason(step: i32) -> &'static str {
    match step {
        -1 => "the upgrade failed",
        -2 => "the download failed",
        -3 => "the firmware was not what it had to be",
        -4 => "the firmware could not be written",
        _ => "",
    }
}

/// How many devices are in which state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = Counts)] pub struct UpgradeCounts {
    /// Not notified yet: they are offline, or it is not their turn.
    waiting: u64,
    #[serde(rename = "told")] notified: u64,
    upgrading: u64,
    succeeded: u64,
    failed: u64,
}

pub fn upgrade_entry_name(campaign: &str, device: &DeviceId) -> String {
    format!("{campaign}/{device}")
}

pub fn version_entry_name(device: &DeviceId, module: Option<&str>) -> String {
    module.map_or_else(|| device.to_string(), |module| format!("{device}/{module}"))
}

/// The versions that devices of a product run, with the rest of the entry's name; only those after `after`. `module`:
/// of that part of the devices, and not of the devices themselves.
pub fn reported_versions<'a>(
    roster: &'a Roster,
    prefix: &'a str,
    module: Option<&'a str>,
    after: Option<&str>,
) -> impl Iterator<Item = (&'a str, DeviceId, ReportedVersion)> {
    let product_key = prefix.trim_end_matches('/');
    entries_with_prefix(roster, VERSIONS_SECTION, prefix, after).filter_map(move |(rest, value)| {
        let (device_name, entry_module) = rest.split_once('/').map_or((rest, None), |(name, module)| (name, Some(module)));
        if entry_module != module {
            return None;
        }
        Some((rest, DeviceId::new(product_key, device_name)?, parse_value(value)?))
    })
}

impl UpgradeCounts {
    pub fn compute(roster: &Roster, name: &str, campaign: &Campaign, module: Option<&str>) -> Self {
        let mut counts = UpgradeCounts::default();
        for (_, value) in entries_with_prefix(roster, UPGRADES_SECTION, &format!("{name}/"), None) {
            match parse_value::<DeviceUpgrade>(value).map(|upgrade| upgrade.state) {
                Some(UpgradeState::Notified) => counts.notified += 1,
                Some(UpgradeState::Upgrading) => counts.upgrading += 1,
                Some(UpgradeState::Succeeded) => counts.succeeded += 1,
                Some(UpgradeState::Failed) => counts.failed += 1,
                None => {}
            }
        }
        let is_waiting = |device: &DeviceId, version: &ReportedVersion| {
            campaign.targets(name, device, &version.version)
                && roster.registry_entry(UPGRADES_SECTION, &upgrade_entry_name(name, device)).is_none()
        };
        let prefix = format!("{}/", campaign.product_key);
        let devices = reported_versions(roster, &prefix, module, None);
        counts.waiting = devices.filter(|(_, device, version)| is_waiting(device, version)).count() as u64;
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn campaign(percent: u8) -> Campaign {
        let product_key = "pk".into();
        let version = "2".into();
        Campaign { product_key, version, percent, rate: 50, from: Vec::new() }
    }

    #[test]
    fn rollout_selection_is_stable_and_grows_with_the_percentage() {
        let devices: Vec<_> = (0..1_000).filter_map(|n| DeviceId::new("pk", &format!("d{n}"))).collect();
        let chosen =
            |percent| -> Vec<_> { devices.iter().filter(|device| campaign(percent).targets("c", device, "1")).collect() };
        let few = chosen(10);
        let more = chosen(30);
        assert!((50..200).contains(&few.len()) && few.iter().all(|device| more.contains(device)));
        assert_eq!(chosen(100).len(), 1_000);
        assert!(!campaign(100).targets("c", &devices[0], "2"), "it runs that version");
        let only = Campaign { from: vec!["1.5".into()], ..campaign(100) };
        assert!(!only.targets("c", &devices[0], "1") && only.targets("c", &devices[0], "1.5"));
    }

    #[test]
    fn only_significant_progress_is_stored() {
        let notified = DeviceUpgrade::new(UpgradeState::Notified);
        let begun = notified.with_progress(1, "").expect("the first");
        assert_eq!((begun.state, begun.with_progress(5, ""), begun.with_progress(1, "")), (UpgradeState::Upgrading, None, None));
        assert_eq!(begun.with_progress(100, "").expect("the last").state, UpgradeState::Upgrading);
        let failed = begun.with_progress(-2, "").expect("an end");
        assert_eq!((failed.state, &*failed.detail), (UpgradeState::Failed, "the download failed"));
        assert_eq!(failed.with_progress(50, ""), None, "it has failed");
    }
}
