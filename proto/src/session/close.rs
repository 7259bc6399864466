//! All the ways in which a session closes, and the DISCONNECT or CONNACK that each sends.

use bytestring::ByteString;

use super::{CloseStage, Session, SessionAction, SessionClose, SessionStage};
use crate::codec::DecodeError;
use crate::packet::{ConnAck, Disconnect, Packet, Version};
use crate::properties::{ConnAckProperties, DisconnectProperties};
use crate::reason::{DisconnectReason, ReasonCode};

impl Session {
    /// Closes the session because its stream has ended or failed.
    pub fn handle_closed(&mut self) {
        self.close_silently(DisconnectReason::TcpClosed, None);
    }

    /// Closes a connection without a CONNECT, because a newer one needs its place.
    pub fn handle_evicted(&mut self) {
        self.close_silently(DisconnectReason::TcpClosed, Some("no CONNECT in time"));
    }

    /// Closes the session because the client used its transport's closing handshake without a DISCONNECT. That counts
    /// as a normal disconnect, but the will is still published.
    pub fn handle_graceful_close(&mut self) {
        let reason =
            if self.stage == SessionStage::Online { DisconnectReason::Normal } else { DisconnectReason::TcpClosed };
        self.close_silently(reason, None);
    }

    /// Closes the session because of a malformed packet. `version` is the decoder's, which is the only source for it if
    /// the CONNECT itself was malformed.
    pub fn handle_decode_error(&mut self, error: &DecodeError, version: Option<Version>) {
        match self.stage {
            SessionStage::Closed => {}
            SessionStage::Online => {
                // This error can only come from a second CONNECT, which is a protocol error in any version.
                let code = match error.reason_code() {
                    ReasonCode::UnsupportedProtocolVersion => ReasonCode::ProtocolError,
                    other => other,
                };
                self.disconnect_online(
                    DisconnectReason::TcpClosed,
                    code,
                    with_reason_string(error.to_string()),
                    Some("malformed packet"),
                );
            }
            SessionStage::Authenticating | SessionStage::Claiming => {
                self.close_silently(DisconnectReason::TcpClosed, Some("malformed packet"));
            }
            SessionStage::AwaitConnect => {
                self.version = version.unwrap_or(Version::V311);
                if let DecodeError::BadWillTopic(connect) = error {
                    self.store_client_identity(connect);
                    self.refuse_invalid_connect(DisconnectReason::BadWillMessage, ReasonCode::TopicNameInvalid, None);
                } else {
                    self.refuse_invalid_connect(
                        DisconnectReason::TcpClosed,
                        error.reason_code(),
                        Some("malformed packet"),
                    );
                }
            }
        }
    }

    /// Closes the session from the server side. An MQTT 5 client gets 0x9C "use another server" if there is a
    /// `server_reference`, and otherwise the code for `reason`. A client with a pending claim gets a refusing CONNACK
    /// instead.
    pub fn disconnect(&mut self, reason: DisconnectReason, server_reference: Option<ByteString>) {
        let code = if server_reference.is_some() { ReasonCode::UseAnotherServer } else { reason.disconnect_code() };
        match self.stage {
            SessionStage::Closed => {}
            SessionStage::AwaitConnect | SessionStage::Authenticating => self.close_silently(reason, None),
            SessionStage::Claiming => {
                self.send_refusal(to_connack_code(code), server_reference, None);
                self.close_silently(reason, None);
            }
            SessionStage::Online => {
                let properties = DisconnectProperties { server_reference, ..DisconnectProperties::default() };
                self.disconnect_online(reason, code, properties, None);
            }
        }
    }

    /// Disconnects a client that the server cannot serve. `cause` becomes the `detail` of the close.
    pub fn disconnect_after_failure(&mut self, cause: &'static str) {
        let reason = DisconnectReason::ServerInternalError;
        self.disconnect_online(reason, reason.disconnect_code(), DisconnectProperties::default(), Some(cause));
        // In any other stage, the client gets a CONNACK or nothing.
        self.disconnect(reason, None);
    }

    /// Disconnects a client that has exceeded a limit. `limit` describes it in the reason string.
    pub fn disconnect_over_limit(&mut self, limit: &'static str) {
        let reason = DisconnectReason::TooManyConnections;
        self.disconnect_online(reason, reason.disconnect_code(), with_reason_string(limit), Some(limit));
    }

    /// Disconnects a client whose window is full of messages that it has not acknowledged in time. MQTT has no other way
    /// to free it.
    pub fn disconnect_for_ack_timeout(&mut self) {
        const DETAIL: &str = "its window is full of messages that it has not acknowledged within ack_timeout";
        self.fail_protocol(ReasonCode::QuotaExceeded, DETAIL);
    }

    /// Refuses the connection with a CONNACK, in response to [`SessionAction::Claim`]. MQTT 3 clients get the nearest
    /// return code. A `code` that is not an error becomes 0x80.
    pub fn refuse_connection(
        &mut self,
        reason: DisconnectReason,
        code: ReasonCode,
        server_reference: Option<ByteString>,
    ) {
        if self.stage == SessionStage::Claiming {
            let code = if code.is_error() { code } else { ReasonCode::UnspecifiedError };
            self.send_refusal(code, server_reference, None);
            self.close(reason, None, CloseStage::Refused, None);
        }
    }

    /// Like [`Self::refuse_connection`] with Quota Exceeded. `reason` says which quota.
    pub fn refuse_connection_over_quota(&mut self, reason: ByteString) {
        if self.stage == SessionStage::Claiming {
            self.send_refusal(ReasonCode::QuotaExceeded, None, Some(reason));
            self.close(DisconnectReason::TooManyConnections, None, CloseStage::Refused, None);
        }
    }

    /// Handles the client's DISCONNECT [MQTT 5.0 §3.14].
    pub(super) fn on_disconnect(&mut self, disconnect: Disconnect) {
        let expiry = disconnect.properties.session_expiry;
        if self.requested_expiry_secs == 0 && expiry.is_some_and(|seconds| seconds > 0) {
            return self
                .fail_protocol(ReasonCode::ProtocolError, "DISCONNECT revives a session that ends [MQTT-3.1.2-23]");
        }
        if disconnect.properties.server_reference.is_some() {
            return self.fail_protocol(ReasonCode::ProtocolError, "a server reference from a client");
        }
        let expiry = expiry.map(|seconds| seconds.min(self.config.session_expiry_max_secs));
        if disconnect.reason == ReasonCode::Success {
            // [MQTT-3.14.4-3]
            self.will = None;
        }
        let (reason, detail) = if disconnect.reason.is_error() {
            (DisconnectReason::TcpClosed, Some("the client reported an error"))
        } else {
            (DisconnectReason::Normal, None)
        };
        self.close(reason, detail, CloseStage::Online, expiry);
    }

    /// Disconnects the client for a protocol violation.
    pub(super) fn fail_protocol(&mut self, code: ReasonCode, detail: &'static str) {
        self.disconnect_online(DisconnectReason::TcpClosed, code, with_reason_string(detail), Some(detail));
    }

    /// Disconnects an online client with the reason code that belongs to `reason`.
    pub(super) fn disconnect_with_reason(&mut self, reason: DisconnectReason) {
        self.disconnect_online(reason, reason.disconnect_code(), DisconnectProperties::default(), None);
    }

    /// Closes an online session. Only MQTT 5 clients are sent a DISCONNECT, because MQTT 3 has none from the server.
    pub(super) fn disconnect_online(
        &mut self,
        reason: DisconnectReason,
        code: ReasonCode,
        properties: DisconnectProperties,
        detail: Option<&'static str>,
    ) {
        if self.stage != SessionStage::Online {
            return;
        }
        if self.is_v5() {
            self.send(Packet::Disconnect(Box::new(Disconnect { reason: code, properties })));
        }
        self.close_silently(reason, detail);
    }

    /// Refuses a CONNECT that is invalid or violates the listener's rules.
    pub(super) fn refuse_invalid_connect(
        &mut self,
        reason: DisconnectReason,
        code: ReasonCode,
        detail: Option<&'static str>,
    ) {
        if self.is_v5() || has_v3_return_code(code) {
            self.send_refusal(code, None, detail.map(ByteString::from_static));
        }
        self.close_silently(reason, detail);
    }

    fn send_refusal(
        &mut self,
        reason: ReasonCode,
        server_reference: Option<ByteString>,
        reason_string: Option<ByteString>,
    ) {
        let properties = ConnAckProperties { server_reference, reason_string, ..ConnAckProperties::default() };
        self.send(Packet::ConnAck(Box::new(ConnAck { session_present: false, reason, properties })));
    }

    /// Closes the session without sending a packet.
    pub(super) fn close_silently(&mut self, reason: DisconnectReason, detail: Option<&'static str>) {
        let stage = match self.stage {
            SessionStage::Closed => return,
            SessionStage::AwaitConnect | SessionStage::Authenticating => CloseStage::BeforeClaim,
            SessionStage::Claiming => CloseStage::Claiming,
            SessionStage::Online => CloseStage::Online,
        };
        self.close(reason, detail, stage, None);
    }

    fn close(
        &mut self,
        reason: DisconnectReason,
        detail: Option<&'static str>,
        stage: CloseStage,
        session_expiry_secs: Option<u32>,
    ) {
        self.stage = SessionStage::Closed;
        // A will applies only after a successful CONNACK [MQTT-3.1.2-7].
        let will = self.will.take().filter(|_| stage == CloseStage::Online);
        self.actions.push_back(SessionAction::Close(Box::new(SessionClose {
            reason,
            detail,
            refusal: None,
            stage,
            will,
            session_expiry_secs,
        })));
    }
}

/// Returns DISCONNECT properties with a human-readable reason string.
fn with_reason_string(reason: impl Into<ByteString>) -> DisconnectProperties {
    DisconnectProperties { reason_string: Some(reason.into()), ..DisconnectProperties::default() }
}

/// Converts a DISCONNECT reason code for use in a refusing CONNACK. Success, unspecific errors and codes that a CONNACK
/// cannot carry become "server unavailable".
fn to_connack_code(code: ReasonCode) -> ReasonCode {
    let needs_fallback = !code.is_error()
        || matches!(
            code,
            ReasonCode::UnspecifiedError
                | ReasonCode::SessionTakenOver
                | ReasonCode::AdministrativeAction
                | ReasonCode::ServerShuttingDown
                | ReasonCode::KeepAliveTimeout
        );
    if needs_fallback { ReasonCode::ServerUnavailable } else { code }
}

/// Returns whether MQTT 3 has a CONNACK return code for this refusal. If not, the stream is closed without a CONNACK
/// [MQTT 3.1.1 §4.8].
fn has_v3_return_code(code: ReasonCode) -> bool {
    matches!(
        code,
        ReasonCode::UnsupportedProtocolVersion
            | ReasonCode::ClientIdentifierNotValid
            | ReasonCode::BadUserNameOrPassword
            | ReasonCode::NotAuthorized
            | ReasonCode::BadAuthenticationMethod
    )
}
