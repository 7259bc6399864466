//! The common form of events and messages that destinations send.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rollcall_cluster::feed::RecordedEvent;
use rollcall_proto::message::Message;
use rollcall_util::clock::wall_ms;
use serde::{Deserialize, Serialize};

/// The place of a message among all that a sink has ever queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InputOrder {
    /// That of the sink's inbox.
    pub incarnation: u64,
    pub position: u64,
}

impl InputOrder {
    /// Parses `POSITION-INCARNATION`, which is also the name of a message's stored item.
    pub fn parse(text: &str) -> Option<Self> {
        let (position, incarnation) = text.split_once('-')?;
        Some(InputOrder { incarnation: incarnation.parse().ok()?, position: position.parse().ok()? })
    }
}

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
    /// `message` before any transform.
    pub original: Arc<Message>,
    /// The event that `message` was rendered from, if the record is an event.
    pub event: Option<Arc<RecordedEvent>>,
    /// Whether a bridge's remote broker already has this QoS 2 message, so that only its PUBREL is due. `message` is
    /// empty in that case.
    pub awaits_pubrel: bool,
    /// The results of the expressions in the sink's templates, by their source. Null results are left out.
    pub expression_values: BTreeMap<Arc<str>, Bytes>,
    /// Set if the record comes, or first came, from the sink's inbox.
    pub order: Option<InputOrder>,
    /// Whether newer records may have been sent before it, as for a dead letter that is retried.
    pub is_late: bool,
    /// Its index among the items that `for_each` has made of one record.
    pub item_index: usize,
}

impl SinkRecord {
    pub fn new(id: String, position: Option<u64>, timestamp_ms: u64, message: Arc<Message>) -> Self {
        SinkRecord {
            id,
            position,
            timestamp_ms,
            original: message.clone(),
            message,
            event: None,
            awaits_pubrel: false,
            expression_values: BTreeMap::new(),
            order: None,
            is_late: false,
            item_index: 0,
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

/// Returns whether a batch was made of one queued record, so that the worker cannot split it further.
pub(crate) fn is_single_input(records: &[Arc<SinkRecord>]) -> bool {
    records.iter().skip(1).all(|record| record.item_index > 0)
}

/// Returns whether a message deletes the retained message of its topic.
pub(crate) fn is_deletion(message: &Message) -> bool {
    message.retain && message.payload.is_empty()
}
