//! Encoding of MQTT's primitive data types.
//!
//! Each packet is written by one function that runs twice: first into a [`LengthCounter`], which finds its length and
//! any error, and then into the buffer. So a length prefix always matches the bytes that follow it.

use bytes::{BufMut, BytesMut};

use super::error::EncodeError;
use super::header::MAX_VARINT;
use crate::packet::PacketType;

/// A destination for encoded packet fields: the output buffer or a [`LengthCounter`].
pub(super) trait PacketSink: Sized {
    fn bytes(&mut self, bytes: &[u8]);

    /// Reports that the packet is invalid. Only the counting pass keeps the error, because the writing pass runs only
    /// if there was none.
    fn report_error(&mut self, error: EncodeError);

    fn u8(&mut self, value: u8) {
        self.bytes(&[value]);
    }

    fn u16(&mut self, value: u16) {
        self.bytes(&value.to_be_bytes());
    }

    fn u32(&mut self, value: u32) {
        self.bytes(&value.to_be_bytes());
    }

    /// Writes a variable byte integer. `value` must be at most [`MAX_VARINT`].
    fn varint(&mut self, value: u32) {
        let low = (value & 0x7F) as u8 | 0x80;
        let middle = (value >> 7 & 0x7F) as u8 | 0x80;
        let high = (value >> 14 & 0x7F) as u8 | 0x80;
        match varint_len(value) {
            1 => self.bytes(&[low & 0x7F]),
            2 => self.bytes(&[low, middle & 0x7F]),
            3 => self.bytes(&[low, middle, high & 0x7F]),
            _ => self.bytes(&[low, middle, high, (value >> 21) as u8 & 0x7F]),
        }
    }

    fn binary(&mut self, bytes: &[u8]) {
        match u16::try_from(bytes.len()) {
            Ok(len) => self.u16(len),
            Err(_) => self.report_error(EncodeError::FieldTooLong(bytes.len())),
        }
        self.bytes(bytes);
    }

    fn string(&mut self, string: &str) {
        if string.as_bytes().contains(&0) {
            self.report_error(EncodeError::NulInString);
        }
        self.binary(string.as_bytes());
    }

    /// Reports an error if `list` is empty.
    fn require_non_empty<T>(&mut self, list: &[T], packet_type: PacketType) {
        if list.is_empty() {
            self.report_error(EncodeError::EmptyList(packet_type));
        }
    }

    /// Writes properties with their length prefix.
    fn properties<P: WriteProperties>(&mut self, properties: &P) {
        let mut counter = LengthCounter::default();
        properties.write(&mut counter);
        match counter.finish() {
            Ok(len) => self.varint(len),
            Err(error) => self.report_error(error),
        }
        properties.write(self);
    }
}

/// A set of MQTT 5 properties that can be written to a [`PacketSink`].
pub(super) trait WriteProperties {
    fn write<W: PacketSink>(&self, sink: &mut W);
}

/// Reserves space for a whole packet and writes its fixed header. The caller must then write `remaining` bytes.
pub(super) fn write_header(first: u8, remaining: u32, out: &mut BytesMut) {
    out.reserve(1 + varint_len(remaining) + remaining as usize);
    out.u8(first);
    out.varint(remaining);
}

impl PacketSink for BytesMut {
    #[inline]
    fn bytes(&mut self, bytes: &[u8]) {
        self.put_slice(bytes);
    }

    fn report_error(&mut self, _: EncodeError) {}
}

/// A sink that only counts bytes and keeps the first error.
#[derive(Debug, Default)]
pub(super) struct LengthCounter {
    len: usize,
    error: Option<EncodeError>,
}

impl LengthCounter {
    /// Returns the counted length, which is at most [`MAX_VARINT`], or the first error.
    pub fn finish(self) -> Result<u32, EncodeError> {
        match self.error {
            Some(error) => Err(error),
            None => check_remaining_len(self.len),
        }
    }
}

impl PacketSink for LengthCounter {
    fn bytes(&mut self, bytes: &[u8]) {
        self.len += bytes.len();
    }

    fn report_error(&mut self, error: EncodeError) {
        self.error.get_or_insert(error);
    }
}

/// Converts `len` to a remaining length, or fails if it exceeds the protocol's maximum.
pub(super) fn check_remaining_len(len: usize) -> Result<u32, EncodeError> {
    u32::try_from(len).ok().filter(|&len| len <= MAX_VARINT).ok_or(EncodeError::PacketTooLarge(len))
}

/// Returns the encoded length of a variable byte integer. `value` must be at most [`MAX_VARINT`].
pub(super) fn varint_len(value: u32) -> usize {
    match value {
        0..0x80 => 1,
        0x80..0x4000 => 2,
        0x4000..0x20_0000 => 3,
        _ => 4,
    }
}
