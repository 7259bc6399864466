//! Publishes a shard's pending receipts, on its leader.

use std::sync::Arc;

use rollcall_schema::shard::{ConfirmReceipts, PendingReceipt, shard_command};
use rollcall_state::inbox::BodyRef;
use rollcall_state::message::from_stamped_body;

use super::outbox::{MAX_BATCH_BYTES, Outbox, pause_after_failure};
use crate::consensus::error::ClusterError;
use crate::consensus::leader_task::LeaderTask;
use crate::replica::observer::DeliveryReceipt;

/// How many receipts are published together.
const MAX_BATCH_RECEIPTS: usize = 4_096;

/// The task that publishes one shard's receipts while this node leads it.
pub(crate) struct ReceiptTask {
    pub outbox: Outbox,
}

impl LeaderTask for ReceiptTask {
    async fn step(&mut self) {
        pause_after_failure("receipts", self.publish_oldest().await).await;
    }
}

impl ReceiptTask {
    /// Publishes and confirms one batch, or waits if there is none.
    async fn publish_oldest(&self) -> Result<(), ClusterError> {
        let replica = &self.outbox.replica;
        let pending = replica.shard().pending_receipts(MAX_BATCH_RECEIPTS);
        if pending.is_empty() {
            replica.receipts_changed().await;
            return Ok(());
        }
        let (receipts, up_to) = self.load_messages(pending)?;
        tracing::debug!(shard = replica.shard_id().0, up_to, "publishing receipts");
        self.outbox.publish(|broker| broker.publish_receipts(receipts)).await?;
        self.outbox.commit(shard_command::Kind::ConfirmReceipts(ConfirmReceipts { up_to })).await
    }

    /// Returns the first receipts with their messages, and the number that confirms them.
    fn load_messages(
        &self,
        pending: Vec<(u64, PendingReceipt, BodyRef)>,
    ) -> Result<(Vec<DeliveryReceipt>, u64), ClusterError> {
        let mut receipts: Vec<DeliveryReceipt> = Vec::new();
        let mut up_to = 0;
        let mut bytes = 0;
        for (number, decided, body) in pending {
            if bytes >= MAX_BATCH_BYTES {
                break;
            }
            up_to = number;
            bytes += decided.client_id.len();
            if let Some(previous) = receipts.last().filter(|previous| previous.decided.body_id == decided.body_id) {
                // A receipt of the same message repeats all but its payload.
                bytes += previous.message.content_len() - previous.message.payload.len();
                receipts.push(DeliveryReceipt { decided, message: previous.message.clone(), ..*previous });
                continue;
            }
            let Some((message, stamp)) = from_stamped_body(self.outbox.load(body)?, None) else {
                tracing::warn!(client_id = decided.client_id, "dropped receipt: its message cannot be decoded");
                self.outbox.shards.env.config.meters.receipts_dropped.increment(1);
                continue;
            };
            bytes += message.content_len();
            receipts.push(DeliveryReceipt {
                decided,
                message: Arc::new(message),
                queued_at_ms: stamp.queued_at_ms,
                has_payload: !stamp.is_placeholder,
            });
        }
        Ok((receipts, up_to))
    }
}
