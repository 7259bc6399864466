//! PUBACK, PUBREC, PUBREL and PUBCOMP [MQTT 5.0 §3.4 to §3.7], and the properties all acknowledgements share.

use super::error::{DecodeError, EncodeError};
use super::property::{self, PropertyReader, PropertySink};
use super::reader::PacketBodyReader;
use super::reasons;
use super::writer::{PacketSink, WriteProperties};
use crate::packet::{Ack, PacketType, Version};
use crate::properties::AckProperties;
use crate::reason::ReasonCode;

pub(super) fn decode(
    packet_type: PacketType,
    reader: &mut PacketBodyReader,
    version: Version,
    allows_any_error: bool,
) -> Result<Ack, DecodeError> {
    let packet_id = reader.packet_id()?;
    let mut ack = Ack { packet_id, reason: ReasonCode::Success, properties: None };
    // The reason code and the properties are optional trailing fields [MQTT 5.0 §3.4.2.1].
    if version == Version::V5 && !reader.is_empty() {
        ack.reason = match reasons::read(packet_type, reader) {
            Err(DecodeError::ReasonNotAllowed { code: code @ 0x80.., .. }) if allows_any_error => {
                ReasonCode::from_byte(code).unwrap_or(ReasonCode::UnspecifiedError)
            }
            reason => reason?,
        };
        if !reader.is_empty() {
            let block = PropertyReader::read(reader, packet_type.name())?;
            ack.properties = if block.is_empty() { None } else { Some(Box::new(decode_properties(block)?)) };
        }
    }
    Ok(ack)
}

pub(super) fn decode_properties(mut block: PropertyReader) -> Result<AckProperties, DecodeError> {
    let mut p = AckProperties::default();
    while let Some(id) = block.next_id()? {
        match id {
            property::REASON_STRING => block.string(&mut p.reason_string)?,
            property::USER_PROPERTY => block.user_property(&mut p.user)?,
            _ => return block.reject_property(),
        }
    }
    Ok(p)
}

pub(super) fn write<W: PacketSink>(packet_type: PacketType, p: &Ack, version: Version, sink: &mut W) {
    sink.u16(p.packet_id.get());
    if version != Version::V5 {
        return;
    }
    if !reasons::is_allowed(packet_type, p.reason) {
        sink.report_error(EncodeError::ReasonNotAllowed { packet_type, reason: p.reason });
    }
    let properties = p.properties.as_deref().filter(|p| !p.is_empty());
    if properties.is_some() || p.reason != ReasonCode::Success {
        sink.u8(p.reason.byte());
    }
    if let Some(properties) = properties {
        sink.properties(properties);
    }
}

impl WriteProperties for AckProperties {
    fn write<W: PacketSink>(&self, sink: &mut W) {
        sink.property_string(property::REASON_STRING, self.reason_string.as_ref());
        sink.user_properties(&self.user);
    }
}
