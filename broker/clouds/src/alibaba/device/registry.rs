//! Looks up devices and products in the cluster's registry, and keeps the indexes over them up to date.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rollcall_access::client::ClientState;
use rollcall_access::registry::parse_value;
use rollcall_access::{AccessDirectory, ClientAttributes, DeviceRegistry, Policy};
use rollcall_api::devices::ProductEntry;
use rollcall_state::roster::{RegistryChange, Roster};

use super::login::device_grants;
use super::ticket::IotIdIndex;
use super::{DeviceEntry, DeviceId};

/// The registry section of products, by product key.
pub const PRODUCTS_SECTION: &str = "products";
/// The registry section of devices, named `PRODUCT_KEY/DEVICE_NAME`.
pub const DEVICES_SECTION: &str = "devices";

/// Looks up and authenticates devices on this node. Cheap to clone.
#[derive(Clone)]
pub struct DeviceDirectory {
    pub(super) directory: Arc<AccessDirectory>,
    pub(super) index: Arc<DeviceIndex>,
}

impl DeviceDirectory {
    /// Creates a device directory. `index` must be the [`DeviceRegistry`] of `directory`.
    pub fn new(directory: Arc<AccessDirectory>, index: Arc<DeviceIndex>) -> Self {
        DeviceDirectory { directory, index }
    }

    pub fn device(&self, id: &DeviceId) -> Option<DeviceEntry> {
        self.directory.entry(DEVICES_SECTION, &id.to_string())
    }

    pub fn product(&self, key: &str) -> Option<ProductEntry> {
        self.directory.entry(PRODUCTS_SECTION, key)
    }

    /// Returns the device with this `iotId`. The first call builds the index.
    pub(super) fn device_by_iot_id(&self, iot_id: &str) -> Option<DeviceId> {
        let cluster = &self.directory.cluster;
        let mut iot_ids = self.index.iot_ids.lock();
        let iot_ids = iot_ids.get_or_insert_with(|| {
            // Clone the roster, which is cheap, so that its lock is not held while the index is built.
            let roster = cluster.roster().clone();
            IotIdIndex::new(&roster)
        });
        iot_ids.device(iot_id)
    }
}

/// This node's indexes over devices, which must be updated when their entries change.
#[derive(Default)]
pub struct DeviceIndex {
    /// Finds devices by `iotId`. `None` until the first login with a ticket.
    iot_ids: Mutex<Option<IotIdIndex>>,
    /// The gateways of each sub-device that is logged in on this node. A gateway may be listed twice while it
    /// reconnects.
    gateways: Mutex<HashMap<DeviceId, Vec<DeviceId>>>,
}

impl DeviceIndex {
    pub(super) fn add_gateway(&self, sub_device: &DeviceId, gateway: &DeviceId) {
        self.gateways.lock().entry(sub_device.clone()).or_default().push(gateway.clone());
    }

    pub(super) fn remove_gateway(&self, sub_device: &DeviceId, gateway: &DeviceId) {
        let mut all = self.gateways.lock();
        let Some(gateways) = all.get_mut(sub_device) else { return };
        if let Some(index) = gateways.iter().position(|listed| listed == gateway) {
            gateways.swap_remove(index);
        }
        if gateways.is_empty() {
            all.remove(sub_device);
        }
    }
}

impl DeviceRegistry for DeviceIndex {
    fn on_entry_changed(&self, change: &RegistryChange) -> Option<String> {
        if &*change.section != DEVICES_SECTION {
            return None;
        }
        if let Some(iot_ids) = &mut *self.iot_ids.lock() {
            iot_ids.update(&change.name, change.after.is_some());
        }
        // Only the secret and the state affect an open connection.
        let credentials = |value: &Option<Bytes>| {
            value.as_ref().and_then(parse_value::<DeviceEntry>).map(|device| (device.device_secret, device.state))
        };
        if credentials(&change.before) == credentials(&change.after) {
            return None;
        }
        DeviceId::from_entry_name(&change.name).map(|id| id.username())
    }

    fn on_registry_replaced(&self) {
        *self.iot_ids.lock() = None;
    }

    fn gateways_of(&self, username: &str) -> Vec<String> {
        let Some(id) = DeviceId::from_username(username) else { return Vec::new() };
        self.gateways.lock().get(&id).into_iter().flatten().map(DeviceId::username).collect()
    }

    fn grants(&self, username: &str) -> Option<(ClientAttributes, Arc<[Policy]>)> {
        DeviceId::from_username(username).map(|id| device_grants(&id))
    }

    fn is_enabled(&self, roster: &Roster, username: &str) -> bool {
        // A plugin can log in devices of its own, with other names.
        DeviceId::from_username(username)
            .is_none_or(|id| device_in(roster, &id).is_some_and(|device| device.state == ClientState::Enabled))
    }

    fn usernames<'a>(&self, roster: &'a Roster) -> Box<dyn Iterator<Item = String> + 'a> {
        let ids =
            roster.registry().entries(DEVICES_SECTION, None).filter_map(|(name, _)| DeviceId::from_entry_name(name));
        Box::new(ids.map(|id| id.username()))
    }

    fn created_at_ms(&self, roster: &Roster, username: &str) -> Option<u64> {
        device_in(roster, &DeviceId::from_username(username)?).map(|device| device.created_at)
    }
}

fn device_in(roster: &Roster, id: &DeviceId) -> Option<DeviceEntry> {
    parse_value(roster.registry().get(DEVICES_SECTION, &id.to_string())?)
}
