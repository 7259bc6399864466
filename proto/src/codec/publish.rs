//! PUBLISH [MQTT 5.0 §3.3].

use bytes::{Buf, Bytes, BytesMut};
use bytestring::ByteString;

use super::OversizedPublish;
use super::error::{DecodeError, EncodeError};
use super::header::{self, FixedHeader};
use super::property::{self, PropertyReader, PropertySink};
use super::reader::{PacketBodyReader, decode_qos};
use super::writer::{LengthCounter, PacketSink, WriteProperties, check_remaining_len, varint_len, write_header};
use crate::packet::{Packet, PacketId, PacketType, Publish, QoS, Version};
use crate::properties::PublishProperties;
use crate::topic;

const DUP_FLAG: u8 = 0x08;
const QOS_SHIFT: u8 = 1;
const RETAIN_FLAG: u8 = 0x01;

/// Decodes a PUBLISH from the bytes after its fixed header.
///
/// It returns the same type as `Decoder::decode`, so that the packet is built in place instead of being moved.
pub(super) fn decode(header: FixedHeader, mut body: Bytes, version: Version) -> Result<Option<Packet>, DecodeError> {
    // Parse from the plain slice. Each `Bytes` handle costs an atomic increment, so only the topic and payload get one.
    let publish_header = PublishHeader::read(header.flags, &body, version)?;
    let topic = decode_topic(body.slice(2..2 + publish_header.topic_len))?;
    body.advance(2 + publish_header.topic_len + publish_header.id_len);
    let mut payload = body;
    let mut properties = None;
    if version == Version::V5 {
        match payload.first() {
            // Fast path: most messages have no properties.
            Some(0) => payload.advance(1),
            Some(_) | None => (properties, payload) = split_properties_and_payload(payload)?,
        }
    }
    if topic.is_empty() && properties.as_ref().is_none_or(|p| p.topic_alias.is_none()) {
        return Err(DecodeError::EmptyTopicWithoutAlias);
    }
    let PublishHeader { dup, qos, retain, packet_id, .. } = publish_header;
    Ok(Some(Packet::Publish(Publish { dup, qos, retain, topic, packet_id, properties, payload })))
}

/// Reads the header fields of an oversized PUBLISH of `size` bytes. `body` is the buffered part after its fixed header.
pub(super) fn peek(
    header: FixedHeader,
    body: &[u8],
    size: usize,
    version: Version,
) -> Result<Option<OversizedPublish>, DecodeError> {
    match PublishHeader::read(header.flags, &body[..body.len().min(header.remaining_len)], version) {
        Ok(PublishHeader { dup, qos, packet_id, .. }) => Ok(Some(OversizedPublish { qos, dup, packet_id, size })),
        Err(DecodeError::UnexpectedEnd) if body.len() < header.remaining_len => Ok(None),
        Err(error) => Err(error),
    }
}

/// The flags of a PUBLISH and the fields that precede its properties.
struct PublishHeader {
    dup: bool,
    qos: QoS,
    retain: bool,
    topic_len: usize,
    packet_id: Option<PacketId>,
    /// The length of the packet identifier: 0 or 2 bytes.
    id_len: usize,
}

impl PublishHeader {
    #[inline]
    fn read(flags: u8, body: &[u8], version: Version) -> Result<Self, DecodeError> {
        let qos = decode_qos(flags >> QOS_SHIFT)?;
        let retain = flags & RETAIN_FLAG != 0;
        let mut dup = flags & DUP_FLAG != 0;
        if dup && qos == QoS::AtMostOnce {
            // [MQTT-3.3.1-2]; MQTT 3.1 gives the bit no meaning there.
            if version != Version::V31 {
                return Err(DecodeError::DupOnQoS0);
            }
            dup = false;
        }
        let (len, rest) = body.split_first_chunk().ok_or(DecodeError::UnexpectedEnd)?;
        let topic_len = usize::from(u16::from_be_bytes(*len));
        let rest = rest.get(topic_len..).ok_or(DecodeError::UnexpectedEnd)?;
        if topic_len == 0 && version != Version::V5 {
            return Err(DecodeError::TopicNameInvalid);
        }
        if qos == QoS::AtMostOnce {
            return Ok(PublishHeader { dup, qos, retain, topic_len, packet_id: None, id_len: 0 });
        }
        let id = rest.first_chunk().ok_or(DecodeError::UnexpectedEnd)?;
        let packet_id = PacketId::new(u16::from_be_bytes(*id)).ok_or(DecodeError::PacketIdZero)?;
        Ok(PublishHeader { dup, qos, retain, topic_len, packet_id: Some(packet_id), id_len: 2 })
    }
}

/// Validates the topic of a PUBLISH. It may be empty here, because a topic alias may follow.
fn decode_topic(topic: Bytes) -> Result<ByteString, DecodeError> {
    let topic = ByteString::try_from(topic).map_err(|_| DecodeError::InvalidUtf8)?;
    match topic::validate_characters(&topic) {
        Ok(()) => Ok(topic),
        Err(topic::TopicError::Nul) => Err(DecodeError::NulInString),
        Err(_) => Err(DecodeError::TopicNameInvalid),
    }
}

fn split_properties_and_payload(body: Bytes) -> Result<(Option<Box<PublishProperties>>, Bytes), DecodeError> {
    let mut reader = PacketBodyReader::new(body);
    let mut block = PropertyReader::read(&mut reader, "PUBLISH")?;
    let mut p = Box::<PublishProperties>::default();
    while let Some(id) = block.next_id()? {
        match id {
            property::PAYLOAD_FORMAT => block.flag(&mut p.payload_format)?,
            property::MESSAGE_EXPIRY => block.u32(&mut p.message_expiry)?,
            property::TOPIC_ALIAS => block.topic_alias(&mut p.topic_alias)?,
            property::RESPONSE_TOPIC => block.response_topic(&mut p.response_topic)?,
            property::CORRELATION_DATA => block.binary(&mut p.correlation_data)?,
            property::USER_PROPERTY => block.user_property(&mut p.user)?,
            property::SUBSCRIPTION_ID => p.subscription_ids.push(block.subscription_id()?),
            property::CONTENT_TYPE => block.string(&mut p.content_type)?,
            _ => return block.reject_property(),
        }
    }
    Ok((Some(p), reader.take_rest()))
}

/// A borrowed view of a PUBLISH, so that one message can be encoded for many subscribers without copying it.
#[derive(Debug, Clone, Copy)]
pub struct PublishParts<'a> {
    /// A topic name that is already validated, by [`super::Decoder`] or [`topic::validate_name`]. It may be empty if
    /// there is a topic alias.
    pub topic: &'a str,
    pub payload: &'a [u8],
    pub qos: QoS,
    pub retain: bool,
    pub dup: bool,
    /// `Some` exactly when `qos > 0`.
    pub packet_id: Option<PacketId>,
    /// Omitted in MQTT 3. A topic alias in here is written too, so the publisher's alias must have been removed.
    pub properties: Option<&'a PublishProperties>,
    /// The topic alias, if `properties` has none. It must not be 0, and is omitted in MQTT 3.
    pub topic_alias: Option<u16>,
    /// Subscription identifiers from 1 to 268,435,455, which are written after those in `properties`.
    pub subscription_ids: &'a [u32],
}

impl PublishParts<'_> {
    fn has_properties(&self) -> bool {
        self.properties.is_some() || self.topic_alias.is_some() || !self.subscription_ids.is_empty()
    }

    fn topic_alias(&self) -> Option<u16> {
        self.topic_alias.or_else(|| self.properties?.topic_alias)
    }
}

impl<'a> From<&'a Publish> for PublishParts<'a> {
    fn from(p: &'a Publish) -> Self {
        PublishParts {
            topic: &p.topic,
            payload: &p.payload,
            qos: p.qos,
            retain: p.retain,
            dup: p.dup,
            packet_id: p.packet_id,
            properties: p.properties.as_deref(),
            topic_alias: None,
            subscription_ids: &[],
        }
    }
}

/// Appends an encoded PUBLISH to `out`, which grows at most once and is unchanged on error.
///
/// # Errors
/// Returns an error if the packet id, QoS, DUP flag and alias are inconsistent, or if a field is too long.
pub fn encode_publish(parts: &PublishParts<'_>, version: Version, out: &mut BytesMut) -> Result<(), EncodeError> {
    if version == Version::V5 && parts.has_properties() {
        let mut counter = LengthCounter::default();
        write_parts(parts, version, &mut counter);
        write_header(first_byte(parts), counter.finish()?, out);
        write_parts(parts, version, out);
        return Ok(());
    }
    encode_without_properties(parts, version, out)
}

/// Appends everything of a PUBLISH except its payload, which the caller must send next.
///
/// # Errors
/// The same as [`encode_publish`].
pub fn encode_publish_head(parts: &PublishParts<'_>, version: Version, out: &mut BytesMut) -> Result<(), EncodeError> {
    let mut counter = LengthCounter::default();
    write_parts(parts, version, &mut counter);
    let remaining = counter.finish()?;
    out.reserve(1 + varint_len(remaining) + remaining as usize - parts.payload.len());
    out.u8(first_byte(parts));
    out.varint(remaining);
    write_parts(&PublishParts { payload: &[], ..*parts }, version, out);
    Ok(())
}

/// The fast path for a PUBLISH without properties, which needs no counting pass.
fn encode_without_properties(p: &PublishParts<'_>, version: Version, out: &mut BytesMut) -> Result<(), EncodeError> {
    validate_parts(p, version)?;
    let topic_len = u16::try_from(p.topic.len()).map_err(|_| EncodeError::FieldTooLong(p.topic.len()))?;
    let id_len = if p.packet_id.is_some() { 2 } else { 0 };
    let remaining = 2 + p.topic.len() + id_len + usize::from(version == Version::V5) + p.payload.len();
    write_header(first_byte(p), check_remaining_len(remaining)?, out);
    out.u16(topic_len);
    out.bytes(p.topic.as_bytes());
    if let Some(id) = p.packet_id {
        out.u16(id.get());
    }
    if version == Version::V5 {
        out.u8(0);
    }
    out.bytes(p.payload);
    Ok(())
}

fn validate_parts(p: &PublishParts<'_>, version: Version) -> Result<(), EncodeError> {
    if p.packet_id.is_some() != (p.qos != QoS::AtMostOnce) {
        return Err(EncodeError::PacketIdQoSMismatch);
    }
    if p.dup && p.qos == QoS::AtMostOnce {
        return Err(EncodeError::DupOnQoS0);
    }
    if p.topic.is_empty() && (version != Version::V5 || p.topic_alias().is_none()) {
        return Err(EncodeError::EmptyTopicWithoutAlias);
    }
    Ok(())
}

/// Returns the number of bytes that [`encode_publish`] would append, including the fixed header.
///
/// # Errors
/// The same as [`encode_publish`].
pub fn publish_len(parts: &PublishParts<'_>, version: Version) -> Result<usize, EncodeError> {
    let mut counter = LengthCounter::default();
    write_parts(parts, version, &mut counter);
    let remaining = counter.finish()?;
    Ok(1 + varint_len(remaining) + remaining as usize)
}

pub(super) fn first_byte(p: &PublishParts<'_>) -> u8 {
    header::first_byte(PacketType::Publish)
        | (p.qos as u8) << QOS_SHIFT
        | if p.dup { DUP_FLAG } else { 0 }
        | if p.retain { RETAIN_FLAG } else { 0 }
}

pub(super) fn write<W: PacketSink>(p: &Publish, version: Version, sink: &mut W) {
    if topic::validate_characters(&p.topic).is_err() {
        sink.report_error(EncodeError::TopicNameInvalid);
    }
    write_parts(&PublishParts::from(p), version, sink);
}

fn write_parts<W: PacketSink>(p: &PublishParts<'_>, version: Version, sink: &mut W) {
    if let Err(error) = validate_parts(p, version) {
        sink.report_error(error);
    }
    sink.binary(p.topic.as_bytes());
    if let Some(id) = p.packet_id {
        sink.u16(id.get());
    }
    if version == Version::V5 {
        if p.has_properties() { sink.properties(p) } else { sink.u8(0) }
    }
    sink.bytes(p.payload);
}

impl WriteProperties for PublishParts<'_> {
    fn write<W: PacketSink>(&self, sink: &mut W) {
        if let Some(properties) = self.properties {
            properties.write(sink);
        }
        sink.positive_u16(property::TOPIC_ALIAS, self.topic_alias);
        for &id in self.subscription_ids {
            sink.subscription_id(id);
        }
    }
}

impl WriteProperties for PublishProperties {
    fn write<W: PacketSink>(&self, sink: &mut W) {
        sink.flag(property::PAYLOAD_FORMAT, self.payload_format);
        sink.property_u32(property::MESSAGE_EXPIRY, self.message_expiry);
        sink.positive_u16(property::TOPIC_ALIAS, self.topic_alias);
        sink.property_response_topic(self.response_topic.as_ref());
        sink.property_binary(property::CORRELATION_DATA, self.correlation_data.as_ref());
        sink.user_properties(&self.user);
        for &id in &self.subscription_ids {
            sink.subscription_id(id);
        }
        sink.property_string(property::CONTENT_TYPE, self.content_type.as_ref());
    }
}
