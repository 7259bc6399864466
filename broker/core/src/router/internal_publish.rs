//! Publishes messages from inside the broker, in the same steps as a connection does: retain, route, await confirmation.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use rollcall_cluster::{
    ClusterError, DELAY_QUEUE_CONNECTION, MessageOrigin, NotAdmitted, OrderingPermit, ReachedLimit, RetainFuture,
    SpillAllowance, StoragePermit, StorageTarget,
};
use rollcall_proto::client_id::ClientId;
use rollcall_proto::message::Message;
use rollcall_proto::tenant;
use rollcall_schema::shard::DelayDetails;

use super::filter::yield_after_steps;
use super::internal_session::SessionFence;
use super::{PublishBatch, Qos2Receipt, RoutedPublish, Router};

/// A message that a part of the broker publishes.
pub struct InternalPublish {
    pub message: Arc<Message>,
    pub receipt: Option<Qos2Receipt>,
    /// Set if the message is to be stored until it is due. It is neither retained nor routed now.
    pub delay: Option<Box<DelayDetails>>,
}

impl From<Message> for InternalPublish {
    fn from(message: Message) -> Self {
        InternalPublish { message: Arc::new(message), receipt: None, delay: None }
    }
}

/// On whose behalf messages are published.
#[derive(Clone, Copy)]
pub(super) enum InternalSender<'a> {
    Broker,
    /// A sink, for as long as it owns its session.
    Sink(&'a SessionFence),
    /// Delayed messages that are due.
    DelayQueue,
}

impl InternalSender<'_> {
    fn connection(self) -> u64 {
        match self {
            Self::Broker => 0,
            Self::Sink(fence) => fence.connection,
            Self::DelayQueue => DELAY_QUEUE_CONNECTION,
        }
    }

    fn origin_of(self, message: &Message) -> MessageOrigin {
        match self {
            // Nobody else may publish on these topics.
            Self::Broker if tenant::is_derived(&message.topic) => MessageOrigin::Derived,
            Self::Broker | Self::Sink(_) => MessageOrigin::Publisher,
            Self::DelayQueue => MessageOrigin::DelayQueue,
        }
    }
}

/// A message that is ready to be routed once its shard has retained it.
struct SubmittedPublish {
    publish: InternalPublish,
    retaining: Option<RetainFuture>,
}

impl SubmittedPublish {
    async fn wait_until_retained(&mut self) -> Result<Option<OrderingPermit>, ClusterError> {
        let Some(retaining) = self.retaining.take() else { return Ok(None) };
        let response = retaining.await?;
        Arc::make_mut(&mut self.publish.message).retained_index = response.index.0;
        Ok(response.ordering_permit)
    }
}

impl Router {
    /// Publishes a message as a client would, and waits while it is held back. With a `client_id`, only that session
    /// gets the message, and the result is `None` if it does not exist.
    ///
    /// # Errors
    /// Returns an error if a disk is almost full, or a retained message could not be stored.
    pub async fn publish(
        &self,
        client_id: Option<&ClientId>,
        message: &Arc<Message>,
    ) -> Result<Option<RoutedPublish>, ClusterError> {
        self.publish_prepared(client_id, InternalPublish { message: message.clone(), receipt: None, delay: None }).await
    }

    /// Like [`Self::publish`], for a message that may have a delay. It must then have no `client_id`.
    ///
    /// # Errors
    /// As [`Self::publish`].
    pub async fn publish_prepared(
        &self,
        client_id: Option<&ClientId>,
        publish: InternalPublish,
    ) -> Result<Option<RoutedPublish>, ClusterError> {
        let mut submitted = self.submit(publish, InternalSender::Broker).await?;
        let permit = submitted.wait_until_retained().await?;
        self.route_when_possible(client_id, submitted.publish, permit, InternalSender::Broker).await
    }

    /// Publishes messages in order, and returns when a client would have received the last PUBACK or PUBREC. They share
    /// their commits. The result has the limit that has refused each, if any. A message that could not be
    /// retained, or that the queue of one group has refused, has still reached its other subscribers.
    ///
    /// # Errors
    /// Returns an error if one could not be stored for another reason, or if the session of `fence` has been lost.
    pub async fn publish_all(
        &self,
        messages: Vec<InternalPublish>,
        fence: Option<&SessionFence>,
    ) -> Result<Vec<Option<ReachedLimit>>, ClusterError> {
        self.publish_in_order(messages, fence.map_or(InternalSender::Broker, InternalSender::Sink)).await
    }

    pub(super) async fn publish_in_order(
        &self,
        messages: Vec<InternalPublish>,
        sender: InternalSender<'_>,
    ) -> Result<Vec<Option<ReachedLimit>>, ClusterError> {
        let mut submitted = Vec::with_capacity(messages.len());
        for publish in messages {
            submitted.push(self.submit(publish, sender).await?);
        }
        let mut refusals = Vec::with_capacity(submitted.len());
        let mut unconfirmed = FuturesOrdered::new();
        for publish in submitted {
            let mut routing = pin!(self.route_submitted(publish, sender));
            let routed = loop {
                tokio::select! {
                    biased;
                    routed = &mut routing => break routed?,
                    // A confirmation releases an ordering permit, for which other publishers may be waiting.
                    Some(refusal) = unconfirmed.next() => refusals.push(refusal?),
                }
            };
            unconfirmed.push_back(wait_for_refusal(routed));
        }
        while let Some(refusal) = unconfirmed.next().await {
            refusals.push(refusal?);
        }
        Ok(refusals)
    }

    /// Passes a retained message to its shard, without waiting for the commit.
    async fn submit(
        &self,
        publish: InternalPublish,
        sender: InternalSender<'_>,
    ) -> Result<SubmittedPublish, ClusterError> {
        let message = &publish.message;
        if !message.retain || publish.delay.is_some() {
            return Ok(SubmittedPublish { publish, retaining: None });
        }
        let retaining = loop {
            self.check_fence(sender).await?;
            match self.admit_retained(message, sender.origin_of(message), false, &mut SpillAllowance::default()) {
                Ok(permit) => break self.cluster.retained().retain(message, sender.connection(), permit, Vec::new()),
                Err(NotAdmitted::Wait(cause)) => self.hold_back(cause).await,
                Err(NotAdmitted::Refuse(ReachedLimit::Disk)) => return Err(ReachedLimit::Disk.into()),
                // The other messages of a batch go on.
                Err(NotAdmitted::Refuse(limit)) => break Box::pin(ready(Err(limit.into()))),
            }
        };
        Ok(SubmittedPublish { publish, retaining: Some(retaining) })
    }

    /// Retains a message without sending it to any subscriber.
    ///
    /// # Errors
    /// If it was refused, or could not be stored.
    pub async fn retain_silently(&self, message: Message) -> Result<(), ClusterError> {
        self.submit(message.into(), InternalSender::Broker).await?.wait_until_retained().await.map(drop)
    }

    /// Admits a message to be retained. With `is_urgent`, it does not wait behind the messages of other publishers.
    pub(crate) fn admit_retained(
        &self,
        message: &Message,
        origin: MessageOrigin,
        is_urgent: bool,
        spill: &mut SpillAllowance,
    ) -> Result<StoragePermit, NotAdmitted> {
        let count_copies = &|| self.count_tenant_copies(message);
        self.cluster.admit(message, origin, StorageTarget::Retained { count_copies, is_urgent }, spill)
    }

    /// Waits for a route lease, with which this node knows whether it still owns the session.
    async fn check_fence(&self, sender: InternalSender<'_>) -> Result<(), ClusterError> {
        self.cluster.leases().wait_for_route_lease().await;
        let InternalSender::Sink(fence) = sender else { return Ok(()) };
        let is_owner = self.cluster.roster().sessions().is_owned_at(&fence.client_id, fence.epoch);
        if is_owner { Ok(()) } else { Err(ClusterError::Superseded) }
    }

    async fn route_submitted(
        &self,
        mut submitted: SubmittedPublish,
        sender: InternalSender<'_>,
    ) -> Result<(RoutedPublish, Option<ReachedLimit>), ClusterError> {
        let (permit, refusal) = match submitted.wait_until_retained().await {
            Err(ClusterError::Refused(limit)) => (None, Some(limit)),
            retained => (retained?, None),
        };
        match self.route_when_possible(None, submitted.publish, permit, sender).await {
            // One full tenant must not stop a sink that serves all of them.
            Err(ClusterError::Refused(limit @ ReachedLimit::Tenant(_))) => Ok((RoutedPublish::default(), Some(limit))),
            routed => Ok((routed?.unwrap_or_default(), refusal)),
        }
    }

    async fn route_when_possible(
        &self,
        client_id: Option<&ClientId>,
        InternalPublish { message, receipt, delay }: InternalPublish,
        permit: Option<OrderingPermit>,
        sender: InternalSender<'_>,
    ) -> Result<Option<RoutedPublish>, ClusterError> {
        loop {
            if matches!(sender, InternalSender::Sink(_)) {
                self.check_fence(sender).await?;
            }
            let mut batch = PublishBatch::default();
            let origin = sender.origin_of(&message);
            let routed = match (&delay, client_id) {
                (Some(details), _) => self.route_delayed(&mut batch, &message, origin, details).map(Some),
                (None, Some(client_id)) => self
                    .route_to_session(&mut batch, client_id, &message, origin, None)
                    .map(|(routed, has_session)| has_session.then_some(routed)),
                (None, None) => {
                    let routed = self.route(&mut batch, &message, origin, receipt, &[]);
                    self.flush(&mut batch);
                    yield_after_steps(batch.filter_steps).await;
                    routed.map(Some)
                }
            };
            match routed {
                Ok(mut routed) => {
                    if routed.as_ref().is_some_and(|routed| !routed.has_recipients) && !message.payload.is_empty() {
                        self.accounting.unused_prefixes.record_unmatched(None, &message.publisher, &message.topic);
                    }
                    if let Some(routed) = &mut routed
                        && let Some(permit) = permit
                    {
                        routed.hold_permit(permit);
                    }
                    return Ok(routed);
                }
                Err(NotAdmitted::Wait(cause)) => self.hold_back(cause).await,
                Err(NotAdmitted::Refuse(limit)) => {
                    if let ReachedLimit::Tenant(quota) = limit {
                        self.count_quota_refusal(self.cluster.tenant_of(&message.topic).unwrap_or_default(), quota);
                    }
                    return Err(limit.into());
                }
            }
        }
    }
}

/// Waits until a routed message is confirmed. Returns a shard's refusal, or else the earlier one.
async fn wait_for_refusal(
    (mut routed, refusal): (RoutedPublish, Option<ReachedLimit>),
) -> Result<Option<ReachedLimit>, ClusterError> {
    match routed.wait_for_confirmation().await {
        Err(ClusterError::Refused(limit)) => Ok(Some(limit)),
        confirmed => confirmed.map(|()| refusal),
    }
}
