//! CONNECT [MQTT 5.0 §3.1].

use super::error::{DecodeError, EncodeError};
use super::header::FixedHeader;
use super::property::{self, PropertyReader, PropertySink};
use super::reader::{PacketBodyReader, decode_qos};
use super::writer::{PacketSink, WriteProperties};
use crate::packet::{Connect, PacketType, Version, Will};
use crate::properties::{ConnectProperties, WillProperties};
use crate::topic;

const CLEAN_START_FLAG: u8 = 0x02;
const WILL_FLAG: u8 = 0x04;
const WILL_QOS_SHIFT: u8 = 3;
const WILL_RETAIN_FLAG: u8 = 0x20;
const PASSWORD_FLAG: u8 = 0x40;
const USERNAME_FLAG: u8 = 0x80;
/// A non-standard bit in the protocol level, which Mosquitto bridges set with `try_private` in MQTT 3.1 and 3.1.1.
const BRIDGE_FLAG: u8 = 0x80;

/// Decodes a CONNECT. Sets `known_version`, if it is unset, as soon as the protocol level has been read.
pub(super) fn decode(
    header: FixedHeader,
    reader: &mut PacketBodyReader,
    known_version: &mut Option<Version>,
) -> Result<Box<Connect>, DecodeError> {
    let (version, is_bridge) = decode_protocol(reader)?;
    known_version.get_or_insert(version);
    if version != Version::V31 && header.flags != 0 {
        return Err(DecodeError::ReservedHeaderFlags { packet_type: PacketType::Connect, flags: header.flags });
    }
    if version == Version::V5 && !header.minimal_length {
        return Err(DecodeError::VarintNotMinimal);
    }
    let flags = validate_flags(reader.u8()?, version)?;
    let keep_alive = reader.u16()?;
    let properties = if version == Version::V5 { decode_properties(reader)? } else { ConnectProperties::default() };
    let client_id = reader.string()?;
    let (will, will_topic_valid) = match flags & WILL_FLAG {
        0 => (None, true),
        _ => decode_will(flags, reader, version)?,
    };
    let username = decode_optional(flags & USERNAME_FLAG, reader, version, PacketBodyReader::string)?;
    let password = decode_optional(flags & PASSWORD_FLAG, reader, version, PacketBodyReader::binary)?;
    reader.expect_end()?;
    let clean_start = flags & CLEAN_START_FLAG != 0;
    let connect = Box::new(Connect {
        version,
        is_bridge,
        clean_start,
        keep_alive,
        client_id,
        username,
        password,
        will,
        properties,
    });
    if will_topic_valid { Ok(connect) } else { Err(DecodeError::BadWillTopic(connect)) }
}

/// Decodes the protocol name and level. Returns the version and whether the bridge bit is set.
fn decode_protocol(reader: &mut PacketBodyReader) -> Result<(Version, bool), DecodeError> {
    let name = reader.binary()?;
    if !matches!(&name[..], b"MQTT" | b"MQIsdp") {
        return Err(DecodeError::UnsupportedProtocolName);
    }
    let level = reader.u8()?;
    let is_bridge = level & BRIDGE_FLAG != 0;
    Version::from_level(level & !BRIDGE_FLAG)
        .filter(|&version| name == protocol_name(version) && !(is_bridge && version == Version::V5))
        .map(|version| (version, is_bridge))
        .ok_or(DecodeError::UnsupportedProtocolLevel(level))
}

fn protocol_name(version: Version) -> &'static str {
    match version {
        Version::V31 => "MQIsdp",
        Version::V311 | Version::V5 => "MQTT",
    }
}

/// Validates the connect flags. MQTT 3.1 ignores the combinations that later versions reject.
fn validate_flags(flags: u8, version: Version) -> Result<u8, DecodeError> {
    if version == Version::V31 {
        return Ok(flags);
    }
    if flags & 0x01 != 0 {
        return Err(DecodeError::ReservedConnectFlag);
    }
    // [MQTT-3.1.2-11], [MQTT-3.1.2-13]
    if flags & WILL_FLAG == 0 && flags & (0b11 << WILL_QOS_SHIFT | WILL_RETAIN_FLAG) != 0 {
        return Err(DecodeError::InvalidWillFlags);
    }
    // [MQTT-3.1.2-22] of 3.1.1
    if version == Version::V311 && flags & PASSWORD_FLAG != 0 && flags & USERNAME_FLAG == 0 {
        return Err(DecodeError::PasswordWithoutUsername);
    }
    Ok(flags)
}

/// Decodes the will. Also returns whether its topic is a valid topic name.
fn decode_will(
    flags: u8,
    reader: &mut PacketBodyReader,
    version: Version,
) -> Result<(Option<Will>, bool), DecodeError> {
    let qos = decode_qos(flags >> WILL_QOS_SHIFT)?;
    let properties = if version == Version::V5 { decode_will_properties(reader)? } else { WillProperties::default() };
    let (topic, valid) = reader.topic_name()?;
    let payload = reader.binary()?;
    Ok((Some(Will { topic, payload, qos, retain: flags & WILL_RETAIN_FLAG != 0, properties }), valid))
}

/// Decodes the username or password if its flag is set. MQTT 3.1 allows the packet to end before it even then.
fn decode_optional<T>(
    flag: u8,
    reader: &mut PacketBodyReader,
    version: Version,
    read: impl FnOnce(&mut PacketBodyReader) -> Result<T, DecodeError>,
) -> Result<Option<T>, DecodeError> {
    if flag == 0 || version == Version::V31 && reader.is_empty() { Ok(None) } else { read(reader).map(Some) }
}

fn decode_properties(reader: &mut PacketBodyReader) -> Result<ConnectProperties, DecodeError> {
    let mut block = PropertyReader::read(reader, "CONNECT")?;
    let mut p = ConnectProperties::default();
    while let Some(id) = block.next_id()? {
        match id {
            property::SESSION_EXPIRY => block.u32(&mut p.session_expiry)?,
            property::RECEIVE_MAXIMUM => block.positive_u16(&mut p.receive_maximum)?,
            property::MAXIMUM_PACKET_SIZE => block.positive_u32(&mut p.maximum_packet_size)?,
            property::TOPIC_ALIAS_MAXIMUM => block.u16(&mut p.topic_alias_maximum)?,
            property::REQUEST_RESPONSE_INFORMATION => block.flag(&mut p.request_response_information)?,
            property::REQUEST_PROBLEM_INFORMATION => block.flag(&mut p.request_problem_information)?,
            property::USER_PROPERTY => block.user_property(&mut p.user)?,
            property::AUTHENTICATION_METHOD => block.string(&mut p.authentication_method)?,
            property::AUTHENTICATION_DATA => block.binary(&mut p.authentication_data)?,
            _ => return block.reject_property(),
        }
    }
    property::check_authentication_method(p.authentication_method.as_ref(), p.authentication_data.as_ref())?;
    Ok(p)
}

fn decode_will_properties(reader: &mut PacketBodyReader) -> Result<WillProperties, DecodeError> {
    let mut block = PropertyReader::read(reader, "the will of a CONNECT")?;
    let mut p = WillProperties::default();
    while let Some(id) = block.next_id()? {
        match id {
            property::WILL_DELAY_INTERVAL => block.u32(&mut p.delay_interval)?,
            property::PAYLOAD_FORMAT => block.flag(&mut p.payload_format)?,
            property::MESSAGE_EXPIRY => block.u32(&mut p.message_expiry)?,
            property::CONTENT_TYPE => block.string(&mut p.content_type)?,
            property::RESPONSE_TOPIC => block.response_topic(&mut p.response_topic)?,
            property::CORRELATION_DATA => block.binary(&mut p.correlation_data)?,
            property::USER_PROPERTY => block.user_property(&mut p.user)?,
            _ => return block.reject_property(),
        }
    }
    Ok(p)
}

pub(super) fn write<W: PacketSink>(p: &Connect, sink: &mut W) {
    if p.version == Version::V311 && p.password.is_some() && p.username.is_none() {
        sink.report_error(EncodeError::PasswordWithoutUsername);
    }
    sink.string(protocol_name(p.version));
    sink.u8(p.version.level() | if p.is_bridge && p.version != Version::V5 { BRIDGE_FLAG } else { 0 });
    sink.u8(encode_flags(p));
    sink.u16(p.keep_alive);
    if p.version == Version::V5 {
        sink.properties(&p.properties);
    }
    sink.string(&p.client_id);
    if let Some(will) = &p.will {
        if p.version == Version::V5 {
            sink.properties(&will.properties);
        }
        if topic::validate_name(&will.topic).is_err() {
            sink.report_error(EncodeError::TopicNameInvalid);
        }
        sink.string(&will.topic);
        sink.binary(&will.payload);
    }
    if let Some(username) = &p.username {
        sink.string(username);
    }
    if let Some(password) = &p.password {
        sink.binary(password);
    }
}

fn encode_flags(p: &Connect) -> u8 {
    let bit = |set: bool, bit: u8| if set { bit } else { 0 };
    let will = p
        .will
        .as_ref()
        .map_or(0, |will| WILL_FLAG | (will.qos as u8) << WILL_QOS_SHIFT | bit(will.retain, WILL_RETAIN_FLAG));
    bit(p.clean_start, CLEAN_START_FLAG)
        | will
        | bit(p.username.is_some(), USERNAME_FLAG)
        | bit(p.password.is_some(), PASSWORD_FLAG)
}

impl WriteProperties for ConnectProperties {
    fn write<W: PacketSink>(&self, sink: &mut W) {
        sink.property_u32(property::SESSION_EXPIRY, self.session_expiry);
        sink.positive_u16(property::RECEIVE_MAXIMUM, self.receive_maximum);
        sink.positive_u32(property::MAXIMUM_PACKET_SIZE, self.maximum_packet_size);
        sink.property_u16(property::TOPIC_ALIAS_MAXIMUM, self.topic_alias_maximum);
        sink.flag(property::REQUEST_RESPONSE_INFORMATION, self.request_response_information);
        sink.flag(property::REQUEST_PROBLEM_INFORMATION, self.request_problem_information);
        sink.user_properties(&self.user);
        sink.authentication(self.authentication_method.as_ref(), self.authentication_data.as_ref());
    }
}

impl WriteProperties for WillProperties {
    fn write<W: PacketSink>(&self, sink: &mut W) {
        sink.property_u32(property::WILL_DELAY_INTERVAL, self.delay_interval);
        sink.flag(property::PAYLOAD_FORMAT, self.payload_format);
        sink.property_u32(property::MESSAGE_EXPIRY, self.message_expiry);
        sink.property_string(property::CONTENT_TYPE, self.content_type.as_ref());
        sink.property_response_topic(self.response_topic.as_ref());
        sink.property_binary(property::CORRELATION_DATA, self.correlation_data.as_ref());
        sink.user_properties(&self.user);
    }
}
