//! The results of routing a publish: the confirmations still to wait for, or the backpressure that prevented routing.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rollcall_cluster::forward::NodeLink;
use rollcall_cluster::{Cluster, ClusterError, OrderingPermit, ShardResponseFuture, StorageBackpressure};
use rollcall_proto::topic::TopicNameBuf;
use rollcall_schema::ids::GroupId;
use rollcall_schema::roster::TenantQuota;
use tokio::time::timeout;

/// How long a retained message whose publisher is not waiting may block later ones on its topic.
const DETACHED_CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);

/// A confirmation that a routed publish is waiting for.
pub(super) enum PendingConfirmation {
    /// The node at the other end of the link must confirm the message with this sequence number.
    Link(Arc<NodeLink>, u64),
    /// A shard must commit the message.
    Shard(ShardResponseFuture),
}

/// A publish that has been routed, and may still await confirmation from other nodes and shards.
#[derive(Default)]
pub struct RoutedPublish {
    /// Whether any subscription matched.
    pub matched: bool,
    /// The same, but without the operators who watch the topic.
    pub(crate) has_recipients: bool,
    confirmations: Vec<PendingConfirmation>,
    /// Held for a retained message until all destinations have confirmed it.
    ordering_permit: Option<OrderingPermit>,
}

impl RoutedPublish {
    pub(super) fn new(matched: bool, confirmations: Vec<PendingConfirmation>) -> Self {
        RoutedPublish { matched, has_recipients: matched, confirmations, ordering_permit: None }
    }

    pub fn is_confirmed(&self) -> bool {
        self.confirmations.is_empty()
    }

    /// Holds a retained message's ordering permit until it is confirmed, which blocks later retained messages on its
    /// topic.
    pub fn hold_permit(&mut self, ordering_permit: OrderingPermit) {
        self.ordering_permit = Some(ordering_permit);
    }

    /// Gives up waiting for confirmation. If an ordering permit is held, a background task keeps it until the message
    /// is confirmed or a timeout expires.
    pub fn detach(mut self) {
        if self.ordering_permit.is_some() && !self.confirmations.is_empty() {
            tokio::spawn(
                async move { timeout(DETACHED_CONFIRMATION_TIMEOUT, self.wait_for_confirmation()).await.is_ok() },
            );
        }
    }

    /// Like [`Self::detach`], for a QoS 0 message whose publisher stays connected. If a sink queues it, a background task
    /// waits for that, because a publish that nobody waits for is dropped when this node's lease lapses.
    pub fn finish_in_background(mut self) {
        if !self.confirmations.iter().any(|confirmation| matches!(confirmation, PendingConfirmation::Shard(_))) {
            return self.detach();
        }
        tokio::spawn(async move { self.wait_for_confirmation().await });
    }

    /// Waits until every shard and node has confirmed the message. A node that has been unresponsive for too long is
    /// not waited for. Cancel safe.
    ///
    /// # Errors
    /// Returns an error if a shard did not store the message, which must then not be acknowledged as successful.
    pub async fn wait_for_confirmation(&mut self) -> Result<(), ClusterError> {
        poll_fn(|cx| self.poll_confirmed(cx)).await
    }

    /// The polling form of [`Self::wait_for_confirmation`].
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

/// Why a publish cannot be routed now. It has not been sent anywhere, and can be retried after
/// [`Backpressure::wait_until_cleared`].
pub enum Backpressure {
    /// This node has no route lease, so its routing table may be outdated.
    Lease(Cluster),
    /// The window of a link is full.
    Link { link: Arc<NodeLink>, may_be_dropped: bool },
    /// The queue of a shard is full.
    Shard(Cluster, GroupId),
    /// The shard is short of memory until it has written messages to files, and this publisher has added much to them.
    Spill(Cluster, GroupId),
    /// The messages that this node has in flight to all shards must first fall to this many bytes.
    InFlight(Cluster, u64),
    /// The shard needs a replica whose disk is almost full, or has too little room for this message.
    Disk(Cluster, GroupId),
    /// The backlog of the group's queue with this inbox must be read first, with the share of this tenant, if any.
    UnknownBacklog(Cluster, GroupId, String, String),
    /// The queue of a group is full, and rejects publishes. The publish must be refused instead of retried.
    QueueFull,
    /// What the tenant of this topic has stored must be read first.
    UnknownTenantStorage(Cluster, TopicNameBuf),
    /// The tenant has reached this quota. The publish must be refused instead of retried.
    TenantFull(TenantQuota),
    /// Filters have worked so long on this publisher's messages that other tasks must get a turn.
    Yield,
}

impl Backpressure {
    pub(crate) fn from_storage(cluster: &Cluster, cause: StorageBackpressure) -> Self {
        match cause {
            StorageBackpressure::NoRoom(shard) => Backpressure::Disk(cluster.clone(), shard),
            StorageBackpressure::TooMuchInFlight { max_bytes } => Backpressure::InFlight(cluster.clone(), max_bytes),
        }
    }

    /// Waits until the publish should be retried.
    pub async fn wait_until_cleared(self) {
        match self {
            Backpressure::Lease(cluster) => cluster.leases().wait_for_route_lease().await,
            Backpressure::Link { link, may_be_dropped } => link.wait_for_capacity(may_be_dropped).await,
            Backpressure::Shard(cluster, shard) => cluster.shards().wait_for_capacity(shard).await,
            Backpressure::Spill(cluster, shard) => cluster.shards().wait_for_spill(shard).await,
            Backpressure::InFlight(cluster, max_bytes) => cluster.shards().wait_for_in_flight_messages(max_bytes).await,
            Backpressure::Disk(cluster, shard) => cluster.shards().wait_for_disk_space(shard).await,
            Backpressure::UnknownBacklog(cluster, shard, inbox_id, tenant) => {
                Box::pin(cluster.shared_queues().estimate_backlog(shard, inbox_id, tenant)).await
            }
            Backpressure::UnknownTenantStorage(cluster, topic) => {
                Box::pin(cluster.tenants().storage.refresh(&topic)).await
            }
            Backpressure::QueueFull | Backpressure::TenantFull(_) => {}
            Backpressure::Yield => tokio::task::yield_now().await,
        }
    }
}
