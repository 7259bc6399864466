//! Converts application messages to and from the protobuf form in which they are stored and sent between nodes.
//!
//! An encoded message is called a *body*. It has no expiry time, because boot clocks differ between nodes: the
//! remaining lifetime travels next to it.

use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use prost::Message as _;
use rollcall_proto::client_id::ClientIdBuf;
use rollcall_proto::message::{Message, Recipient};
use rollcall_proto::packet::QoS;
use rollcall_proto::properties::PublishProperties;
use rollcall_proto::time::BootTime;
use rollcall_proto::topic::{TopicNameBuf, validate_name};
use rollcall_schema::message as wire;

/// The topic in the receipt or dead letter of a lost message whose own topic cannot be read.
pub const UNKNOWN_TOPIC: &str = "$damaged";

/// Converts a message to its protobuf form, without copying the topic or payload.
pub fn to_wire(message: &Message) -> wire::WireMessage {
    let properties = message.properties.as_deref().map(|properties| wire::WireProperties {
        payload_format: properties.payload_format,
        response_topic: properties.response_topic.as_ref().map(ToString::to_string),
        correlation_data: properties.correlation_data.clone(),
        content_type: properties.content_type.as_ref().map(ToString::to_string),
        user: properties
            .user
            .iter()
            .map(|(name, value)| wire::WireUserProperty { name: name.to_string(), value: value.to_string() })
            .collect(),
    });
    wire::WireMessage {
        topic: message.topic.as_inner().as_bytes().clone(),
        payload: message.payload.clone(),
        qos: message.qos as u32,
        retain: message.retain,
        publisher: message.publisher.as_inner().as_bytes().clone(),
        username: message.username.as_bytes().clone(),
        properties: properties.map(|properties| properties.encode_to_vec().into()),
        retained_index: message.retained_index,
        queued_at_ms: 0,
        nonce: 0,
        is_placeholder: false,
        recipient: message.recipient.as_ref().map(|recipient| recipient.username.clone()),
    }
}

/// Returns the remaining lifetime of a message at `now`, or `None` if it does not expire.
pub fn expires_in_ms(message: &Message, now: BootTime) -> Option<u64> {
    message.expires_at.map(|at| at.since(now).as_millis() as u64)
}

/// Converts a remaining lifetime at `now` to a deadline on this node's clock.
pub fn expires_at(expires_in_ms: Option<u64>, now: BootTime) -> Option<BootTime> {
    expires_in_ms.map(|remaining_ms| now + Duration::from_millis(remaining_ms))
}

/// Converts a message from its protobuf form. Returns `None` if it is malformed.
pub fn from_wire(message: wire::WireMessage, expires_at: Option<BootTime>) -> Option<Message> {
    let text = |bytes: Bytes| ByteString::try_from(bytes).ok();
    let properties = message.properties.map(wire::WireProperties::decode).transpose().ok()?;
    let properties = properties.map(|properties| {
        Box::new(PublishProperties {
            payload_format: properties.payload_format,
            response_topic: properties.response_topic.map(Into::into),
            correlation_data: properties.correlation_data,
            content_type: properties.content_type.map(Into::into),
            user: properties.user.into_iter().map(|user| (user.name, user.value)).collect(),
            ..PublishProperties::default()
        })
    });
    Some(Message {
        topic: TopicNameBuf::from_validated(text(message.topic)?),
        payload: message.payload,
        qos: QoS::from_bits(message.qos as u8)?,
        retain: message.retain,
        properties,
        publisher: ClientIdBuf::from_validated(text(message.publisher)?),
        username: text(message.username)?,
        expires_at,
        retained_index: message.retained_index,
        recipient: message.recipient.map(|username| Box::new(Recipient { username })),
    })
}

/// Encodes a message into a new buffer, for logs and inboxes.
pub fn to_body(message: &Message) -> Bytes {
    to_wire(message).encode_to_vec().into()
}

/// Decodes a body without copying its payload. Returns `None` if it is malformed.
pub fn from_body(body: Bytes, expires_at: Option<BootTime>) -> Option<Message> {
    from_wire(wire::WireMessage::decode(body).ok()?, expires_at)
}

/// The metadata that is added to a message when it is enqueued in an inbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueStamp {
    /// Wall-clock time since the Unix epoch. 0 for wills outside the queues of groups, and for messages enqueued by earlier versions.
    pub queued_at_ms: u64,
    /// A random number that makes the id of a message for a sink unique. 0 for all other messages.
    pub nonce: u64,
    /// Whether the body comes from [`placeholder_for`].
    pub is_placeholder: bool,
}

impl QueueStamp {
    pub fn from_wire(message: &wire::WireMessage) -> Self {
        QueueStamp { queued_at_ms: message.queued_at_ms, nonce: message.nonce, is_placeholder: message.is_placeholder }
    }

    /// Returns the message with this stamp set.
    pub fn add_to(self, message: wire::WireMessage) -> wire::WireMessage {
        let QueueStamp { queued_at_ms, nonce, is_placeholder } = self;
        wire::WireMessage { queued_at_ms, nonce, is_placeholder, ..message }
    }
}

/// Encodes a message like [`to_body`], with a stamp for an inbox.
pub fn to_stamped_body(message: &Message, stamp: QueueStamp) -> Bytes {
    stamp.add_to(to_wire(message)).encode_to_vec().into()
}

/// Returns the body with the log index at which it was retained set.
pub fn with_retained_index(body: &Bytes, retained_index: u64) -> Bytes {
    append_fields(body, &wire::WireMessage { retained_index, ..wire::WireMessage::default() })
}

/// Returns the body with its [`QueueStamp::nonce`] set.
pub fn with_nonce(body: &Bytes, nonce: u64) -> Bytes {
    append_fields(body, &wire::WireMessage { nonce, ..wire::WireMessage::default() })
}

/// Returns the body with its [`QueueStamp::queued_at_ms`] set.
pub fn with_queued_at(body: &Bytes, queued_at_ms: u64) -> Bytes {
    append_fields(body, &wire::WireMessage { queued_at_ms, ..wire::WireMessage::default() })
}

/// Returns the body that stands for a lost message in receipts and dead letters. It has no payload. The other fields come from
/// `damaged`, the bytes that have failed their checksum, if those still decode.
pub fn placeholder_for(damaged: Option<Bytes>) -> Bytes {
    let decoded = damaged.and_then(|damaged| from_stamped_body(damaged, None));
    let (message, stamp) = decoded.filter(|(message, _)| validate_name(&message.topic).is_ok()).unwrap_or_else(|| {
        (
            Message::from_server(TopicNameBuf::from_validated(UNKNOWN_TOPIC), Vec::new(), QoS::AtLeastOnce),
            QueueStamp::default(),
        )
    });
    let stamp = QueueStamp { is_placeholder: true, ..stamp };
    to_stamped_body(&Message { payload: Bytes::new(), retain: false, retained_index: 0, ..message }, stamp)
}

/// Returns the topic of an encoded message, without copying the rest.
pub(crate) fn topic_of_body(body: &[u8]) -> Option<String> {
    /// The first field of a `WireMessage`.
    #[derive(prost::Message)]
    struct WireTopic {
        #[prost(string, tag = "1")]
        topic: String,
    }
    WireTopic::decode(body).ok().map(|message| message.topic)
}

/// Returns whether these bytes can be the body of a stored message.
pub fn is_valid_body(body: Bytes) -> bool {
    from_body(body, None).is_some_and(|message| !message.topic.is_empty())
}

/// Overrides fields of a body without decoding it: in protobuf, an appended field replaces an earlier value.
fn append_fields(body: &Bytes, fields: &wire::WireMessage) -> Bytes {
    let fields = fields.encode_to_vec();
    if fields.is_empty() { body.clone() } else { [&body[..], &fields].concat().into() }
}

/// Decodes a body like [`from_body`], and also returns its stamp.
pub fn from_stamped_body(body: Bytes, expires_at: Option<BootTime>) -> Option<(Message, QueueStamp)> {
    let message = wire::WireMessage::decode(body).ok()?;
    let stamp = QueueStamp::from_wire(&message);
    Some((from_wire(message, expires_at)?, stamp))
}
