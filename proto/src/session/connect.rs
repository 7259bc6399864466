//! Validation of the CONNECT, negotiation of its parameters, and the successful CONNACK.

use bytestring::ByteString;

use super::authentication::AuthExchange;
use super::detach::{detach, detach_will};
use super::outbound::{InFlightWindow, OutboundState};
use super::{
    AuthenticationStart, ClientIdPolicy, ConnectRequest, KeepAliveOutOfRange, Session, SessionAction, SessionConfig,
    SessionStage, timers::IdleTimer,
};
use crate::client_id::ClientIdBuf;
use crate::delay::is_delayed;
use crate::packet::{ConnAck, Connect, Packet, PacketId, QoS, Version, Will};
use crate::properties::ConnAckProperties;
use crate::reason::{DisconnectReason, ReasonCode};
use crate::time::BootTime;
use crate::topic;

/// Why a CONNECT violates the listener's rules.
struct ConnectRejection {
    reason: DisconnectReason,
    code: ReasonCode,
    detail: Option<&'static str>,
}

impl ConnectRejection {
    fn new(reason: DisconnectReason, code: ReasonCode) -> Self {
        ConnectRejection { reason, code, detail: None }
    }
}

impl Session {
    pub(super) fn on_connect(&mut self, mut connect: Connect) {
        let mut parameters = None;
        if self.config.client_id_parameters
            && let Some((id, rest)) = split_client_id(&connect.client_id)
        {
            parameters = Some(rest.into());
            connect.client_id = id.into();
        }
        if self.config.retain_ignored
            && let Some(will) = &mut connect.will
        {
            will.retain = false;
        }
        self.store_client_identity(&connect);
        match self.check_connect(&connect, parameters.is_some()) {
            Ok(()) => self.request_claim(connect, parameters),
            Err(refusal) => self.refuse_invalid_connect(refusal.reason, refusal.code, refusal.detail),
        }
    }

    /// Stores the client's identity and limits. This precedes validation, because a refusal event also names the
    /// client.
    pub(super) fn store_client_identity(&mut self, connect: &Connect) {
        self.version = connect.version;
        self.is_bridge = connect.is_bridge;
        self.client_id = ClientIdBuf::from_validated(detach(&connect.client_id));
        self.username = connect.username.as_ref().map(detach);
        let p = &connect.properties;
        self.wants_problem_information = p.request_problem_information.unwrap_or(true);
        self.outbound = OutboundState::new(
            InFlightWindow::new(self.config.max_outbound_in_flight, p.receive_maximum),
            p.maximum_packet_size,
            p.topic_alias_maximum.unwrap_or(0).min(self.config.max_outbound_topic_aliases),
        );
    }

    fn check_connect(&mut self, connect: &Connect, has_parameters: bool) -> Result<(), ConnectRejection> {
        if connect.version == Version::V5 && !self.config.accepts_v5 {
            let detail = Some("the listener takes MQTT 3.1 and 3.1.1");
            let reason = DisconnectReason::TcpClosed;
            let code = ReasonCode::UnsupportedProtocolVersion;
            return Err(ConnectRejection { reason, code, detail });
        }
        if self.config.client_id_parameters && !has_parameters {
            return Err(ConnectRejection::new(DisconnectReason::ClientIdInvalid, ReasonCode::ClientIdentifierNotValid));
        }
        self.check_client_id(connect)?;
        if let Some(will) = &connect.will {
            // A tenant's prefix is assumed to count, because tenants can be switched on before the will is published.
            if self.config.delayed_publishing && is_delayed(&will.topic, true) {
                let detail = Some("a will cannot have a $delayed/ topic: use the Will Delay Interval of MQTT 5");
                let refusal = ConnectRejection::new(DisconnectReason::BadWillMessage, ReasonCode::TopicNameInvalid);
                return Err(ConnectRejection { detail, ..refusal });
            }
            check_will(will, &self.config)
                .map_err(|code| ConnectRejection::new(DisconnectReason::BadWillMessage, code))?;
        }
        self.negotiate_keep_alive(connect)
    }

    fn check_client_id(&mut self, connect: &Connect) -> Result<(), ConnectRejection> {
        let refusal = |reason| ConnectRejection::new(reason, ReasonCode::ClientIdentifierNotValid);
        if self.client_id.is_empty() {
            let may_be_assigned = match connect.version {
                Version::V31 => false,
                // [MQTT-3.1.3-8] of 3.1.1
                Version::V311 => connect.clean_start,
                Version::V5 => true,
            };
            if !may_be_assigned || self.config.client_id_required {
                return Err(refusal(DisconnectReason::ClientIdRequired));
            }
            self.client_id = ClientIdBuf::from_validated((self.config.assign_client_id)());
            self.connack_properties_mut().assigned_client_id = Some(self.client_id.clone().into_inner());
            return if self.client_id.is_empty() { Err(refusal(DisconnectReason::ClientIdRequired)) } else { Ok(()) };
        }
        if self.client_id.chars().count() > self.config.client_id_max_length {
            let detail = Some("the client id is longer than the listener's client_id_max_length");
            return Err(ConnectRejection { detail, ..refusal(DisconnectReason::ClientIdTooLong) });
        }
        match self.config.client_id_policy {
            ClientIdPolicy::Any if !self.client_id.chars().any(char::is_control) => Ok(()),
            ClientIdPolicy::Alphanumeric if self.client_id.bytes().all(|b| b.is_ascii_alphanumeric()) => Ok(()),
            ClientIdPolicy::Any | ClientIdPolicy::Alphanumeric => Err(refusal(DisconnectReason::ClientIdInvalid)),
        }
    }

    fn negotiate_keep_alive(&mut self, connect: &Connect) -> Result<(), ConnectRejection> {
        let requested = connect.keep_alive;
        let min = self.config.keep_alive_min_secs;
        let max = self.config.keep_alive_max_secs;
        // A keep alive of 0 is disabled, so it counts as longer than any other.
        let below = requested != 0 && requested < min;
        let above = if requested == 0 { max < u16::MAX } else { requested > max };
        self.keep_alive_secs = requested;
        if !below && !above {
            return Ok(());
        }
        match self.config.keep_alive_out_of_range {
            KeepAliveOutOfRange::Refuse => Err(ConnectRejection {
                reason: DisconnectReason::TcpClosed,
                code: ReasonCode::ImplementationSpecificError,
                detail: Some("keep alive outside the listener's range"),
            }),
            KeepAliveOutOfRange::Adjust => {
                let nearest = if below { min } else { max };
                if connect.version == Version::V5 {
                    self.connack_properties_mut().server_keep_alive = Some(nearest);
                    self.keep_alive_secs = nearest;
                } else if below {
                    self.keep_alive_secs = nearest;
                }
                Ok(())
            }
        }
    }

    /// Prepares the CONNACK properties and emits [`SessionAction::Claim`].
    fn request_claim(&mut self, connect: Connect, client_id_parameters: Option<ByteString>) {
        let limit = self.config.session_expiry_max_secs;
        let p = connect.properties;
        self.requested_expiry_secs = match (connect.version, connect.clean_start) {
            (Version::V5, _) => p.session_expiry.unwrap_or(0),
            (Version::V31 | Version::V311, true) => 0,
            (Version::V31 | Version::V311, false) => u32::MAX,
        };
        let session_expiry_secs = self.requested_expiry_secs.min(limit);
        let is_capped = session_expiry_secs != self.requested_expiry_secs;
        self.connack_properties_mut().session_expiry = is_capped.then_some(session_expiry_secs);
        if self.is_v5() {
            advertise_capabilities(&self.config.clone(), self.connack_properties_mut());
        }
        if !self.connack_fits_client() {
            let detail = Some("the client allows no packet as large as its CONNACK");
            return self.refuse_invalid_connect(DisconnectReason::TcpClosed, ReasonCode::PacketTooLarge, detail);
        }
        let will = connect.will.map(detach_will);
        self.will = will.clone().map(Box::new);
        let authentication = p.authentication_method.map(|method| {
            let method = detach(&method);
            self.auth_exchange = Some(Box::new(AuthExchange::new(method.clone())));
            AuthenticationStart { method, data: p.authentication_data.unwrap_or_default() }
        });
        // No timeout runs in this stage.
        self.stage = SessionStage::Claiming;
        let client_id_assigned = self.connack_properties_mut().assigned_client_id.is_some();
        self.actions.push_back(SessionAction::Claim(Box::new(ConnectRequest {
            client_id_parameters,
            client_id: self.client_id.clone().into_inner(),
            client_id_assigned,
            version: connect.version,
            clean_start: connect.clean_start,
            keep_alive_secs: self.keep_alive_secs,
            session_expiry_secs,
            username: self.username.clone(),
            password: connect.password,
            authentication,
            will,
            user_properties: p.user,
        })));
    }

    /// Returns whether the CONNACK fits the client's maximum packet size. It is checked before the claim, so that no
    /// session is claimed for a client that cannot be accepted.
    fn connack_fits_client(&self) -> bool {
        if self.outbound.max_packet_bytes().is_none() {
            return true;
        }
        let properties = self.connack_properties.as_deref().cloned().unwrap_or_default();
        self.fits_client(&Packet::ConnAck(Box::new(ConnAck {
            session_present: false,
            reason: ReasonCode::Success,
            properties,
        })))
    }

    /// Accepts the connection after its claim was granted: sends the CONNACK and starts the keep alive at `now`.
    pub fn accept_connection(&mut self, session_present: bool, now: BootTime) {
        self.send_connack(session_present, now);
    }

    /// Like [`Session::accept_connection`], for a persistent session. [`Session::restore_inbound_qos2`] must follow before
    /// the client's first QoS 2 packet is handled.
    pub fn accept_connection_with_inbox(&mut self, session_present: bool, now: BootTime) {
        if self.stage == SessionStage::Claiming {
            self.has_inbox = true;
            self.outbound.use_external_ids();
        }
        self.send_connack(session_present, now);
    }

    /// Restores the QoS 2 publishes from earlier connections whose PUBREL is outstanding. The packet ids must be sorted.
    pub fn restore_inbound_qos2(&mut self, awaiting_pubrel: impl IntoIterator<Item = PacketId>) {
        self.inbound.resume(awaiting_pubrel);
    }

    /// Declares that the client may have completed a publish that [`Session::restore_inbound_qos2`] has just
    /// restored, because stored data was lost. A PUBLISH with its id but without DUP is then a new message.
    pub fn mark_publish_possibly_completed(&mut self, id: PacketId) {
        self.inbound.mark_possibly_completed(id);
    }

    /// Adds a user property to the CONNACK, unless it would then exceed the client's maximum packet size.
    pub fn add_connack_property(&mut self, name: ByteString, value: ByteString) {
        self.connack_properties_mut().user.push(&name, &value);
        if !self.connack_fits_client() {
            self.connack_properties_mut().user.pop();
        }
    }

    pub(super) fn connack_properties_mut(&mut self) -> &mut ConnAckProperties {
        self.connack_properties.get_or_insert_default()
    }

    fn send_connack(&mut self, session_present: bool, now: BootTime) {
        if self.stage != SessionStage::Claiming {
            return;
        }
        self.stage = SessionStage::Online;
        let limit = (self.keep_alive_secs > 0).then(|| self.config.keep_alive_grace.idle_timeout(self.keep_alive_secs));
        self.idle_timer = IdleTimer::new(now, limit);
        let properties = self.connack_properties.take().map(|boxed| *boxed).unwrap_or_default();
        self.send(Packet::ConnAck(Box::new(ConnAck {
            // MQTT 3.1 has no Session Present flag.
            session_present: session_present && self.version != Version::V31,
            reason: ReasonCode::Success,
            properties,
        })));
    }
}

/// Sets the CONNACK properties for the server capabilities that differ from the protocol's defaults [MQTT 5.0
/// §3.2.2.3].
fn advertise_capabilities(config: &SessionConfig, p: &mut ConnAckProperties) {
    let receive_maximum = config.receive_maximum.get();
    p.receive_maximum = (receive_maximum < u16::MAX).then_some(receive_maximum);
    p.maximum_qos = (config.max_qos < QoS::ExactlyOnce).then_some(config.max_qos);
    p.retain_available = (!config.retain_available).then_some(false);
    p.maximum_packet_size = Some(config.max_packet_bytes);
    p.topic_alias_maximum = (config.topic_alias_maximum > 0).then_some(config.topic_alias_maximum);
    p.shared_subscription_available = (!config.shared_subscriptions_available).then_some(false);
}

fn check_will(will: &Will, config: &SessionConfig) -> Result<(), ReasonCode> {
    if topic::validate_name(&will.topic).is_err() || config.refuses_topic(&will.topic) {
        return Err(ReasonCode::TopicNameInvalid);
    }
    if topic::is_reserved(&will.topic) {
        return Err(ReasonCode::NotAuthorized);
    }
    if will.qos > config.max_qos {
        // [MQTT-3.2.2-12]
        return Err(ReasonCode::QoSNotSupported);
    }
    if will.retain && !config.retain_available {
        // [MQTT-3.2.2-13]
        return Err(ReasonCode::RetainNotSupported);
    }
    if will.properties.payload_format == Some(true) && std::str::from_utf8(&will.payload).is_err() {
        return Err(ReasonCode::PayloadFormatInvalid);
    }
    Ok(())
}

/// Splits `ID|NAME=VALUE,…|` into the id and the parameters. A value may contain a bar: in a browser, Alibaba's SDK
/// sends `lan=JS|WX`.
fn split_client_id(raw_client_id: &str) -> Option<(&str, &str)> {
    let (id, rest) = raw_client_id.split_once('|')?;
    let parameters = rest.strip_suffix('|')?;
    (!id.is_empty()).then_some((id, parameters))
}
