//! The devices behind a gateway: each has shown who it is, and the gateway speaks for it on its own connection.

use std::collections::HashMap;

use rollcall_access::Refusal;
use serde_json::{Value, json};

use super::{DeviceId, ShownDevice, SignMethod};
use crate::device::Devices;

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
    #[error("the device is disabled")]
    Disabled = 522,
    #[error("there is no such device")]
    Unknown = 6100,
    #[error("a gateway gets no secrets of other devices")]
    NoSecrets = 6200,
    #[error("the signature is not that of the device")]
    Signature = 6287,
}

/// By `PRODUCT/DEVICE`, as topics name them.
#[derive(Clone, Debug, Default)]
pub struct Behind(HashMap<String, ShownDevice>);

impl Behind {
    /// # Errors
    /// [`NotBehind::TooMany`]
    pub fn enter(&mut self, devices: Vec<ShownDevice>) -> Result<(), NotBehind> {
        if self.0.len() + devices.len() > MOST {
            return Err(NotBehind::TooMany);
        }
        self.0.extend(devices.into_iter().map(|device| (device.id.to_string(), device)));
        Ok(())
    }

    /// Whether it was there.
    pub fn leave(&mut self, device: &DeviceId) -> bool {
        self.0.remove(&device.to_string()).is_some()
    }

    pub fn ids(&self) -> impl Iterator<Item = &DeviceId> {
        self.0.values().map(|device| &device.id)
    }

    /// The device that a topic or a filter names, and the same topic or filter of the gateway. What the gateway may do there,
    /// it may do for the device.
    pub fn as_own(&self, topic: &str, gateway: &DeviceId) -> Option<(&ShownDevice, String)> {
        let starts = std::iter::once(0).chain(topic.match_indices('/').map(|(slash, _)| slash + 1));
        starts.into_iter().find_map(|start| {
            let (before, rest) = topic.split_at(start);
            let (product, more) = rest.split_once('/')?;
            let length = product.len() + 1 + more.find('/').unwrap_or(more.len());
            let (name, after) = rest.split_at(length);
            Some((self.0.get(name)?, format!("{before}{gateway}{after}")))
        })
    }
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
            ("/sys/xpk/valve/pk/valve", Some("/sys/xpk/valve/pk/gateway")),
            ("/sys/pk/other/thing/event/property/post", None),
            ("/sys/pk/+/thing/service/+", None),
            ("pk", None),
        ] {
            assert_eq!(behind.as_own(topic, &gateway).map(|(_, own)| own).as_deref(), own, "{topic}");
        }
        assert!(behind.leave(&id("valve")) && !behind.leave(&id("valve")));
    }
}
