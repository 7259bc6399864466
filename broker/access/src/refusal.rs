//! The reasons for refusing or disconnecting a client, and their MQTT reason codes.

use rollcall_proto::reason::{DisconnectReason, ReasonCode};

/// Why the node refuses or disconnects a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The credentials are invalid, or missing where anonymous clients are not allowed.
    #[error("its credentials are not good, or it has none where anonymous clients are not allowed (access.anonymous)")]
    NotAuthenticated,
    /// The credentials cannot be checked right now. The client should retry later.
    #[error("it cannot be found out now who it is")]
    Busy,
    /// The password was not checked, because the client's address has had too many failed logins.
    #[error("too many wrong passwords have come from its address (access.wrong_burst): its own was not checked")]
    Unchecked,
    #[error("its token, signature or certificate has expired")]
    Expired,
    /// The listener does not offer the requested enhanced authentication method.
    #[error("no such authentication method")]
    Method,
    /// The connection rate limit is exceeded.
    #[error("more clients come than may in a second (connect_rate)")]
    TooFast,
    #[error("a block rule names the client")]
    Blocked,
    #[error("a block rule names its address")]
    AddressBlocked,
    #[error("the registry has it disabled")]
    Disabled,
    /// The client's entry was removed from the registry.
    #[error("the registry has it no longer")]
    Removed,
    /// The login of an Alibaba device is malformed.
    #[error("it gives no username DEVICE&PRODUCT, no password, or a sign method that there is not")]
    Malformed,
    /// The device is unknown, or its signature is invalid.
    #[error("there is no such device, or the signature is not by its secret")]
    Device,
    #[error("the registry has the device disabled")]
    DeviceDisabled,
    /// The device's `iotId` and `iotToken` are invalid or expired.
    #[error("its iotId and iotToken are not good, or no longer")]
    Ticket,
    #[error("it has asked for the host of another product")]
    OtherProduct,
    /// The login would send a device secret over a connection without TLS.
    #[error("a secret is given over TLS alone")]
    NotPrivate,
    #[error("no policy allows it")]
    NotAuthorized,
    /// The client may not publish its will.
    #[error("no policy allows its will")]
    Will,
}

impl Refusal {
    /// Returns the reason to report in the disconnect event.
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

    /// Returns the reason code to send in the CONNACK.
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
