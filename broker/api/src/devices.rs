//! Products and their devices, as on Alibaba Cloud's IoT platform.

use rollcall_access::client::ClientState;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::OpenEnum;
use crate::messages::PayloadEncoding;

/// A product: a kind of device.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ProductView {
    pub product_key: String,
    #[schema(value_type = RegistrationMode)]
    pub registration: OpenEnum<RegistrationMode>,
    /// Whether the product has a secret. The secret itself is never returned.
    pub has_secret: bool,
}

/// Which devices may register dynamically, that is, obtain their own secret with the secret of their product.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = Registration)]
pub enum RegistrationMode {
    /// No devices.
    Off,
    /// Devices that an operator has created, and that have never connected.
    #[default]
    Listed,
    /// Unknown devices too. They are created when they register.
    Open,
}

/// The settings of a product.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Product)]
pub struct ProductEntry {
    /// The secret that all devices of the product share. Without one, no device can register dynamically. It is never
    /// returned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub product_secret: Option<String>,
    #[serde(default)]
    pub registration: RegistrationMode,
}

/// A device of a product.
// The schema name `DeviceView` has belonged to device certificates since the first release.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ProductDeviceView)]
pub struct DeviceView {
    pub product_key: String,
    pub device_name: String,
    #[schema(value_type = ClientState)]
    pub state: OpenEnum<ClientState>,
    /// When the device was created, in milliseconds since the Unix epoch.
    pub created_at: u64,
    /// When the device first connected, in milliseconds since the Unix epoch. Null if it never has.
    pub activated_at: Option<u64>,
    /// Whether the device is connected.
    pub online: bool,
    /// The client id of its session, if it has one.
    pub clientid: Option<String>,
    /// The firmware version that the device has reported.
    pub version: Option<String>,
}

/// The settings of a device. Omitted fields keep their values.
// The schema name `NewDevice` has belonged to device certificates since the first release.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = NewProductDevice)]
#[serde(deny_unknown_fields)]
pub struct NewDevice {
    /// The device's secret. If it is left out for a new device, one is generated and returned once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_secret: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<ClientState>,
}

/// A secret that was generated for a new device.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Secret)]
pub struct GeneratedSecret {
    /// Absent if the request gave the secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_secret: Option<String>,
}

/// What the import did with a line: `made` a device, `changed` one, or `refused` the line.
// Keeps the schema name of the released OpenAPI document, because clients are generated from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Became)]
#[serde(rename_all = "lowercase")]
pub enum LineOutcome {
    Made,
    Changed,
    Refused,
}

/// The result of importing one line of the CSV file.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Line)]
pub struct ImportLineResult {
    /// The line number, starting at 1.
    pub line: usize,
    pub device_name: String,
    #[schema(value_type = LineOutcome)]
    pub result: OpenEnum<LineOutcome>,
    /// Why the line was refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "why")]
    pub reason: Option<String>,
    /// The device's secret, if one was generated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_secret: Option<String>,
}

/// The result of a device import, line by line.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Report)]
pub struct DeviceImportReport {
    pub items: Vec<ImportLineResult>,
    /// The lines above the header, which were taken for a title.
    pub skipped_lines: Vec<usize>,
}

/// A request to a device.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Call)]
pub struct RrpcRequest {
    pub product_key: String,
    pub device_name: String,
    /// The payload of the request. Empty by default.
    #[serde(default)]
    pub payload: String,
    #[serde(default, skip_serializing_if = "PayloadEncoding::is_plain")]
    pub encoding: PayloadEncoding,
    /// A custom topic of the device, such as `/user/get`. The device then receives the request on
    /// `/ext/rrpc/ID/user/get`, and responds there. By default it receives it on
    /// `/sys/{product_key}/{device_name}/rrpc/request/ID`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// How long to wait for the response, in milliseconds: 1 to 60000, 5000 by default.
    #[serde(default = "default_timeout_ms")]
    #[schema(minimum = 1, maximum = 60000)]
    pub timeout: u64,
}

/// The response of the device.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Answered)]
pub struct RrpcResponse {
    pub payload: String,
    /// `plain` if the response is UTF-8 text, otherwise `base64`.
    #[schema(value_type = PayloadEncoding)]
    pub encoding: OpenEnum<PayloadEncoding>,
}

fn default_timeout_ms() -> u64 {
    5_000
}
