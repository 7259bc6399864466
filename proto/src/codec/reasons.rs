//! Which reason codes each packet of MQTT 5.0 may carry [MQTT 5.0 §3].

use super::error::DecodeError;
use super::reader::PacketBodyReader;
use crate::packet::PacketType;
use crate::reason::ReasonCode;

pub(super) fn is_allowed(packet_type: PacketType, reason: ReasonCode) -> bool {
    reason == ReasonCode::Success || allowed_codes(packet_type).contains(&reason)
}

/// Reads a reason code, and checks that it is allowed in this packet type.
pub(super) fn read(packet_type: PacketType, reader: &mut PacketBodyReader) -> Result<ReasonCode, DecodeError> {
    let code = reader.u8()?;
    ReasonCode::from_byte(code)
        .filter(|&reason| is_allowed(packet_type, reason))
        .ok_or(DecodeError::ReasonNotAllowed { packet_type, code })
}

/// Returns the reason codes that a packet type allows in addition to 0x00.
fn allowed_codes(packet_type: PacketType) -> &'static [ReasonCode] {
    match packet_type {
        PacketType::ConnAck => CONNACK_CODES,
        PacketType::PubAck | PacketType::PubRec => PUBACK_CODES,
        PacketType::PubRel | PacketType::PubComp => &[ReasonCode::PacketIdentifierNotFound],
        PacketType::SubAck => SUBACK_CODES,
        PacketType::UnsubAck => UNSUBACK_CODES,
        PacketType::Disconnect => DISCONNECT_CODES,
        PacketType::Auth => &[ReasonCode::ContinueAuthentication, ReasonCode::ReAuthenticate],
        PacketType::Connect
        | PacketType::Publish
        | PacketType::Subscribe
        | PacketType::Unsubscribe
        | PacketType::PingReq
        | PacketType::PingResp => &[],
    }
}

const CONNACK_CODES: &[ReasonCode] = &[
    ReasonCode::UnspecifiedError,
    ReasonCode::MalformedPacket,
    ReasonCode::ProtocolError,
    ReasonCode::ImplementationSpecificError,
    ReasonCode::UnsupportedProtocolVersion,
    ReasonCode::ClientIdentifierNotValid,
    ReasonCode::BadUserNameOrPassword,
    ReasonCode::NotAuthorized,
    ReasonCode::ServerUnavailable,
    ReasonCode::ServerBusy,
    ReasonCode::Banned,
    ReasonCode::BadAuthenticationMethod,
    ReasonCode::TopicNameInvalid,
    ReasonCode::PacketTooLarge,
    ReasonCode::QuotaExceeded,
    ReasonCode::PayloadFormatInvalid,
    ReasonCode::RetainNotSupported,
    ReasonCode::QoSNotSupported,
    ReasonCode::UseAnotherServer,
    ReasonCode::ServerMoved,
    ReasonCode::ConnectionRateExceeded,
];

const PUBACK_CODES: &[ReasonCode] = &[
    ReasonCode::NoMatchingSubscribers,
    ReasonCode::UnspecifiedError,
    ReasonCode::ImplementationSpecificError,
    ReasonCode::NotAuthorized,
    ReasonCode::TopicNameInvalid,
    ReasonCode::PacketIdentifierInUse,
    ReasonCode::QuotaExceeded,
    ReasonCode::PayloadFormatInvalid,
];

const SUBACK_CODES: &[ReasonCode] = &[
    ReasonCode::GrantedQoS1,
    ReasonCode::GrantedQoS2,
    ReasonCode::UnspecifiedError,
    ReasonCode::ImplementationSpecificError,
    ReasonCode::NotAuthorized,
    ReasonCode::TopicFilterInvalid,
    ReasonCode::PacketIdentifierInUse,
    ReasonCode::QuotaExceeded,
    ReasonCode::SharedSubscriptionsNotSupported,
    ReasonCode::SubscriptionIdentifiersNotSupported,
    ReasonCode::WildcardSubscriptionsNotSupported,
];

const UNSUBACK_CODES: &[ReasonCode] = &[
    ReasonCode::NoSubscriptionExisted,
    ReasonCode::UnspecifiedError,
    ReasonCode::ImplementationSpecificError,
    ReasonCode::NotAuthorized,
    ReasonCode::TopicFilterInvalid,
    ReasonCode::PacketIdentifierInUse,
];

/// The codes that either side may send in a DISCONNECT. 0x8C is missing from §3.14.2.1, but §2.4 lists it for
/// DISCONNECT.
const DISCONNECT_CODES: &[ReasonCode] = &[
    ReasonCode::DisconnectWithWill,
    ReasonCode::UnspecifiedError,
    ReasonCode::MalformedPacket,
    ReasonCode::ProtocolError,
    ReasonCode::ImplementationSpecificError,
    ReasonCode::NotAuthorized,
    ReasonCode::ServerBusy,
    ReasonCode::ServerShuttingDown,
    ReasonCode::BadAuthenticationMethod,
    ReasonCode::KeepAliveTimeout,
    ReasonCode::SessionTakenOver,
    ReasonCode::TopicFilterInvalid,
    ReasonCode::TopicNameInvalid,
    ReasonCode::ReceiveMaximumExceeded,
    ReasonCode::TopicAliasInvalid,
    ReasonCode::PacketTooLarge,
    ReasonCode::MessageRateTooHigh,
    ReasonCode::QuotaExceeded,
    ReasonCode::AdministrativeAction,
    ReasonCode::PayloadFormatInvalid,
    ReasonCode::RetainNotSupported,
    ReasonCode::QoSNotSupported,
    ReasonCode::UseAnotherServer,
    ReasonCode::ServerMoved,
    ReasonCode::SharedSubscriptionsNotSupported,
    ReasonCode::ConnectionRateExceeded,
    ReasonCode::MaximumConnectTime,
    ReasonCode::SubscriptionIdentifiersNotSupported,
    ReasonCode::WildcardSubscriptionsNotSupported,
];
