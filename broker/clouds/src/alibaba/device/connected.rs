//! The per-connection state of a device, including the sub-devices for which it is a gateway.

use std::any::Any;
use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rollcall_access::{AccessRequest, Login, NO_ATTRIBUTES, Principal, Refusal};

use super::login::device_grants;
use super::sub_device::{SubDevice, SubDeviceError, SubDevices, split_at_device};
use super::{DeviceDirectory, DeviceId, VerifiedDevice};

/// An authenticated device, for the lifetime of its connection.
pub struct ConnectedDevice {
    devices: DeviceDirectory,
    identity: VerifiedDevice,
    source_ip: IpAddr,
    listener: Box<str>,
    /// Only the connection's own task locks it, so it is never contended.
    sub_devices: Mutex<SubDevices>,
    /// Whether the device has logged in a sub-device on this connection.
    is_gateway: AtomicBool,
}

impl ConnectedDevice {
    pub(super) fn new(devices: DeviceDirectory, identity: VerifiedDevice, login: Login<'_>) -> Self {
        ConnectedDevice {
            devices,
            identity,
            source_ip: login.source,
            listener: login.listener.into(),
            sub_devices: Mutex::default(),
            is_gateway: AtomicBool::new(false),
        }
    }

    /// Downcasts a connection's device identity. Returns `None` for a device that another crate has authenticated.
    pub fn downcast(device: &dyn rollcall_access::DeviceIdentity) -> Option<&Self> {
        (device as &dyn Any).downcast_ref()
    }

    pub fn id(&self) -> &DeviceId {
        &self.identity.id
    }

    pub fn identity(&self) -> &VerifiedDevice {
        &self.identity
    }

    pub fn is_gateway(&self) -> bool {
        self.is_gateway.load(Ordering::Relaxed)
    }

    /// Records already authenticated sub-devices as logged in through this gateway: all of them, or none.
    ///
    /// # Errors
    /// If one of them is blocked, or there are too many.
    pub fn add_verified_sub_devices(&self, sub_devices: Vec<VerifiedDevice>) -> Result<(), SubDeviceError> {
        sub_devices.iter().try_for_each(|sub_device| self.check_sub_device(sub_device, AccessRequest::Connect))?;
        for id in self.sub_devices.lock().insert_all(sub_devices)? {
            self.devices.index.add_gateway(&id, self.id());
        }
        self.is_gateway.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Logs out a sub-device, and returns whether it was logged in.
    pub fn log_out_sub_device(&self, id: &DeviceId) -> bool {
        let Some(sub_device) = self.sub_devices.lock().remove(id) else { return false };
        self.devices.index.remove_gateway(id, self.id());
        !sub_device.is_revoked
    }

    pub fn logged_in_sub_devices(&self) -> Vec<DeviceId> {
        self.sub_devices
            .lock()
            .iter_mut()
            .filter(|entry| !entry.is_revoked)
            .map(|entry| entry.identity.id.clone())
            .collect()
    }

    /// Ends the logins of the sub-devices that were disabled, blocked or removed, and returns them with the reason.
    pub fn revoke_invalid_logins(&self) -> Vec<(DeviceId, SubDeviceError)> {
        let mut revoked = Vec::new();
        for sub_device in self.sub_devices.lock().iter_mut().filter(|entry| !entry.is_revoked) {
            if let Err(reason) = self.check_sub_device(&sub_device.identity, AccessRequest::Connect) {
                sub_device.is_revoked = true;
                revoked.push((sub_device.identity.id.clone(), reason));
            }
        }
        revoked
    }

    /// Returns the sub-device that a topic names, if it is logged in and still valid.
    pub fn sub_device_of(&self, topic: &str) -> Option<DeviceId> {
        let sub_devices = self.sub_devices.lock();
        let (sub_device, _) = sub_devices.to_gateway_topic(topic, self.id())?;
        (!sub_device.is_revoked && self.check_sub_device(&sub_device.identity, AccessRequest::Connect).is_ok())
            .then(|| sub_device.identity.id.clone())
    }

    /// Returns whether the gateway may make this request for the sub-device now.
    ///
    /// It reads the registry each time, so that a change takes effect even before the gateway is revalidated.
    fn may_act_for(&self, sub_device: &SubDevice, request: AccessRequest<'_>) -> bool {
        !sub_device.is_revoked && self.check_sub_device(&sub_device.identity, request).is_ok()
    }

    /// Checks that the sub-device is still valid and that no rule denies it the request. So it cannot do more through a
    /// gateway than on its own.
    fn check_sub_device(&self, sub_device: &VerifiedDevice, request: AccessRequest<'_>) -> Result<(), SubDeviceError> {
        self.devices.revalidate(sub_device).map_err(|refusal| match refusal {
            Refusal::Removed => SubDeviceError::Removed,
            Refusal::DeviceDisabled => SubDeviceError::Disabled,
            _ => SubDeviceError::NotLoggedIn,
        })?;
        let username = sub_device.id.username();
        let (attributes, _) = device_grants(&sub_device.id);
        let principal = Principal {
            client_id: &username,
            username: Some(&username),
            is_proven: true,
            is_superuser: false,
            address: self.source_ip,
            listener: &self.listener,
            attributes: [&attributes, &NO_ATTRIBUTES, &NO_ATTRIBUTES],
            client: None,
            policies: &[],
        };
        if self.devices.directory.denies(principal, request) { Err(SubDeviceError::Disabled) } else { Ok(()) }
    }
}

impl rollcall_access::DeviceIdentity for ConnectedDevice {
    fn revalidate(&self) -> Result<(), Refusal> {
        self.devices.revalidate(&self.identity)
    }

    fn delegate(&self, request: AccessRequest<'_>) -> Option<String> {
        let sub_devices = self.sub_devices.lock();
        let (sub_device, own_topic) = sub_devices.to_gateway_topic(request.topic()?, self.id())?;
        self.may_act_for(sub_device, request).then_some(own_topic)
    }

    fn is_foreign(&self, request: AccessRequest<'_>) -> bool {
        let Some(topic) = request.topic() else { return false };
        if let Some((sub_device, _)) = self.sub_devices.lock().to_gateway_topic(topic, self.id()) {
            return !self.may_act_for(sub_device, request);
        }
        is_shared_ext_topic(topic) && split_at_device(topic).is_none_or(|(_, name, _)| name != self.id().to_string())
    }
}

/// Returns whether the topic is one of those under `/ext/` that the built-in policies allow to every device, although
/// they need not name a device.
fn is_shared_ext_topic(topic: &str) -> bool {
    let second_level = topic.strip_prefix("/ext/").and_then(|rest| rest.split('/').next());
    matches!(second_level, Some("rrpc" | "auth" | "register" | "regnwl" | "notify"))
}

impl Drop for ConnectedDevice {
    fn drop(&mut self) {
        for sub_device in self.sub_devices.get_mut().iter_mut() {
            self.devices.index.remove_gateway(&sub_device.identity.id, &self.identity.id);
        }
    }
}

impl fmt::Debug for ConnectedDevice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.identity.fmt(f)
    }
}
