//! The devices behind a gateway: each has shown who it is, and the gateway speaks for it on its own connection.

use std::collections::HashMap;

use rollcall_access::Refusal;
use serde_json::{Value, json};

use super::{DeviceId, ShownDevice, SignMethod};
use crate::device::Devices;
use crate::platform::calls::CUSTOM_CALLS;

/// Devices that one gateway can speak for at a time.
const MOST: usize = 1500;
/// What a device has signed, in this order.
const SIGNED: [&str; 4] = ["clientId", "deviceName", "productKey", "timestamp"];

/// Why a gateway may not speak for a device, with the platform's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotBehind {
    #[error("too many devices are behind the gateway")]
    TooMany = 428,
    #[error("request parameter error")]
    Malformed = 460,
    #[error("the device is not logged in behind this gateway")]
    Offline = 520,
    #[error("the device was removed")]
    Removed = 521,
    #[error("the device is disabled")]
    Disabled = 522,
    #[error("there is no such device")]
    Unknown = 6100,
    #[error("a gateway gets no secrets of other devices")]
    NoSecrets = 6200,
    #[error("the signature is not that of the device")]
    Signature = 6287,
}

/// A device that a gateway has logged in.
#[derive(Debug)]
pub struct SubDevice {
    pub shown: ShownDevice,
    /// It was disabled, blocked or removed since. It stays listed, so that messages for it are recognized and dropped.
    pub is_revoked: bool,
}

/// By `PRODUCT/DEVICE`, as topics name them.
#[derive(Debug, Default)]
pub struct Behind(HashMap<String, SubDevice>);

impl Behind {
    /// Returns those that were not listed before.
    ///
    /// # Errors
    /// [`NotBehind::TooMany`]
    pub fn enter(&mut self, devices: Vec<ShownDevice>) -> Result<Vec<DeviceId>, NotBehind> {
        let added = devices.iter().filter(|device| !self.0.contains_key(&device.id.to_string())).count();
        if self.0.len() + added > MOST {
            return Err(NotBehind::TooMany);
        }
        let insert = |shown: ShownDevice| {
            let id = shown.id.clone();
            self.0.insert(id.to_string(), SubDevice { shown, is_revoked: false }).is_none().then_some(id)
        };
        Ok(devices.into_iter().filter_map(insert).collect())
    }

    pub fn leave(&mut self, device: &DeviceId) -> Option<SubDevice> {
        self.0.remove(&device.to_string())
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut SubDevice> {
        self.0.values_mut()
    }

    /// The device that a topic or a filter names, and the same topic or filter of the gateway. What the gateway may do there,
    /// it may do for the device.
    pub fn as_own(&self, topic: &str, gateway: &DeviceId) -> Option<(&SubDevice, String)> {
        let (before, name, after) = split_at_device(topic)?;
        Some((self.0.get(name)?, format!("{before}{gateway}{after}")))
    }
}

/// Splits one of the platform's topics or filters into what precedes `PRODUCT/DEVICE`, these two levels, and the rest.
pub fn split_at_device(topic: &str) -> Option<(&str, &str, &str)> {
    let own_topic = match topic.strip_prefix(CUSTOM_CALLS) {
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

/// As the platform names a device in its replies.
pub fn named(device: &DeviceId) -> Value {
    json!({ "deviceName": &*device.device_name, "productKey": &*device.product_key })
}

/// The device that a gateway means.
///
/// # Errors
/// [`NotBehind::Malformed`]
pub fn meant(said: &Value) -> Result<DeviceId, NotBehind> {
    let names = said["productKey"].as_str().zip(said["deviceName"].as_str());
    names.and_then(|(product_key, device_name)| DeviceId::new(product_key, device_name)).ok_or(NotBehind::Malformed)
}

impl Devices {
    /// Whether a device behind a gateway has signed what the gateway says for it. `method` counts for all devices of the
    /// request.
    ///
    /// # Errors
    /// [`NotBehind`]
    pub fn device_behind(&self, said: &Value, method: Option<&str>) -> Result<ShownDevice, NotBehind> {
        let id = meant(said)?;
        let method = method.or(said["signMethod"].as_str()).or(said["signmethod"].as_str());
        let (method, sign) = SignMethod::parse(method).zip(said["sign"].as_str()).ok_or(NotBehind::Malformed)?;
        let content: String = SIGNED.iter().filter_map(|name| signed(name, &said[*name])).collect();
        if self.device_of(&id).is_none() {
            return Err(NotBehind::Unknown);
        }
        self.signed_device(id, method, &content, sign).map_err(|refusal| match refusal {
            Refusal::DeviceDisabled => NotBehind::Disabled,
            _ => NotBehind::Signature,
        })
    }
}

/// Some devices write the time as a number.
fn signed(name: &str, value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(format!("{name}{text}")),
        Value::Number(number) => Some(format!("{name}{number}")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::Device;

    #[test]
    fn a_gateway_speaks_for_a_device_where_it_may_speak_itself() {
        let id = |name: &str| DeviceId::new("pk", name).expect("a device");
        let gateway = id("gateway");
        let valve = ShownDevice::new(id("valve"), Device::new("secret".into())).expect("it is enabled");
        let mut behind = Behind::default();
        behind.enter(vec![valve]).expect("there is room");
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
            assert_eq!(behind.as_own(topic, &gateway).map(|(_, own)| own).as_deref(), own, "{topic}");
        }
        assert!(behind.leave(&id("valve")).is_some() && behind.leave(&id("valve")).is_none());
    }
}
