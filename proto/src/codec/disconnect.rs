//! DISCONNECT and AUTH [MQTT 5.0 §3.14, §3.15].

use super::error::{DecodeError, EncodeError};
use super::property::{self, PropertyReader, PropertySink};
use super::reader::PacketBodyReader;
use super::reasons;
use super::writer::{PacketSink, WriteProperties};
use crate::packet::{Auth, Disconnect, PacketType, Version};
use crate::properties::{AuthProperties, DisconnectProperties};
use crate::reason::ReasonCode;

pub(super) fn decode(reader: &mut PacketBodyReader, version: Version) -> Result<Disconnect, DecodeError> {
    let mut p = Disconnect { reason: ReasonCode::Success, properties: DisconnectProperties::default() };
    // The reason code and the properties are optional trailing fields [MQTT 5.0 §3.14.2.1].
    if version == Version::V5 && !reader.is_empty() {
        p.reason = reasons::read(PacketType::Disconnect, reader)?;
        if !reader.is_empty() {
            p.properties = decode_properties(reader)?;
        }
    }
    Ok(p)
}

fn decode_properties(reader: &mut PacketBodyReader) -> Result<DisconnectProperties, DecodeError> {
    let mut block = PropertyReader::read(reader, "DISCONNECT")?;
    let mut p = DisconnectProperties::default();
    while let Some(id) = block.next_id()? {
        match id {
            property::SESSION_EXPIRY => block.u32(&mut p.session_expiry)?,
            property::REASON_STRING => block.string(&mut p.reason_string)?,
            property::USER_PROPERTY => block.user_property(&mut p.user)?,
            property::SERVER_REFERENCE => block.string(&mut p.server_reference)?,
            _ => return block.reject_property(),
        }
    }
    Ok(p)
}

pub(super) fn decode_auth(reader: &mut PacketBodyReader) -> Result<Auth, DecodeError> {
    if reader.is_empty() {
        return Ok(Auth { reason: ReasonCode::Success, properties: AuthProperties::default() });
    }
    let reason = reasons::read(PacketType::Auth, reader)?;
    let mut block = PropertyReader::read(reader, "AUTH")?;
    let mut p = AuthProperties::default();
    while let Some(id) = block.next_id()? {
        match id {
            property::AUTHENTICATION_METHOD => block.string(&mut p.authentication_method)?,
            property::AUTHENTICATION_DATA => block.binary(&mut p.authentication_data)?,
            property::REASON_STRING => block.string(&mut p.reason_string)?,
            property::USER_PROPERTY => block.user_property(&mut p.user)?,
            _ => return block.reject_property(),
        }
    }
    if p.authentication_method.is_none() {
        return Err(DecodeError::AuthenticationMethodMissing);
    }
    Ok(Auth { reason, properties: p })
}

/// Writes the body of a DISCONNECT. In MQTT 3 it is empty, and only a client's normal disconnect can be encoded.
pub(super) fn write<W: PacketSink>(p: &Disconnect, version: Version, sink: &mut W) {
    let packet_type = PacketType::Disconnect;
    if version != Version::V5 {
        if p.reason != ReasonCode::Success {
            sink.report_error(EncodeError::NotInVersion { packet_type, version });
        }
        return;
    }
    if !reasons::is_allowed(packet_type, p.reason) {
        sink.report_error(EncodeError::ReasonNotAllowed { packet_type, reason: p.reason });
    }
    let has_properties = p.properties != DisconnectProperties::default();
    if has_properties || p.reason != ReasonCode::Success {
        sink.u8(p.reason.byte());
    }
    if has_properties {
        sink.properties(&p.properties);
    }
}

/// Writes the body of an AUTH. Only the empty form, which means success, may omit the authentication method.
pub(super) fn write_auth<W: PacketSink>(p: &Auth, version: Version, sink: &mut W) {
    let packet_type = PacketType::Auth;
    if version != Version::V5 {
        return sink.report_error(EncodeError::NotInVersion { packet_type, version });
    }
    if p.reason == ReasonCode::Success && p.properties == AuthProperties::default() {
        return;
    }
    if !reasons::is_allowed(packet_type, p.reason) {
        sink.report_error(EncodeError::ReasonNotAllowed { packet_type, reason: p.reason });
    }
    if p.properties.authentication_method.is_none() {
        sink.report_error(EncodeError::AuthenticationMethodMissing);
    }
    sink.u8(p.reason.byte());
    sink.properties(&p.properties);
}

impl WriteProperties for DisconnectProperties {
    fn write<W: PacketSink>(&self, sink: &mut W) {
        sink.property_u32(property::SESSION_EXPIRY, self.session_expiry);
        sink.property_string(property::REASON_STRING, self.reason_string.as_ref());
        sink.user_properties(&self.user);
        sink.property_string(property::SERVER_REFERENCE, self.server_reference.as_ref());
    }
}

impl WriteProperties for AuthProperties {
    fn write<W: PacketSink>(&self, sink: &mut W) {
        sink.authentication(self.authentication_method.as_ref(), self.authentication_data.as_ref());
        sink.property_string(property::REASON_STRING, self.reason_string.as_ref());
        sink.user_properties(&self.user);
    }
}
