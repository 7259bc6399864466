//! Decoding of MQTT's primitive data types [MQTT 5.0 §1.5].

use bytes::{Buf, Bytes};
use bytestring::ByteString;

use super::error::DecodeError;
use super::header::{decode_varint, is_minimal};
use crate::packet::{PacketId, QoS};
use crate::topic;

/// Reads fields from the body of one packet. Strings and binary data are returned as views, without copying.
pub(super) struct PacketBodyReader {
    rest: Bytes,
}

impl PacketBodyReader {
    pub fn new(rest: Bytes) -> Self {
        PacketBodyReader { rest }
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Returns the number of unread bytes.
    pub fn len(&self) -> usize {
        self.rest.len()
    }

    /// Takes all unread bytes.
    pub fn take_rest(&mut self) -> Bytes {
        std::mem::take(&mut self.rest)
    }

    /// Checks that the whole body has been read.
    ///
    /// # Errors
    /// Returns [`DecodeError::TrailingBytes`] otherwise.
    pub fn expect_end(&self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::TrailingBytes) }
    }

    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        self.rest.try_get_u8().map_err(|_| DecodeError::UnexpectedEnd)
    }

    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        self.rest.try_get_u16().map_err(|_| DecodeError::UnexpectedEnd)
    }

    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.rest.try_get_u32().map_err(|_| DecodeError::UnexpectedEnd)
    }

    /// Reads a variable byte integer, which MQTT 5 requires to be minimally encoded.
    pub fn varint(&mut self) -> Result<u32, DecodeError> {
        let (value, width) = decode_varint(&self.rest)?.ok_or(DecodeError::UnexpectedEnd)?;
        if !is_minimal(self.rest[width - 1], width) {
            return Err(DecodeError::VarintNotMinimal);
        }
        self.rest.advance(width);
        Ok(value)
    }

    pub fn take(&mut self, len: usize) -> Result<Bytes, DecodeError> {
        if self.rest.len() < len { Err(DecodeError::UnexpectedEnd) } else { Ok(self.rest.split_to(len)) }
    }

    /// Reads length-prefixed binary data.
    pub fn binary(&mut self) -> Result<Bytes, DecodeError> {
        let len = self.u16()?;
        self.take(usize::from(len))
    }

    pub fn string(&mut self) -> Result<ByteString, DecodeError> {
        let bytes = self.binary()?;
        if bytes.contains(&0) {
            return Err(DecodeError::NulInString);
        }
        ByteString::try_from(bytes).map_err(|_| DecodeError::InvalidUtf8)
    }

    /// Reads a string, and also returns whether it is a valid topic name.
    pub fn topic_name(&mut self) -> Result<(ByteString, bool), DecodeError> {
        let topic = self.string()?;
        let valid = topic::validate_name(&topic).is_ok();
        Ok((topic, valid))
    }

    pub fn packet_id(&mut self) -> Result<PacketId, DecodeError> {
        PacketId::new(self.u16()?).ok_or(DecodeError::PacketIdZero)
    }
}

/// Decodes a QoS from the two lowest bits.
pub(super) fn decode_qos(bits: u8) -> Result<QoS, DecodeError> {
    QoS::from_bits(bits & 0b11).ok_or(DecodeError::InvalidQoS)
}
