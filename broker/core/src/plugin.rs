//! The extension traits through which clouds and bridges customize connections.
//!
//! Except for [`HttpHandler::serve`], every method runs on a connection's task between two packets, and must not block.

use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use futures_util::future::BoxFuture;
use rollcall_access::{AccessPlugins, DeviceIdentity};
use rollcall_config::{self as config, ListenerSection};
use rollcall_proto::message::Message;
use rollcall_proto::session::{ConnectRequest, SessionConfig};
use rollcall_schema::roster::LifecycleEvent;
use tokio::sync::oneshot;

use crate::connection::{ClientHandle, NewConnection};
use crate::listener::transport::LayeredStream;

/// The extensions installed on a node. The default is a plain MQTT broker.
#[derive(Clone, Default)]
pub struct Plugins {
    /// The authenticators and authorizer for all listeners. A dialect can change them for its own listeners.
    pub access: AccessPlugins,
    /// The implementation for each value of `listeners.NAME.dialect`. A listener without one speaks standard MQTT.
    pub dialects: Vec<(config::ListenerDialect, Arc<dyn Dialect>)>,
    pub loop_detector: Option<Arc<dyn LoopDetector>>,
    pub status_format: Option<Arc<dyn StatusFormat>>,
}

impl Plugins {
    pub(crate) fn dialect_of(&self, listener: &ListenerSection) -> Option<&Arc<dyn Dialect>> {
        self.dialects.iter().find(|(name, _)| *name == listener.dialect).map(|(_, dialect)| dialect)
    }
}

/// The ways in which one cloud's MQTT service differs from the standard. The default of each method is standard MQTT.
pub trait Dialect: Send + Sync + 'static {
    /// Adjusts a listener's protocol rules and access control. It is called at startup and after each configuration
    /// reload.
    fn configure(&self, _listener: &ListenerSection, _session: &mut SessionConfig, _access: &mut AccessPlugins) {}

    /// Returns the handler for POST requests on the port of a WebSocket listener. Without one, they are refused.
    fn http_handler(&self) -> Option<&dyn HttpHandler> {
        None
    }

    /// Returns the filters to which a device is subscribed before its CONNACK, with the same options as in
    /// [`ClientHandle::subscribe_then_send`].
    fn initial_subscriptions(&self, _device: &dyn DeviceIdentity, _request: &ConnectRequest) -> Option<Vec<String>> {
        None
    }

    /// Called when a device's session is online and its CONNACK is queued.
    fn on_device_connected(&self, _device: &dyn DeviceIdentity) {}

    /// Called for each authorized publish of a client, in order, before it is retained or routed.
    fn on_publish(&self, _client: ClientHandle<'_>, _message: &Arc<Message>) -> PublishAction {
        PublishAction::Route
    }

    /// Called for each unauthorized publish, before it is dropped.
    fn on_forbidden_publish(&self, _client: ClientHandle<'_>, _message: &Message) {}

    /// Called when a registry change may affect the client, before its permissions are checked again.
    fn on_registry_changed(&self, _client: ClientHandle<'_>) {}

    /// Returns the client id of the only recipient if `topic` addresses a direct message. Such a message ignores
    /// subscriptions and is never retained. This may be called several times for one message.
    fn direct_recipient_from_topic<'a>(&self, _topic: &'a str) -> Option<&'a str> {
        None
    }
}

/// Whether a publish is routed now, routed after a wait, or only acknowledged, as [`Dialect::on_publish`] decides.
pub enum PublishAction {
    /// Route the message normally.
    Route,
    /// Route and acknowledge the message once the channel's sender is used or dropped. The client's later publishes
    /// wait behind it. A retained message waits for its own commit instead.
    RouteAfter(oneshot::Receiver<()>),
    /// Acknowledge the message without routing it.
    Consume,
}

/// Serves HTTP on the port of an MQTT listener.
pub trait HttpHandler: Send + Sync {
    /// Serves one connection, whose first request is still unread. It counts against the listener's `max_connections`
    /// until the future completes.
    fn serve(&self, connection: NewConnection<Box<dyn LayeredStream>>) -> BoxFuture<'static, ()>;
}

/// Prevents messages from looping between bridged brokers. It applies to all listeners.
pub trait LoopDetector: Send + Sync + 'static {
    /// Returns a user property for the CONNACK by which a bridge can identify this cluster.
    fn connack_property(&self, request: &ConnectRequest) -> Option<(ByteString, ByteString)>;

    /// Returns whether the message has already passed through this cluster, in which case it is acknowledged and
    /// dropped. It is called only for messages with MQTT 5 properties.
    fn has_looped(&self, message: &Message) -> bool;
}

/// Produces a second message for some lifecycle events, in addition to the one on `$events/…`.
///
/// Each node renders it from the event log for its own subscribers, so both methods must depend only on the event.
pub trait StatusFormat: Send + Sync + 'static {
    /// Returns the topic of the event's status message, or `None` if it has none. The topic must be below one of
    /// [`rollcall_proto::topic::EVENT_TOPIC_ROOTS`].
    fn topic(&self, event: &LifecycleEvent) -> Option<String>;

    /// Returns the payload of the status message for an event that has a [topic](Self::topic).
    fn payload(&self, event: &LifecycleEvent) -> Bytes;
}
