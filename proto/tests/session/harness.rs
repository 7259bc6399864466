//! A test harness that drives a session with a simulated clock, and helpers to build packets and inspect actions.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use bytestring::ByteString;
use rollcall_proto::client_id::ClientIdBuf;
use rollcall_proto::codec::encode_publish;
use rollcall_proto::message::{Delivery, Message, OutgoingPublish, SubscriptionIds};
use rollcall_proto::packet::{
    Ack, ConnAck, Connect, Disconnect, Packet, PacketId, Publish, QoS, Subscribe, SubscribeOptions, Version, Will,
};
use rollcall_proto::properties::{ConnectProperties, DisconnectProperties, SubscribeProperties, WillProperties};
use rollcall_proto::reason::ReasonCode;
use rollcall_proto::session::{ConnectRequest, PublishToken, Session, SessionAction, SessionClose, SessionConfig};
use rollcall_proto::time::BootTime;
use rollcall_proto::topic::TopicNameBuf;

pub const ASSIGNED_CLIENT_ID: &str = "assigned-1";

pub fn test_config() -> SessionConfig {
    SessionConfig { assign_client_id: || ByteString::from_static(ASSIGNED_CLIENT_ID), ..SessionConfig::default() }
}

pub fn at_ms(ms: u64) -> BootTime {
    BootTime::from_millis(ms)
}

/// A session and its simulated clock.
pub struct SessionHarness {
    pub session: Session,
    pub now: BootTime,
}

impl SessionHarness {
    pub fn new(config: SessionConfig) -> Self {
        SessionHarness { session: Session::new(Arc::new(config), at_ms(0)), now: at_ms(0) }
    }

    /// Returns a session that is online with the client id `c`.
    pub fn online(version: Version, config: SessionConfig) -> Self {
        Self::online_as(connect_packet(version, "c"), config)
    }

    /// Returns a session that is online after this CONNECT.
    pub fn online_as(connect: Connect, config: SessionConfig) -> Self {
        let mut harness = SessionHarness::new(config);
        harness.claim(connect);
        let connack = harness.grant(false);
        assert_eq!(connack.reason, ReasonCode::Success);
        harness
    }

    pub fn handle(&mut self, packet: Packet) -> Vec<SessionAction> {
        self.session.handle_packet(packet, self.now);
        self.actions()
    }

    pub fn actions(&mut self) -> Vec<SessionAction> {
        std::iter::from_fn(|| self.session.poll_action()).collect()
    }

    /// Sends a CONNECT that must be valid, and returns the resulting claim request.
    pub fn claim(&mut self, connect: Connect) -> ConnectRequest {
        let actions = self.handle(Packet::Connect(Box::new(connect)));
        let [SessionAction::Claim(request)] = &actions[..] else { panic!("no claim: {actions:?}") };
        (**request).clone()
    }

    /// Accepts the connection, and returns its CONNACK.
    pub fn grant(&mut self, session_present: bool) -> ConnAck {
        self.session.accept_connection(session_present, self.now);
        expect_connack(&self.actions())
    }

    /// Sends a QoS 1 or 2 publish and returns its token.
    pub fn publish(&mut self, qos: QoS, id: u16) -> PublishToken {
        let actions = self.handle(publish_packet("t", qos, id));
        let [SessionAction::Publish { token: Some(token), .. }] = &actions[..] else {
            panic!("not published: {actions:?}")
        };
        *token
    }

    pub fn acknowledge(&mut self, token: PublishToken, code: ReasonCode) -> Vec<SessionAction> {
        self.session.acknowledge_publish(token, code);
        self.actions()
    }

    /// Advances the clock by `ms` milliseconds, fires the timer, and returns the resulting actions.
    pub fn advance(&mut self, ms: u64) -> Vec<SessionAction> {
        self.now = self.now + Duration::from_millis(ms);
        self.session.handle_timeout(self.now);
        self.actions()
    }
}

pub fn connect_packet(version: Version, client_id: &str) -> Connect {
    Connect {
        version,
        is_bridge: false,
        clean_start: true,
        keep_alive: 10,
        client_id: client_id.into(),
        username: None,
        password: None,
        will: None,
        properties: ConnectProperties::default(),
    }
}

pub fn will(topic: &str) -> Will {
    Will {
        topic: topic.into(),
        payload: Bytes::from_static(b"gone"),
        qos: QoS::AtMostOnce,
        retain: false,
        properties: WillProperties::default(),
    }
}

pub fn id(id: u16) -> PacketId {
    PacketId::new(id).unwrap()
}

/// Builds a PUBLISH. `packet_id` is ignored at QoS 0.
pub fn publish_packet(topic: &str, qos: QoS, packet_id: u16) -> Packet {
    Packet::Publish(Publish {
        dup: false,
        qos,
        retain: false,
        topic: topic.into(),
        packet_id: (qos != QoS::AtMostOnce).then(|| id(packet_id)),
        properties: None,
        payload: Bytes::from_static(b"p"),
    })
}

pub fn ack(packet_id: u16, reason: ReasonCode) -> Ack {
    Ack { packet_id: id(packet_id), reason, properties: None }
}

pub fn success_ack(packet_id: u16) -> Ack {
    ack(packet_id, ReasonCode::Success)
}

pub fn subscribe_packet(packet_id: u16, filters: &[&str]) -> Packet {
    Packet::Subscribe(Box::new(Subscribe {
        packet_id: id(packet_id),
        filters: filters.iter().map(|f| ((*f).into(), SubscribeOptions::default())).collect(),
        properties: SubscribeProperties::default(),
    }))
}

pub fn disconnect_packet(reason: ReasonCode) -> Packet {
    Packet::Disconnect(Box::new(Disconnect { reason, properties: DisconnectProperties::default() }))
}

pub fn message(payload: &'static str) -> Message {
    Message {
        topic: TopicNameBuf::from_validated("t"),
        payload: Bytes::from_static(payload.as_bytes()),
        qos: QoS::ExactlyOnce,
        retain: false,
        properties: None,
        publisher: ClientIdBuf::from_validated("p"),
        expires_at: None,
        retained_index: 0,
        recipient: None,
        username: "".into(),
    }
}

pub fn delivery(payload: &'static str, qos: QoS) -> Delivery {
    Delivery {
        message: Arc::new(message(payload)),
        qos,
        retain: false,
        dup: false,
        subscription_ids: SubscriptionIds::None,
        share: None,
        tracker: None,
    }
}

/// Returns the CONNACK, which must be the first action.
pub fn expect_connack(actions: &[SessionAction]) -> ConnAck {
    match actions.first() {
        Some(SessionAction::Send(Packet::ConnAck(connack))) => (**connack).clone(),
        _ => panic!("no CONNACK: {actions:?}"),
    }
}

/// Returns the close action, which must be the last one.
pub fn expect_close(actions: &[SessionAction]) -> SessionClose {
    match actions.last() {
        Some(SessionAction::Close(close)) => (**close).clone(),
        _ => panic!("not closed: {actions:?}"),
    }
}

/// Returns the reason code of the DISCONNECT that was sent, if any.
pub fn disconnect_code(actions: &[SessionAction]) -> Option<ReasonCode> {
    actions.iter().find_map(|action| match action {
        SessionAction::Send(Packet::Disconnect(disconnect)) => Some(disconnect.reason),
        _ => None,
    })
}

/// Returns the first reason string in the packets that were sent.
pub fn reason_string(actions: &[SessionAction]) -> Option<String> {
    let text = sent_packets(actions).into_iter().find_map(|packet| match packet {
        Packet::ConnAck(refusal) => refusal.properties.reason_string,
        Packet::PubAck(ack) | Packet::PubRec(ack) => ack.properties.and_then(|properties| properties.reason_string),
        Packet::SubAck(ack) => ack.properties.reason_string,
        Packet::Disconnect(disconnect) => disconnect.properties.reason_string,
        _ => None,
    });
    text.map(|text| text.to_string())
}

/// Returns the packets that were sent, except for PUBLISH.
pub fn sent_packets(actions: &[SessionAction]) -> Vec<Packet> {
    actions
        .iter()
        .filter_map(|a| if let SessionAction::Send(packet) = a { Some(packet.clone()) } else { None })
        .collect()
}

pub fn outgoing_publishes(actions: &[SessionAction]) -> Vec<OutgoingPublish> {
    actions.iter().filter_map(|a| if let SessionAction::Deliver(out) = a { Some(out.clone()) } else { None }).collect()
}

pub fn encode_outgoing(outgoing: &OutgoingPublish, version: Version) -> BytesMut {
    let mut bytes = BytesMut::new();
    encode_publish(&outgoing.parts(), version, &mut bytes).unwrap();
    bytes
}
