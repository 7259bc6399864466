//! Why a client may not connect, or not stay.

use rollcall_proto::reason::{DisconnectReason, ReasonCode};

/// Why a client is refused, or disconnected by the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("its credentials are not good, or it has none where anonymous clients are not allowed (access.anonymous)")]
    NotAuthenticated,
    #[error("it cannot be found out now who it is")]
    Busy,
    #[error("too many wrong passwords have come from its address (access.wrong_burst): its own was not checked")]
    Unchecked,
    #[error("its token, signature or certificate has expired")]
    Expired,
    #[error("no such authentication method")]
    Method,
    #[error("more clients come than may in a second (connect_rate)")]
    TooFast,
    #[error("a block rule names the client")]
    Blocked,
    #[error("a block rule names its address")]
    AddressBlocked,
    #[error("the registry has it disabled")]
    Disabled,
    #[error("the registry has it no longer")]
    Removed,
    #[error("it gives no username DEVICE&PRODUCT, no password, or a sign method that there is not")]
    Malformed,
    #[error("there is no such device, or the signature is not by its secret")]
    Device,
    #[error("the registry has the device disabled")]
    DeviceDisabled,
    #[error("its iotId and iotToken are not good, or no longer")]
    Ticket,
    #[error("it has asked for the host of another product")]
    OtherProduct,
    #[error("a secret is given over TLS alone")]
    NotPrivate,
    #[error("no policy allows it")]
    NotAuthorized,
    #[error("no policy allows its will")]
    Will,
}

impl Refusal {
    pub fn reason(self) -> DisconnectReason {
        match self {
            Refusal::NotAuthenticated
            | Refusal::Disabled
            | Refusal::Removed
            | Refusal::Method
            | Refusal::Malformed
            | Refusal::Device
            | Refusal::DeviceDisabled
            | Refusal::Ticket
            | Refusal::OtherProduct
            | Refusal::NotPrivate => DisconnectReason::NotAuthenticated,
            Refusal::Expired => DisconnectReason::AuthenticationExpired,
            Refusal::TooFast | Refusal::Unchecked => DisconnectReason::TooManyConnections,
            Refusal::Busy => DisconnectReason::ServerInternalError,
            Refusal::Blocked | Refusal::AddressBlocked | Refusal::NotAuthorized => DisconnectReason::NotAuthorized,
            Refusal::Will => DisconnectReason::BadWillMessage,
        }
    }

    /// The code in the CONNACK.
    pub fn code(self) -> ReasonCode {
        match self {
            Refusal::NotAuthenticated | Refusal::Disabled | Refusal::Removed | Refusal::Malformed => {
                ReasonCode::BadUserNameOrPassword
            }
            Refusal::Ticket => ReasonCode::ServerUnavailable,
            Refusal::Method => ReasonCode::BadAuthenticationMethod,
            Refusal::TooFast => ReasonCode::ConnectionRateExceeded,
            Refusal::Busy | Refusal::Unchecked => ReasonCode::ServerBusy,
            Refusal::Blocked | Refusal::AddressBlocked => ReasonCode::Banned,
            Refusal::Expired
            | Refusal::NotAuthorized
            | Refusal::Will
            | Refusal::Device
            | Refusal::DeviceDisabled
            | Refusal::OtherProduct
            | Refusal::NotPrivate => ReasonCode::NotAuthorized,
        }
    }
}
