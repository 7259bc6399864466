//! Sub-devices: devices that authenticate through a gateway, which then acts for them on its own connection.

use std::collections::HashMap;

use rollcall_access::Refusal;
use serde_json::{Value, json};

use super::{DeviceId, SignMethod, VerifiedDevice};
use crate::alibaba::device::DeviceDirectory;
use crate::alibaba::platform::calls::CUSTOM_RRPC_PREFIX;

/// How many sub-devices one gateway can have logged in at a time.
const MAX_SUB_DEVICES: usize = 1500;
/// The fields that a sub-device signs, in this order.
const SIGNED_FIELDS: [&str; 4] = ["clientId", "deviceName", "productKey", "timestamp"];

/// Why a gateway may not act for a sub-device. The discriminants are the platform's error codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubDeviceError {
    #[error("too many devices are behind the gateway")]
    TooMany = 428,
    #[error("request parameter error")]
    Malformed = 460,
    #[error("the device is not logged in behind this gateway")]
    NotLoggedIn = 520,
    #[error("the device was removed")]
    Removed = 521,
    #[error("the device is disabled")]
    Disabled = 522,
    #[error("there is no such device")]
    UnknownDevice = 6100,
    #[error("a gateway gets no secrets of other devices")]
    RegistrationUnsupported = 6200,
    #[error("the signature is not that of the device")]
    BadSignature = 6287,
}

/// A device that a gateway has logged in.
#[derive(Debug)]
pub struct SubDevice {
    pub identity: VerifiedDevice,
    /// Whether it was disabled, blocked or removed after its login. It stays listed, so that its messages are
    /// recognized and dropped.
    pub is_revoked: bool,
}

/// The sub-devices of one gateway, keyed by `PRODUCT/DEVICE` as in topics.
#[derive(Debug, Default)]
pub struct SubDevices(HashMap<String, SubDevice>);

impl SubDevices {
    /// Adds all devices or none, and returns those that were not listed before.
    ///
    /// # Errors
    /// [`SubDeviceError::TooMany`] if the gateway would exceed its limit.
    pub fn insert_all(&mut self, devices: Vec<VerifiedDevice>) -> Result<Vec<DeviceId>, SubDeviceError> {
        let added = devices.iter().filter(|device| !self.0.contains_key(&device.id.to_string())).count();
        if self.0.len() + added > MAX_SUB_DEVICES {
            return Err(SubDeviceError::TooMany);
        }
        let insert = |identity: VerifiedDevice| {
            let id = identity.id.clone();
            self.0.insert(id.to_string(), SubDevice { identity, is_revoked: false }).is_none().then_some(id)
        };
        Ok(devices.into_iter().filter_map(insert).collect())
    }

    pub fn remove(&mut self, device: &DeviceId) -> Option<SubDevice> {
        self.0.remove(&device.to_string())
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut SubDevice> {
        self.0.values_mut()
    }

    /// Returns the sub-device that a topic or filter names, and the same topic with the gateway in its place.
    ///
    /// The gateway may do on the sub-device's topic what it may do on its own.
    pub fn to_gateway_topic(&self, topic: &str, gateway: &DeviceId) -> Option<(&SubDevice, String)> {
        let (before, name, after) = split_at_device(topic)?;
        Some((self.0.get(name)?, format!("{before}{gateway}{after}")))
    }
}

/// Splits a platform topic or filter into three parts: what precedes `PRODUCT/DEVICE`, these two levels, and the rest.
pub fn split_at_device(topic: &str) -> Option<(&str, &str, &str)> {
    let own_topic = match topic.strip_prefix(CUSTOM_RRPC_PREFIX) {
        Some(rest) => &rest[rest.find('/')?..],
        None => topic,
    };
    let levels_before = match own_topic.strip_prefix('/')?.split('/').next()? {
        "sys" => 1,
        "ext" | "shadow" => 2,
        "ota" => 3,
        _ => 0,
    };
    let offset = topic.len() - own_topic.len();
    let mut slashes = own_topic.match_indices('/').map(|(index, _)| offset + index).skip(levels_before);
    let start = slashes.next()? + 1;
    slashes.next()?;
    let end = slashes.next().unwrap_or(topic.len());
    Some((&topic[..start], &topic[start..end], &topic[end..]))
}

/// Returns the JSON object that identifies a device in the platform's replies.
pub fn device_to_json(device: &DeviceId) -> Value {
    json!({ "deviceName": &*device.device_name, "productKey": &*device.product_key })
}

/// Parses the device that an entry of a gateway's request names.
///
/// # Errors
/// [`SubDeviceError::Malformed`] if a name is missing or invalid.
pub fn device_from_json(entry: &Value) -> Result<DeviceId, SubDeviceError> {
    let names = entry["productKey"].as_str().zip(entry["deviceName"].as_str());
    names
        .and_then(|(product_key, device_name)| DeviceId::new(product_key, device_name))
        .ok_or(SubDeviceError::Malformed)
}

impl DeviceDirectory {
    /// Verifies the signature in one entry of a gateway's request. `method`, if given, overrides the entry's own
    /// signing method.
    ///
    /// # Errors
    /// If the entry is malformed, the device is unknown or disabled, or the signature is wrong.
    pub fn authenticate_sub_device(
        &self,
        entry: &Value,
        method: Option<&str>,
    ) -> Result<VerifiedDevice, SubDeviceError> {
        let id = device_from_json(entry)?;
        let method = method.or(entry["signMethod"].as_str()).or(entry["signmethod"].as_str());
        let (method, sign) = SignMethod::parse(method).zip(entry["sign"].as_str()).ok_or(SubDeviceError::Malformed)?;
        let content: String = SIGNED_FIELDS.iter().filter_map(|name| signed_field(name, &entry[*name])).collect();
        if self.device(&id).is_none() {
            return Err(SubDeviceError::UnknownDevice);
        }
        self.verify_device_signature(id, method, &content, sign).map_err(|refusal| match refusal {
            Refusal::DeviceDisabled => SubDeviceError::Disabled,
            _ => SubDeviceError::BadSignature,
        })
    }
}

/// Returns a field's part of the signed content. Numbers are accepted because some devices send the timestamp as one.
fn signed_field(name: &str, value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(format!("{name}{text}")),
        Value::Number(number) => Some(format!("{name}{number}")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alibaba::device::DeviceEntry;

    #[test]
    fn sub_device_topic_maps_to_the_equivalent_gateway_topic() {
        let id = |name: &str| DeviceId::new("pk", name).expect("invalid device id");
        let gateway = id("gateway");
        let valve =
            VerifiedDevice::new(id("valve"), DeviceEntry::new("secret".into())).expect("device must be enabled");
        let mut sub_devices = SubDevices::default();
        sub_devices.insert_all(vec![valve]).expect("failed to add sub-device");
        for (topic, own) in [
            ("/sys/pk/valve/thing/event/property/post", Some("/sys/pk/gateway/thing/event/property/post")),
            ("/ota/device/inform/pk/valve", Some("/ota/device/inform/pk/gateway")),
            ("/pk/valve/user/#", Some("/pk/gateway/user/#")),
            ("/ext/rrpc/+/sys/pk/valve/thing/#", Some("/ext/rrpc/+/sys/pk/gateway/thing/#")),
            ("/shadow/get/pk/valve", Some("/shadow/get/pk/gateway")),
            ("/sys/xpk/valve/pk/valve", None),
            ("/sys/pk/other/thing/event/property/post", None),
            ("/sys/pk/+/thing/service/+", None),
            ("pk", None),
        ] {
            assert_eq!(sub_devices.to_gateway_topic(topic, &gateway).map(|(_, own)| own).as_deref(), own, "{topic}");
        }
        assert!(sub_devices.remove(&id("valve")).is_some() && sub_devices.remove(&id("valve")).is_none());
    }
}
