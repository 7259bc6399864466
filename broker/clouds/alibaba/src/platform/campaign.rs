//! Which devices are to get which firmware, and how far each of them is.

use rollcall_access::registry::{below, parsed};
use rollcall_state::roster::Roster;
use rollcall_util::clock::wall_ms;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use utoipa::ToSchema;

use crate::device::DeviceId;

/// The section with all campaigns, by their names.
pub const CAMPAIGNS: &str = "campaigns";
/// How far each device is: `CAMPAIGN/PRODUCT_KEY/DEVICE_NAME`.
pub const UPGRADES: &str = "upgrades";
/// The versions that devices run: `PRODUCT_KEY/DEVICE_NAME`, or `PRODUCT_KEY/DEVICE_NAME/MODULE` for a part of a
/// device.
pub const VERSIONS: &str = "device-versions";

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
pub enum Stage {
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
pub struct Entry {
    pub campaign: Campaign,
    #[serde(default)]
    pub stage: Stage,
    /// Milliseconds since 1970.
    pub created_at: u64,
}

/// The version that a device has reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub version: String,
    /// Milliseconds since 1970.
    pub reported_at: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum State {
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
pub struct Upgrade {
    pub state: State,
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
    pub fn check(&self) -> Result<(), String> {
        if !(1..=100).contains(&self.percent) {
            return Err(format!("percent: {} is not from 1 to 100", self.percent));
        }
        if !(1..=10_000).contains(&self.rate) {
            return Err(format!("rate: {} is not from 1 to 10000", self.rate));
        }
        Ok(())
    }

    /// Whether a device that runs `version` takes part.
    pub fn wants(&self, name: &str, device: &DeviceId, version: &str) -> bool {
        version != self.version
            && (self.from.is_empty() || self.from.iter().any(|from| from == version))
            && self.has_chosen(name, device)
    }

    fn has_chosen(&self, name: &str, device: &DeviceId) -> bool {
        let digest = Sha256::digest(format!("{name}/{device}"));
        let number = digest.first_chunk::<8>().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        number % 100 < u64::from(self.percent)
    }
}

impl Upgrade {
    pub fn new(state: State) -> Self {
        Upgrade { state, step: None, detail: String::new(), changed_at: wall_ms() }
    }

    pub fn is_under_way(&self) -> bool {
        matches!(self.state, State::Notified | State::Upgrading)
    }

    /// After the device has reported progress. `None` if that is not worth an entry in the registry.
    pub fn at_step(&self, step: i32, detail: &str) -> Option<Self> {
        /// In percent. Devices may report each single one.
        const WORTH_IT: i32 = 10;
        let is_news = !(0..100).contains(&step) || self.step.is_none_or(|known| (step - known).abs() >= WORTH_IT);
        if !self.is_under_way() || !is_news || self.step == Some(step) {
            return None;
        }
        let state = if step < 0 { State::Failed } else { State::Upgrading };
        let detail = if detail.is_empty() { reason_of(step) } else { detail };
        Some(Upgrade { step: Some(step), detail: detail.chars().take(200).collect(), ..Upgrade::new(state) })
    }
}

/// What the steps below 0 mean.
fn reason_of(step: i32) -> &'static str {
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
pub struct Counts {
    /// Not notified yet: they are offline, or it is not their turn.
    waiting: u64,
    told: u64,
    upgrading: u64,
    succeeded: u64,
    failed: u64,
}

pub fn upgrade_name(campaign: &str, device: &DeviceId) -> String {
    format!("{campaign}/{device}")
}

pub fn version_name(device: &DeviceId, module: Option<&str>) -> String {
    module.map_or_else(|| device.to_string(), |module| format!("{device}/{module}"))
}

/// The versions that devices of a product run, with the rest of the entry's name; only those after `after`. `module`:
/// of that part of the devices, and not of the devices themselves.
pub fn versions<'a>(
    roster: &'a Roster,
    begin: &'a str,
    module: Option<&'a str>,
    after: Option<&str>,
) -> impl Iterator<Item = (&'a str, DeviceId, Version)> {
    let product_key = begin.trim_end_matches('/');
    below(roster, VERSIONS, begin, after).filter_map(move |(rest, value)| {
        let (device_name, of) = rest.split_once('/').map_or((rest, None), |(name, module)| (name, Some(module)));
        if of != module {
            return None;
        }
        Some((rest, DeviceId::new(product_key, device_name)?, parsed(value)?))
    })
}

impl Counts {
    pub fn of(roster: &Roster, name: &str, campaign: &Campaign, module: Option<&str>) -> Self {
        let mut counts = Counts::default();
        for (_, value) in below(roster, UPGRADES, &format!("{name}/"), None) {
            match parsed::<Upgrade>(value).map(|upgrade| upgrade.state) {
                Some(State::Notified) => counts.told += 1,
                Some(State::Upgrading) => counts.upgrading += 1,
                Some(State::Succeeded) => counts.succeeded += 1,
                Some(State::Failed) => counts.failed += 1,
                None => {}
            }
        }
        let is_waiting = |device: &DeviceId, version: &Version| {
            campaign.wants(name, device, &version.version)
                && roster.entry(UPGRADES, &upgrade_name(name, device)).is_none()
        };
        let begin = format!("{}/", campaign.product_key);
        let devices = versions(roster, &begin, module, None);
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
    fn a_share_of_the_devices_is_always_the_same_and_grows_with_the_figure() {
        let devices: Vec<_> = (0..1_000).filter_map(|n| DeviceId::new("pk", &format!("d{n}"))).collect();
        let chosen =
            |percent| -> Vec<_> { devices.iter().filter(|device| campaign(percent).wants("c", device, "1")).collect() };
        let few = chosen(10);
        let more = chosen(30);
        assert!((50..200).contains(&few.len()) && few.iter().all(|device| more.contains(device)));
        assert_eq!(chosen(100).len(), 1_000);
        assert!(!campaign(100).wants("c", &devices[0], "2"), "it runs that version");
        let only = Campaign { from: vec!["1.5".into()], ..campaign(100) };
        assert!(!only.wants("c", &devices[0], "1") && only.wants("c", &devices[0], "1.5"));
    }

    #[test]
    fn a_device_s_steps_are_written_down_where_they_tell_something() {
        let told = Upgrade::new(State::Notified);
        let begun = told.at_step(1, "").expect("the first");
        assert_eq!((begun.state, begun.at_step(5, ""), begun.at_step(1, "")), (State::Upgrading, None, None));
        assert_eq!(begun.at_step(100, "").expect("the last").state, State::Upgrading);
        let failed = begun.at_step(-2, "").expect("an end");
        assert_eq!((failed.state, &*failed.detail), (State::Failed, "the download failed"));
        assert_eq!(failed.at_step(50, ""), None, "it has failed");
    }
}
