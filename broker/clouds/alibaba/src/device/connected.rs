//! A device for as long as it is connected, with the sub-devices for which it is a gateway.

use std::any::Any;
use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rollcall_access::{Login, NO_ATTRIBUTES, Refusal, Who, Wish};

use super::behind::{Behind, NotBehind, SubDevice, split_at_device};
use super::login::what_devices_may;
use super::{DeviceId, Devices, ShownDevice};

pub struct ConnectedDevice {
    devices: Devices,
    shown: ShownDevice,
    source: IpAddr,
    listener: Box<str>,
    /// Only the connection's own task locks it.
    sub_devices: Mutex<Behind>,
    /// It has logged in a sub-device on this connection.
    is_gateway: AtomicBool,
}

impl ConnectedDevice {
    pub(super) fn new(devices: Devices, shown: ShownDevice, login: Login<'_>) -> Self {
        ConnectedDevice {
            devices,
            shown,
            source: login.source,
            listener: login.listener.into(),
            sub_devices: Mutex::default(),
            is_gateway: AtomicBool::new(false),
        }
    }

    /// `None` for a device that another crate has authenticated.
    pub fn of(device: &dyn rollcall_access::Device) -> Option<&Self> {
        (device as &dyn Any).downcast_ref()
    }

    pub fn id(&self) -> &DeviceId {
        &self.shown.id
    }

    pub fn shown(&self) -> &ShownDevice {
        &self.shown
    }

    pub fn is_gateway(&self) -> bool {
        self.is_gateway.load(Ordering::Relaxed)
    }

    /// Logs in all of the sub-devices, or none.
    ///
    /// # Errors
    /// If one of them is blocked, or there are too many.
    pub fn log_in(&self, sub_devices: Vec<ShownDevice>) -> Result<(), NotBehind> {
        sub_devices.iter().try_for_each(|sub_device| self.check(sub_device, Wish::Connect))?;
        for id in self.sub_devices.lock().enter(sub_devices)? {
            self.devices.index.add_gateway(&id, self.id());
        }
        self.is_gateway.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns whether the sub-device was logged in.
    pub fn log_out(&self, id: &DeviceId) -> bool {
        let Some(sub_device) = self.sub_devices.lock().leave(id) else { return false };
        self.devices.index.remove_gateway(id, self.id());
        !sub_device.is_revoked
    }

    pub fn logged_in(&self) -> Vec<DeviceId> {
        self.sub_devices.lock().iter_mut().filter(|it| !it.is_revoked).map(|it| it.shown.id.clone()).collect()
    }

    /// Ends the logins of the sub-devices that were disabled, blocked or removed, and returns them with the reason.
    pub fn revoke_invalid(&self) -> Vec<(DeviceId, NotBehind)> {
        let mut revoked = Vec::new();
        for sub_device in self.sub_devices.lock().iter_mut().filter(|it| !it.is_revoked) {
            if let Err(reason) = self.check(&sub_device.shown, Wish::Connect) {
                sub_device.is_revoked = true;
                revoked.push((sub_device.shown.id.clone(), reason));
            }
        }
        revoked
    }

    /// The logged-in sub-device that a topic names.
    pub fn sub_device_of(&self, topic: &str) -> Option<DeviceId> {
        let sub_devices = self.sub_devices.lock();
        let (sub_device, _) = sub_devices.as_own(topic, self.id())?;
        (!sub_device.is_revoked && self.check(&sub_device.shown, Wish::Connect).is_ok())
            .then(|| sub_device.shown.id.clone())
    }

    /// Whether the gateway may make this request for the sub-device now. The registry is read each time, so that a change takes
    /// effect before the gateway is revalidated.
    fn may_act_for(&self, sub_device: &SubDevice, request: Wish<'_>) -> bool {
        !sub_device.is_revoked && self.check(&sub_device.shown, request).is_ok()
    }

    /// A sub-device gets no more through its gateway than it would get itself.
    fn check(&self, sub_device: &ShownDevice, request: Wish<'_>) -> Result<(), NotBehind> {
        self.devices.still_knows(sub_device).map_err(|refusal| match refusal {
            Refusal::Removed => NotBehind::Removed,
            Refusal::DeviceDisabled => NotBehind::Disabled,
            _ => NotBehind::Offline,
        })?;
        let username = sub_device.id.username();
        let (attributes, _) = what_devices_may(&sub_device.id);
        let who = Who {
            client_id: &username,
            username: Some(&username),
            is_proven: true,
            is_superuser: false,
            address: self.source,
            listener: &self.listener,
            attributes: [&attributes, &NO_ATTRIBUTES, &NO_ATTRIBUTES],
            client: None,
            policies: &[],
        };
        if self.devices.directory.denies(who, request) { Err(NotBehind::Disabled) } else { Ok(()) }
    }
}

impl rollcall_access::Device for ConnectedDevice {
    fn revalidate(&self) -> Result<(), Refusal> {
        self.devices.still_knows(&self.shown)
    }

    fn delegate(&self, request: Wish<'_>) -> Option<String> {
        let sub_devices = self.sub_devices.lock();
        let (sub_device, own_topic) = sub_devices.as_own(request.topic()?, self.id())?;
        self.may_act_for(sub_device, request).then_some(own_topic)
    }

    fn is_foreign(&self, request: Wish<'_>) -> bool {
        let Some(topic) = request.topic() else { return false };
        if let Some((sub_device, _)) = self.sub_devices.lock().as_own(topic, self.id()) {
            return !self.may_act_for(sub_device, request);
        }
        is_common_to_all_devices(topic)
            && split_at_device(topic).is_none_or(|(_, name, _)| name != self.id().to_string())
    }
}

/// Whether every device may subscribe to the topic, as it need not name a device.
fn is_common_to_all_devices(topic: &str) -> bool {
    let second_level = topic.strip_prefix("/ext/").and_then(|rest| rest.split('/').next());
    matches!(second_level, Some("rrpc" | "auth" | "register" | "regnwl" | "notify"))
}

impl Drop for ConnectedDevice {
    fn drop(&mut self) {
        for sub_device in self.sub_devices.get_mut().iter_mut() {
            self.devices.index.remove_gateway(&sub_device.shown.id, &self.shown.id);
        }
    }
}

impl fmt::Debug for ConnectedDevice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shown.fmt(f)
    }
}
