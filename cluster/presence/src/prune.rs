//! Deletes the rows that have expired.

use prost::Message as _;
use redb::{ReadableTable as _, WriteTransaction};

use crate::error::Result;
use crate::intervals::delete_expired_blocks;
use crate::rows::{
    CLIENTS_TABLE, ClientStatus, FREE_NUMBERS_TABLE, NAMES_TABLE, NameRow, REFUSAL_ORDER_TABLE, REFUSALS_TABLE,
    RefusalRow, StoreMeta,
};

/// Deletes the intervals and refusals from before `before_ms`, and the clients that have been offline since then.
pub(crate) fn delete_expired(txn: &WriteTransaction, meta: &mut StoreMeta, before_ms: u64) -> Result<()> {
    meta.pruned_before_ms = before_ms;
    delete_expired_blocks(txn, meta.last_interval_id, before_ms)?;

    let mut clients = txn.open_table(CLIENTS_TABLE)?;
    let mut free_numbers = txn.open_table(FREE_NUMBERS_TABLE)?;
    let is_expired = |_: &[u8], row: &[u8]| ClientStatus::of_row(row).is_ok_and(|status| status.is_expired(before_ms));
    for deleted in clients.extract_if(.., is_expired)? {
        // Its intervals may still be stored, but they have expired too, so queries never see them under a reused number.
        let number = ClientStatus::of_row(deleted?.1.value())?.number;
        free_numbers.insert(u64::from(number).to_be_bytes().as_slice(), [].as_slice())?;
    }

    let mut refusals = txn.open_table(REFUSALS_TABLE)?;
    let mut refusal_order = txn.open_table(REFUSAL_ORDER_TABLE)?;
    let is_expired = |_: &[u8], row: &[u8]| RefusalRow::decode(row).is_ok_and(|refusal| refusal.at_ms < before_ms);
    for deleted in refusals.extract_if(.., is_expired)? {
        let seq = RefusalRow::decode(deleted?.1.value())?.seq;
        refusal_order.remove(seq.to_be_bytes().as_slice())?;
    }

    let is_deleted = |client_id: String| clients.get(client_id.as_bytes()).is_ok_and(|row| row.is_none());
    let is_unused = |name: NameRow| {
        name.refusal.is_none_or(|refusal| refusal.at_ms < before_ms) && name.client_id.is_none_or(is_deleted)
    };
    txn.open_table(NAMES_TABLE)?.retain(|_, row| !NameRow::decode(row).is_ok_and(is_unused))?;
    Ok(())
}
