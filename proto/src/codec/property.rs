//! Property identifiers, and the decoding and encoding of their values [MQTT 5.0 §2.2.2.2].

use bytestring::ByteString;

use super::error::{DecodeError, EncodeError};
use super::header::MAX_VARINT;
use super::reader::PacketBodyReader;
use super::writer::PacketSink;
use crate::packet::QoS;
use crate::properties::UserProperties;

pub(super) const PAYLOAD_FORMAT: u8 = 0x01;
pub(super) const MESSAGE_EXPIRY: u8 = 0x02;
pub(super) const CONTENT_TYPE: u8 = 0x03;
pub(super) const RESPONSE_TOPIC: u8 = 0x08;
pub(super) const CORRELATION_DATA: u8 = 0x09;
pub(super) const SUBSCRIPTION_ID: u8 = 0x0B;
pub(super) const SESSION_EXPIRY: u8 = 0x11;
pub(super) const ASSIGNED_CLIENT_ID: u8 = 0x12;
pub(super) const SERVER_KEEP_ALIVE: u8 = 0x13;
pub(super) const AUTHENTICATION_METHOD: u8 = 0x15;
pub(super) const AUTHENTICATION_DATA: u8 = 0x16;
pub(super) const REQUEST_PROBLEM_INFORMATION: u8 = 0x17;
pub(super) const WILL_DELAY_INTERVAL: u8 = 0x18;
pub(super) const REQUEST_RESPONSE_INFORMATION: u8 = 0x19;
pub(super) const RESPONSE_INFORMATION: u8 = 0x1A;
pub(super) const SERVER_REFERENCE: u8 = 0x1C;
pub(super) const REASON_STRING: u8 = 0x1F;
pub(super) const RECEIVE_MAXIMUM: u8 = 0x21;
pub(super) const TOPIC_ALIAS_MAXIMUM: u8 = 0x22;
pub(super) const TOPIC_ALIAS: u8 = 0x23;
pub(super) const MAXIMUM_QOS: u8 = 0x24;
pub(super) const RETAIN_AVAILABLE: u8 = 0x25;
pub(super) const USER_PROPERTY: u8 = 0x26;
pub(super) const MAXIMUM_PACKET_SIZE: u8 = 0x27;
pub(super) const WILDCARD_SUBSCRIPTION_AVAILABLE: u8 = 0x28;
pub(super) const SUBSCRIPTION_IDS_AVAILABLE: u8 = 0x29;
pub(super) const SHARED_SUBSCRIPTION_AVAILABLE: u8 = 0x2A;

/// Reads the properties of one packet. Each value method stores into `slot`, and rejects a duplicate.
pub(super) struct PropertyReader {
    reader: PacketBodyReader,
    /// The name of the packet, for error messages.
    packet: &'static str,
    /// The identifier of the property whose value is read next.
    id: u8,
}

impl PropertyReader {
    /// Reads the property length, and takes that many bytes from `reader`.
    pub fn read(reader: &mut PacketBodyReader, packet: &'static str) -> Result<Self, DecodeError> {
        let len = reader.varint()?;
        Ok(PropertyReader { reader: PacketBodyReader::new(reader.take(len as usize)?), packet, id: 0 })
    }

    pub fn is_empty(&self) -> bool {
        self.reader.is_empty()
    }

    /// Reads the next property identifier. Its value must be read before the next call.
    pub fn next_id(&mut self) -> Result<Option<u8>, DecodeError> {
        if self.reader.is_empty() {
            return Ok(None);
        }
        let id = self.reader.varint()?;
        self.id = u8::try_from(id).map_err(|_| DecodeError::PropertyNotAllowed { id, packet: self.packet })?;
        Ok(Some(self.id))
    }

    /// Returns the error for a property that is not allowed in this packet.
    pub fn reject_property<T>(&self) -> Result<T, DecodeError> {
        Err(DecodeError::PropertyNotAllowed { id: u32::from(self.id), packet: self.packet })
    }

    fn set_once<T>(&self, slot: &mut Option<T>, value: T) -> Result<(), DecodeError> {
        match slot.replace(value) {
            None => Ok(()),
            Some(_) => Err(DecodeError::DuplicateProperty(self.id)),
        }
    }

    fn check_range(&self, valid: bool) -> Result<(), DecodeError> {
        if valid { Ok(()) } else { Err(DecodeError::InvalidPropertyValue(self.id)) }
    }

    pub fn flag(&mut self, slot: &mut Option<bool>) -> Result<(), DecodeError> {
        let byte = self.reader.u8()?;
        self.check_range(byte <= 1)?;
        self.set_once(slot, byte == 1)
    }

    pub fn maximum_qos(&mut self, slot: &mut Option<QoS>) -> Result<(), DecodeError> {
        let qos = match self.reader.u8()? {
            0 => QoS::AtMostOnce,
            1 => QoS::AtLeastOnce,
            _ => return Err(DecodeError::InvalidPropertyValue(self.id)),
        };
        self.set_once(slot, qos)
    }

    pub fn u16(&mut self, slot: &mut Option<u16>) -> Result<(), DecodeError> {
        let value = self.reader.u16()?;
        self.set_once(slot, value)
    }

    pub fn positive_u16(&mut self, slot: &mut Option<u16>) -> Result<(), DecodeError> {
        let value = self.reader.u16()?;
        self.check_range(value > 0)?;
        self.set_once(slot, value)
    }

    pub fn topic_alias(&mut self, slot: &mut Option<u16>) -> Result<(), DecodeError> {
        let value = self.reader.u16()?;
        if value == 0 {
            return Err(DecodeError::TopicAliasZero);
        }
        self.set_once(slot, value)
    }

    pub fn u32(&mut self, slot: &mut Option<u32>) -> Result<(), DecodeError> {
        let value = self.reader.u32()?;
        self.set_once(slot, value)
    }

    pub fn positive_u32(&mut self, slot: &mut Option<u32>) -> Result<(), DecodeError> {
        let value = self.reader.u32()?;
        self.check_range(value > 0)?;
        self.set_once(slot, value)
    }

    pub fn subscription_id(&mut self) -> Result<u32, DecodeError> {
        let value = self.reader.varint()?;
        self.check_range(value > 0)?;
        Ok(value)
    }

    pub fn single_subscription_id(&mut self, slot: &mut Option<u32>) -> Result<(), DecodeError> {
        let value = self.subscription_id()?;
        self.set_once(slot, value)
    }

    pub fn string(&mut self, slot: &mut Option<ByteString>) -> Result<(), DecodeError> {
        let value = self.reader.string()?;
        self.set_once(slot, value)
    }

    /// Reads a response topic, which must be a valid topic name [MQTT-3.3.2-14].
    pub fn response_topic(&mut self, slot: &mut Option<ByteString>) -> Result<(), DecodeError> {
        let (topic, valid) = self.reader.topic_name()?;
        self.check_range(valid)?;
        self.set_once(slot, topic)
    }

    pub fn binary(&mut self, slot: &mut Option<bytes::Bytes>) -> Result<(), DecodeError> {
        let value = self.reader.binary()?;
        self.set_once(slot, value)
    }

    pub fn user_property(&mut self, user_property: &mut UserProperties) -> Result<(), DecodeError> {
        let name = self.reader.string()?;
        user_property.push(&name, &self.reader.string()?);
        Ok(())
    }
}

/// Writes properties to a [`PacketSink`]. The methods write nothing for `None`.
pub(super) trait PropertySink: PacketSink {
    fn flag(&mut self, id: u8, value: Option<bool>) {
        if let Some(value) = value {
            self.bytes(&[id, u8::from(value)]);
        }
    }

    fn maximum_qos(&mut self, value: Option<QoS>) {
        if let Some(qos) = value {
            if qos == QoS::ExactlyOnce {
                self.report_error(EncodeError::InvalidPropertyValue(MAXIMUM_QOS));
            }
            self.bytes(&[MAXIMUM_QOS, qos as u8]);
        }
    }

    fn property_u16(&mut self, id: u8, value: Option<u16>) {
        if let Some(value) = value {
            self.u8(id);
            self.u16(value);
        }
    }

    fn positive_u16(&mut self, id: u8, value: Option<u16>) {
        if value == Some(0) {
            self.report_error(EncodeError::InvalidPropertyValue(id));
        }
        self.property_u16(id, value);
    }

    fn property_u32(&mut self, id: u8, value: Option<u32>) {
        if let Some(value) = value {
            self.u8(id);
            self.u32(value);
        }
    }

    fn positive_u32(&mut self, id: u8, value: Option<u32>) {
        if value == Some(0) {
            self.report_error(EncodeError::InvalidPropertyValue(id));
        }
        self.property_u32(id, value);
    }

    fn subscription_id(&mut self, value: u32) {
        if (1..=MAX_VARINT).contains(&value) {
            self.u8(SUBSCRIPTION_ID);
            self.varint(value);
        } else {
            self.report_error(EncodeError::InvalidPropertyValue(SUBSCRIPTION_ID));
        }
    }

    fn property_string(&mut self, id: u8, value: Option<&ByteString>) {
        if let Some(value) = value {
            self.u8(id);
            self.string(value);
        }
    }

    fn property_response_topic(&mut self, value: Option<&ByteString>) {
        if value.is_some_and(|topic| crate::topic::validate_name(topic).is_err()) {
            self.report_error(EncodeError::InvalidPropertyValue(RESPONSE_TOPIC));
        }
        self.property_string(RESPONSE_TOPIC, value);
    }

    fn property_binary(&mut self, id: u8, value: Option<&bytes::Bytes>) {
        if let Some(value) = value {
            self.u8(id);
            self.binary(value);
        }
    }

    fn user_properties(&mut self, user_properties: &UserProperties) {
        for (name, value) in user_properties.iter() {
            self.u8(USER_PROPERTY);
            self.string(name);
            self.string(value);
        }
    }

    /// Writes the authentication method and data. Data requires a method [MQTT 5.0 §3.1.2.11.10].
    fn authentication(&mut self, method: Option<&ByteString>, data: Option<&bytes::Bytes>) {
        if method.is_none() && data.is_some() {
            self.report_error(EncodeError::AuthenticationMethodMissing);
        }
        self.property_string(AUTHENTICATION_METHOD, method);
        self.property_binary(AUTHENTICATION_DATA, data);
    }
}

impl<W: PacketSink> PropertySink for W {}

/// Checks that authentication data comes with an authentication method.
pub(super) fn check_authentication_method(
    method: Option<&ByteString>,
    data: Option<&bytes::Bytes>,
) -> Result<(), DecodeError> {
    if method.is_none() && data.is_some() { Err(DecodeError::AuthenticationMethodMissing) } else { Ok(()) }
}
