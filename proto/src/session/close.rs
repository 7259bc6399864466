//! Every way a connection ends.

use bytestring::ByteString;

use super::{SessionAction, SessionClose, CloseStage, Session, SessionStage};
use crate::codec::DecodeError;
use crate::packet::{ConnAck, Disconnect, Packet, Version};
use crate::properties::{ConnAckProperties, DisconnectProperties};
use crate::reason::{DisconnectReason, ReasonCode};

impl Session {
    /// The stream ended, or broke.
    pub fn handle_closed(&mut self) {
        self.close_silently(DisconnectReason::TcpClosed, None);
    }

    /// The client has closed the stream in the way that its transport has for that, without a DISCONNECT: its will is
    /// published all the same.
    pub fn handle_graceful_close(&mut self) {
        let reason = if self.stage == SessionStage::Online { DisconnectReason::Normal } else { DisconnectReason::TcpClosed };
        self.close_silently(reason, None);
    }

    /// What the client sent is no packet. `version` is what the decoder knows: of a CONNECT that is wrong after its
    /// level it is the only sign.
    pub fn handle_decode_error(&mut self, error: &DecodeError, version: Option<Version>) {
        match self.stage {
            SessionStage::Closed => {}
            SessionStage::Online => {
                // Only a CONNECT can ask for a version, and a second one is wrong whatever it asks for.
                let code = match error.reason_code() {
                    ReasonCode::UnsupportedProtocolVersion => ReasonCode::ProtocolError,
                    other => other,
                };
                self.disconnect_online(DisconnectReason::TcpClosed, code, with_reason_string(error.to_string()), Some("malformed packet"));
            }
            SessionStage::Authenticating | SessionStage::Claiming => {
                self.close_silently(DisconnectReason::TcpClosed, Some("malformed packet"));
            }
            SessionStage::AwaitConnect => {
                self.version = version.unwrap_or(Version::V311);
                if let DecodeError::BadWillTopic(connect) = error {
                    self.store_client_identity(connect);
                    self.refuse_connect(DisconnectReason::BadWillMessage, ReasonCode::TopicNameInvalid, None);
                } else {
                    self.refuse_connect(DisconnectReason::TcpClosed, error.reason_code(), Some("malformed packet"));
                }
            }
        }
    }

    /// The server ends the connection. A 5.0 client is told why: 0x9C "use another server" where there is a
    /// `server_reference`, else the reason's own code. A client whose claim is open is refused instead.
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

    /// The client has gone beyond a limit that ends its connection.
    pub fn disconnect_over_limit(&mut self, limit: &'static str) {
        let reason = DisconnectReason::TooManyConnections;
        self.disconnect_online(reason, reason.disconnect_code(), with_reason_string(limit), Some(limit));
    }

    /// The claim is not granted. `code` is for the CONNACK; 3.x clients get what comes nearest. A code that is no
    /// error counts as 0x80.
    pub fn refuse_connection(&mut self, reason: DisconnectReason, code: ReasonCode, server_reference: Option<ByteString>) {
        if self.stage == SessionStage::Claiming {
            let code = if code.is_error() { code } else { ReasonCode::UnspecifiedError };
            self.send_refusal(code, server_reference, None);
            self.close(reason, None, CloseStage::Refused, None);
        }
    }

    /// DISCONNECT from the client [MQTT 5.0 §3.14].
    pub(super) fn on_disconnect(&mut self, disconnect: Disconnect) {
        let expiry = disconnect.properties.session_expiry;
        if self.requested_expiry_secs == 0 && expiry.is_some_and(|seconds| seconds > 0) {
            return self.fail_protocol(ReasonCode::ProtocolError, "DISCONNECT revives a session that ends [MQTT-3.1.2-23]");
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

    /// The client broke the protocol.
    pub(super) fn fail_protocol(&mut self, code: ReasonCode, detail: &'static str) {
        self.disconnect_online(DisconnectReason::TcpClosed, code, with_reason_string(detail), Some(detail));
    }

    /// Ends an online connection with the reason's own code.
    pub(super) fn disconnect_with_reason(&mut self, reason: DisconnectReason) {
        self.disconnect_online(reason, reason.disconnect_code(), DisconnectProperties::default(), None);
    }

    /// Ends an online connection; 3.x has no DISCONNECT from the server.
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

    /// A CONNECT that does not come as far as a claim.
    pub(super) fn refuse_connect(&mut self, reason: DisconnectReason, code: ReasonCode, detail: Option<&'static str>) {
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

    /// Closes without a word to the client.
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
        session_expiry: Option<u32>,
    ) {
        self.stage = SessionStage::Closed;
        // A will exists from the CONNACK on [MQTT-3.1.2-7].
        let will = self.will.take().filter(|_| stage == CloseStage::Online);
        self.actions.push_back(SessionAction::SessionClose(Box::new(SessionClose { reason, detail, stage, will, session_expiry })));
    }
}

/// In words, for who reads the client's log.
fn with_reason_string(reason: impl Into<ByteString>) -> DisconnectProperties {
    DisconnectProperties { reason_string: Some(reason.into()), ..DisconnectProperties::default() }
}

/// What a CONNACK can say of the end of a connection that never was one: not all that a DISCONNECT can, and no success.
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

/// Whether a 3.x CONNACK has a return code that says something; otherwise the stream is just closed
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
