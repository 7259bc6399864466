//! The session's handling of AUTH packets.

use bytes::Bytes;

use super::NextSender;
use crate::packet::{Auth, Packet};
use crate::properties::AuthProperties;
use crate::reason::{DisconnectReason, ReasonCode};
use crate::session::{Session, SessionAction, SessionStage};

impl Session {
    /// Sends an AUTH that asks the client to continue the exchange, before the CONNACK or during a re-authentication.
    pub fn send_challenge(&mut self, data: Bytes) {
        if self.send_auth(ReasonCode::ContinueAuthentication, Some(data), NextSender::Client)
            && self.stage == SessionStage::Claiming
        {
            self.stage = SessionStage::Authenticating;
        }
    }

    /// Completes the exchange successfully. `data` is sent in the CONNACK, or in an AUTH after a re-authentication.
    pub fn complete_authentication(&mut self, data: Option<Bytes>) {
        if self.stage == SessionStage::Claiming {
            if let Some(exchange) = &mut self.auth_exchange {
                exchange.next_sender = NextSender::Nobody;
                self.connack_properties_mut().authentication_method = Some(exchange.method.clone());
                self.connack_properties_mut().authentication_data = data;
            }
        } else {
            self.send_auth(ReasonCode::Success, data, NextSender::Nobody);
        }
    }

    /// Sends an AUTH if it is the server's turn. Returns whether it did.
    fn send_auth(&mut self, reason: ReasonCode, authentication_data: Option<Bytes>, next: NextSender) -> bool {
        let Some(exchange) = self.auth_exchange.as_mut().filter(|exchange| exchange.next_sender == NextSender::Server)
        else {
            return false;
        };
        exchange.next_sender = next;
        // [MQTT-4.12.0-5]
        let authentication_method = Some(exchange.method.clone());
        let properties = AuthProperties { authentication_method, authentication_data, ..AuthProperties::default() };
        self.send(Packet::Auth(Box::new(Auth { reason, properties })));
        true
    }

    /// Handles a packet that arrives while a challenge is open before the CONNACK.
    pub(in crate::session) fn on_packet_while_authenticating(&mut self, packet: Packet) {
        if let Packet::Auth(auth) = packet {
            return self.on_auth(*auth);
        }
        let is_disconnect = matches!(packet, Packet::Disconnect(_));
        let detail = (!is_disconnect).then_some("neither AUTH nor DISCONNECT before the CONNACK [MQTT-3.1.2-30]");
        self.close_silently(DisconnectReason::TcpClosed, detail);
    }

    pub(in crate::session) fn on_auth(&mut self, auth: Auth) {
        let method = auth.properties.authentication_method;
        let Some(exchange) = self.auth_exchange.as_mut().filter(|exchange| method.as_ref() == Some(&exchange.method))
        else {
            return self.fail_authentication("AUTH without the method of the CONNECT [MQTT-4.12.0-7]");
        };
        let is_reauthentication = match (auth.reason, exchange.next_sender) {
            (ReasonCode::ContinueAuthentication, NextSender::Client) => false,
            (ReasonCode::ReAuthenticate, NextSender::Nobody) => true,
            (_, _) => return self.fail_authentication("an AUTH that is not due"),
        };
        exchange.next_sender = NextSender::Server;
        if self.stage == SessionStage::Authenticating {
            self.stage = SessionStage::Claiming;
        }
        let data = auth.properties.authentication_data.unwrap_or_default();
        self.actions.push_back(SessionAction::Authenticate { data, is_reauthentication });
    }

    fn fail_authentication(&mut self, detail: &'static str) {
        if self.stage == SessionStage::Online {
            self.fail_protocol(ReasonCode::ProtocolError, detail);
        } else {
            self.refuse_invalid_connect(DisconnectReason::TcpClosed, ReasonCode::ProtocolError, Some(detail));
        }
    }
}
