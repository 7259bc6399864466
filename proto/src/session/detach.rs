//! Copies of what a packet brought: what lives as long as the connection must not keep the read buffer alive.

use bytes::{Bytes, BytesMut};
use bytestring::ByteString;

use crate::message::Message;
use crate::packet::Will;

pub(super) fn detach(text: &ByteString) -> ByteString {
    ByteString::from(text.as_ref() as &str)
}

pub(super) fn detach_will(mut will: Will) -> Will {
    will.topic = detach(&will.topic);
    will.payload = Bytes::copy_from_slice(&will.payload);
    let p = &mut will.properties;
    p.content_type = p.content_type.as_ref().map(detach);
    p.response_topic = p.response_topic.as_ref().map(detach);
    p.correlation_data = p.correlation_data.as_deref().map(Bytes::copy_from_slice);
    will
}

/// A copy that occupies only [`Message::weight`] bytes. The original is a view of the buffer that it was read into, which may be
/// thousands of times as large.
pub(super) fn detach_message(message: &Message) -> Message {
    let mut content = BytesMut::with_capacity(message.topic.len() + message.publisher.len() + message.payload.len());
    let mut copy = |bytes: &[u8]| {
        content.extend_from_slice(bytes);
        content.split().freeze()
    };
    // Both were valid UTF-8 before they were copied.
    let topic = ByteString::try_from(copy(message.topic.as_bytes())).unwrap_or_default();
    let publisher = ByteString::try_from(copy(message.publisher.as_bytes())).unwrap_or_default();
    let payload = copy(&message.payload);
    let mut properties = message.properties.clone();
    if let Some(p) = &mut properties {
        p.content_type = p.content_type.as_ref().map(detach);
        p.response_topic = p.response_topic.as_ref().map(detach);
        p.correlation_data = p.correlation_data.as_deref().map(Bytes::copy_from_slice);
    }
    Message { topic, payload, publisher, properties, recipient: message.recipient.clone(), ..*message }
}
