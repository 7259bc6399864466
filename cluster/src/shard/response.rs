//! The response to a shard command, and the future that yields it.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rollcall_schema::ids::{GroupId, LogIndex};
use rollcall_schema::node::OrderingPermitId;
use rollcall_schema::shard::shard_outcome;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::ordering::OrderingPermit;
use crate::admission::ReachedLimit;
use crate::consensus::error::ClusterError;

/// The result of a shard command that has been applied.
#[derive(Debug)]
pub struct ShardResponse {
    pub outcome: shard_outcome::Kind,
    /// The shard that has applied the command.
    pub shard: GroupId,
    /// The index of the command's entry in the shard's log.
    pub index: LogIndex,
    /// Set for a retained message. While it is held, later retained messages on the topic wait.
    pub ordering_permit: Option<OrderingPermit>,
    /// The previous retained message on the topic, which must be delivered first.
    pub(super) predecessor: Option<OrderingPermitId>,
    /// When this node learned of the commit.
    pub(super) committed_at: Instant,
}

impl ShardResponse {
    /// Returns whether a retained message has also reached the inboxes that its command names.
    pub fn has_copies(&self) -> bool {
        matches!(self.outcome, shard_outcome::Kind::RetainedAndCopied(_))
    }

    /// Returns the count of a command that is done.
    pub(crate) fn count(&self) -> Result<u64, ClusterError> {
        let shard_outcome::Kind::Done(done) = self.outcome else { return Err(ClusterError::UnexpectedOutcome) };
        Ok(done.count)
    }
}

/// The pending response to a shard command. Dropping it does not cancel the command, except for a retained message that
/// is still queued.
///
/// It fails with [`ClusterError::Superseded`] if the command was rejected because its node epoch or session epoch had
/// ended. It fails with [`ClusterError::NodeNotUp`] if this node's epoch ends before the response, and then the command
/// may have been applied. It fails with [`ReachedLimit::GroupQueue`] if the queue of a group has rejected the message,
/// and with [`ReachedLimit::Delayed`] if a delayed message does not fit.
#[derive(Debug)]
pub struct ShardResponseFuture(pub(super) Option<oneshot::Receiver<ShardResponse>>);

impl Future for ShardResponseFuture {
    type Output = Result<ShardResponse, ClusterError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(receiver) = &mut self.0 else { return Poll::Ready(Err(ClusterError::NodeNotUp)) };
        Poll::Ready(match ready!(Pin::new(receiver).poll(cx)) {
            Ok(ShardResponse { outcome: shard_outcome::Kind::Stale(_), .. }) => Err(ClusterError::Superseded),
            Ok(ShardResponse { outcome: shard_outcome::Kind::QueueFull(_), .. }) => {
                Err(ClusterError::Refused(ReachedLimit::GroupQueue))
            }
            Ok(ShardResponse { outcome: shard_outcome::Kind::DelayedFull(_), .. }) => {
                Err(ClusterError::Refused(ReachedLimit::Delayed))
            }
            Ok(response) => Ok(response),
            Err(_) => Err(ClusterError::NodeNotUp),
        })
    }
}
