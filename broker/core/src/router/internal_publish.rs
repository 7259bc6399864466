//! Publishes messages from inside the broker, in the same steps as a connection does: retain, route, await confirmation.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use rollcall_cluster::StoragePriority;
use rollcall_cluster::{ClusterError, OrderingPermit, RetainFuture, StorageBackpressure};
use rollcall_proto::client_id::ClientId;
use rollcall_proto::message::Message;
use rollcall_schema::roster::TenantQuota;
use rollcall_state::tenants::quota_name;

use super::filter::yield_after_steps;
use super::internal_session::SessionFence;
use super::{Backpressure, PublishBatch, Qos2Receipt, RoutedPublish, Router};

/// Why a message was not stored everywhere. Its other subscribers have received it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishRefusal {
    #[error("the full queue of a shared subscription refuses it")]
    QueueFull,
    #[error("no more messages can be retained (retained.max_messages, retained.max_bytes)")]
    RetainedFull,
    /// Nobody has received it, unless the quota is one for retained messages.
    #[error("the tenant has reached its quota {}", quota_name(*.0))]
    TenantQuota(TenantQuota),
}

/// A message that is ready to be routed once its shard has retained it.
struct SubmittedPublish {
    message: Arc<Message>,
    receipt: Option<Qos2Receipt>,
    retaining: Option<RetainFuture>,
}

impl SubmittedPublish {
    async fn wait_until_retained(&mut self) -> Result<Option<OrderingPermit>, ClusterError> {
        let Some(retaining) = self.retaining.take() else { return Ok(None) };
        let response = retaining.await?;
        Arc::make_mut(&mut self.message).retained_index = response.index.0;
        Ok(response.ordering_permit)
    }
}

impl Router {
    /// Publishes a message as a client would, and waits out any backpressure. With a `client_id`, only that session
    /// gets the message, and the result is `None` if it does not exist.
    ///
    /// # Errors
    /// Returns an error if a disk is almost full, or a retained message could not be stored.
    pub async fn publish(
        &self,
        client_id: Option<&ClientId>,
        message: &Arc<Message>,
    ) -> Result<Option<RoutedPublish>, ClusterError> {
        let mut publish = self.submit(message.clone(), None, None).await?;
        let permit = publish.wait_until_retained().await?;
        self.route_when_possible(client_id, publish, permit, None).await
    }

    /// Publishes messages in order, and returns when a client would have received the last PUBACK or PUBREC. They share
    /// their commits. The result has the refusal of each, if any.
    ///
    /// # Errors
    /// Returns an error if one could not be stored for another reason, or if the session of `fence` has been lost.
    pub async fn publish_all(
        &self,
        messages: Vec<(Message, Option<Qos2Receipt>)>,
        fence: Option<&SessionFence>,
    ) -> Result<Vec<Option<PublishRefusal>>, ClusterError> {
        let mut submitted = Vec::with_capacity(messages.len());
        for (message, receipt) in messages {
            submitted.push(self.submit(message.into(), receipt, fence).await?);
        }
        let mut refusals = Vec::with_capacity(submitted.len());
        let mut unconfirmed = FuturesOrdered::new();
        for publish in submitted {
            let mut routing = pin!(self.route_submitted(publish, fence));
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
        message: Arc<Message>,
        receipt: Option<Qos2Receipt>,
        fence: Option<&SessionFence>,
    ) -> Result<SubmittedPublish, ClusterError> {
        if !message.retain {
            return Ok(SubmittedPublish { message, receipt, retaining: None });
        }
        self.cluster.shards().wait_for_capacity(self.cluster.shard_of(&message.topic)).await;
        // Once the message is retained it can no longer be refused, so the room in its tenant's queues is checked now.
        while let Err(backpressure) = self.check_tenant_queues(&message) {
            if let Backpressure::TenantFull(quota) = backpressure {
                let refusal = Box::pin(ready(Err(ClusterError::TenantQuota(quota))));
                return Ok(SubmittedPublish { message, receipt, retaining: Some(refusal) });
            }
            backpressure.wait_until_cleared().await;
        }
        let room = self.cluster.tenants().storage.wait_to_reserve_retained(&message, StoragePriority::Refusable).await;
        let _in_flight = loop {
            self.check_fence(fence).await?;
            match self.cluster.retained().admit(&message) {
                Ok(permit) => break permit,
                Err(StorageBackpressure::NoRoom(_)) => return Err(ClusterError::DiskFull),
                Err(StorageBackpressure::TooMuchInFlight { max_bytes }) => {
                    self.cluster.shards().wait_for_in_flight_messages(max_bytes).await;
                }
            }
        };
        let retaining = self.cluster.retained().retain(&message, fence.map_or(0, |fence| fence.connection), room);
        Ok(SubmittedPublish { message, receipt, retaining: Some(retaining) })
    }

    /// Waits for a route lease, with which this node knows whether it still owns the session.
    async fn check_fence(&self, fence: Option<&SessionFence>) -> Result<(), ClusterError> {
        self.cluster.leases().wait_for_route_lease().await;
        let is_owner =
            fence.is_none_or(|fence| self.cluster.roster().sessions().is_owned_at(&fence.client_id, fence.epoch));
        if is_owner { Ok(()) } else { Err(ClusterError::Superseded) }
    }

    async fn route_submitted(
        &self,
        mut publish: SubmittedPublish,
        fence: Option<&SessionFence>,
    ) -> Result<(RoutedPublish, Option<PublishRefusal>), ClusterError> {
        let (permit, refusal) = match publish.wait_until_retained().await {
            Err(ClusterError::TooManyRetained) => (None, Some(PublishRefusal::RetainedFull)),
            Err(ClusterError::TenantQuota(quota)) => (None, Some(PublishRefusal::TenantQuota(quota))),
            retained => (retained?, None),
        };
        match self.route_when_possible(None, publish, permit, fence).await {
            // One full tenant must not stop a sink that serves all of them.
            Err(ClusterError::TenantQuota(quota)) => {
                Ok((RoutedPublish::default(), Some(PublishRefusal::TenantQuota(quota))))
            }
            routed => Ok((routed?.unwrap_or_default(), refusal)),
        }
    }

    async fn route_when_possible(
        &self,
        client_id: Option<&ClientId>,
        SubmittedPublish { message, receipt, .. }: SubmittedPublish,
        permit: Option<OrderingPermit>,
        fence: Option<&SessionFence>,
    ) -> Result<Option<RoutedPublish>, ClusterError> {
        loop {
            if fence.is_some() {
                self.check_fence(fence).await?;
            }
            let routed = match client_id {
                Some(client_id) => self.route_to_session(client_id, &message),
                None => {
                    let mut batch = PublishBatch::default();
                    let routed = self.route(&mut batch, &message, receipt, &[]);
                    self.flush(&mut batch);
                    yield_after_steps(batch.filter_steps).await;
                    routed.map(Some)
                }
            };
            match routed {
                Ok(mut routed) => {
                    routed.iter_mut().zip(permit).for_each(|(routed, permit)| routed.hold_permit(permit));
                    return Ok(routed);
                }
                Err(Backpressure::Disk(..)) => return Err(ClusterError::DiskFull),
                Err(Backpressure::QueueFull) => return Err(ClusterError::QueueFull),
                Err(Backpressure::TenantFull(quota)) => {
                    self.count_quota_refusal(self.cluster.tenant_of(&message.topic).unwrap_or_default(), quota);
                    return Err(ClusterError::TenantQuota(quota));
                }
                Err(backpressure) => {
                    self.count_backpressure(&backpressure);
                    backpressure.wait_until_cleared().await;
                }
            }
        }
    }
}

/// Waits until a routed message is confirmed. Returns a group's refusal, or else the earlier one.
async fn wait_for_refusal(
    (mut routed, refusal): (RoutedPublish, Option<PublishRefusal>),
) -> Result<Option<PublishRefusal>, ClusterError> {
    match routed.wait_for_confirmation().await {
        Err(ClusterError::QueueFull) => Ok(Some(PublishRefusal::QueueFull)),
        confirmed => confirmed.map(|()| refusal),
    }
}
