//! How the batches of a shard differ at older feature levels, while it may have replicas of older versions.

use rollcall_schema::shard::ShardBatch;
use rollcall_state::roster::level::{GROUP_ACCOUNTING, RETAINED_COPIES, RETAINED_ORDER};

/// Clears the flags that older replicas would ignore, so that all replicas apply the batch in the same way.
pub(super) fn downgrade_batch(level: u32, batch: &mut ShardBatch) {
    batch.orders_retained &= level >= RETAINED_ORDER;
    batch.accounts_for_groups &= level >= GROUP_ACCOUNTING;
    batch.copies_retained &= level >= RETAINED_COPIES;
}
