//! Encodes and decodes the subset of MQTT 3.1.1 and 5.0 that the workloads need.
//!
//! A client library would hide its session state, which is exactly what the workloads check. Each encoding function
//! appends one packet to `output`.

/// The Session Expiry Interval of a session that never expires.
pub const NEVER_EXPIRES: u32 = u32::MAX;
/// Reason codes from this value on indicate a failure [MQTT-4.13].
pub const MIN_FAILURE_CODE: u8 = 0x80;
const MAX_VARINT_BYTES: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MqttVersion {
    V311,
    V5,
}

/// The fields of a CONNECT packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectPacket {
    pub version: MqttVersion,
    pub client_id: String,
    /// Clean Start; in 3.1.1 Clean Session.
    pub clean_start: bool,
    /// The Session Expiry Interval (MQTT 5.0 only).
    pub session_expiry_secs: u32,
    pub keep_alive_secs: u16,
    /// How many QoS 1 and 2 messages the broker may have in flight (MQTT 5.0 only).
    pub receive_maximum: u16,
    /// The Maximum Packet Size (MQTT 5.0 only).
    pub max_packet_bytes: Option<u32>,
    pub will: Option<WillMessage>,
    pub login: Option<Login>,
}

/// The username and password of a CONNECT.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Login {
    pub username: String,
    pub password: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WillMessage {
    pub qos: u8,
    pub retain: bool,
    pub topic: String,
    pub payload: Vec<u8>,
    /// The Will Delay Interval (MQTT 5.0 only).
    pub delay_secs: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnAckPacket {
    pub session_present: bool,
    pub code: u8,
    /// How many QoS 1 and 2 messages the client may have in flight.
    pub receive_maximum: u16,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishPacket {
    pub qos: u8,
    pub duplicate: bool,
    pub retain: bool,
    pub packet_id: u16,
    pub topic: String,
    pub payload: Vec<u8>,
}

/// The fields of a received PUBACK, PUBREC, PUBREL or PUBCOMP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AckPacket {
    pub packet_id: u16,
    /// The reason code. It is always 0 in MQTT 3.1.1, whose acknowledgements cannot report a failure.
    pub code: u8,
}

/// A packet that a broker can send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InboundPacket {
    ConnAck(ConnAckPacket),
    Publish(PublishPacket),
    PubAck(AckPacket),
    PubRec(AckPacket),
    PubRel(AckPacket),
    PubComp(AckPacket),
    SubAck {
        codes: Vec<u8>,
    },
    UnsubAck {
        codes: Vec<u8>,
    },
    PingResp,
    /// A DISCONNECT, with the server that the client should use instead, if any.
    Disconnect {
        code: u8,
        server_reference: Option<String>,
    },
}

/// An acknowledgement that the client sends, with its packet id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AckReply {
    PubAck(u16),
    PubRec(u16),
    PubRel(u16),
    PubComp(u16),
}

pub fn connect(output: &mut Vec<u8>, connect: &ConnectPacket) {
    let mut body = Vec::with_capacity(64);
    let is_v5 = connect.version == MqttVersion::V5;
    write_string(&mut body, "MQTT");
    body.push(if is_v5 { 5 } else { 4 });
    let flags = |will: &WillMessage| u8::from(will.retain) << 5 | will.qos << 3 | 1 << 2;
    let will = connect.will.as_ref().map_or(0, flags);
    let login = if connect.login.is_some() { 1 << 7 | 1 << 6 } else { 0 };
    body.push(u8::from(connect.clean_start) << 1 | will | login);
    body.extend(connect.keep_alive_secs.to_be_bytes());
    if is_v5 {
        body.extend([if connect.max_packet_bytes.is_some() { 13 } else { 8 }, 0x11]);
        body.extend(connect.session_expiry_secs.to_be_bytes());
        body.push(0x21);
        body.extend(connect.receive_maximum.to_be_bytes());
        if let Some(bytes) = connect.max_packet_bytes {
            body.push(0x27);
            body.extend(bytes.to_be_bytes());
        }
    }
    write_string(&mut body, &connect.client_id);
    if let Some(will) = &connect.will {
        if is_v5 {
            body.extend([5, 0x18]);
            body.extend(will.delay_secs.to_be_bytes());
        }
        write_string(&mut body, &will.topic);
        body.extend((will.payload.len() as u16).to_be_bytes());
        body.extend(&will.payload);
    }
    if let Some(login) = &connect.login {
        write_string(&mut body, &login.username);
        write_string(&mut body, &login.password);
    }
    write_packet(output, 0x10, &body);
}

pub fn publish(output: &mut Vec<u8>, version: MqttVersion, message: &PublishPacket) {
    write_publish(output, message, if version == MqttVersion::V5 { &[0] } else { &[] });
}

/// Encodes an MQTT 5.0 PUBLISH with a Message Expiry Interval of `seconds`.
pub fn publish_with_expiry(output: &mut Vec<u8>, seconds: u32, message: &PublishPacket) {
    let [a, b, c, d] = seconds.to_be_bytes();
    write_publish(output, message, &[5, 0x02, a, b, c, d]);
}

fn write_publish(output: &mut Vec<u8>, message: &PublishPacket, properties: &[u8]) {
    let mut body = Vec::with_capacity(64);
    write_string(&mut body, &message.topic);
    if message.qos > 0 {
        body.extend(message.packet_id.to_be_bytes());
    }
    body.extend(properties);
    body.extend(&message.payload);
    write_packet(output, 0x30 | u8::from(message.duplicate) << 3 | message.qos << 1 | u8::from(message.retain), &body);
}

/// Encodes a SUBSCRIBE for one filter. With `qos` 2, every message is delivered at the QoS of its publish.
pub fn subscribe(output: &mut Vec<u8>, version: MqttVersion, packet_id: u16, filter: &str, qos: u8) {
    subscribe_all(output, version, packet_id, &[filter], qos);
}

/// Encodes one SUBSCRIBE for several filters.
pub fn subscribe_all(output: &mut Vec<u8>, version: MqttVersion, packet_id: u16, filters: &[impl AsRef<str>], qos: u8) {
    let mut body = Vec::with_capacity(64);
    body.extend(packet_id.to_be_bytes());
    write_empty_properties(&mut body, version);
    for filter in filters {
        write_string(&mut body, filter.as_ref());
        body.push(qos);
    }
    write_packet(output, 0x82, &body);
}

pub fn unsubscribe(output: &mut Vec<u8>, version: MqttVersion, packet_id: u16, filter: &str) {
    let mut body = packet_id.to_be_bytes().to_vec();
    write_empty_properties(&mut body, version);
    write_string(&mut body, filter);
    write_packet(output, 0xA2, &body);
}

/// Encodes a PUBACK, PUBREC, PUBREL or PUBCOMP without a reason code.
pub fn reply(output: &mut Vec<u8>, reply: AckReply) {
    let (first_byte, packet_id) = match reply {
        AckReply::PubAck(id) => (0x40, id),
        AckReply::PubRec(id) => (0x50, id),
        AckReply::PubRel(id) => (0x62, id),
        AckReply::PubComp(id) => (0x70, id),
    };
    write_packet(output, first_byte, &packet_id.to_be_bytes());
}

/// Encodes an MQTT 5.0 PUBACK or PUBREC for a message, with a reason code.
pub fn answer(output: &mut Vec<u8>, message: &PublishPacket, code: u8) {
    let [high, low] = message.packet_id.to_be_bytes();
    write_packet(output, if message.qos == 2 { 0x50 } else { 0x40 }, &[high, low, code]);
}

pub fn ping(output: &mut Vec<u8>) {
    write_packet(output, 0xC0, &[]);
}

pub fn disconnect(output: &mut Vec<u8>) {
    write_packet(output, 0xE0, &[]);
}

/// Encodes an MQTT 5.0 DISCONNECT that requests the will (reason code 0x04).
pub fn disconnect_with_will(output: &mut Vec<u8>) {
    write_packet(output, 0xE0, &[4]);
}

/// Encodes an MQTT 5.0 DISCONNECT that changes the Session Expiry Interval.
pub fn disconnect_with_expiry(output: &mut Vec<u8>, session_expiry_secs: u32) {
    let [a, b, c, d] = session_expiry_secs.to_be_bytes();
    write_packet(output, 0xE0, &[0, 5, 0x11, a, b, c, d]);
}

fn write_packet(output: &mut Vec<u8>, first_byte: u8, body: &[u8]) {
    output.push(first_byte);
    let mut remaining = body.len();
    loop {
        let more = remaining > 0x7F;
        output.push((remaining & 0x7F) as u8 | if more { 0x80 } else { 0 });
        remaining >>= 7;
        if !more {
            break;
        }
    }
    output.extend(body);
}

fn write_string(output: &mut Vec<u8>, text: &str) {
    output.extend((text.len() as u16).to_be_bytes());
    output.extend(text.as_bytes());
}

fn write_empty_properties(output: &mut Vec<u8>, version: MqttVersion) {
    if version == MqttVersion::V5 {
        output.push(0);
    }
}

/// Bytes from the broker that are not a packet that it may send.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause} in packet {first_byte:02x} {body:02x?}")]
pub struct MalformedPacket {
    pub cause: MalformedCause,
    pub first_byte: u8,
    /// The packet's body, or its length field if that is what is invalid.
    pub body: Vec<u8>,
}

/// What makes a packet malformed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MalformedCause {
    #[error("variable byte integer of more than four bytes")]
    VarintTooLong,
    #[error("packet type or flags that a broker must not send")]
    InvalidFixedHeader,
    #[error("property {0:#04x} not allowed")]
    InvalidProperty(u8),
    #[error("invalid topic: {0}")]
    InvalidTopic(#[from] std::str::Utf8Error),
    #[error("QoS 3")]
    InvalidQos,
    #[error("packet id 0")]
    ZeroPacketId,
    #[error("truncated body")]
    Truncated,
}

/// Decodes the first packet in `input`, and returns it with its length in bytes. Returns `None` if it is incomplete.
///
/// # Errors
/// Fails if the bytes are not a packet that a broker may send.
pub fn decode(version: MqttVersion, input: &[u8]) -> Result<Option<(InboundPacket, usize)>, MalformedPacket> {
    let Some((&first_byte, after)) = input.split_first() else { return Ok(None) };
    let malformed = |cause, body: &[u8]| MalformedPacket { cause, first_byte, body: body.to_vec() };
    let remaining_length = decode_varint(after).map_err(|cause| malformed(cause, &after[..MAX_VARINT_BYTES]))?;
    let Some((length, used)) = remaining_length else { return Ok(None) };
    let Some(body) = after.get(used..used + length) else { return Ok(None) };
    let packet = parse_packet(version, first_byte, &mut BodyReader(body)).map_err(|cause| malformed(cause, body))?;
    Ok(Some((packet, 1 + used + length)))
}

/// Decodes a variable byte integer, and returns it with its length in bytes. Returns `None` if it is incomplete.
fn decode_varint(input: &[u8]) -> Result<Option<(usize, usize)>, MalformedCause> {
    let mut value = 0;
    for (index, byte) in input.iter().take(MAX_VARINT_BYTES).enumerate() {
        value |= usize::from(byte & 0x7F) << (7 * index);
        if byte & 0x80 == 0 {
            return Ok(Some((value, index + 1)));
        }
    }
    if input.len() < MAX_VARINT_BYTES { Ok(None) } else { Err(MalformedCause::VarintTooLong) }
}

fn parse_packet(
    version: MqttVersion,
    first_byte: u8,
    body: &mut BodyReader<'_>,
) -> Result<InboundPacket, MalformedCause> {
    match first_byte {
        0x20 => parse_connack(version, body).map(InboundPacket::ConnAck),
        0x30..=0x3F => parse_publish(version, first_byte, body).map(InboundPacket::Publish),
        0x40 => parse_ack(version, body).map(InboundPacket::PubAck),
        0x50 => parse_ack(version, body).map(InboundPacket::PubRec),
        0x62 => parse_ack(version, body).map(InboundPacket::PubRel),
        0x70 => parse_ack(version, body).map(InboundPacket::PubComp),
        0x90 => Ok(InboundPacket::SubAck { codes: parse_reason_codes(version, body)? }),
        0xB0 => Ok(InboundPacket::UnsubAck { codes: parse_reason_codes(version, body)? }),
        0xD0 => Ok(InboundPacket::PingResp),
        0xE0 if version == MqttVersion::V5 => parse_disconnect(body),
        _ => Err(MalformedCause::InvalidFixedHeader),
    }
}

/// Parses a SUBACK or an UNSUBACK.
fn parse_reason_codes(version: MqttVersion, body: &mut BodyReader<'_>) -> Result<Vec<u8>, MalformedCause> {
    body.u16()?;
    if version == MqttVersion::V5 {
        body.properties()?;
    }
    Ok(body.0.to_vec())
}

fn parse_connack(version: MqttVersion, body: &mut BodyReader<'_>) -> Result<ConnAckPacket, MalformedCause> {
    let session_present = body.u8()? & 1 == 1;
    let code = body.u8()?;
    let mut connack = ConnAckPacket { session_present, code, receive_maximum: u16::MAX };
    if version == MqttVersion::V5 {
        let mut properties = BodyReader(body.properties()?);
        while !properties.0.is_empty() {
            match properties.u8()? {
                0x21 => connack.receive_maximum = properties.u16()?,
                0x24 | 0x25 | 0x28 | 0x29 | 0x2A => drop(properties.u8()?),
                0x13 | 0x22 => drop(properties.u16()?),
                0x11 | 0x27 => drop(properties.bytes(4)?),
                0x12 | 0x15 | 0x16 | 0x1A | 0x1C | 0x1F => drop(properties.length_prefixed_bytes()?),
                0x26 => {
                    properties.length_prefixed_bytes()?;
                    properties.length_prefixed_bytes()?;
                }
                other => return Err(MalformedCause::InvalidProperty(other)),
            }
        }
    }
    Ok(connack)
}

fn parse_disconnect(body: &mut BodyReader<'_>) -> Result<InboundPacket, MalformedCause> {
    let code = body.reason_code()?;
    let mut server_reference = None;
    // The length may be left out where there are no properties [MQTT-3.14.2.2.1].
    let mut properties = BodyReader(if body.0.is_empty() { &[] } else { body.properties()? });
    while !properties.0.is_empty() {
        match properties.u8()? {
            0x1C => server_reference = Some(String::from_utf8_lossy(properties.length_prefixed_bytes()?).into_owned()),
            0x1F => drop(properties.length_prefixed_bytes()?),
            0x26 => {
                properties.length_prefixed_bytes()?;
                properties.length_prefixed_bytes()?;
            }
            other => return Err(MalformedCause::InvalidProperty(other)),
        }
    }
    Ok(InboundPacket::Disconnect { code, server_reference })
}

fn parse_publish(
    version: MqttVersion,
    first_byte: u8,
    body: &mut BodyReader<'_>,
) -> Result<PublishPacket, MalformedCause> {
    let qos = first_byte >> 1 & 3;
    let topic = std::str::from_utf8(body.length_prefixed_bytes()?)?.to_owned();
    let packet_id = match qos {
        0 => 0,
        1 | 2 => body.u16()?,
        _ => return Err(MalformedCause::InvalidQos),
    };
    if qos > 0 && packet_id == 0 {
        return Err(MalformedCause::ZeroPacketId);
    }
    if version == MqttVersion::V5 {
        body.properties()?;
    }
    let duplicate = first_byte & 8 != 0;
    let retain = first_byte & 1 != 0;
    Ok(PublishPacket { qos, duplicate, retain, packet_id, topic, payload: body.0.to_vec() })
}

fn parse_ack(version: MqttVersion, body: &mut BodyReader<'_>) -> Result<AckPacket, MalformedCause> {
    let packet_id = body.u16()?;
    let code = if version == MqttVersion::V5 { body.reason_code()? } else { 0 };
    Ok(AckPacket { packet_id, code })
}

/// The unread rest of a packet's body.
struct BodyReader<'a>(&'a [u8]);

impl<'a> BodyReader<'a> {
    fn bytes(&mut self, count: usize) -> Result<&'a [u8], MalformedCause> {
        let (head, remaining) = self.0.split_at_checked(count).ok_or(MalformedCause::Truncated)?;
        self.0 = remaining;
        Ok(head)
    }

    fn u8(&mut self) -> Result<u8, MalformedCause> {
        Ok(self.bytes(1)?[0])
    }

    fn u16(&mut self) -> Result<u16, MalformedCause> {
        let bytes = self.bytes(2)?;
        Ok(u16::from_be_bytes([bytes[0], bytes[1]]))
    }

    /// Reads a string or binary field with a two-byte length prefix.
    fn length_prefixed_bytes(&mut self) -> Result<&'a [u8], MalformedCause> {
        let length = self.u16()?;
        self.bytes(length.into())
    }

    fn properties(&mut self) -> Result<&'a [u8], MalformedCause> {
        let (length, used) = decode_varint(self.0)?.ok_or(MalformedCause::Truncated)?;
        self.bytes(used)?;
        self.bytes(length)
    }

    /// Reads a reason code, which may be omitted if it is Success.
    fn reason_code(&mut self) -> Result<u8, MalformedCause> {
        if self.0.is_empty() { Ok(0) } else { self.u8() }
    }
}

#[cfg(test)]
mod tests;
