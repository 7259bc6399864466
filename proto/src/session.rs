//! The MQTT session protocol of one network connection, from CONNECT to the end, without any I/O.

mod action;
mod aliases;
mod authentication;
mod config;
mod connect;
mod detach;
mod close;
mod inbound;
mod outbound;
mod request;
mod send;
mod timers;

use std::collections::VecDeque;
use std::sync::Arc;

use bytestring::ByteString;

pub use action::{
    SessionAction, AuthenticationStart, SessionClose, CloseStage, ConnectRequest, DeliveryOutcome, DropReason, PublishToken, SubscribeRequest,
    UnsubscribeRequest,
};
pub use config::{ClientIdPolicy, KeepAliveGrace, KeepAliveOutOfRange, OverflowPolicy, SessionConfig};

use crate::packet::{Packet, Version, Will};
use crate::properties::ConnAckProperties;
use crate::reason::{DisconnectReason, ReasonCode};
use crate::time::BootTime;
use authentication::AuthExchange;
use inbound::InboundState;
use outbound::OutboundState;
use request::SubscriptionRequests;
use timers::IdleTimer;

/// The server's side of one connection.
///
/// It does nothing by itself. The shell around it
/// - tells it what happened: `handle_*` (a packet, a decode error, the end of the stream, the time),
/// - answers what it asked: `claimed`, `refused`, `published`, `subscribed`, `unsubscribed`, `challenge`, `authenticated`,
/// - gives it messages for the client (`deliver`) or ends it (`disconnect`),
/// - slows it down: `hold`, `release`, `set_congested`,
///
/// and after every such call carries out all of `poll_action`. `poll_timeout` says when `handle_timeout` is due; a
/// packet only ever moves that later, so a timer once set need not be moved before it fires.
///
/// After [`SessionAction::SessionClose`] every call is without effect.
#[derive(Debug)]
pub struct Session {
    config: Arc<SessionConfig>,
    stage: SessionStage,
    version: Version,
    /// See [`crate::packet::Connect::is_bridge`].
    is_bridge: bool,
    client_id: ByteString,
    username: Option<ByteString>,
    will: Option<Box<Will>>,
    /// Seconds, as the client's CONNECT asked.
    requested_expiry_secs: u32,
    /// Seconds.
    keep_alive_secs: u16,
    /// What the CONNACK will say if the claim is granted.
    connack_properties: Option<Box<ConnAckProperties>>,
    /// The session outlives its connections, and what it sends and receives above QoS 0 is recorded.
    has_inbox: bool,
    /// Acknowledgements may say more than their code.
    wants_problem_information: bool,
    /// For a client that authenticates by a method.
    auth_exchange: Option<Box<AuthExchange>>,
    idle_timer: IdleTimer,
    inbound: InboundState,
    requests: SubscriptionRequests,
    outbound: OutboundState,
    actions: VecDeque<SessionAction>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SessionStage {
    AwaitConnect,
    /// The client owes an AUTH before its claim goes on.
    Authenticating,
    Claiming,
    Online,
    Closed,
}

impl Session {
    /// For a connection accepted at `now`.
    pub fn new(config: Arc<SessionConfig>, now: BootTime) -> Self {
        Session {
            stage: SessionStage::AwaitConnect,
            version: Version::V311,
            is_bridge: false,
            client_id: ByteString::new(),
            username: None,
            will: None,
            requested_expiry_secs: 0,
            keep_alive_secs: 0,
            connack_properties: None,
            has_inbox: false,
            wants_problem_information: true,
            auth_exchange: None,
            idle_timer: IdleTimer::new(now, Some(config.connect_timeout)),
            inbound: InboundState::default(),
            requests: SubscriptionRequests::default(),
            outbound: OutboundState::default(),
            actions: VecDeque::new(),
            config,
        }
    }

    /// A packet from the client.
    pub fn handle_packet(&mut self, packet: Packet, now: BootTime) {
        match self.stage {
            SessionStage::Closed => {}
            SessionStage::AwaitConnect => match packet {
                Packet::Connect(connect) => self.on_connect(*connect),
                Packet::PingReq => self.close_silently(DisconnectReason::PingWithoutConnect, None),
                Packet::ConnAck(_)
                | Packet::Publish(_)
                | Packet::PubAck(_)
                | Packet::PubRec(_)
                | Packet::PubRel(_)
                | Packet::PubComp(_)
                | Packet::Subscribe(_)
                | Packet::SubAck(_)
                | Packet::Unsubscribe(_)
                | Packet::UnsubAck(_)
                | Packet::PingResp
                | Packet::Disconnect(_)
                | Packet::Auth(_) => self.close_silently(DisconnectReason::TcpClosed, Some("the first packet is no CONNECT")),
            },
            SessionStage::Authenticating => self.on_packet_while_authenticating(packet),
            SessionStage::Claiming => {
                self.close_silently(DisconnectReason::ServerInternalError, Some("a packet was handled before the claim was"));
            }
            SessionStage::Online => {
                self.idle_timer.touch(now);
                self.on_packet(packet, now);
            }
        }
    }

    fn on_packet(&mut self, packet: Packet, now: BootTime) {
        match packet {
            Packet::Publish(publish) => self.on_publish(publish, now),
            Packet::PubAck(ack) => self.on_puback(&ack, now),
            Packet::PubRec(ack) => self.on_pubrec(&ack, now),
            Packet::PubRel(ack) => self.on_pubrel(&ack),
            Packet::PubComp(ack) => self.on_pubcomp(&ack, now),
            Packet::Subscribe(subscribe) => self.on_subscribe(*subscribe),
            Packet::Unsubscribe(unsubscribe) => self.on_unsubscribe(*unsubscribe),
            Packet::PingReq => self.send(Packet::PingResp),
            Packet::Disconnect(disconnect) => self.on_disconnect(*disconnect),
            Packet::Connect(_) => self.fail_protocol(ReasonCode::ProtocolError, "a second CONNECT [MQTT-3.1.0-2]"),
            Packet::Auth(auth) => self.on_auth(*auth),
            Packet::ConnAck(_) | Packet::SubAck(_) | Packet::UnsubAck(_) | Packet::PingResp => {
                self.fail_protocol(ReasonCode::ProtocolError, "a packet that only a server sends");
            }
        }
    }

    /// The time is `now`.
    pub fn handle_timeout(&mut self, now: BootTime) {
        if self.poll_timeout().is_none_or(|at| now < at) {
            return;
        }
        match self.stage {
            SessionStage::AwaitConnect => self.close_silently(DisconnectReason::TcpClosed, Some("no CONNECT in time")),
            SessionStage::Authenticating => self.close_silently(DisconnectReason::TcpClosed, Some("no AUTH in time")),
            SessionStage::Online => self.disconnect_with_reason(DisconnectReason::KeepAliveTimeout),
            SessionStage::Claiming | SessionStage::Closed => {}
        }
    }

    /// When [`Session::handle_timeout`] is due; `None` while nothing is timed.
    pub fn poll_timeout(&self) -> Option<BootTime> {
        match self.stage {
            SessionStage::AwaitConnect | SessionStage::Authenticating | SessionStage::Online => self.idle_timer.deadline(),
            SessionStage::Claiming | SessionStage::Closed => None,
        }
    }

    /// What is to be done next.
    pub fn poll_action(&mut self) -> Option<SessionAction> {
        self.actions.pop_front()
    }

    /// Whether the client's next packet should be read now. While it is false, leave the bytes where they are: an
    /// answer is outstanding, or the client has more waiting than it may. Never ignore it while a claim is open.
    pub fn accepts_packets(&self) -> bool {
        match self.stage {
            SessionStage::AwaitConnect | SessionStage::Authenticating => true,
            SessionStage::Claiming | SessionStage::Closed => false,
            SessionStage::Online => {
                self.requests.len() < self.config.max_pending_requests
                    && self.inbound.pending_ack_count() < usize::from(self.config.receive_maximum.get())
            }
        }
    }

    /// The shell stops reading from this client: its keep alive stands still until [`Session::release`].
    pub fn pause_keep_alive(&mut self, now: BootTime) {
        self.idle_timer.pause(now);
    }

    pub fn resume_keep_alive(&mut self, now: BootTime) {
        self.idle_timer.resume(now);
    }

    /// Gives back the memory of queues that are empty, for a connection that idles.
    pub fn trim(&mut self) {
        if self.actions.is_empty() {
            self.actions = VecDeque::new();
        }
        self.inbound.trim();
        self.requests.trim();
        self.outbound.trim();
    }

    pub fn is_closed(&self) -> bool {
        self.stage == SessionStage::Closed
    }

    pub fn is_online(&self) -> bool {
        self.stage == SessionStage::Online
    }

    /// How to encode for this client: 3.1.1 until its CONNECT said otherwise.
    pub fn version(&self) -> Version {
        self.version
    }

    /// Empty until a CONNECT gave it; then also that of a client that was refused.
    pub fn client_id(&self) -> &ByteString {
        &self.client_id
    }

    pub fn username(&self) -> Option<&ByteString> {
        self.username.as_ref()
    }

    /// For a client that does not know its own yet.
    pub fn set_client_id(&mut self, client_id: ByteString) {
        self.client_id = client_id;
    }

    /// The client's credentials say better than its CONNECT who it is.
    pub fn set_username(&mut self, username: Option<ByteString>) {
        self.username = username;
    }

    /// The method of enhanced authentication, where the client's CONNECT named one.
    pub fn authentication_method(&self) -> Option<&ByteString> {
        self.auth_exchange.as_ref().map(|auth_exchange| &auth_exchange.method)
    }

    /// When the client's last packet came.
    pub fn last_packet_at(&self) -> BootTime {
        self.idle_timer.last_seen()
    }

    /// Seconds; 0 is none.
    pub fn keep_alive_secs(&self) -> u16 {
        self.keep_alive_secs
    }

    /// Messages waiting for a place in the client's window.
    pub fn queued(&self) -> usize {
        self.outbound.queued()
    }

    /// QoS 1 and 2 messages sent and not yet acknowledged.
    pub fn in_flight(&self) -> usize {
        self.outbound.in_flight()
    }

    fn is_v5(&self) -> bool {
        self.version == Version::V5
    }
}
