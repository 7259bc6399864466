//! A message or an event on its way to a sink.

use std::sync::Arc;

use rollcall_cluster::feed::RecordedEvent;
use rollcall_proto::message::Message;
use rollcall_util::clock::wall_ms;

#[derive(Debug)]
pub struct SinkRecord {
    /// The same each time it is sent, and never that of another record.
    pub id: String,
    /// Its position in the sink's inbox, or the `seq` of the event. QoS 0 messages and dead letters have none.
    pub position: Option<u64>,
    /// When it was published, in milliseconds since 1970.
    pub timestamp_ms: u64,
    pub message: Arc<Message>,
    /// The event that the message was made of.
    pub event: Option<Arc<RecordedEvent>>,
    /// The other end of a bridge has this QoS 2 message already, and only its PUBREL is due. `message` is empty then.
    pub awaits_pubrel: bool,
}

impl SinkRecord {
    pub fn new(id: String, position: Option<u64>, timestamp_ms: u64, message: Arc<Message>) -> Self {
        SinkRecord { id, position, timestamp_ms, message, event: None, awaits_pubrel: false }
    }

    /// A message that was just published, and is in no inbox.
    pub fn without_position(message: Arc<Message>) -> Self {
        SinkRecord::new(format!("{:032x}", rand::random::<u128>()), None, wall_ms(), message)
    }

    /// The user properties of the message.
    pub fn properties(&self) -> impl Iterator<Item = (&str, &str)> {
        self.message.properties.iter().flat_map(|properties| properties.user.iter())
    }

    pub fn property(&self, wanted: &str) -> Option<&str> {
        self.properties().find_map(|(name, value)| (name == wanted).then_some(value))
    }
}
