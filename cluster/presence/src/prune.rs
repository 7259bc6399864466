//! Deletes the rows that have expired.

use prost::Message as _;
use redb::{ReadableTable as _, ReadableTableMetadata as _, WriteTransaction};

use crate::devices::split_device_id_key;
use crate::erase::delete_refusals;
use crate::error::Result;
use crate::former::FormerKey;
use crate::intervals::scrub_intervals;
use crate::rows::{
    ALL_TABLES, CLIENTS_TABLE, ClientRow, ClientStatus, DEVICE_IDS_TABLE, FORMER_TABLE, FREE_NUMBERS_TABLE,
    NAMES_TABLE, NameRow, StoreMeta, write_row,
};

/// Deletes the intervals and refusals from before `before_ms`, and the clients that have been offline since before
/// `forgotten_before_ms`.
pub(crate) fn delete_expired(
    txn: &WriteTransaction,
    meta: &mut StoreMeta,
    before_ms: u64,
    forgotten_before_ms: u64,
) -> Result<()> {
    meta.pruned_before_ms = before_ms;
    meta.forgotten_before_ms = forgotten_before_ms;
    let rows_before = count_rows(txn)?;
    let mut deleted_ends = vec![0; meta.client_number_count as usize];
    scrub_intervals(
        txn,
        |row| row.times.min_ms < before_ms,
        |span| {
            let is_expired = span.end_ms < before_ms;
            if let Some(end_ms) = deleted_ends.get_mut(span.client_number as usize).filter(|_| is_expired) {
                *end_ms = span.end_ms.max(*end_ms);
            }
            is_expired
        },
    )?;
    delete_forgotten_clients(txn, forgotten_before_ms)?;
    let has_trimmed = trim_clients(txn, &deleted_ends, before_ms)?;
    delete_refusals(txn, |_, refusal| refusal.at_ms < before_ms)?;
    delete_unused_names(txn, before_ms)?;
    let has_trimmed_names = trim_names(txn, before_ms)?;
    txn.open_table(FORMER_TABLE)?.retain(|key, _| !FormerKey::parse(key).is_ok_and(|key| key.time_ms < before_ms))?;
    if has_trimmed || has_trimmed_names || count_rows(txn)? != rows_before {
        meta.expired_residue_since_ms.get_or_insert(before_ms);
    }
    Ok(())
}

fn count_rows(txn: &WriteTransaction) -> Result<Vec<u64>> {
    ALL_TABLES.iter().map(|table| Ok(txn.open_table(*table)?.len()?)).collect()
}

fn delete_forgotten_clients(txn: &WriteTransaction, before_ms: u64) -> Result<()> {
    let mut clients = txn.open_table(CLIENTS_TABLE)?;
    let mut free_numbers = txn.open_table(FREE_NUMBERS_TABLE)?;
    let is_forgotten =
        |_: &[u8], row: &[u8]| ClientStatus::of_row(row).is_ok_and(|status| status.is_expired(before_ms));
    for deleted in clients.extract_if(.., is_forgotten)? {
        let number = ClientStatus::of_row(deleted?.1.value())?.number;
        free_numbers.insert(u64::from(number).to_be_bytes().as_slice(), [].as_slice())?;
    }
    Ok(())
}

/// Notes the end of each client's last deleted interval, and removes expired addresses and refusals from its row.
/// Returns whether any row has changed.
fn trim_clients(txn: &WriteTransaction, deleted_ends: &[u64], before_ms: u64) -> Result<bool> {
    let mut clients = txn.open_table(CLIENTS_TABLE)?;
    let mut trimmed = Vec::new();
    let mut row = ClientRow::default();
    for entry in clients.iter()? {
        let (key, value) = entry?;
        row.decode_from(value.value())?;
        let deleted_end_ms = deleted_ends.get(row.status.number as usize).copied().unwrap_or_default();
        let had_refusal = row.profile.refusal.take_if(|refusal| refusal.at_ms < before_ms).is_some();
        let has_expired_address = row.status.is_expired(before_ms) && !row.profile.peername.is_empty();
        if had_refusal || has_expired_address || deleted_end_ms > row.status.deleted_end_ms {
            row.status.deleted_end_ms = deleted_end_ms.max(row.status.deleted_end_ms);
            if has_expired_address {
                row.profile.peername.clear();
            }
            trimmed.push((key.value().to_vec(), row.clone()));
        }
    }
    let mut buffer = Vec::new();
    trimmed.iter().try_for_each(|(client_id, row)| row.write(&mut clients, client_id, &mut buffer))?;
    Ok(!trimmed.is_empty())
}

/// Removes expired refusals from the rows of registered names. Returns whether any row has changed.
fn trim_names(txn: &WriteTransaction, before_ms: u64) -> Result<bool> {
    let mut names = txn.open_table(NAMES_TABLE)?;
    let mut trimmed = Vec::new();
    for entry in names.iter()? {
        let (key, value) = entry?;
        let mut row = NameRow::decode(value.value())?;
        if row.refusal.take_if(|refusal| refusal.at_ms < before_ms).is_some() {
            trimmed.push((key.value().to_vec(), row));
        }
    }
    for (name, row) in &trimmed {
        write_row(&mut names, name, row)?;
    }
    Ok(!trimmed.is_empty())
}

fn delete_unused_names(txn: &WriteTransaction, before_ms: u64) -> Result<()> {
    let clients = txn.open_table(CLIENTS_TABLE)?;
    let is_deleted = |client_id: &str| clients.get(client_id.as_bytes()).is_ok_and(|row| row.is_none());
    let is_unused = |name: NameRow| {
        name.refusal.is_none_or(|refusal| refusal.at_ms < before_ms) && name.client_id.as_deref().is_none_or(is_deleted)
    };
    txn.open_table(NAMES_TABLE)?.retain(|_, row| !NameRow::decode(row).is_ok_and(is_unused))?;
    let is_kept = |key: &[u8], _: &[u8]| !split_device_id_key(key).is_ok_and(|(_, client_id)| is_deleted(client_id));
    Ok(txn.open_table(DEVICE_IDS_TABLE)?.retain(is_kept)?)
}
