//! Erases the clients that an operator has retired, and the one-time clients that make room in a full history.

use std::collections::HashSet;

use prost::Message as _;
use redb::WriteTransaction;
use rollcall_schema::roster::{ErasePresence, OneTimeClients};

use crate::devices::{client_ids_of, device_id_key};
use crate::error::Result;
use crate::former::FormerKind;
use crate::intervals::scrub_intervals;
use crate::rows::{
    CLIENTS_TABLE, ClientProfile, ClientRow, DEVICE_IDS_TABLE, FORMER_TABLE, FREE_NUMBERS_TABLE, NAMES_TABLE,
    REFUSAL_ORDER_TABLE, REFUSALS_TABLE, RefusalRow, StoreMeta, key_as_text,
};
use crate::spans::SpanRow;

/// Applies the event that erases clients. One that is online stays.
pub(crate) fn erase_clients(txn: &WriteTransaction, meta: &mut StoreMeta, erase: &ErasePresence) -> Result<()> {
    let numbers = match erase.one_time {
        Some(one_time) => {
            meta.expired_residue_since_ms.get_or_insert(meta.pruned_before_ms);
            delete_one_time_clients(txn, one_time)?
        }
        None => {
            meta.has_retired_residue = true;
            delete_retired_client(txn, erase)?
        }
    };
    let is_affected = |row: SpanRow<'_>| row.client_numbers().any(|number| numbers.contains(&number));
    scrub_intervals(txn, is_affected, |span| numbers.contains(&span.client_number))?;
    let mut free_numbers = txn.open_table(FREE_NUMBERS_TABLE)?;
    for number in numbers {
        free_numbers.insert(u64::from(number).to_be_bytes().as_slice(), [].as_slice())?;
    }
    Ok(())
}

/// Deletes their rows, and returns their numbers.
fn delete_one_time_clients(txn: &WriteTransaction, one_time: OneTimeClients) -> Result<HashSet<u32>> {
    let names = txn.open_table(NAMES_TABLE)?;
    let mut row = ClientRow::default();
    let is_selected = |client_id: &[u8], encoded: &[u8]| {
        row.decode_from(encoded).is_ok()
            && row.status.since_ms >= one_time.left_since_ms
            && row
                .one_time_lifetime_ms(client_id, &names)
                .is_ok_and(|lifetime_ms| lifetime_ms.is_some_and(|lifetime_ms| lifetime_ms <= one_time.max_duration_ms))
    };
    let mut device_ids = txn.open_table(DEVICE_IDS_TABLE)?;
    let mut former = txn.open_table(FORMER_TABLE)?;
    let mut numbers = HashSet::new();
    let mut deleted = ClientRow::default();
    for entry in txn.open_table(CLIENTS_TABLE)?.extract_if(.., is_selected)? {
        let (key, value) = entry?;
        let client_id = key_as_text(key.value())?;
        deleted.decode_from(value.value())?;
        numbers.insert(deleted.status.number);
        FormerKind::Profile.erase(&mut former, client_id)?;
        if let Some(name) = deleted.profile.registered_key() {
            device_ids.remove(device_id_key(&name, client_id).as_slice())?;
        }
    }
    Ok(numbers)
}

/// Deletes all rows about a client id and a registered name, and returns the numbers of the deleted clients.
///
/// A client id that another client has also used stays, without the name.
fn delete_retired_client(txn: &WriteTransaction, erase: &ErasePresence) -> Result<HashSet<u32>> {
    let ErasePresence { client_id: retired_id, registered_name: name, .. } = erase;
    let mut clients = txn.open_table(CLIENTS_TABLE)?;
    let mut names = txn.open_table(NAMES_TABLE)?;
    let mut device_ids = txn.open_table(DEVICE_IDS_TABLE)?;
    let mut former = txn.open_table(FORMER_TABLE)?;
    let mut client_ids = client_ids_of(&device_ids, &names, name)?;
    client_ids.insert(retired_id.clone());
    let is_retired = |profile: &ClientProfile| profile.registered_key().as_deref() == Some(name);
    let mut numbers = HashSet::new();
    let mut deleted_ids = HashSet::new();
    let mut is_name_online = false;
    for client_id in &client_ids {
        let row = ClientRow::read(&clients, client_id)?;
        if row.as_ref().is_some_and(|row| row.status.online && is_retired(&row.profile)) {
            is_name_online = true;
            continue;
        }
        device_ids.remove(device_id_key(name, client_id).as_slice())?;
        let profiles = FormerKind::Profile.read::<ClientProfile>(&former, client_id)?;
        let has_other_name = profiles.iter().any(|(_, past)| past.registered_key().is_some() && !is_retired(past));
        let is_kept = |row: &ClientRow| {
            row.status.online || (client_id != retired_id && (has_other_name || !is_retired(&row.profile)))
        };
        if let Some(mut row) = row.clone().filter(is_kept) {
            for (until_ms, _) in profiles.iter().filter(|(_, past)| is_retired(past)) {
                FormerKind::Profile.clear(&mut former, client_id, *until_ms)?;
            }
            if is_retired(&row.profile) {
                row.profile = ClientProfile::default();
                row.write(&mut clients, client_id.as_bytes(), &mut Vec::new())?;
            }
            continue;
        }
        numbers.extend(row.map(|row| row.status.number));
        clients.remove(client_id.as_bytes())?;
        FormerKind::Profile.erase(&mut former, client_id)?;
        FormerKind::Refusal.erase(&mut former, client_id)?;
        deleted_ids.insert(client_id.as_bytes());
    }
    if !is_name_online {
        names.remove(name.as_bytes())?;
        FormerKind::NameRefusal.erase(&mut former, name)?;
    }
    let has_name = |username: &str| !name.is_empty() && username.eq_ignore_ascii_case(name);
    delete_refusals(txn, |client_id, refusal| {
        deleted_ids.contains(client_id) || refusal.username.as_deref().is_some_and(has_name)
    })?;
    Ok(numbers)
}

/// Deletes the selected entries from the table of refused client ids.
pub(crate) fn delete_refusals(txn: &WriteTransaction, is_selected: impl Fn(&[u8], &RefusalRow) -> bool) -> Result<()> {
    let mut refusals = txn.open_table(REFUSALS_TABLE)?;
    let mut refusal_order = txn.open_table(REFUSAL_ORDER_TABLE)?;
    let is_deleted = |key: &[u8], row: &[u8]| RefusalRow::decode(row).is_ok_and(|refusal| is_selected(key, &refusal));
    for deleted in refusals.extract_if(.., is_deleted)? {
        let seq = RefusalRow::decode(deleted?.1.value())?.seq;
        refusal_order.remove(seq.to_be_bytes().as_slice())?;
    }
    Ok(())
}
