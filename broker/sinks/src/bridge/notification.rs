//! Announces the state of a bridge as Mosquitto does: a retained `1` while it is connected, and `0` otherwise.

use std::sync::Arc;
use std::time::Duration;

use rollcall_cluster::Cluster;
use rollcall_core::router::Router;
use rollcall_proto::client_id::ClientId;
use rollcall_proto::message::Message;
use rollcall_proto::packet::{Packet, PacketId, Publish, QoS, Will};
use rollcall_proto::properties::WillProperties;
use rollcall_proto::topic::{self, TopicNameBuf};
use tokio::time::timeout;

use super::error::BridgeDefinitionError;
use super::link::BridgeLink;
use crate::sink::BridgeSettings;

const CONNECTED_PAYLOAD: &str = "1";
const DISCONNECTED_PAYLOAD: &str = "0";
/// The packet id of a notification to the remote broker. It is above the ids of outgoing messages, and below those of
/// subscriptions.
const NOTIFICATION_PACKET_ID: u16 = 40_000;
/// The time limit for publishing a notification. It is short, so that a notification neither delays the bridge nor
/// arrives after one from the node that takes over.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(2);

/// The topic and options with which a bridge publishes its connection state.
#[derive(Clone)]
pub struct StateNotification {
    topic: TopicNameBuf,
    is_local_only: bool,
    retain_remotely: bool,
}

impl StateNotification {
    /// Reads the notification settings of a bridge. Returns `None` if notifications are off.
    ///
    /// # Errors
    /// Fails if the topic is invalid.
    pub fn new(bridge: &BridgeSettings, client_id: &str) -> Result<Option<Self>, BridgeDefinitionError> {
        let topic = match &bridge.notification_topic {
            Some(topic) => topic.clone(),
            None if bridge.notifications => format!("$SYS/broker/connection/{client_id}/state"),
            None => return Ok(None),
        };
        if let Err(source) = topic::validate_name(&topic) {
            return Err(BridgeDefinitionError::InvalidNotificationTopic { topic, source });
        }
        if topic::is_event_topic(&topic) {
            return Err(BridgeDefinitionError::ReservedNotificationTopic { topic });
        }
        Ok(Some(StateNotification {
            topic: TopicNameBuf::from_validated(topic),
            is_local_only: bridge.notifications_local_only,
            retain_remotely: bridge.outgoing_retain != Some(false),
        }))
    }

    /// Returns the will that makes the remote broker publish `0` when the connection ends.
    pub fn will(&self) -> Option<Will> {
        (!self.is_local_only).then(|| Will {
            topic: self.topic.clone().into_inner(),
            payload: DISCONNECTED_PAYLOAD.into(),
            qos: QoS::AtLeastOnce,
            retain: self.retain_remotely,
            properties: WillProperties::default(),
        })
    }

    /// Announces a new connection at the other broker. Errors are ignored, since the connection reports its own end.
    pub async fn publish_remotely(&self, link: &mut BridgeLink) {
        if self.is_local_only {
            return;
        }
        let publish = Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: self.retain_remotely,
            topic: self.topic.clone().into_inner(),
            packet_id: PacketId::new(NOTIFICATION_PACKET_ID),
            properties: None,
            payload: CONNECTED_PAYLOAD.into(),
        };
        if link.send(vec![Packet::Publish(publish)]).await.is_ok() {
            let _ = timeout(PUBLISH_TIMEOUT, link.next_ack()).await;
        }
    }
}

/// Publishes the connection state of a bridge in this cluster. It publishes `0` when dropped.
pub struct LocalNotifier {
    cluster: Cluster,
    router: Arc<Router>,
    /// The notification message, without its payload.
    message: Message,
    /// The state that was published last.
    is_connected: Option<bool>,
}

impl LocalNotifier {
    /// Creates the notifier. `publisher` is the client id of the bridge's own session, so that the bridge does not
    /// forward these messages.
    pub fn new(notification: &StateNotification, cluster: Cluster, router: Arc<Router>, publisher: &ClientId) -> Self {
        let message = Message::from_server(notification.topic.clone(), "", QoS::AtLeastOnce);
        let message = Message { retain: true, publisher: publisher.into(), ..message };
        LocalNotifier { cluster, router, message, is_connected: None }
    }

    pub async fn set_connected(&mut self, is_connected: bool) {
        if self.is_connected.replace(is_connected) != Some(is_connected) && !self.publish(is_connected).await {
            tracing::warn!(topic = self.message.topic.as_str(), "failed to publish the state of a bridge");
            self.is_connected = None;
        }
    }

    /// Publishes the state, and returns whether that succeeded.
    fn publish(&self, is_connected: bool) -> impl Future<Output = bool> + use<> {
        let payload = if is_connected { CONNECTED_PAYLOAD } else { DISCONNECTED_PAYLOAD };
        let message = Message { payload: payload.into(), ..self.message.clone() };
        let router = self.router.clone();
        let cluster = self.cluster.clone();
        let publishing = async move {
            // The last `0` follows the release of the session, but must not follow the `1` of another node.
            cluster.leases().wait_for_route_lease().await;
            let owner = cluster.roster().sessions().get(&message.publisher).and_then(|session| session.owner);
            owner.is_some_and(|owner| owner.node != cluster.node_id())
                || router.publish_all(vec![message.into()], None).await.is_ok_and(|refusals| refusals == [None])
        };
        async move { timeout(PUBLISH_TIMEOUT, publishing).await.unwrap_or(false) }
    }
}

impl Drop for LocalNotifier {
    fn drop(&mut self) {
        if self.is_connected != Some(false) {
            tokio::spawn(self.publish(false));
        }
    }
}
