//! The errors of the packet decoder and encoder.

use crate::packet::{Connect, PacketType, Version};
use crate::reason::ReasonCode;

/// Why received bytes are not a valid packet. [`DecodeError::reason_code`] gives the code to send to an MQTT 5 peer
/// before closing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The packet exceeds the size limit. Both sizes are in bytes and include the fixed header.
    #[error(
        "the packet has {size} bytes, {limit} are allowed: send smaller packets or raise the listener's max_packet_size"
    )]
    PacketTooLarge { size: usize, limit: usize },
    #[error("the first packet is {0}: a connection begins with CONNECT")]
    ExpectedConnect(PacketType),
    #[error("packet type 0 is reserved: this is not MQTT, or the stream is out of sync")]
    ReservedPacketType,
    #[error("AUTH exists in MQTT 5.0 only")]
    AuthBeforeV5,
    #[error("{packet_type} has the reserved header bits {flags:#06b}")]
    ReservedHeaderFlags { packet_type: PacketType, flags: u8 },
    #[error("a length is written in more than four bytes")]
    VarintTooLong,
    #[error("a length is written in more bytes than it needs, which MQTT 5.0 forbids")]
    VarintNotMinimal,
    #[error("a field extends beyond the end of its packet or of its properties")]
    UnexpectedEnd,
    #[error("bytes follow the last field of the packet")]
    TrailingBytes,
    #[error("a string is not UTF-8")]
    InvalidUtf8,
    #[error("a string contains U+0000")]
    NulInString,
    #[error("the protocol name is neither MQTT nor MQIsdp")]
    UnsupportedProtocolName,
    #[error("protocol level {0} is not supported: use MQTT 3.1 (3), 3.1.1 (4) or 5.0 (5)")]
    UnsupportedProtocolLevel(u8),
    #[error("the reserved bit of the CONNECT flags is set")]
    ReservedConnectFlag,
    #[error("the will flags of CONNECT contradict each other")]
    InvalidWillFlags,
    #[error("CONNECT has a password and no user name, which MQTT 5.0 alone allows")]
    PasswordWithoutUsername,
    /// The will topic is invalid. Carries the otherwise valid CONNECT, so that the refusal can name the client.
    #[error("the will topic is empty or has a wildcard")]
    BadWillTopic(Box<Connect>),
    #[error("QoS 3 does not exist")]
    InvalidQoS,
    #[error("a QoS 0 PUBLISH is marked as a duplicate")]
    DupOnQoS0,
    #[error("packet identifier 0 is not allowed")]
    PacketIdZero,
    #[error("the topic of a PUBLISH is empty or has a wildcard")]
    TopicNameInvalid,
    #[error("a PUBLISH has neither a topic nor a topic alias")]
    EmptyTopicWithoutAlias,
    #[error("topic alias 0 is not allowed")]
    TopicAliasZero,
    #[error("property {id:#04x} is not allowed in {packet}")]
    PropertyNotAllowed { id: u32, packet: &'static str },
    #[error("property {0:#04x} appears twice")]
    DuplicateProperty(u8),
    #[error("property {0:#04x} has a value out of its range")]
    InvalidPropertyValue(u8),
    #[error("reason code {code:#04x} is not allowed in {packet_type}")]
    ReasonNotAllowed { packet_type: PacketType, code: u8 },
    #[error("the CONNACK flags are neither 0 nor session present, or a refusal has session present")]
    InvalidConnAckFlags,
    #[error("{0} must have at least one entry")]
    EmptyList(PacketType),
    #[error("a packet has more than {} topic filters", super::subscribe::MAX_FILTERS)]
    TooManyFilters,
    #[error("a subscription has reserved option bits set")]
    ReservedSubscribeOptions,
    #[error("retain handling 3 does not exist")]
    InvalidRetainHandling,
    #[error("a shared subscription cannot be no-local")]
    NoLocalOnShared,
    #[error("there is authentication data, or an AUTH, without an authentication method")]
    AuthenticationMethodMissing,
}

impl DecodeError {
    /// Returns the reason code for an MQTT 5 CONNACK or DISCONNECT [MQTT 5.0 §4.13]. In MQTT 3, only an unsupported
    /// protocol version has a matching [`ReasonCode::v3_return_code`]; other errors just close the connection.
    pub fn reason_code(&self) -> ReasonCode {
        match self {
            DecodeError::PacketTooLarge { .. } => ReasonCode::PacketTooLarge,
            DecodeError::UnsupportedProtocolName | DecodeError::UnsupportedProtocolLevel(_) => {
                ReasonCode::UnsupportedProtocolVersion
            }
            DecodeError::BadWillTopic(_) | DecodeError::TopicNameInvalid => ReasonCode::TopicNameInvalid,
            DecodeError::TopicAliasZero => ReasonCode::TopicAliasInvalid,
            DecodeError::ExpectedConnect(_)
            | DecodeError::PacketIdZero
            | DecodeError::EmptyTopicWithoutAlias
            | DecodeError::DuplicateProperty(_)
            | DecodeError::InvalidPropertyValue(_)
            | DecodeError::ReasonNotAllowed { .. }
            | DecodeError::EmptyList(_)
            | DecodeError::InvalidRetainHandling
            | DecodeError::NoLocalOnShared
            | DecodeError::AuthenticationMethodMissing => ReasonCode::ProtocolError,
            DecodeError::TooManyFilters => ReasonCode::QuotaExceeded,
            DecodeError::ReservedPacketType
            | DecodeError::AuthBeforeV5
            | DecodeError::ReservedHeaderFlags { .. }
            | DecodeError::VarintTooLong
            | DecodeError::VarintNotMinimal
            | DecodeError::UnexpectedEnd
            | DecodeError::TrailingBytes
            | DecodeError::InvalidUtf8
            | DecodeError::NulInString
            | DecodeError::ReservedConnectFlag
            | DecodeError::InvalidWillFlags
            | DecodeError::PasswordWithoutUsername
            | DecodeError::InvalidQoS
            | DecodeError::DupOnQoS0
            | DecodeError::PropertyNotAllowed { .. }
            | DecodeError::InvalidConnAckFlags
            | DecodeError::ReservedSubscribeOptions => ReasonCode::MalformedPacket,
        }
    }
}

/// Why a packet cannot be encoded in a protocol version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    #[error("this {packet_type} cannot be encoded in MQTT {}", version.name())]
    NotInVersion { packet_type: PacketType, version: Version },
    /// The packet's remaining length, in bytes, exceeds the protocol's maximum.
    #[error("{0} bytes do not fit into one packet: at most 268435455 do")]
    PacketTooLarge(usize),
    #[error("{0} bytes do not fit into one field: at most 65535 do")]
    FieldTooLong(usize),
    #[error("a string contains U+0000")]
    NulInString,
    #[error("a packet identifier belongs to a PUBLISH with QoS 1 or 2, and to no other")]
    PacketIdQoSMismatch,
    #[error("a QoS 0 PUBLISH cannot be a duplicate")]
    DupOnQoS0,
    #[error("a topic or will topic has a wildcard or is empty")]
    TopicNameInvalid,
    #[error("a PUBLISH without a topic needs a topic alias, and MQTT 5.0")]
    EmptyTopicWithoutAlias,
    #[error("property {0:#04x} has a value out of its range")]
    InvalidPropertyValue(u8),
    #[error("reason code {reason:?} is not allowed in {packet_type}")]
    ReasonNotAllowed { packet_type: PacketType, reason: ReasonCode },
    #[error("a CONNACK that refuses cannot have session present")]
    SessionPresentInRefusal,
    #[error("in MQTT 3.1.1 a password needs a user name")]
    PasswordWithoutUsername,
    #[error("{0} must have at least one entry")]
    EmptyList(PacketType),
    #[error("a shared subscription cannot be no-local")]
    NoLocalOnShared,
    #[error("there is authentication data, or an AUTH, without an authentication method")]
    AuthenticationMethodMissing,
}
