//! The common form of events and messages that destinations send.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rollcall_cluster::feed::RecordedEvent;
use rollcall_proto::message::Message;
use rollcall_util::clock::wall_ms;

/// An event or a message on its way to a sink.
#[derive(Clone, Debug)]
pub struct SinkRecord {
    /// A unique id that stays the same across retries.
    pub id: String,
    /// The inbox position, the event's `seq`, or the Kafka offset. QoS 0 messages and dead letters have none.
    pub position: Option<u64>,
    /// When it was published, in milliseconds since the Unix epoch.
    pub timestamp_ms: u64,
    pub message: Arc<Message>,
    /// The event that `message` was rendered from, if the record is an event.
    pub event: Option<Arc<RecordedEvent>>,
    /// Whether a bridge's remote broker already has this QoS 2 message, so that only its PUBREL is due. `message` is
    /// empty in that case.
    pub awaits_pubrel: bool,
    /// The results of the expressions in the sink's templates, by their source. Null results are left out.
    pub expression_values: BTreeMap<Arc<str>, Bytes>,
}

impl SinkRecord {
    pub fn new(id: String, position: Option<u64>, timestamp_ms: u64, message: Arc<Message>) -> Self {
        SinkRecord {
            id,
            position,
            timestamp_ms,
            message,
            event: None,
            awaits_pubrel: false,
            expression_values: BTreeMap::new(),
        }
    }

    /// Creates a record with a random id for a message that was just published and is in no inbox.
    pub fn without_position(message: Arc<Message>) -> Self {
        SinkRecord::new(format!("{:032x}", rand::random::<u128>()), None, wall_ms(), message)
    }

    /// Iterates over the message's user properties.
    pub fn properties(&self) -> impl Iterator<Item = (&str, &str)> {
        self.message.properties.iter().flat_map(|properties| properties.user.iter())
    }

    pub fn property(&self, wanted: &str) -> Option<&str> {
        self.properties().find_map(|(name, value)| (name == wanted).then_some(value))
    }
}
