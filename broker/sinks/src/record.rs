//! A message or an event on its way to a sink.

use std::sync::Arc;

use rollcall_cluster::feed::Recorded;
use rollcall_proto::message::Message;
use rollcall_util::clock::wall_ms;

#[derive(Debug)]
pub struct Record {
    /// The same each time it is sent, and never that of another record.
    pub id: String,
    /// Its position in the sink's inbox, or the `seq` of the event. QoS 0 messages and dead letters have none.
    pub position: Option<u64>,
    /// When it was published, in milliseconds since 1970.
    pub time: u64,
    pub message: Arc<Message>,
    /// The event that the message was made of.
    pub event: Option<Arc<Recorded>>,
    /// The other end of a bridge has this QoS 2 message already, and only its PUBREL is due. `message` is empty then.
    pub is_received: bool,
}

impl Record {
    pub fn new(id: String, position: Option<u64>, time: u64, message: Arc<Message>) -> Self {
        Record { id, position, time, message, event: None, is_received: false }
    }

    /// A message that was just published, and is in no inbox.
    pub fn live(message: Arc<Message>) -> Self {
        Record::new(format!("{:032x}", rand::random::<u128>()), None, wall_ms(), message)
    }

    /// The user properties of the message.
    pub fn properties(&self) -> impl Iterator<Item = (&str, &str)> {
        self.message.properties.iter().flat_map(|all| all.user.iter())
    }

    pub fn property(&self, wanted: &str) -> Option<&str> {
        self.properties().find_map(|(name, value)| (name == wanted).then_some(value))
    }
}
