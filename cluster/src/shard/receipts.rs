//! Publishes a shard's pending receipts, on its leader.
//!
//! They leave their queue only after their subscribers' shards have stored them. So a new leader may repeat some, but
//! misses none.

use std::sync::Arc;
use std::time::Duration;

use rollcall_schema::shard::{ConfirmReceipts, PendingReceipt, shard_command};
use rollcall_state::inbox::BodyRef;
use rollcall_state::message::from_stamped_body;
use tokio::time::sleep;

use super::{ShardReplica, ShardRouter};
use crate::consensus::error::ClusterError;
use crate::consensus::leader_task::LeaderTask;
use crate::replica::observer::DeliveryReceipt;

/// How many receipts are published together, and how much of their messages is loaded for that.
const MAX_BATCH_RECEIPTS: usize = 4_096;
const MAX_BATCH_BYTES: usize = 4 << 20;
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The task that publishes one shard's receipts while this node leads it.
pub(crate) struct ReceiptTask {
    pub shards: Arc<ShardRouter>,
    pub replica: Arc<ShardReplica>,
}

impl LeaderTask for ReceiptTask {
    async fn step(&mut self) {
        if let Err(error) = self.publish_oldest().await {
            tracing::debug!(%error, "failed to publish receipts; will retry");
            sleep(RETRY_DELAY).await;
        }
    }
}

impl ReceiptTask {
    /// Publishes and confirms one batch, or waits if there is none.
    async fn publish_oldest(&self) -> Result<(), ClusterError> {
        let pending = self.replica.shard().pending_receipts(MAX_BATCH_RECEIPTS);
        if pending.is_empty() {
            self.replica.receipts_changed().await;
            return Ok(());
        }
        // Other nodes would not take the messages of a node that is not up.
        if !self.shards.env.replica.is_up() {
            return Err(ClusterError::NodeNotUp);
        }
        let (receipts, up_to) = self.load_messages(pending)?;
        tracing::debug!(shard = self.replica.shard_id().0, up_to, "publishing receipts");
        let publishing = self.shards.env.replica.observer().publish_receipts(receipts);
        if !publishing.await {
            return Err(ClusterError::NodeNotUp);
        }
        let command = shard_command::Kind::ConfirmReceipts(ConfirmReceipts { up_to });
        let confirmed = self.shards.submit(self.replica.shard_id(), command).await?;
        self.replica.wait_applied(confirmed.index).await;
        Ok(())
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
            let loaded = match self.replica.load_body(body.clone()) {
                Ok(loaded) => from_stamped_body(loaded, None),
                Err(_) if self.replica.is_lost(&body) => None,
                Err(_) => return Err(ClusterError::MessageUnreadable),
            };
            let Some((message, stamp)) = loaded else {
                tracing::warn!(client_id = decided.client_id, "dropped receipt: no replica can read its message");
                self.shards.env.config.meters.receipts_dropped.increment(1);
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
