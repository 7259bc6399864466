//! Encoder and decoder for the packets of MQTT 3.1, 3.1.1 and 5.0.
//!
//! [`Decoder`] performs every check that needs only a single packet. The session checks what depends on direction or
//! history: packets and properties that only one side may send, packet order, packet ids in use, and topic aliases. It
//! also validates topic filters.

mod ack;
mod connack;
mod connect;
mod disconnect;
mod error;
mod header;
mod property;
mod publish;
mod reader;
mod reasons;
mod suback;
mod subscribe;
mod writer;

use bytes::{Buf, BytesMut};

pub use error::{DecodeError, EncodeError};
pub use publish::{PublishParts, encode_publish, encode_publish_head, publish_len};

use crate::packet::{Packet, PacketId, PacketType, QoS, Version};
use header::FixedHeader;
use reader::PacketBodyReader;
use writer::{LengthCounter, PacketSink, varint_len, write_header};

/// The default maximum size of a packet, including its fixed header.
pub const DEFAULT_MAX_PACKET_BYTES: usize = 256 * 1024;

/// The header fields of a PUBLISH that is too large to decode. They suffice to skip and acknowledge it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OversizedPublish {
    pub qos: QoS,
    pub dup: bool,
    pub packet_id: Option<PacketId>,
    /// The size of the whole packet, in bytes.
    pub size: usize,
}

/// Decodes packets from the buffered byte stream of one direction of a connection.
#[derive(Debug, Clone)]
pub struct Decoder {
    version: Option<Version>,
    max_packet_bytes: usize,
    allows_any_ack_error: bool,
}

impl Decoder {
    /// Creates a decoder for the server side, which learns the version from the CONNECT. `max_packet_bytes` includes
    /// the fixed header.
    pub fn new(max_packet_bytes: usize) -> Self {
        Decoder { version: None, max_packet_bytes, allows_any_ack_error: false }
    }

    /// Creates a decoder for a known version, as the client side needs.
    pub fn with_version(version: Version, max_packet_bytes: usize) -> Self {
        Decoder { version: Some(version), max_packet_bytes, allows_any_ack_error: false }
    }

    /// Also accepts error codes in PUBACK and PUBREC that the standard does not list there. Mosquitto sends 0x95, for example.
    #[must_use]
    pub fn allowing_any_ack_error(self) -> Self {
        Decoder { allows_any_ack_error: true, ..self }
    }

    /// Returns the protocol version. It is known once a CONNECT's protocol level has been read, even if the rest of it
    /// was invalid.
    pub fn version(&self) -> Option<Version> {
        self.version
    }

    /// Removes one packet from the front of `buf`. Returns `None` if the packet is incomplete.
    ///
    /// Until the version is known, only CONNECT and PINGREQ are accepted. The buffer is never grown here, so a header
    /// that announces a large packet allocates nothing.
    ///
    /// # Errors
    /// Returns an error if the packet is invalid, after which the rest of `buf` is unusable. The exception is
    /// [`DecodeError::PacketTooLarge`]: it leaves `buf` untouched, and decoding can continue after discarding `size`
    /// bytes.
    pub fn decode(&mut self, buf: &mut BytesMut) -> Result<Option<Packet>, DecodeError> {
        let Some(header) = FixedHeader::read(buf, self.version)? else { return Ok(None) };
        let size = header.header_len + header.remaining_len;
        if size > self.max_packet_bytes {
            return Err(DecodeError::PacketTooLarge { size, limit: self.max_packet_bytes });
        }
        if buf.len() < size {
            return Ok(None);
        }
        self.decode_complete(header, buf)
    }

    /// Returns the size of the packet at the front of `buf`, if it has a valid fixed header.
    pub fn peek_len(&self, buf: &[u8]) -> Option<usize> {
        FixedHeader::read(buf, self.version).ok()?.map(|header| header.header_len + header.remaining_len)
    }

    /// Reads the header fields of the oversized PUBLISH at the front of `buf`. Returns `None` if they are incomplete.
    ///
    /// # Errors
    /// Returns an error if the packet is not a PUBLISH, or if its header is malformed.
    pub fn peek_oversized(&self, buf: &[u8]) -> Result<Option<OversizedPublish>, DecodeError> {
        let Some(header) = FixedHeader::read(buf, self.version)? else { return Ok(None) };
        let size = header.header_len + header.remaining_len;
        if header.packet_type != PacketType::Publish {
            return Err(DecodeError::PacketTooLarge { size, limit: self.max_packet_bytes });
        }
        publish::peek(header, &buf[header.header_len..], size, self.version.unwrap_or(Version::V311))
    }

    /// Decodes the packet at the front of `buf`, which must be complete.
    fn decode_complete(&mut self, header: FixedHeader, buf: &mut BytesMut) -> Result<Option<Packet>, DecodeError> {
        // Apart from CONNECT, only PINGREQ gets here without a version, and it is the same in all versions.
        let version = self.version.unwrap_or(Version::V311);
        let packet_type = header.packet_type;
        let mut body = buf.split_to(header.header_len + header.remaining_len).freeze();
        body.advance(header.header_len);
        let reader = &mut PacketBodyReader::new(body);
        let packet = match packet_type {
            PacketType::Connect => Packet::Connect(connect::decode(header, reader, &mut self.version)?),
            PacketType::ConnAck => Packet::ConnAck(Box::new(connack::decode(reader, version)?)),
            PacketType::Publish => return publish::decode(header, reader.take_rest(), version),
            PacketType::PubAck => Packet::PubAck(ack::decode(packet_type, reader, version, self.allows_any_ack_error)?),
            PacketType::PubRec => Packet::PubRec(ack::decode(packet_type, reader, version, self.allows_any_ack_error)?),
            PacketType::PubRel => Packet::PubRel(ack::decode(packet_type, reader, version, false)?),
            PacketType::PubComp => Packet::PubComp(ack::decode(packet_type, reader, version, false)?),
            PacketType::Subscribe => Packet::Subscribe(Box::new(subscribe::decode(reader, version)?)),
            PacketType::SubAck => Packet::SubAck(Box::new(suback::decode(reader, version)?)),
            PacketType::Unsubscribe => Packet::Unsubscribe(Box::new(subscribe::decode_unsubscribe(reader, version)?)),
            PacketType::UnsubAck => Packet::UnsubAck(Box::new(suback::decode_unsuback(reader, version)?)),
            PacketType::PingReq => Packet::PingReq,
            PacketType::PingResp => Packet::PingResp,
            PacketType::Disconnect => Packet::Disconnect(Box::new(disconnect::decode(reader, version)?)),
            PacketType::Auth => Packet::Auth(Box::new(disconnect::decode_auth(reader)?)),
        };
        reader.expect_end()?;
        Ok(Some(packet))
    }
}

/// Appends the encoded `packet` to `out`, which is unchanged on error.
///
/// `version` is that of the connection, except that a CONNECT uses its own. For MQTT 3, properties and the reason codes
/// of publish acknowledgements are omitted, a CONNACK's reason becomes a return code, and every error in a SUBACK
/// becomes 0x80.
///
/// # Errors
/// Returns an error if the packet does not exist in this version, or if [`Decoder`] would reject it.
pub fn encode(packet: &Packet, version: Version, out: &mut BytesMut) -> Result<(), EncodeError> {
    let remaining = body_len(packet, version)?;
    write_header(first_byte(packet), remaining, out);
    write_body(packet, version, out);
    Ok(())
}

/// Returns the number of bytes that [`encode`] would append, including the fixed header.
///
/// # Errors
/// The same as [`encode`].
pub fn encoded_len(packet: &Packet, version: Version) -> Result<usize, EncodeError> {
    let remaining = body_len(packet, version)?;
    Ok(1 + varint_len(remaining) + remaining as usize)
}

fn first_byte(packet: &Packet) -> u8 {
    if let Packet::Publish(p) = packet {
        return publish::first_byte(&PublishParts::from(p));
    }
    header::first_byte(packet.packet_type())
}

fn body_len(packet: &Packet, version: Version) -> Result<u32, EncodeError> {
    let mut counter = LengthCounter::default();
    write_body(packet, version, &mut counter);
    counter.finish()
}

fn write_body<W: PacketSink>(packet: &Packet, version: Version, sink: &mut W) {
    let packet_type = packet.packet_type();
    match packet {
        Packet::Connect(p) => connect::write(p, sink),
        Packet::ConnAck(p) => connack::write(p, version, sink),
        Packet::Publish(p) => publish::write(p, version, sink),
        Packet::PubAck(p) | Packet::PubRec(p) | Packet::PubRel(p) | Packet::PubComp(p) => {
            ack::write(packet_type, p, version, sink);
        }
        Packet::Subscribe(p) => subscribe::write(p, version, sink),
        Packet::SubAck(p) => suback::write(p, version, sink),
        Packet::Unsubscribe(p) => subscribe::write_unsubscribe(p, version, sink),
        Packet::UnsubAck(p) => suback::write_unsuback(p, version, sink),
        Packet::PingReq | Packet::PingResp => {}
        Packet::Disconnect(p) => disconnect::write(p, version, sink),
        Packet::Auth(p) => disconnect::write_auth(p, version, sink),
    }
}
