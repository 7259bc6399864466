//! Firmware, and the campaigns that roll it out.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::OpenEnum;

/// A firmware version of a product.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FirmwareView {
    pub version: String,
    /// The size in bytes.
    pub size: u64,
    pub md5: String,
    pub sha256: String,
    /// The device module that the firmware is for. Null for the whole device.
    pub module: Option<String>,
    /// When the firmware was uploaded, in milliseconds since the Unix epoch.
    pub created_at: u64,
    /// The nodes that have the file.
    pub nodes: Vec<String>,
    /// Whether a majority of the nodes has the file, so that it survives the loss of the others.
    pub safe: bool,
}

/// A firmware campaign and the progress of its devices.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CampaignView {
    pub name: String,
    #[schema(value_type = CampaignStage)]
    pub state: OpenEnum<CampaignStage>,
    /// When the campaign was created, in milliseconds since the Unix epoch.
    pub created_at: u64,
    #[serde(flatten, deserialize_with = "crate::lenient::flattened")]
    pub campaign: Campaign,
    pub devices: UpgradeCounts,
}

/// The progress of one device in a campaign.
#[derive(Debug, Serialize, ToSchema)]
pub struct UpgradeView {
    pub device_name: String,
    #[serde(flatten)]
    pub upgrade: DeviceUpgrade,
}

/// A firmware campaign. It upgrades the devices of a product that run a different version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Campaign {
    pub product_key: String,
    /// The firmware version to upgrade to.
    pub version: String,
    /// The percentage of the product's devices to upgrade: 1 to 100. Raising it adds devices to those that were already
    /// selected.
    #[serde(default = "default_percent")]
    #[schema(minimum = 1, maximum = 100)]
    pub percent: u8,
    /// How many devices are notified per second: 1 to 10000.
    #[serde(default = "default_rate")]
    #[schema(minimum = 1, maximum = 10000)]
    pub rate: u32,
    /// Only upgrade devices that run one of these versions. By default all that do not run `version`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub from: Vec<String>,
}

/// The state of a campaign.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = Stage)]
pub enum CampaignStage {
    #[default]
    Running,
    /// No more devices are notified. Those that were already notified continue their upgrade.
    Paused,
    Cancelled,
    /// Every targeted device has upgraded or failed.
    Finished,
}

/// The state of a device's firmware upgrade. `told` means that the device was notified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = State)]
pub enum UpgradeState {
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
#[schema(as = Upgrade)]
pub struct DeviceUpgrade {
    pub state: UpgradeState,
    /// The last progress that the device reported, in percent. Negative numbers are error codes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<i32>,
    /// The device's description of the last step, or the reason for a failure.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// When the progress last changed, in milliseconds since the Unix epoch.
    pub changed_at: u64,
}

impl DeviceUpgrade {
    pub fn is_in_progress(&self) -> bool {
        matches!(self.state, UpgradeState::Notified | UpgradeState::Upgrading)
    }
}

/// How many of a campaign's devices are in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Counts)]
pub struct UpgradeCounts {
    /// Devices that were not notified yet, because they are offline or the rate limit has not reached them.
    pub waiting: u64,
    /// Devices that were notified, but have not reported progress.
    #[serde(rename = "told")]
    pub notified: u64,
    pub upgrading: u64,
    pub succeeded: u64,
    pub failed: u64,
}

fn default_percent() -> u8 {
    100
}

/// The default of [`Campaign::rate`], in devices per second.
fn default_rate() -> u32 {
    50
}
