//! Differential tests of the codec against mqttbytes 0.6.
//!
//! Every known difference is in one of the lists below, and the last tests reproduce each with fixed bytes.

use bytes::BytesMut;
use proptest::prelude::*;
use rollcall_proto::codec::{DEFAULT_MAX_PACKET_BYTES, DecodeError, Decoder};
use rollcall_proto::packet::{Packet, Version};
use rollcall_proto::properties::{ConnAckProperties, DisconnectProperties};
use rollcall_proto::reason::ReasonCode;

use super::generators;
use super::oracle;
use super::round_trip::{decoder_for, encode_to_bytes};

/// The known ways in which mqttbytes misreads valid packets.
#[derive(Debug, Clone, Copy, PartialEq)]
enum OracleReadBug {
    /// MQTT 3.1 is not supported.
    No31,
    /// AUTH is not supported.
    NoAuth,
    /// An MQTT 5 DISCONNECT without a reason code or without properties is rejected.
    ShortDisconnect,
    /// Reason code 0x8C in a DISCONNECT is rejected.
    BadAuthenticationMethod,
    /// A password that is not UTF-8 is rejected.
    BinaryPassword,
    /// Each subscription identifier is counted one byte too long. With several of them, or few bytes after them, the
    /// last properties are read as payload or filters.
    SubscriptionIdMiscounted,
}

fn known_read_bug(version: Version, packet: &Packet) -> Option<OracleReadBug> {
    match packet {
        _ if version == Version::V31 => Some(OracleReadBug::No31),
        Packet::Auth(_) => Some(OracleReadBug::NoAuth),
        Packet::Disconnect(p) if p.reason == ReasonCode::BadAuthenticationMethod => {
            Some(OracleReadBug::BadAuthenticationMethod)
        }
        Packet::Disconnect(p) if version == Version::V5 && p.properties == DisconnectProperties::default() => {
            Some(OracleReadBug::ShortDisconnect)
        }
        Packet::Connect(p) if p.password.as_ref().is_some_and(|password| std::str::from_utf8(password).is_err()) => {
            Some(OracleReadBug::BinaryPassword)
        }
        // A single identifier is harmless, because no property is only one byte long.
        Packet::Publish(p) if p.properties.as_ref().is_some_and(|p| p.subscription_ids.len() > 1) => {
            Some(OracleReadBug::SubscriptionIdMiscounted)
        }
        _ => None,
    }
}

/// Returns whether mqttbytes reads the packet correctly but writes it incorrectly. It omits the property length of an
/// MQTT 5 CONNACK without properties, and drops an empty username that a 3.1.1 password requires.
fn has_known_write_bug(version: Version, packet: &Packet) -> bool {
    match packet {
        Packet::ConnAck(p) => version == Version::V5 && p.properties == ConnAckProperties::default(),
        Packet::Connect(p) => p.version == Version::V311 && p.username.is_none() && p.password.is_some(),
        _ => false,
    }
}

/// Returns whether mqttbytes accepts packets that our decoder rejects with this error.
fn is_unchecked_by_oracle(error: &DecodeError) -> bool {
    match error {
        DecodeError::ReservedHeaderFlags { .. }
        | DecodeError::VarintNotMinimal
        | DecodeError::TrailingBytes
        | DecodeError::NulInString
        | DecodeError::ReservedConnectFlag
        | DecodeError::PasswordWithoutUsername
        | DecodeError::BadWillTopic(_)
        | DecodeError::DupOnQoS0
        | DecodeError::PacketIdZero
        | DecodeError::TopicNameInvalid
        | DecodeError::EmptyTopicWithoutAlias
        | DecodeError::TopicAliasZero
        | DecodeError::DuplicateProperty(_)
        | DecodeError::InvalidPropertyValue(_)
        | DecodeError::InvalidConnAckFlags
        | DecodeError::EmptyList(_)
        | DecodeError::TooManyFilters
        | DecodeError::ReservedSubscribeOptions
        | DecodeError::NoLocalOnShared
        | DecodeError::AuthenticationMethodMissing
        // mqttbytes lets a property extend beyond the property length.
        | DecodeError::UnexpectedEnd => true,
        DecodeError::PacketTooLarge { .. }
        | DecodeError::ExpectedConnect(_)
        | DecodeError::ReservedPacketType
        | DecodeError::AuthBeforeV5
        | DecodeError::VarintTooLong
        | DecodeError::InvalidUtf8
        | DecodeError::UnsupportedProtocolName
        | DecodeError::UnsupportedProtocolLevel(_)
        | DecodeError::InvalidWillFlags
        | DecodeError::InvalidQoS
        | DecodeError::PropertyNotAllowed { .. }
        | DecodeError::ReasonNotAllowed { .. }
        | DecodeError::InvalidRetainHandling => false,
    }
}

/// Returns whether [`OracleReadBug::SubscriptionIdMiscounted`] may hide an error after a subscription identifier.
fn oracle_may_miscount_subscription_id(version: Version, bytes: &[u8]) -> bool {
    version == Version::V5 && matches!(bytes[0] >> 4, 3 | 8) && bytes.contains(&0x0B)
}

fn any_packet_in_common_version() -> impl Strategy<Value = (Version, Packet)> {
    prop_oneof![Just(Version::V311), Just(Version::V5)].prop_flat_map(|v| (Just(v), generators::packet_of(v)))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(10_000))]

    #[test]
    fn codec_and_oracle_decode_each_others_output((version, packet) in any_packet_in_common_version()) {
        let bytes = encode_to_bytes(&packet, version);
        if known_read_bug(version, &packet).is_some() {
            return Ok(());
        }
        let Some((oracle_packet, taken)) = oracle::read(version, &bytes) else {
            return Err(TestCaseError::fail(format!("mqttbytes refuses {packet:?}")));
        };
        prop_assert_eq!(taken, bytes.len());
        let mut written = oracle::write(&oracle_packet);
        let comparable = oracle::normalize(packet);
        prop_assert_eq!(oracle::translate(oracle_packet), comparable.clone());
        if !has_known_write_bug(version, &comparable) {
            prop_assert_eq!(decoder_for(&comparable, version).decode(&mut written), Ok(Some(comparable)));
        }
    }

    #[test]
    fn mutated_bytes_decode_alike_except_for_known_differences(
        (version, packet) in any_packet_in_common_version(),
        mutation in proptest::collection::vec(any_mutation(), 1..4),
    ) {
        let mut bytes = encode_to_bytes(&packet, version).to_vec();
        for mutation in mutation {
            mutation.apply(&mut bytes);
        }
        assert_decoders_agree(version, &bytes)?;
    }
}

#[derive(Debug, Clone)]
enum Mutation {
    Set(prop::sample::Index, u8),
    Insert(prop::sample::Index, u8),
    Remove(prop::sample::Index),
    /// Adds a small offset to a byte, to simulate an incorrect length.
    Add(prop::sample::Index, u8),
}

fn any_mutation() -> impl Strategy<Value = Mutation> {
    let at = any::<prop::sample::Index>;
    prop_oneof![
        (at(), any::<u8>()).prop_map(|(at, byte)| Mutation::Set(at, byte)),
        (at(), 0..0x2B_u8).prop_map(|(at, byte)| Mutation::Insert(at, byte)),
        at().prop_map(Mutation::Remove),
        (at(), prop_oneof![0..4_u8, 253..=255_u8]).prop_map(|(at, by)| Mutation::Add(at, by)),
    ]
}

impl Mutation {
    /// Applies the mutation. The remaining length of a packet under 128 bytes is corrected, so that its body is still
    /// decoded.
    fn apply(self, bytes: &mut Vec<u8>) {
        let len = bytes.len();
        match self {
            Mutation::Set(at, byte) => bytes[at.index(len)] = byte,
            Mutation::Insert(at, byte) => bytes.insert(at.index(len), byte),
            Mutation::Remove(at) if len > 2 => {
                bytes.remove(at.index(len));
            }
            Mutation::Remove(_) => {}
            Mutation::Add(at, by) => {
                let at = at.index(len);
                bytes[at] = bytes[at].wrapping_add(by);
            }
        }
        if usize::from(bytes[1]) + 2 == len && bytes.len() != len {
            bytes[1] = u8::try_from(bytes.len() - 2).map_or(bytes[1], |len| len & 0x7F);
        }
    }
}

/// Checks that our decoder and mqttbytes give the same result for `bytes`, apart from the known differences.
fn assert_decoders_agree(version: Version, bytes: &[u8]) -> Result<(), TestCaseError> {
    let mut buf = BytesMut::from(bytes);
    let ours = Decoder::with_version(version, DEFAULT_MAX_PACKET_BYTES).decode(&mut buf);
    let oracle_packet = oracle::read(version, bytes);
    match (ours, oracle_packet) {
        (Ok(Some(Packet::Connect(connect))), _) if connect.version != version => {}
        (Ok(Some(packet)), oracle_packet) if known_read_bug(version, &packet).is_none() => {
            let Some((oracle_packet, taken)) = oracle_packet else {
                return Err(TestCaseError::fail(format!("mqttbytes refuses {packet:?} in {bytes:?}")));
            };
            prop_assert_eq!(taken, bytes.len() - buf.len());
            prop_assert_eq!(oracle::translate(oracle_packet), oracle::normalize(packet), "{:?}", bytes);
        }
        (Err(error), Some(_)) => {
            let known = is_unchecked_by_oracle(&error) || oracle_may_miscount_subscription_id(version, bytes);
            prop_assert!(known, "{error:?} in {bytes:?}");
        }
        (Ok(_) | Err(_), _) => {}
    }
    Ok(())
}

fn decode_with_both(version: Version, bytes: &[u8]) -> (Result<Packet, DecodeError>, Option<Packet>) {
    let mut buf = BytesMut::from(bytes);
    let ours = Decoder::with_version(version, DEFAULT_MAX_PACKET_BYTES).decode(&mut buf);
    let oracle_packet = oracle::read(version, bytes).map(|(packet, _)| oracle::translate(packet));
    (ours.map(|packet| packet.expect("packet should be complete")), oracle_packet)
}

#[test]
fn known_oracle_bugs_are_reproducible() {
    let v5 = Version::V5;
    let connect_31 = b"\x10\x0F\x00\x06MQIsdp\x03\x02\x00\x00\x00\x01c";
    let connect_password = b"\x10\x14\x00\x04MQTT\x04\xC2\x00\x00\x00\x01c\x00\x01u\x00\x02\xFF\xFE";
    for (version, bytes, bug) in [
        (Version::V31, &connect_31[..], OracleReadBug::No31),
        (Version::V311, connect_password, OracleReadBug::BinaryPassword),
        (v5, b"\xF0\x00", OracleReadBug::NoAuth),
        (v5, b"\xE0\x00", OracleReadBug::ShortDisconnect),
        (v5, b"\xE0\x01\x8E", OracleReadBug::ShortDisconnect),
        (v5, b"\xE0\x02\x8C\x00", OracleReadBug::BadAuthenticationMethod),
    ] {
        let (ours, oracle_packet) = decode_with_both(version, bytes);
        assert_eq!(oracle_packet, None, "{bug:?}");
        assert_eq!(known_read_bug(version, &ours.unwrap()), Some(bug));
    }
    let three_ids = b"\x30\x0D\x00\x01t\x06\x0B\x01\x0B\x02\x0B\x03who";
    let (Ok(Packet::Publish(ours)), Some(Packet::Publish(oracle_packet))) = decode_with_both(v5, three_ids) else {
        panic!("both decoders should return a PUBLISH");
    };
    assert_eq!(&ours.payload[..], b"who");
    assert_eq!(&oracle_packet.payload[..], b"\x0B\x03who", "the third identifier leaks into the payload");
    let no_properties = oracle::read(v5, b"\x20\x03\x00\x00\x00").map(|(packet, _)| oracle::write(&packet));
    assert_eq!(no_properties.as_deref(), Some(&b"\x20\x02\x00\x00"[..]), "a CONNACK loses its property length");
}

#[test]
fn oracle_accepts_the_listed_invalid_packets() {
    let v5 = Version::V5;
    for (version, bytes) in [
        (Version::V311, &b"\x41\x02\x00\x01"[..]),
        (Version::V311, b"\x40\x03\x00\x01\x00"),
        (Version::V311, b"\x30\x03\x00\x01\x00"),
        (Version::V311, b"\x10\x0D\x00\x04MQTT\x04\x03\x00\x00\x00\x01c"),
        (Version::V311, b"\x10\x10\x00\x04MQTT\x04\x42\x00\x00\x00\x01c\x00\x01p"),
        (Version::V311, b"\x10\x12\x00\x04MQTT\x04\x06\x00\x00\x00\x01c\x00\x01#\x00\x00"),
        (Version::V311, b"\x38\x03\x00\x01t"),
        (Version::V311, b"\x30\x03\x00\x01+"),
        (Version::V311, b"\x20\x02\x02\x00"),
        (Version::V311, b"\x82\x02\x00\x01"),
        (Version::V311, b"\x82\x06\x00\x01\x00\x01t\x80"),
        (v5, b"\x40\x02\x00\x00"),
        (v5, b"\x40\x82\x00\x00\x01"),
        (v5, b"\x30\x03\x00\x00\x00"),
        (v5, b"\x30\x06\x00\x00\x03\x23\x00\x00"),
        (v5, b"\x30\x08\x00\x01t\x04\x01\x01\x01\x01"),
        (v5, b"\x30\x06\x00\x01t\x02\x01\x02"),
        (v5, b"\x30\x08\x00\x01t\x01\x03\x00\x01x"),
        (v5, b"\x82\x10\x00\x01\x00\x00\x0A$share/g/a\x04"),
        (v5, b"\x20\x07\x00\x00\x04\x16\x00\x01x"),
    ] {
        let ours = Decoder::with_version(version, DEFAULT_MAX_PACKET_BYTES).decode(&mut BytesMut::from(bytes));
        assert!(is_unchecked_by_oracle(&ours.unwrap_err()), "{bytes:?}");
        assert!(oracle::read(version, bytes).is_some(), "{bytes:?}");
    }
}
