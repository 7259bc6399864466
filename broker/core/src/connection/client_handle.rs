//! The interface through which a [`Dialect`](crate::plugin::Dialect) sends messages to a client and changes its
//! subscriptions.

use std::sync::Arc;

use bytes::Bytes;
use rollcall_access::DeviceIdentity;
use rollcall_cluster::{ClaimOutcome, Cluster, ClusterError, SubscribeOutcome, SubscriptionLimits};
use rollcall_proto::client_id::ClientIdBuf;
use rollcall_proto::message::Message;
use rollcall_proto::packet::{QoS, SubscribeOptions};
use rollcall_proto::session::ConnectRequest;
use rollcall_proto::topic::{TopicName, TopicNameBuf};
use rollcall_schema::ids::Epoch;
use rollcall_schema::roster::Subscription;

use super::client::ClientState;
use super::deliver::DeliveryState;
use super::requests::ConnectionResponse;
use super::subscribe::{log_limit_reached, to_roster_subscription};

/// Gives a dialect hook access to a connected client for the duration of the call.
pub struct ClientHandle<'a> {
    pub(super) client: &'a mut ClientState,
    pub(super) deliveries: &'a mut DeliveryState,
}

impl ClientHandle<'_> {
    /// Returns the device that the client authenticated as, if any.
    pub fn device(&self) -> Option<Arc<dyn DeviceIdentity>> {
        self.client.authorization.device().cloned()
    }

    /// Returns whether the client is a gateway that may publish this message for one of its sub-devices.
    pub fn may_publish_as_gateway(&self, message: &Message) -> bool {
        self.client.authorization.may_publish_as_gateway(message)
    }

    /// Returns whether one of the client's subscriptions matches the topic.
    pub fn is_subscribed(&self, topic: &str) -> bool {
        self.client.is_subscribed(TopicName::from_validated(topic))
    }

    /// Sends the client a message at QoS 0, regardless of its subscriptions.
    pub fn send(&mut self, topic: String, payload: Bytes) {
        self.deliveries.send_direct(self.client, TopicNameBuf::from_validated(topic), payload, QoS::AtMostOnce);
    }

    /// Subscribes the client to the filters that it is authorized for, at QoS 1 with No Local. Sends the message once
    /// the subscriptions have taken effect or failed.
    pub fn subscribe_then_send(&mut self, filters: Vec<String>, topic: String, payload: Bytes) {
        let subscriptions = allowed_subscriptions(self.client, filters, self.client.session.client_id().clone());
        let epoch = self.client.epoch;
        self.client.requests.push(async move {
            subscriptions.subscribe(epoch).await;
            ConnectionResponse::GatewayReply(Box::new((topic, payload)))
        });
    }

    /// Removes the subscriptions that the client is no longer authorized for.
    pub fn remove_forbidden_subscriptions(&mut self) {
        let client = &mut *self.client;
        let forbidden = client.authorization.forbidden_filters(&client.session, &client.listener.cluster);
        if !forbidden.is_empty() {
            client.revoke_subscriptions(forbidden);
        }
    }
}

/// The maximum number of attempts to create automatic subscriptions. They are retried because the device receives
/// nothing without them.
const MAX_SUBSCRIBE_ATTEMPTS: u32 = 3;

/// Subscriptions that the broker creates on behalf of a device, without a SUBSCRIBE.
pub(super) struct AutomaticSubscriptions {
    cluster: Cluster,
    client_id: ClientIdBuf,
    subscriptions: Vec<Subscription>,
    limits: SubscriptionLimits,
}

impl AutomaticSubscriptions {
    /// Awaits a claim and, if it is granted, creates the subscriptions.
    pub(super) async fn subscribe_after_claim(
        self,
        claiming: impl Future<Output = Result<ClaimOutcome, ClusterError>>,
    ) -> Result<ClaimOutcome, ClusterError> {
        let claimed = claiming.await;
        if let Ok(ClaimOutcome::Granted { epoch, session_present, .. }) = &claimed
            && !(*session_present && self.are_all_present())
        {
            self.subscribe(*epoch).await;
        }
        claimed
    }

    /// Returns whether the session already has all the subscriptions. This saves a request to the cluster per device
    /// when many devices resume their sessions together.
    fn are_all_present(&self) -> bool {
        let roster = self.cluster.roster();
        let session = roster.sessions().get(&self.client_id);
        session.is_some_and(|session| {
            self.subscriptions.iter().all(|wanted| session.subscriptions.get(wanted.filter.as_str()).is_some())
        })
    }

    async fn subscribe(&self, epoch: Epoch) {
        let client_id = &self.client_id;
        for _ in 0..MAX_SUBSCRIBE_ATTEMPTS {
            let subscribing =
                self.cluster.sessions().subscribe(client_id, epoch, self.subscriptions.clone(), self.limits);
            match subscribing.await {
                Ok(SubscribeOutcome::Accepted { .. }) | Err(ClusterError::Superseded) => return,
                Ok(SubscribeOutcome::LimitExceeded) => return log_limit_reached(client_id, self.limits),
                Err(ClusterError::Refused(_)) => break,
                Err(error) => tracing::debug!(%error, "automatic subscribe attempt failed"),
            }
        }
        tracing::warn!(%client_id, "failed to subscribe device to its topics (_ss=1)");
    }
}

/// Returns the subscriptions that the listener's dialect gives a device before its CONNACK.
pub(super) fn automatic_subscriptions(
    client: &ClientState,
    request: &ConnectRequest,
) -> Option<AutomaticSubscriptions> {
    let device = client.authorization.device()?;
    let filters = client.listener.dialect.as_ref()?.initial_subscriptions(&**device, request)?;
    Some(allowed_subscriptions(client, filters, ClientIdBuf::from_validated(request.client_id.clone())))
}

/// Prepares automatic subscriptions to those of `filters` that the client is authorized for.
fn allowed_subscriptions(client: &ClientState, filters: Vec<String>, client_id: ClientIdBuf) -> AutomaticSubscriptions {
    // No Local, because devices also publish on these topics and must not receive their own messages.
    let options = SubscribeOptions { qos: QoS::AtLeastOnce, no_local: true, ..SubscribeOptions::default() };
    let allowed = filters.iter().filter(|filter| client.authorization.may_subscribe(filter, options.qos));
    AutomaticSubscriptions {
        cluster: client.listener.cluster.clone(),
        client_id,
        subscriptions: allowed.map(|filter| to_roster_subscription(filter, options, None)).collect(),
        limits: client.subscription_limits(),
    }
}
