//! The confirmations that a routed publish still waits for.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rollcall_cluster::forward::NodeLink;
use rollcall_cluster::{ClusterError, OrderingPermit, ShardResponseFuture};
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
