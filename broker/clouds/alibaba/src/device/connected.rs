//! A device for as long as it is connected, with the sub-devices for which it is a gateway.

use std::any::Any;
use std::fmt;

use parking_lot::{Mutex, MutexGuard};
use rollcall_access::Refusal;

use super::behind::Behind;
use super::{DeviceId, Devices, ShownDevice};

pub struct ConnectedDevice {
    devices: Devices,
    shown: ShownDevice,
    /// Only the connection's own task locks it.
    sub_devices: Mutex<Behind>,
}

impl ConnectedDevice {
    pub(super) fn new(devices: Devices, shown: ShownDevice) -> Self {
        ConnectedDevice { devices, shown, sub_devices: Mutex::default() }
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

    /// The guard must be dropped before the connection checks a permission, which locks it too.
    pub fn sub_devices(&self) -> MutexGuard<'_, Behind> {
        self.sub_devices.lock()
    }

    /// The logged-in sub-device that a topic names.
    pub fn sub_device_of(&self, topic: &str) -> Option<DeviceId> {
        self.sub_devices().as_own(topic, self.id()).map(|(sub_device, _)| sub_device.id.clone())
    }
}

impl rollcall_access::Device for ConnectedDevice {
    fn revalidate(&self) -> Result<(), Refusal> {
        self.devices.still_knows(&self.shown)
    }

    fn delegated_filter(&self, filter: &str) -> Option<String> {
        self.sub_devices().as_own(filter, self.id()).map(|(_, own_filter)| own_filter)
    }

    fn delegated_topic(&self, topic: &str) -> Option<String> {
        let sub_devices = self.sub_devices();
        let (sub_device, own_topic) = sub_devices.as_own(topic, self.id())?;
        // A change of the sub-device's entry does not revalidate the gateway, so it is checked for each publish.
        self.devices.still_knows(sub_device).is_ok().then_some(own_topic)
    }
}

impl fmt::Debug for ConnectedDevice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shown.fmt(f)
    }
}
