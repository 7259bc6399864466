//! Stores, lists and cancels delayed messages.

use std::sync::Arc;

use rollcall_proto::message::Message;
use rollcall_proto::tenant::Tenant;
use rollcall_schema::node::delayed_messages_request::Selection;
use rollcall_schema::node::{DelayedMessagesReply, DelayedMessagesRequest};
use rollcall_schema::shard::{CancelDelayed, DelayDetails, DelayMessage, DelayedLimits, shard_command};
use rollcall_state::delayed::{DELAYED_SHARD, DelayedId, DelayedMessage, to_delayed_body};
use rollcall_state::shard_map::slot_of;
use tokio::time::timeout;
use tonic::Code;

use crate::consensus::error::ClusterError;
use crate::node::config::ClusterNodeConfig;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::replica::RosterReplica;
use crate::shard::delayed::listing::serve_delayed_messages;
use crate::shard::{PublishSource, ShardResponseFuture, ShardRouter};

/// This is added to every delay, so that no message is early. A leader's estimate of log time lags by about one commit, which
/// takes hundreds of milliseconds on slow links. The leader that publishes the message may lag less.
const LOG_TIME_MARGIN_MS: u64 = 400;
/// Delayed messages take at most this fraction (1/N) of the disk. They can only leave it by being stored in inboxes, so they
/// must not fill it.
const DISK_SHARE_DIVISOR: u64 = 8;

/// Which delayed messages are listed.
#[derive(Debug, Clone)]
pub enum DelayedSelection {
    All,
    /// Those whose topics match this filter, which must be valid and not shared.
    Filter(String),
    /// Those on any topic of this tenant.
    Tenant(Tenant),
}

/// Delayed messages in the order in which they are due.
#[derive(Debug, Default)]
pub struct DelayedPage {
    pub messages: Vec<DelayedMessage>,
    /// The id after which the next page starts, even if this one has no messages. `None` on the last page.
    pub next: Option<DelayedId>,
    /// The number of all delayed messages, whatever was selected.
    pub total_messages: u64,
    pub total_bytes: u64,
}

/// The messages that wait for their delay.
pub struct DelayedMessages {
    pub(crate) config: Arc<ClusterNodeConfig>,
    pub(crate) replica: Arc<RosterReplica>,
    pub(crate) shards: Arc<ShardRouter>,
    pub(crate) disk_space: Arc<DiskSpaceMonitor>,
}

impl DelayedMessages {
    /// Returns the limits that apply to the messages which arrive through this node.
    pub fn limits(&self) -> DelayedLimits {
        let configured = self.config.delayed_limits;
        let max_bytes = configured.max_bytes.min(self.disk_space.usage().total_bytes / DISK_SHARE_DIVISOR);
        DelayedLimits { max_bytes, ..configured }
    }

    /// Submits a message to [`DELAYED_SHARD`]. Check the room in that shard first.
    pub fn store(&self, message: &Message, details: DelayDetails) -> ShardResponseFuture {
        let delay_ms = u64::from(details.delay_secs) * 1_000 + LOG_TIME_MARGIN_MS;
        // A user must not get a larger share of the limits by changing its client id.
        let publisher: &str = if message.username.is_empty() { &message.publisher } else { &message.username };
        let delay = DelayMessage {
            message: to_delayed_body(message, details),
            delay_ms,
            limits: Some(self.limits()),
            publisher_slot: slot_of(publisher).0,
            accepted_at_ms: self.replica.clock().now().0,
        };
        self.shards.publish(DELAYED_SHARD, shard_command::Kind::Delay(delay), PublishSource::Client)
    }

    /// Returns up to `limit` of the selected messages that are due after `after`. `limit` must not be 0.
    ///
    /// # Errors
    /// [`ClusterError`] if the shard's leader or its replicas do not respond.
    pub async fn list(
        &self,
        selection: &DelayedSelection,
        after: Option<DelayedId>,
        limit: usize,
    ) -> Result<DelayedPage, ClusterError> {
        let request = DelayedMessagesRequest {
            index: self.shards.read_index(DELAYED_SHARD).await?.0,
            selection: match selection {
                DelayedSelection::All => None,
                DelayedSelection::Filter(filter) => Some(Selection::Filter(filter.clone())),
                DelayedSelection::Tenant(tenant) => Some(Selection::Tenant(tenant.to_string())),
            },
            after: after.map(Into::into),
            limit: limit as u32,
        };
        let reply =
            timeout(self.config.claim_timeout, self.read(request)).await.map_err(|_| ClusterError::Timeout)??;
        let stored = reply.messages.into_iter();
        Ok(DelayedPage {
            messages: stored
                .filter_map(|stored| DelayedMessage::from_body(stored.id?.into(), stored.message))
                .collect(),
            next: reply.next.map(Into::into),
            total_messages: reply.total_messages,
            total_bytes: reply.total_bytes,
        })
    }

    /// Reads from the local replica if there is one, and otherwise from another node.
    async fn read(&self, request: DelayedMessagesRequest) -> Result<DelayedMessagesReply, ClusterError> {
        let mut is_damaged = false;
        if let Some(replica) = self.shards.replica(DELAYED_SHARD) {
            match serve_delayed_messages(replica, request.clone()).await {
                Ok(reply) => return Ok(reply),
                Err(error) => is_damaged = error.code() == Code::DataLoss,
            }
        }
        for (replica, mut client) in self.shards.replica_clients(DELAYED_SHARD) {
            match client.delayed_messages(request.clone()).await {
                Ok(reply) => return Ok(reply.into_inner()),
                Err(error) => {
                    is_damaged |= error.code() == Code::DataLoss;
                    tracing::debug!(%error, %replica, "failed to read delayed messages from replica");
                }
            }
        }
        Err(if is_damaged { ClusterError::MessageUnreadable } else { ClusterError::Unreachable })
    }

    /// Cancels messages, and returns how many of them will now never be published. It is too late for those that the leader has
    /// begun to publish.
    ///
    /// # Errors
    /// [`ClusterError`] if the shard does not respond. The messages may still be cancelled then.
    pub async fn cancel(&self, ids: Vec<DelayedId>) -> Result<u64, ClusterError> {
        if ids.is_empty() {
            return Ok(0);
        }
        let cancel = CancelDelayed { ids: ids.into_iter().map(Into::into).collect() };
        let response = self.shards.submit(DELAYED_SHARD, shard_command::Kind::CancelDelayed(cancel));
        timeout(self.config.claim_timeout, response).await.map_err(|_| ClusterError::Timeout)??.count()
    }
}
