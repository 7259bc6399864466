//! What a shard's leader needs to publish the messages that its shard holds for that purpose: receipts and delayed messages.
//!
//! The leader loads a batch, passes it to the broker, and confirms it in the log only after the subscribers' shards have stored
//! it. So a new leader may repeat some messages, but misses none.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rollcall_schema::shard::shard_command;
use rollcall_state::inbox::BodyRef;
use tokio::time::sleep;

use super::{ShardReplica, ShardRouter};
use crate::consensus::error::ClusterError;
use crate::replica::observer::ClusterObserver;

/// A batch ends once this much of its messages is loaded.
pub(super) const MAX_BATCH_BYTES: usize = 4 << 20;
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The steps of publishing from one shard.
#[derive(Clone)]
pub(crate) struct Outbox {
    pub shards: Arc<ShardRouter>,
    pub replica: Arc<ShardReplica>,
}

impl Outbox {
    /// Loads a body. The caller retries one that no replica can read, until the repair gives it up.
    pub(super) fn load(&self, body: BodyRef) -> Result<Bytes, ClusterError> {
        self.replica.load_body(body).map_err(|_| ClusterError::MessageUnreadable)
    }

    /// Has the broker publish a batch. The future that `start` returns says whether all of it is stored.
    pub(super) async fn publish<F: Future<Output = bool>>(
        &self,
        start: impl FnOnce(&dyn ClusterObserver) -> F,
    ) -> Result<(), ClusterError> {
        let roster = &self.shards.env.replica;
        // Other nodes would not take the messages of a node that is not up.
        if !roster.is_up() {
            return Err(ClusterError::NodeNotUp);
        }
        let publishing = start(&*roster.observer());
        publishing.await.then_some(()).ok_or(ClusterError::NodeNotUp)
    }

    /// Commits a command, and waits until the local replica has applied it, so that the next batch follows it.
    pub(super) async fn commit(&self, command: shard_command::Kind) -> Result<(), ClusterError> {
        let response = self.shards.submit(self.replica.shard_id(), command).await?;
        self.replica.wait_applied(response.index).await;
        Ok(())
    }
}

/// Waits a moment if a batch of these `contents` has failed, so that the next step can try again.
pub(super) async fn pause_after_failure(contents: &str, result: Result<(), ClusterError>) {
    if let Err(error) = result {
        tracing::debug!(%error, contents, "failed to publish from shard; will retry");
        sleep(RETRY_DELAY).await;
    }
}
