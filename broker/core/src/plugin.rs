//! The traits by which clouds and bridges change what a connection does.
//!
//! Except for [`HttpHandler::serve`], every method runs on a connection's task between two packets. None may block.

use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use futures_util::future::BoxFuture;
use rollcall_access::{AccessPlugins, DeviceIdentity};
use rollcall_config::{self as config, ListenerSection};
use rollcall_proto::message::Message;
use rollcall_proto::schema::roster::LifecycleEvent;
use rollcall_proto::session::{ConnectRequest, SessionConfig};
use tokio::sync::oneshot;

use crate::connection::{ClientHandle, NewConnection};
use crate::listener::transport::LayeredStream;

/// Everything that is added to a node. The default is a plain MQTT broker.
#[derive(Clone, Default)]
pub struct Plugins {
    /// For all listeners. A dialect can add to them.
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

/// How the clients of one cloud's MQTT service differ from the standard. The default of each method is standard MQTT.
pub trait Dialect: Send + Sync + 'static {
    /// Adjusts a listener's protocol rules and access control. Called at the start, and after each reload.
    fn configure(&self, _listener: &ListenerSection, _session: &mut SessionConfig, _access: &mut AccessPlugins) {}

    /// Serves the POST requests that arrive at the port of a WebSocket listener. Without a handler they are refused.
    fn http_handler(&self) -> Option<&dyn HttpHandler> {
        None
    }

    /// Filters that a device is subscribed to before its CONNACK, as by [`ClientHandle::subscribe_then_send`].
    fn initial_subscriptions(&self, _device: &dyn DeviceIdentity, _request: &ConnectRequest) -> Option<Vec<String>> {
        None
    }

    /// The device has got its session, and its CONNACK is queued.
    fn on_device_connected(&self, _device: &dyn DeviceIdentity) {}

    /// Sees each publish of a client that is authorized, in order, before it is retained or routed.
    fn on_publish(&self, _client: ClientHandle<'_>, _message: &Arc<Message>) -> PublishAction {
        PublishAction::Route
    }

    /// Sees each publish that the client may not make, before it is dropped.
    fn on_forbidden_publish(&self, _client: ClientHandle<'_>, _message: &Message) {}

    /// A change in the registry may concern the client. Its rights are checked again after this.
    fn on_registry_changed(&self, _client: ClientHandle<'_>) {}

    /// The client id of the only recipient of a message on this topic. Such a message ignores subscriptions, and is never
    /// retained. It may be called several times for one message.
    fn direct_recipient<'a>(&self, _topic: &'a str) -> Option<&'a str> {
        None
    }
}

/// What happens to a publish after [`Dialect::on_publish`].
pub enum PublishAction {
    Route,
    /// It is routed and acknowledged once the sender was used or dropped, and the client's later publishes wait behind it.
    /// A retained message waits for its own commit instead.
    RouteAfter(oneshot::Receiver<()>),
    /// It is acknowledged, and no subscriber gets it.
    Consume,
}

/// Serves HTTP on the port of an MQTT listener.
pub trait HttpHandler: Send + Sync {
    /// Serves one connection, whose first request is still unread. It counts against the listener's `max_connections` until
    /// the future ends.
    fn serve(&self, connection: NewConnection<Box<dyn LayeredStream>>) -> BoxFuture<'static, ()>;
}

/// Keeps messages from circulating between brokers that are bridged to each other. It applies to all listeners.
pub trait LoopDetector: Send + Sync + 'static {
    /// A user property for the CONNACK, by which a bridge recognizes this cluster.
    fn connack_property(&self, request: &ConnectRequest) -> Option<(ByteString, ByteString)>;

    /// Whether the message has been in this cluster before. If so, it is acknowledged and dropped. Only called for messages
    /// with MQTT 5 properties.
    fn has_looped(&self, message: &Message) -> bool;
}

/// A second message for some lifecycle events, besides the one on `$events/…`.
///
/// Each node renders it from the event log for its own subscribers, so both methods must depend on the event alone.
pub trait StatusFormat: Send + Sync + 'static {
    /// `None` if the event has no status message. The topic must be below one of [`rollcall_proto::topic::EVENTS`].
    fn topic(&self, event: &LifecycleEvent) -> Option<String>;

    fn payload(&self, event: &LifecycleEvent) -> Bytes;
}
