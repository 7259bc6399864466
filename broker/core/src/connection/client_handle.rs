//! What a [`Dialect`](crate::plugin::Dialect) can do with a connection: send messages, and change its subscriptions.

use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use rollcall_access::DeviceIdentity;
use rollcall_cluster::{ClaimOutcome, Cluster, SubscribeOutcome, SubscriptionLimits, ClusterError};
use rollcall_proto::ids::Epoch;
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::{QoS, SubscribeOptions};
use rollcall_proto::schema::roster::Subscription;
use rollcall_proto::session::ConnectRequest;
use rollcall_util::clock::boottime;

use super::Connection;
use super::requests::ConnectionResponse;
use super::subscribe::{log_limit_reached, to_roster_subscription};

/// A connected client, for the duration of one hook.
pub struct ClientHandle<'a>(pub(super) &'a mut Connection);

impl ClientHandle<'_> {
    /// `None` if the client has not authenticated as a device.
    pub fn device(&self) -> Option<Arc<dyn DeviceIdentity>> {
        self.0.authorization.device().cloned()
    }

    /// Whether the client is a gateway that may publish this message for a device behind it.
    pub fn may_publish_as_gateway(&self, message: &Message) -> bool {
        self.0.authorization.may_publish_as_gateway(message)
    }

    /// Whether one of the client's subscriptions matches the topic.
    pub fn is_subscribed(&self, topic: &str) -> bool {
        self.0.is_subscribed(topic)
    }

    /// Sends the client a message at QoS 0, whether it has subscribed or not.
    pub fn send(&mut self, topic: String, payload: Bytes) {
        self.0.send_direct(topic.into(), payload, QoS::AtMostOnce);
    }

    /// Subscribes the client to those of the filters that it may have, at QoS 1 and with No Local. Sends the message when
    /// the subscriptions are in force, or have failed.
    pub fn subscribe_then_send(&mut self, filters: Vec<String>, topic: String, payload: Bytes) {
        let subscriptions = self.0.allowed_subscriptions(filters, self.0.session.client_id().clone());
        let epoch = self.0.epoch;
        self.0.requests.push(async move {
            subscriptions.subscribe(epoch).await;
            ConnectionResponse::GatewayReply(Box::new((topic, payload)))
        });
    }

    /// Removes the subscriptions that the client may no longer have.
    pub fn remove_forbidden_subscriptions(&mut self) {
        let connection = &mut *self.0;
        let forbidden = connection.authorization.forbidden_filters(&connection.session, &connection.listener.cluster);
        if !forbidden.is_empty() {
            connection.revoke_subscriptions(forbidden);
        }
    }
}

/// How often the cluster is asked for automatic subscriptions. Without them, the device would hear nothing.
const MAX_SUBSCRIBE_ATTEMPTS: u32 = 3;

/// Subscriptions that a device gets before its CONNACK.
pub(super) struct AutomaticSubscriptions {
    cluster: Cluster,
    client_id: ByteString,
    subscriptions: Vec<Subscription>,
    limits: SubscriptionLimits,
}

impl AutomaticSubscriptions {
    /// Carries out a claim, and subscribes the session that it opens.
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

    /// A resumed session still has them. When many devices return at once, the cluster is not asked for each.
    fn are_all_present(&self) -> bool {
        let roster = self.cluster.roster();
        let session = roster.session(&self.client_id);
        session.is_some_and(|session| {
            self.subscriptions.iter().all(|wanted| session.subscriptions.get(wanted.filter.as_str()).is_some())
        })
    }

    async fn subscribe(&self, epoch: Epoch) {
        let client_id = &self.client_id;
        for _ in 0..MAX_SUBSCRIBE_ATTEMPTS {
            let subscribing = self.cluster.subscribe(client_id, epoch, self.subscriptions.clone(), self.limits);
            match subscribing.await {
                Ok(SubscribeOutcome::Accepted { .. }) | Err(ClusterError::Superseded) => return,
                Ok(SubscribeOutcome::LimitExceeded) => return log_limit_reached(client_id, self.limits),
                Err(error) => tracing::debug!(%client_id, %error, "a device is not subscribed yet"),
            }
        }
        tracing::warn!(%client_id, "a device could not be subscribed to its topics (_ss=1)");
    }
}

impl Connection {
    /// The subscriptions that the listener's dialect gives a device before its CONNACK.
    pub(super) fn automatic_subscriptions(&self, request: &ConnectRequest) -> Option<AutomaticSubscriptions> {
        let device = self.authorization.device()?;
        let filters = self.listener.dialect.as_ref()?.initial_subscriptions(&**device, request)?;
        Some(self.allowed_subscriptions(filters, request.client_id.clone()))
    }

    fn allowed_subscriptions(&self, filters: Vec<String>, client_id: ByteString) -> AutomaticSubscriptions {
        // Devices also publish on these topics, and must not get their own messages back.
        let options = SubscribeOptions { qos: QoS::AtLeastOnce, no_local: true, ..SubscribeOptions::default() };
        let allowed = filters.iter().filter(|filter| self.authorization.may_subscribe(filter, options.qos));
        AutomaticSubscriptions {
            cluster: self.listener.cluster.clone(),
            client_id,
            subscriptions: allowed.map(|filter| to_roster_subscription(filter, options, None)).collect(),
            limits: self.listener.subscription_limits,
        }
    }

    /// Sends the client a message that it has not subscribed to.
    pub(super) fn send_direct(&mut self, topic: ByteString, payload: Bytes, qos: QoS) {
        let message = Message { recipient: Some(Box::default()), ..Message::from_server(topic, payload, qos) };
        self.deliver(Delivery::unsolicited(message.into(), qos), boottime());
    }
}
