//! SUBACK and UNSUBACK [MQTT 5.0 §3.9, §3.11].

use super::ack;
use super::error::{DecodeError, EncodeError};
use super::property::PropertyReader;
use super::reader::PacketBodyReader;
use super::reasons;
use super::writer::PacketSink;
use crate::packet::{PacketType, SubAck, Version};
use crate::properties::AckProperties;
use crate::reason::ReasonCode;

pub(super) fn decode(reader: &mut PacketBodyReader, version: Version) -> Result<SubAck, DecodeError> {
    let packet_type = PacketType::SubAck;
    let packet_id = reader.packet_id()?;
    if version == Version::V5 {
        return decode_v5(packet_type, packet_id, reader);
    }
    let mut reasons = Vec::with_capacity(reader.len());
    while !reader.is_empty() {
        reasons.push(match reader.u8()? {
            0x00 => ReasonCode::Success,
            0x01 => ReasonCode::GrantedQoS1,
            0x02 => ReasonCode::GrantedQoS2,
            0x80 => ReasonCode::UnspecifiedError,
            code => return Err(DecodeError::ReasonNotAllowed { packet_type, code }),
        });
    }
    require_reasons(packet_type, SubAck { packet_id, reasons, properties: AckProperties::default() })
}

pub(super) fn decode_unsuback(reader: &mut PacketBodyReader, version: Version) -> Result<SubAck, DecodeError> {
    let packet_id = reader.packet_id()?;
    match version {
        Version::V31 | Version::V311 => {
            Ok(SubAck { packet_id, reasons: Vec::new(), properties: AckProperties::default() })
        }
        Version::V5 => decode_v5(PacketType::UnsubAck, packet_id, reader),
    }
}

fn decode_v5(
    packet_type: PacketType,
    packet_id: crate::packet::PacketId,
    reader: &mut PacketBodyReader,
) -> Result<SubAck, DecodeError> {
    let properties = ack::decode_properties(PropertyReader::read(reader, packet_type.name())?)?;
    let mut reasons = Vec::with_capacity(reader.len());
    while !reader.is_empty() {
        reasons.push(reasons::read(packet_type, reader)?);
    }
    require_reasons(packet_type, SubAck { packet_id, reasons, properties })
}

fn require_reasons(packet_type: PacketType, p: SubAck) -> Result<SubAck, DecodeError> {
    if p.reasons.is_empty() { Err(DecodeError::EmptyList(packet_type)) } else { Ok(p) }
}

pub(super) fn write<W: PacketSink>(p: &SubAck, version: Version, sink: &mut W) {
    if version == Version::V5 {
        return write_v5(PacketType::SubAck, p, sink);
    }
    sink.u16(p.packet_id.get());
    sink.require_non_empty(&p.reasons, PacketType::SubAck);
    for &reason in &p.reasons {
        check_reason(PacketType::SubAck, reason, sink);
        sink.u8(if reason.is_error() { 0x80 } else { reason.byte() });
    }
}

pub(super) fn write_unsuback<W: PacketSink>(p: &SubAck, version: Version, sink: &mut W) {
    match version {
        Version::V31 | Version::V311 => sink.u16(p.packet_id.get()),
        Version::V5 => write_v5(PacketType::UnsubAck, p, sink),
    }
}

fn write_v5<W: PacketSink>(packet_type: PacketType, p: &SubAck, sink: &mut W) {
    sink.u16(p.packet_id.get());
    sink.properties(&p.properties);
    sink.require_non_empty(&p.reasons, packet_type);
    for &reason in &p.reasons {
        check_reason(packet_type, reason, sink);
        sink.u8(reason.byte());
    }
}

fn check_reason<W: PacketSink>(packet_type: PacketType, reason: ReasonCode, sink: &mut W) {
    if !reasons::is_allowed(packet_type, reason) {
        sink.report_error(EncodeError::ReasonNotAllowed { packet_type, reason });
    }
}
