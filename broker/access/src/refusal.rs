//! The reasons for refusing or disconnecting a client, and their MQTT reason codes.

use rollcall_proto::reason::{DisconnectReason, ReasonCode};

/// Why the node refuses or disconnects a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The credentials are invalid, or missing where anonymous clients are not allowed.
    #[error("invalid credentials, or none where anonymous clients are not allowed (access.anonymous)")]
    NotAuthenticated,
    /// The credentials cannot be checked right now. The client should retry later.
    #[error("authentication is temporarily unavailable")]
    Busy,
    /// The password was not checked, because too many others were wrong for this user from this address.
    #[error("too many failed logins from this address (access.failed_login_burst): the password was not checked")]
    TooManyFailedLogins,
    #[error("the token, signature or certificate has expired")]
    Expired,
    /// The listener does not offer the requested enhanced authentication method.
    #[error("no such authentication method")]
    UnsupportedMethod,
    /// The connection rate limit is exceeded.
    #[error("connection rate limit exceeded (connect_rate)")]
    ConnectRateExceeded,
    #[error("a block rule matches the client")]
    Blocked,
    #[error("a block rule matches the client's address")]
    AddressBlocked,
    #[error("the client is disabled in the registry")]
    Disabled,
    /// The client's entry was removed from the registry.
    #[error("the client was removed from the registry")]
    Removed,
    /// The login of an Alibaba device is malformed.
    #[error("malformed device login: expected the username DEVICE&PRODUCT, a password and a known sign method")]
    MalformedDeviceLogin,
    /// The device is unknown, or its signature is invalid.
    #[error("unknown device or invalid signature")]
    InvalidDeviceCredentials,
    #[error("the device is disabled in the registry")]
    DeviceDisabled,
    /// The device's `iotId` and `iotToken` are invalid or expired.
    #[error("invalid or expired iotId and iotToken")]
    InvalidDeviceToken,
    #[error("the requested host belongs to another product")]
    OtherProduct,
    /// The login would send a device secret over a connection without TLS.
    #[error("a device secret is only sent over TLS")]
    TlsRequired,
    #[error("no policy allows the client to connect")]
    NotAuthorized,
    /// The client may not publish its will.
    #[error("no policy allows the client's will")]
    WillNotAuthorized,
}

impl Refusal {
    /// Returns the reason to report in the disconnect event.
    pub fn disconnect_reason(self) -> DisconnectReason {
        match self {
            Refusal::NotAuthenticated
            | Refusal::Disabled
            | Refusal::Removed
            | Refusal::UnsupportedMethod
            | Refusal::MalformedDeviceLogin
            | Refusal::InvalidDeviceCredentials
            | Refusal::DeviceDisabled
            | Refusal::InvalidDeviceToken
            | Refusal::OtherProduct
            | Refusal::TlsRequired => DisconnectReason::NotAuthenticated,
            Refusal::Expired => DisconnectReason::AuthenticationExpired,
            Refusal::ConnectRateExceeded | Refusal::TooManyFailedLogins => DisconnectReason::TooManyConnections,
            Refusal::Busy => DisconnectReason::ServerInternalError,
            Refusal::Blocked | Refusal::AddressBlocked | Refusal::NotAuthorized => DisconnectReason::NotAuthorized,
            Refusal::WillNotAuthorized => DisconnectReason::BadWillMessage,
        }
    }

    /// Returns the reason code to send in the CONNACK.
    pub fn connack_reason_code(self) -> ReasonCode {
        match self {
            Refusal::NotAuthenticated | Refusal::Disabled | Refusal::Removed | Refusal::MalformedDeviceLogin => {
                ReasonCode::BadUserNameOrPassword
            }
            Refusal::Busy | Refusal::InvalidDeviceToken => ReasonCode::ServerUnavailable,
            Refusal::UnsupportedMethod => ReasonCode::BadAuthenticationMethod,
            Refusal::ConnectRateExceeded => ReasonCode::ConnectionRateExceeded,
            Refusal::TooManyFailedLogins => ReasonCode::ServerBusy,
            Refusal::Blocked | Refusal::AddressBlocked => ReasonCode::Banned,
            Refusal::Expired
            | Refusal::NotAuthorized
            | Refusal::WillNotAuthorized
            | Refusal::InvalidDeviceCredentials
            | Refusal::DeviceDisabled
            | Refusal::OtherProduct
            | Refusal::TlsRequired => ReasonCode::NotAuthorized,
        }
    }
}
