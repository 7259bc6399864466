//! Finds all client ids of a registered name, so that queries can treat it as one device.
//!
//! A name that has only ever used one id needs no entry here: its [`NameRow`] has that id.
//!
//! ```text
//! key: registered name | 0 | client id
//! ```

use std::collections::{BTreeSet, HashMap};
use std::ops::Bound;

use redb::{ReadableTable, WriteTransaction};

use crate::error::{PresenceError, Result};
use crate::rows::{
    CLIENTS_TABLE, ClientRow, DEVICE_IDS_TABLE, NAMES_TABLE, NameRow, RawBytes, WritableTable, key_as_text, read_row,
};
use crate::view::FlappingWindow;
use crate::{PresenceView, RegisteredClients};

/// How many of a name's changes of its client id are kept. That many within the window always count as flapping.
const MAX_ID_CHANGES: usize = 32;

/// The rows that a name in a query stands for.
#[derive(Default)]
pub(crate) struct NamedRows {
    /// The key of the registered name, unless the query names a client id.
    pub device: Option<String>,
    /// With their client ids. None of them has expired.
    pub rows: Vec<(String, ClientRow)>,
}

impl NameRow {
    pub(crate) fn add_id_change(&mut self, time_ms: u64) {
        if self.id_changes_ms.len() >= MAX_ID_CHANGES {
            self.id_changes_ms.remove(0);
        }
        self.id_changes_ms.push(time_ms);
    }
}

pub(crate) fn device_id_key(name: &str, client_id: &str) -> Vec<u8> {
    [name.as_bytes(), &[0], client_id.as_bytes()].concat()
}

/// Returns the registered name and the client id in a key.
pub(crate) fn split_device_id_key(key: &[u8]) -> Result<(&str, &str)> {
    key_as_text(key)?.split_once('\0').ok_or(PresenceError::Inconsistent("the key of a device's id is malformed"))
}

/// Records that a name has used both of these client ids.
pub(crate) fn link_client_ids(table: &mut WritableTable<'_>, name: &str, client_ids: [&str; 2]) -> Result<()> {
    for client_id in client_ids {
        table.insert(device_id_key(name, client_id).as_slice(), [].as_slice())?;
    }
    Ok(())
}

/// Returns all client ids that a name has used. Another client may have used some of them since.
pub(crate) fn client_ids_of<T: ReadableTable<RawBytes, RawBytes>>(
    device_ids: &T,
    names: &T,
    name: &str,
) -> Result<BTreeSet<String>> {
    let latest = read_row::<NameRow>(names, name.as_bytes())?.and_then(|row| row.client_id);
    let mut client_ids: BTreeSet<String> = latest.into_iter().collect();
    let prefix = device_id_key(name, "");
    for entry in device_ids.range((Bound::Included(prefix.as_slice()), Bound::Unbounded))? {
        let (key, _) = entry?;
        let Some(client_id) = key.value().strip_prefix(prefix.as_slice()) else { break };
        client_ids.insert(key_as_text(client_id)?.to_owned());
    }
    Ok(client_ids)
}

/// Fills the table from the rows of the clients, for a store that an older version has written.
pub(crate) fn link_stored_client_ids(txn: &WriteTransaction) -> Result<()> {
    let names = txn.open_table(NAMES_TABLE)?;
    let mut device_ids = txn.open_table(DEVICE_IDS_TABLE)?;
    let mut row = ClientRow::default();
    for entry in txn.open_table(CLIENTS_TABLE)?.iter()? {
        let (key, value) = entry?;
        row.decode_from(value.value())?;
        let Some(name) = row.profile.registered_key() else { continue };
        let client_id = key_as_text(key.value())?;
        let latest = read_row::<NameRow>(&names, name.as_bytes())?.and_then(|row| row.client_id);
        if let Some(latest) = latest.filter(|latest| latest != client_id) {
            link_client_ids(&mut device_ids, &name, [client_id, &latest])?;
        }
    }
    Ok(())
}

impl PresenceView {
    /// Returns all rows of a registered name, or else the row of a client id, or else the rows of a name that is no longer
    /// registered.
    pub(crate) fn find_rows(&self, name: &str, registered: &dyn RegisteredClients) -> Result<NamedRows> {
        if let Some(client) = registered.get(name)
            && let Some(found) = self.rows_of_device(client.key())?
        {
            return Ok(found);
        }
        if let Some(row) = self.unexpired_row(name.to_owned())? {
            return Ok(NamedRows { device: None, rows: vec![row] });
        }
        match self.rows_of_device(name.to_owned())? {
            Some(found) => Ok(found),
            None => Ok(self.rows_of_device(name.to_lowercase())?.unwrap_or_default()),
        }
    }

    fn rows_of_device(&self, key: String) -> Result<Option<NamedRows>> {
        let client_ids = client_ids_of(&self.device_ids, &self.names, &key)?;
        let rows = client_ids.into_iter().filter_map(|client_id| self.unexpired_row(client_id).transpose());
        let rows: Vec<_> = rows.collect::<Result<_>>()?;
        Ok((!rows.is_empty()).then_some(NamedRows { rows, device: Some(key) }))
    }

    fn unexpired_row(&self, client_id: String) -> Result<Option<(String, ClientRow)>> {
        let row = ClientRow::read(&self.clients, &client_id)?;
        Ok(row.filter(|row| !row.status.is_expired(self.expired_before_ms)).map(|row| (client_id, row)))
    }

    /// Returns whether the registered name in a row is flapping, with a new client id for each connect.
    pub(crate) fn is_device_flapping(&self, row: &ClientRow, window: FlappingWindow) -> Result<bool> {
        let Some(name) = row.profile.registered_key() else { return Ok(false) };
        let changes = read_row::<NameRow>(&self.names, name.as_bytes())?.unwrap_or_default().id_changes_ms;
        let recent_count = changes.into_iter().filter(|time_ms| window.contains(*time_ms)).count();
        Ok(recent_count >= MAX_ID_CHANGES.min(window.min_connects as usize))
    }

    /// Returns a map with the default value for each name that has used several client ids.
    pub(crate) fn devices_with_several_ids<T: Default>(&self) -> Result<HashMap<String, T>> {
        let mut devices = HashMap::new();
        for entry in self.device_ids.iter()? {
            let (key, _) = entry?;
            let (name, _) = split_device_id_key(key.value())?;
            if !devices.contains_key(name) {
                devices.insert(name.to_owned(), T::default());
            }
        }
        Ok(devices)
    }
}
