//! The fixed header: packet type, flags, remaining length [MQTT 5.0 §2.1].

use super::error::DecodeError;
use crate::packet::{PacketType, Version};

/// The maximum value of a variable byte integer, which is also the maximum remaining length.
pub(super) const MAX_VARINT: u32 = 268_435_455;

/// The decoded fixed header of a packet.
#[derive(Debug, Clone, Copy)]
pub(super) struct FixedHeader {
    pub packet_type: PacketType,
    pub flags: u8,
    /// The length of the fixed header itself: 2 to 5 bytes.
    pub header_len: usize,
    /// The number of bytes that follow the fixed header.
    pub remaining_len: usize,
    /// Whether the remaining length is minimally encoded. MQTT 5 requires that, but for a CONNECT the version is known
    /// only later.
    pub minimal_length: bool,
}

impl FixedHeader {
    /// Decodes the fixed header at the front of `bytes`. Returns `None` if it is incomplete.
    #[inline]
    pub fn read(bytes: &[u8], version: Option<Version>) -> Result<Option<Self>, DecodeError> {
        let Some((&first, rest)) = bytes.split_first() else { return Ok(None) };
        let packet_type = decode_packet_type(first, version)?;
        let Some((remaining, width)) = decode_varint(rest)? else { return Ok(None) };
        let minimal_length = is_minimal(rest[width - 1], width);
        if !minimal_length && version == Some(Version::V5) {
            return Err(DecodeError::VarintNotMinimal);
        }
        let flags = first & 0x0F;
        Ok(Some(FixedHeader {
            packet_type,
            flags,
            header_len: 1 + width,
            remaining_len: remaining as usize,
            minimal_length,
        }))
    }
}

/// Decodes and validates a packet's first byte. The flags of a PUBLISH are validated by its own decoder.
#[inline]
fn decode_packet_type(first: u8, version: Option<Version>) -> Result<PacketType, DecodeError> {
    let packet_type = PacketType::from_bits(first >> 4).ok_or(DecodeError::ReservedPacketType)?;
    let flags = first & 0x0F;
    match (packet_type, version) {
        (PacketType::Connect | PacketType::PingReq, None) | (PacketType::Publish, Some(_)) => return Ok(packet_type),
        (_, None) => return Err(DecodeError::ExpectedConnect(packet_type)),
        (PacketType::Auth, Some(Version::V31 | Version::V311)) => return Err(DecodeError::AuthBeforeV5),
        (_, Some(_)) => {}
    }
    // MQTT 3.1 does not reserve these bits, and sets DUP in a resent SUBSCRIBE, UNSUBSCRIBE or PUBREL.
    if version != Some(Version::V31) && flags != first_byte(packet_type) & 0x0F {
        return Err(DecodeError::ReservedHeaderFlags { packet_type, flags });
    }
    Ok(packet_type)
}

/// Returns a packet type's first byte with its fixed flags [MQTT 5.0 table 2-2]. For PUBLISH, the caller adds the
/// flags.
pub(super) fn first_byte(packet_type: PacketType) -> u8 {
    let flags = match packet_type {
        PacketType::PubRel | PacketType::Subscribe | PacketType::Unsubscribe => 0b0010,
        PacketType::Connect
        | PacketType::ConnAck
        | PacketType::Publish
        | PacketType::PubAck
        | PacketType::PubRec
        | PacketType::PubComp
        | PacketType::SubAck
        | PacketType::UnsubAck
        | PacketType::PingReq
        | PacketType::PingResp
        | PacketType::Disconnect
        | PacketType::Auth => 0,
    };
    (packet_type as u8) << 4 | flags
}

/// Decodes the variable byte integer at the front of `bytes`. Returns its value and length, or `None` if it is
/// incomplete.
#[inline]
pub(super) fn decode_varint(bytes: &[u8]) -> Result<Option<(u32, usize)>, DecodeError> {
    let mut value = 0;
    for (i, &byte) in bytes.iter().take(4).enumerate() {
        value |= u32::from(byte & 0x7F) << (7 * i);
        if byte & 0x80 == 0 {
            return Ok(Some((value, i + 1)));
        }
    }
    if bytes.len() >= 4 { Err(DecodeError::VarintTooLong) } else { Ok(None) }
}

/// Returns whether a variable byte integer is minimally encoded [MQTT-1.5.5-1], given its last byte and its length.
pub(super) fn is_minimal(last: u8, width: usize) -> bool {
    width == 1 || last != 0
}
