//! SUBSCRIBE and UNSUBSCRIBE [MQTT 5.0 §3.8, §3.10].

use bytestring::ByteString;

use super::error::{DecodeError, EncodeError};
use super::property::{self, PropertyReader, PropertySink};
use super::reader::{PacketBodyReader, decode_qos};
use super::writer::{PacketSink, WriteProperties};
use crate::packet::{PacketType, RetainHandling, Subscribe, SubscribeOptions, Unsubscribe, Version};
use crate::properties::{SubscribeProperties, UnsubscribeProperties};
use crate::topic::SHARE_PREFIX;

/// The most filters in one packet, which is the highest `max_subscriptions`. Decoded, a short filter takes ten times its size.
pub(super) const MAX_FILTERS: usize = 100_000;

const NO_LOCAL_FLAG: u8 = 0x04;
const RETAIN_AS_PUBLISHED_FLAG: u8 = 0x08;
const RETAIN_HANDLING_SHIFT: u8 = 4;

pub(super) fn decode(reader: &mut PacketBodyReader, version: Version) -> Result<Subscribe, DecodeError> {
    let packet_id = reader.packet_id()?;
    let properties = if version == Version::V5 { decode_properties(reader)? } else { SubscribeProperties::default() };
    let mut filters = Vec::new();
    while !reader.is_empty() {
        let filter = read_filter(reader, filters.len())?;
        let options = decode_options(reader.u8()?, version)?;
        // [MQTT-3.8.3-4]
        if options.no_local && filter.starts_with(SHARE_PREFIX) {
            return Err(DecodeError::NoLocalOnShared);
        }
        filters.push((filter, options));
    }
    if filters.is_empty() {
        return Err(DecodeError::EmptyList(PacketType::Subscribe));
    }
    Ok(Subscribe { packet_id, filters, properties })
}

fn read_filter(reader: &mut PacketBodyReader, count_before: usize) -> Result<ByteString, DecodeError> {
    if count_before < MAX_FILTERS { reader.string() } else { Err(DecodeError::TooManyFilters) }
}

fn decode_options(byte: u8, version: Version) -> Result<SubscribeOptions, DecodeError> {
    let reserved = match version {
        // Six bits that MQTT 3.1 leaves unused.
        Version::V31 => 0,
        Version::V311 => 0xFC,
        Version::V5 => 0xC0,
    };
    if byte & reserved != 0 {
        return Err(DecodeError::ReservedSubscribeOptions);
    }
    let qos = decode_qos(byte)?;
    if version != Version::V5 {
        return Ok(SubscribeOptions { qos, ..SubscribeOptions::default() });
    }
    let retain_handling = match byte >> RETAIN_HANDLING_SHIFT & 0b11 {
        0 => RetainHandling::Send,
        1 => RetainHandling::SendIfNew,
        2 => RetainHandling::DoNotSend,
        _ => return Err(DecodeError::InvalidRetainHandling),
    };
    Ok(SubscribeOptions {
        qos,
        no_local: byte & NO_LOCAL_FLAG != 0,
        retain_as_published: byte & RETAIN_AS_PUBLISHED_FLAG != 0,
        retain_handling,
    })
}

fn decode_properties(reader: &mut PacketBodyReader) -> Result<SubscribeProperties, DecodeError> {
    let mut block = PropertyReader::read(reader, "SUBSCRIBE")?;
    let mut p = SubscribeProperties::default();
    while let Some(id) = block.next_id()? {
        match id {
            property::SUBSCRIPTION_ID => block.single_subscription_id(&mut p.subscription_id)?,
            property::USER_PROPERTY => block.user_property(&mut p.user)?,
            _ => return block.reject_property(),
        }
    }
    Ok(p)
}

pub(super) fn decode_unsubscribe(reader: &mut PacketBodyReader, version: Version) -> Result<Unsubscribe, DecodeError> {
    let packet_id = reader.packet_id()?;
    let properties =
        if version == Version::V5 { decode_unsubscribe_properties(reader)? } else { UnsubscribeProperties::default() };
    let mut filters: Vec<ByteString> = Vec::new();
    while !reader.is_empty() {
        filters.push(read_filter(reader, filters.len())?);
    }
    if filters.is_empty() {
        return Err(DecodeError::EmptyList(PacketType::Unsubscribe));
    }
    Ok(Unsubscribe { packet_id, filters, properties })
}

fn decode_unsubscribe_properties(reader: &mut PacketBodyReader) -> Result<UnsubscribeProperties, DecodeError> {
    let mut block = PropertyReader::read(reader, "UNSUBSCRIBE")?;
    let mut p = UnsubscribeProperties::default();
    while let Some(id) = block.next_id()? {
        match id {
            property::USER_PROPERTY => block.user_property(&mut p.user)?,
            _ => return block.reject_property(),
        }
    }
    Ok(p)
}

pub(super) fn write<W: PacketSink>(p: &Subscribe, version: Version, sink: &mut W) {
    sink.u16(p.packet_id.get());
    if version == Version::V5 {
        sink.properties(&p.properties);
    }
    sink.require_non_empty(&p.filters, PacketType::Subscribe);
    for (filter, options) in &p.filters {
        sink.string(filter);
        match version {
            Version::V31 | Version::V311 => sink.u8(options.qos as u8),
            Version::V5 => {
                if options.no_local && filter.starts_with(SHARE_PREFIX) {
                    sink.report_error(EncodeError::NoLocalOnShared);
                }
                sink.u8(options_byte(*options));
            }
        }
    }
}

fn options_byte(options: SubscribeOptions) -> u8 {
    options.qos as u8
        | if options.no_local { NO_LOCAL_FLAG } else { 0 }
        | if options.retain_as_published { RETAIN_AS_PUBLISHED_FLAG } else { 0 }
        | (options.retain_handling as u8) << RETAIN_HANDLING_SHIFT
}

pub(super) fn write_unsubscribe<W: PacketSink>(p: &Unsubscribe, version: Version, sink: &mut W) {
    sink.u16(p.packet_id.get());
    if version == Version::V5 {
        sink.properties(&p.properties);
    }
    sink.require_non_empty(&p.filters, PacketType::Unsubscribe);
    for filter in &p.filters {
        sink.string(filter);
    }
}

impl WriteProperties for SubscribeProperties {
    fn write<W: PacketSink>(&self, sink: &mut W) {
        if let Some(id) = self.subscription_id {
            sink.subscription_id(id);
        }
        sink.user_properties(&self.user);
    }
}

impl WriteProperties for UnsubscribeProperties {
    fn write<W: PacketSink>(&self, sink: &mut W) {
        sink.user_properties(&self.user);
    }
}
