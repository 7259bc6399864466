//! What a shard answers.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rollcall_proto::ids::LogIndex;
use rollcall_proto::schema::node::OrderingPermitId as Place;
use rollcall_proto::schema::shard::shard_outcome;
use tokio::sync::oneshot;

use super::ordering::OrderingPermit;
use crate::consensus::error::ClusterError;

/// What a command came to.
#[derive(Debug)]
pub struct ShardResponse {
    pub outcome: shard_outcome::Kind,
    /// Index of its entry in the shard's log.
    pub index: LogIndex,
    /// A retained message has one: while it is kept, others on its topic are held back.
    pub ordering_permit: Option<OrderingPermit>,
    /// The one on its topic that everybody is to have first.
    pub(super) predecessor: Option<Place>,
}

/// The answer to a command that is on its way; dropping it leaves the command on its way.
///
/// It comes to [`ClusterError::Superseded`] when the command was refused as stale, its node's epoch or its session's having
/// ended; and to [`ClusterError::NodeNotUp`] when this node's epoch ends before an answer: then it may have been carried out.
#[derive(Debug)]
pub struct ShardResponseFuture(pub(super) Option<oneshot::Receiver<ShardResponse>>);

impl Future for ShardResponseFuture {
    type Output = Result<ShardResponse, ClusterError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(receiver) = &mut self.0 else { return Poll::Ready(Err(ClusterError::NodeNotUp)) };
        Poll::Ready(match ready!(Pin::new(receiver).poll(cx)) {
            Ok(ShardResponse { outcome: shard_outcome::Kind::Stale(_), .. }) => Err(ClusterError::Superseded),
            Ok(response) => Ok(response),
            Err(_) => Err(ClusterError::NodeNotUp),
        })
    }
}
