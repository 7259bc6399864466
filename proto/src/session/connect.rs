//! From CONNECT to CONNACK.

use bytestring::ByteString;

use super::authentication::Exchange;
use super::detach::{detach, detach_will};
use super::outbound::Outbound;
use super::{
    Action, Authentication, ClientIdPolicy, ConnectRequest, KeepAliveOutside, Session, SessionConfig, Stage,
    timers::Clock,
};
use crate::packet::{ConnAck, Connect, Packet, PacketId, QoS, Version, Will};
use crate::properties::ConnAckProperties;
use crate::reason::{DisconnectReason, ReasonCode};
use crate::time::BootTime;
use crate::topic;

struct Refusal {
    reason: DisconnectReason,
    code: ReasonCode,
    detail: Option<&'static str>,
}

impl Refusal {
    fn new(reason: DisconnectReason, code: ReasonCode) -> Self {
        Refusal { reason, code, detail: None }
    }
}

impl Session {
    pub(super) fn on_connect(&mut self, mut connect: Connect) {
        let mut parameters = None;
        if self.config.client_id_parameters
            && let Some((id, rest)) = split_client_id(&connect.client_id)
        {
            connect.client_id = id.into();
            parameters = Some(rest.into());
        }
        if self.config.retain_ignored
            && let Some(will) = &mut connect.will
        {
            will.retain = false;
        }
        self.identify(&connect);
        match self.check_connect(&connect, parameters.is_some()) {
            Ok(()) => self.claim(connect, parameters),
            Err(refusal) => self.refuse_connect(refusal.reason, refusal.code, refusal.detail),
        }
    }

    /// Remembers who it is, also for the event that tells of a refusal.
    pub(super) fn identify(&mut self, connect: &Connect) {
        self.version = connect.version;
        self.is_bridge = connect.is_bridge;
        self.client_id = detach(&connect.client_id);
        self.username = connect.username.as_ref().map(detach);
        let p = &connect.properties;
        self.wants_reasons = p.request_problem_information.unwrap_or(true);
        self.outbound = Outbound::new(
            p.receive_maximum.map_or(u16::MAX, |m| m.max(1)).min(self.config.outbound_window.get()),
            p.maximum_packet_size,
            p.topic_alias_maximum.unwrap_or(0).min(self.config.topic_aliases_sent),
        );
    }

    fn check_connect(&mut self, connect: &Connect, has_parameters: bool) -> Result<(), Refusal> {
        if connect.version == Version::V5 && !self.config.takes_v5 {
            let detail = Some("the listener takes MQTT 3.1 and 3.1.1");
            let reason = DisconnectReason::TcpClosed;
            let code = ReasonCode::UnsupportedProtocolVersion;
            return Err(Refusal { reason, code, detail });
        }
        if self.config.client_id_parameters && !has_parameters {
            return Err(Refusal::new(DisconnectReason::ClientIdInvalid, ReasonCode::ClientIdentifierNotValid));
        }
        self.check_client_id(connect)?;
        if let Some(will) = &connect.will {
            check_will(will, &self.config).map_err(|code| Refusal::new(DisconnectReason::BadWillMessage, code))?;
        }
        self.settle_keep_alive(connect)
    }

    fn check_client_id(&mut self, connect: &Connect) -> Result<(), Refusal> {
        let refusal = |reason| Refusal::new(reason, ReasonCode::ClientIdentifierNotValid);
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
            self.client_id = (self.config.assign_client_id)();
            self.greeting().assigned_client_id = Some(self.client_id.clone());
            return if self.client_id.is_empty() { Err(refusal(DisconnectReason::ClientIdRequired)) } else { Ok(()) };
        }
        if self.client_id.chars().count() > self.config.client_id_max_length {
            let detail = Some("the client id is longer than the listener's client_id_max_length");
            return Err(Refusal { detail, ..refusal(DisconnectReason::ClientIdTooLong) });
        }
        match self.config.client_id_policy {
            ClientIdPolicy::Any if !self.client_id.chars().any(char::is_control) => Ok(()),
            ClientIdPolicy::Alphanumeric if self.client_id.bytes().all(|b| b.is_ascii_alphanumeric()) => Ok(()),
            ClientIdPolicy::Any | ClientIdPolicy::Alphanumeric => Err(refusal(DisconnectReason::ClientIdInvalid)),
        }
    }

    fn settle_keep_alive(&mut self, connect: &Connect) -> Result<(), Refusal> {
        let asked = connect.keep_alive;
        let min = self.config.keep_alive_min;
        let max = self.config.keep_alive_max;
        // 0 is no keep alive at all, the longest there is.
        let below = asked != 0 && asked < min;
        let above = if asked == 0 { max < u16::MAX } else { asked > max };
        self.keep_alive = asked;
        if !below && !above {
            return Ok(());
        }
        match self.config.keep_alive_outside {
            KeepAliveOutside::Refuse => Err(Refusal {
                reason: DisconnectReason::TcpClosed,
                code: ReasonCode::ImplementationSpecificError,
                detail: Some("keep alive outside the listener's range"),
            }),
            KeepAliveOutside::Adjust => {
                let nearest = if below { min } else { max };
                if connect.version == Version::V5 {
                    self.greeting().server_keep_alive = Some(nearest);
                    self.keep_alive = nearest;
                } else if below {
                    self.keep_alive = nearest;
                }
                Ok(())
            }
        }
    }

    fn claim(&mut self, connect: Connect, parameters: Option<ByteString>) {
        let limit = self.config.session_expiry_max;
        let p = connect.properties;
        self.asked_expiry = match (connect.version, connect.clean_start) {
            (Version::V5, _) => p.session_expiry.unwrap_or(0),
            (Version::V31 | Version::V311, true) => 0,
            (Version::V31 | Version::V311, false) => u32::MAX,
        };
        let session_expiry = self.asked_expiry.min(limit);
        let is_news = session_expiry != self.asked_expiry;
        self.greeting().session_expiry = is_news.then_some(session_expiry);
        if self.is_v5() {
            offer(&self.config.clone(), self.greeting());
        }
        if !self.can_be_greeted() {
            let detail = Some("the client allows no packet as large as its CONNACK");
            return self.refuse_connect(DisconnectReason::TcpClosed, ReasonCode::PacketTooLarge, detail);
        }
        let will = connect.will.map(detach_will);
        self.will = will.clone().map(Box::new);
        let authentication = p.authentication_method.map(|method| {
            let method = detach(&method);
            self.exchange = Some(Box::new(Exchange::new(method.clone())));
            Authentication { method, data: p.authentication_data.unwrap_or_default() }
        });
        // Nothing is timed until the claim is answered.
        self.stage = Stage::Claiming;
        let client_id_assigned = self.greeting().assigned_client_id.is_some();
        self.actions.push_back(Action::Claim(Box::new(ConnectRequest {
            parameters,
            client_id: self.client_id.clone(),
            client_id_assigned,
            version: connect.version,
            clean_start: connect.clean_start,
            keep_alive: self.keep_alive,
            session_expiry,
            username: self.username.clone(),
            password: connect.password,
            authentication,
            will,
            user: p.user,
        })));
    }

    /// Asked before the claim, so that nothing is claimed that nobody could be told of.
    fn can_be_greeted(&self) -> bool {
        if self.outbound.max_packet().is_none() {
            return true;
        }
        let properties = self.greeting.as_deref().cloned().unwrap_or_default();
        self.fits_client(&Packet::ConnAck(Box::new(ConnAck {
            session_present: false,
            reason: ReasonCode::Success,
            properties,
        })))
    }

    /// The claim is granted: the client is told, and its keep alive runs from `now`.
    pub fn claimed(&mut self, session_present: bool, now: BootTime) {
        self.greet(session_present, now);
    }

    /// As [`Session::claimed`], for a session with an inbox, which remembers what outlives a connection: `held` are the
    /// packet ids of QoS 2 messages whose PUBREL it still awaits, in their order.
    pub fn claimed_with_inbox(
        &mut self,
        session_present: bool,
        held: impl IntoIterator<Item = PacketId>,
        now: BootTime,
    ) {
        if self.stage == Stage::Claiming {
            self.has_inbox = true;
            self.outbound.leave_numbering();
            self.inbound.resume(held);
        }
        self.greet(session_present, now);
    }

    /// Adds a user property to the CONNACK, unless that would be too large for the client then.
    pub fn greet_with(&mut self, name: ByteString, value: ByteString) {
        self.greeting().user.push(&name, &value);
        if !self.can_be_greeted() {
            self.greeting().user.pop();
        }
    }

    pub(super) fn greeting(&mut self) -> &mut ConnAckProperties {
        self.greeting.get_or_insert_default()
    }

    fn greet(&mut self, session_present: bool, now: BootTime) {
        if self.stage != Stage::Claiming {
            return;
        }
        self.stage = Stage::Online;
        let limit = (self.keep_alive > 0).then(|| self.config.keep_alive_grace.limit(self.keep_alive));
        self.clock = Clock::new(now, limit);
        let properties = self.greeting.take().map(|greeting| *greeting).unwrap_or_default();
        self.send(Packet::ConnAck(Box::new(ConnAck {
            // 3.1 has no such flag.
            session_present: session_present && self.version != Version::V31,
            reason: ReasonCode::Success,
            properties,
        })));
    }
}

/// What a 5.0 client has to know because it differs from what absence would mean [MQTT 5.0 §3.2.2.3].
fn offer(config: &SessionConfig, p: &mut ConnAckProperties) {
    let receive_maximum = config.receive_maximum.get();
    p.receive_maximum = (receive_maximum < u16::MAX).then_some(receive_maximum);
    p.maximum_qos = (config.max_qos < QoS::ExactlyOnce).then_some(config.max_qos);
    p.retain_available = (!config.retain_available).then_some(false);
    p.maximum_packet_size = Some(config.max_packet);
    p.topic_alias_maximum = (config.topic_alias_maximum > 0).then_some(config.topic_alias_maximum);
    p.shared_subscription_available = (!config.shared_subscriptions).then_some(false);
}

fn check_will(will: &Will, config: &SessionConfig) -> Result<(), ReasonCode> {
    if topic::validate_name(&will.topic).is_err() {
        return Err(ReasonCode::TopicNameInvalid);
    }
    if topic::is_closed(&will.topic) {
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

/// `ID|NAME=VALUE,…|`. A value may have a bar in it: in a browser, the platform's own SDK sends `lan=JS|WX`.
fn split_client_id(written: &str) -> Option<(&str, &str)> {
    let (id, rest) = written.split_once('|')?;
    let parameters = rest.strip_suffix('|')?;
    (!id.is_empty()).then_some((id, parameters))
}
