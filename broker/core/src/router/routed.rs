//! What becomes of a publish: who has still to take it, or why it cannot be routed yet.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rollcall_cluster::forward::NodeLink;
use rollcall_cluster::{ShardResponseFuture, Cluster, OrderingPermit, ClusterError};
use rollcall_proto::ids::GroupId;
use tokio::time::timeout;

/// How long a retained message that nobody waits for may hold back others on its topic.
const DETACHED_CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) enum PendingConfirmation {
    /// The node at the other end has to confirm the message with this number.
    Link(Arc<NodeLink>, u64),
    Shard(ShardResponseFuture),
}

/// A publish that was routed.
#[derive(Default)]
pub struct RoutedPublish {
    /// Whether any subscription matched.
    pub matched: bool,
    confirmations: Vec<PendingConfirmation>,
    /// Kept until everybody has the retained message.
    ordering_permit: Option<OrderingPermit>,
}

impl RoutedPublish {
    pub(super) fn new(matched: bool, confirmations: Vec<PendingConfirmation>) -> Self {
        RoutedPublish { matched, confirmations, ordering_permit: None }
    }

    pub fn is_confirmed(&self) -> bool {
        self.confirmations.is_empty()
    }

    /// Holds back other messages on the topic until everybody has this one.
    pub fn hold_permit(&mut self, ordering_permit: OrderingPermit) {
        self.ordering_permit = Some(ordering_permit);
    }

    /// The publisher does not wait for the message. Later ones on its topic still do, if it is retained.
    pub fn detach(mut self) {
        if self.ordering_permit.is_some() && !self.confirmations.is_empty() {
            tokio::spawn(async move { timeout(DETACHED_CONFIRMATION_TIMEOUT, self.wait_for_confirmation()).await.is_ok() });
        }
    }

    /// Waits until every inbox and every other node has the message, or the node has been silent for too long to be
    /// waited for. May be dropped and called again.
    ///
    /// # Errors
    /// [`ClusterError`] when a shard does not take it: it must not be acknowledged.
    pub async fn wait_for_confirmation(&mut self) -> Result<(), ClusterError> {
        poll_fn(|cx| self.poll_confirmed(cx)).await
    }

    /// As [`Self::wait_for_confirmation`].
    pub fn poll_confirmed(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClusterError>> {
        while let Some(confirmation) = self.confirmations.last_mut() {
            match confirmation {
                PendingConfirmation::Link(link, number) => ready!(link.poll_ack(*number, cx)),
                PendingConfirmation::Shard(response) => {
                    ready!(Pin::new(response).poll(cx))?;
                }
            }
            self.confirmations.pop();
        }
        self.ordering_permit = None;
        Poll::Ready(Ok(()))
    }
}

/// Why a publish cannot be routed now. Nothing was done with it; it can be tried again after [`Backpressure::wait_until_cleared`].
pub enum Backpressure {
    /// This node has no route lease: its subscriptions may be outdated.
    Lease(Cluster),
    /// The window of a link is full.
    Link { link: Arc<NodeLink>, may_be_dropped: bool },
    /// The queue of a shard is full.
    Shard(Cluster, GroupId),
    /// A node that would store the message for a shard has an almost full disk.
    Disk(Cluster, GroupId),
}

impl Backpressure {
    pub async fn wait_until_cleared(self) {
        match self {
            Backpressure::Lease(cluster) => cluster.leases().wait_for_route_lease().await,
            Backpressure::Link { link, may_be_dropped } => link.wait_for_capacity(may_be_dropped).await,
            Backpressure::Shard(cluster, shard) => cluster.shards().wait_for_capacity(shard).await,
            Backpressure::Disk(cluster, shard) => cluster.shards().wait_for_disk_space(shard).await,
        }
    }
}
