//! The server-side MQTT state machine of one connection, from CONNECT to close, without any I/O.

mod action;
mod aliases;
mod authentication;
mod close;
mod config;
mod connect;
mod detach;
mod inbound;
mod outbound;
mod request;
mod send;
mod tenant;
mod timers;

use std::collections::VecDeque;
use std::sync::Arc;

use bytestring::ByteString;

pub use action::{
    AuthenticationStart, CloseStage, ConnectRequest, DeliveryOutcome, DropReason, PublishToken, SessionAction,
    SessionClose, SubscribeRequest, UnsubscribeRequest,
};
pub use config::{ClientIdPolicy, KeepAliveGrace, KeepAliveOutOfRange, OverflowPolicy, SessionConfig};
pub use detach::detach_message;
pub use outbound::FIRST_GROUP_PACKET_ID;
pub use tenant::FullNameTooLong;

use crate::client_id::ClientIdBuf;
use crate::packet::{Packet, Version, Will};
use crate::properties::ConnAckProperties;
use crate::reason::{DisconnectReason, ReasonCode};
use crate::time::BootTime;
use authentication::AuthExchange;
use inbound::InboundState;
use outbound::OutboundState;
use request::SubscriptionRequests;
use timers::IdleTimer;

/// The server-side protocol state of one MQTT connection.
///
/// It does no I/O and reads no clock. The caller drives it by
///
/// - reporting input with the `handle_*` methods: a packet, a decode error, the end of the stream, or a timeout,
/// - holding a packet back until [`Session::has_answered_all`], unless [`Session::can_pipeline`] allows it earlier,
/// - responding to its actions, as each [`SessionAction`] describes,
/// - passing messages to [`Session::deliver`], or closing it with [`Session::disconnect`],
/// - applying flow control with [`Session::pause_keep_alive`] and [`Session::set_congested`].
///
/// After each such call, the caller must execute all actions from [`Session::poll_action`]. [`Session::poll_timeout`]
/// says when to call [`Session::handle_timeout`]. A packet only ever postpones that, so an armed timer does not need to
/// be moved before it fires.
///
/// After [`SessionAction::Close`], all calls have no effect.
#[derive(Debug)]
pub struct Session {
    config: Arc<SessionConfig>,
    stage: SessionStage,
    version: Version,
    /// See [`crate::packet::Connect::is_bridge`].
    is_bridge: bool,
    /// The full name, once the session is in a tenant.
    client_id: ClientIdBuf,
    tenant: Option<Box<tenant::SessionTenant>>,
    username: Option<ByteString>,
    will: Option<Box<Will>>,
    /// The session expiry interval that the CONNECT requested.
    requested_expiry_secs: u32,
    /// The negotiated keep alive, or 0 if it is disabled.
    keep_alive_secs: u16,
    /// The properties for the CONNACK, until it is sent.
    connack_properties: Option<Box<ConnAckProperties>>,
    /// Whether the session is persistent, so that its QoS 1 and 2 state is committed to an inbox.
    has_inbox: bool,
    /// Whether acknowledgements may carry a reason string (Request Problem Information).
    wants_problem_information: bool,
    /// Set if the client uses enhanced authentication.
    auth_exchange: Option<Box<AuthExchange>>,
    idle_timer: IdleTimer,
    inbound: InboundState,
    requests: SubscriptionRequests,
    outbound: OutboundState,
    actions: VecDeque<SessionAction>,
}

/// The lifecycle stage of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SessionStage {
    AwaitConnect,
    /// Waiting for the client's next AUTH, before the CONNACK.
    Authenticating,
    /// Waiting for the caller to accept or refuse the connection.
    Claiming,
    Online,
    Closed,
}

impl Session {
    /// Creates the session for a connection that was accepted at `now`.
    pub fn new(config: Arc<SessionConfig>, now: BootTime) -> Self {
        Session {
            stage: SessionStage::AwaitConnect,
            version: Version::V311,
            is_bridge: false,
            client_id: ClientIdBuf::EMPTY,
            tenant: None,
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

    /// Handles a packet received from the client at `now`.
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
                | Packet::Auth(_) => {
                    self.close_silently(DisconnectReason::TcpClosed, Some("the first packet is no CONNECT"))
                }
            },
            SessionStage::Authenticating => self.on_packet_while_authenticating(packet),
            SessionStage::Claiming => {
                self.close_silently(
                    DisconnectReason::ServerInternalError,
                    Some("a packet was handled before the claim was"),
                );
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

    /// Closes the session if its CONNECT, AUTH or keep alive deadline has passed at `now`.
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

    /// Returns when to call [`Session::handle_timeout`], or `None` if no timer is running.
    pub fn poll_timeout(&self) -> Option<BootTime> {
        match self.stage {
            SessionStage::AwaitConnect | SessionStage::Authenticating | SessionStage::Online => {
                self.idle_timer.deadline()
            }
            SessionStage::Claiming | SessionStage::Closed => None,
        }
    }

    /// Returns the next action for the caller to execute.
    #[inline]
    pub fn poll_action(&mut self) -> Option<SessionAction> {
        self.actions.pop_front()
    }

    /// Returns whether the caller should pass in the client's next packet. It is `false` while a claim is pending or
    /// too many requests await their acknowledgement. Passing a packet during a claim closes the session.
    #[inline]
    pub fn accepts_packets(&self) -> bool {
        match self.stage {
            SessionStage::AwaitConnect | SessionStage::Authenticating => true,
            SessionStage::Claiming | SessionStage::Closed => false,
            SessionStage::Online => {
                self.requests.has_capacity(self.config.max_pending_requests)
                    && self.inbound.pending_ack_count() < usize::from(self.config.receive_maximum.get())
            }
        }
    }

    /// Returns whether every packet so far has its answer.
    pub fn has_answered_all(&self) -> bool {
        !self.has_pending_requests() && self.inbound.pending_ack_count() == 0 && !self.outbound.has_uncommitted_pubrec()
    }

    /// Returns whether a SUBSCRIBE or UNSUBSCRIBE awaits its acknowledgement.
    pub fn has_pending_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Returns whether handling `packet` while earlier ones are unanswered looks the same to the client as handling it
    /// after them. That holds within a run of valid publishes, of SUBSCRIBEs or of UNSUBSCRIBEs.
    #[inline]
    pub fn can_pipeline(&self, packet: &Packet) -> bool {
        match packet {
            Packet::Publish(publish) => !self.has_pending_requests() && self.can_pipeline_publish(publish),
            Packet::PubRel(pubrel) => !self.has_pending_requests() && self.inbound.awaits_pubrel(pubrel.packet_id),
            Packet::Subscribe(subscribe) => self.can_pipeline_subscribe(subscribe),
            Packet::Unsubscribe(unsubscribe) => self.can_pipeline_unsubscribe(unsubscribe),
            Packet::Connect(_)
            | Packet::ConnAck(_)
            | Packet::PubAck(_)
            | Packet::PubRec(_)
            | Packet::PubComp(_)
            | Packet::SubAck(_)
            | Packet::UnsubAck(_)
            | Packet::PingReq
            | Packet::PingResp
            | Packet::Disconnect(_)
            | Packet::Auth(_) => false,
        }
    }

    /// Restarts the keep alive for a packet that the caller holds back.
    pub fn record_packet(&mut self, now: BootTime) {
        self.idle_timer.touch(now);
    }

    /// Extends the keep alive for received bytes, so that it does not expire within a large packet on a slow link.
    pub fn record_progress(&mut self, bytes: u32, now: BootTime) {
        if self.stage == SessionStage::Online {
            self.idle_timer.credit(bytes, now);
        }
    }

    pub fn is_keep_alive_paused(&self) -> bool {
        self.idle_timer.is_paused()
    }

    /// Pauses the keep alive timer, because the caller has stopped reading from the client.
    pub fn pause_keep_alive(&mut self, now: BootTime) {
        self.idle_timer.pause(now);
    }

    /// Resumes the keep alive timer after [`Session::pause_keep_alive`].
    pub fn resume_keep_alive(&mut self, now: BootTime) {
        self.idle_timer.resume(now);
    }

    /// Frees the memory of empty queues, so that an idle connection stays small.
    pub fn trim(&mut self) {
        if self.actions.is_empty() {
            self.actions = VecDeque::new();
        }
        self.inbound.trim();
        self.outbound.trim();
    }

    pub fn is_closed(&self) -> bool {
        self.stage == SessionStage::Closed
    }

    /// Returns whether the session waits for the caller to accept or refuse the connection.
    pub fn is_claiming(&self) -> bool {
        self.stage == SessionStage::Claiming
    }

    pub fn is_online(&self) -> bool {
        self.stage == SessionStage::Online
    }

    /// Returns the protocol version to encode with. It is 3.1.1 until a CONNECT has set it.
    pub fn version(&self) -> Version {
        self.version
    }

    /// Returns the client id, which is empty before the CONNECT. It is also set for a refused client.
    pub fn client_id(&self) -> &ClientIdBuf {
        &self.client_id
    }

    pub fn username(&self) -> Option<&ByteString> {
        self.username.as_ref()
    }

    /// Replaces the client id with one that authentication has determined.
    pub fn set_client_id(&mut self, client_id: ClientIdBuf) {
        self.client_id = client_id;
    }

    /// Replaces the username from the CONNECT with the one that authentication has determined.
    pub fn set_username(&mut self, username: Option<ByteString>) {
        self.username = username;
    }

    /// Returns the enhanced authentication method, if the CONNECT named one.
    pub fn authentication_method(&self) -> Option<&ByteString> {
        self.auth_exchange.as_ref().map(|auth_exchange| &auth_exchange.method)
    }

    /// Returns when the client's last packet arrived, plus any time for which the keep alive has been paused since.
    pub fn last_packet_at(&self) -> BootTime {
        self.idle_timer.last_seen()
    }

    /// Returns the negotiated keep alive, or 0 if it is disabled.
    pub fn keep_alive_secs(&self) -> u16 {
        self.keep_alive_secs
    }

    /// Returns the number of messages that wait for space in the send window.
    pub fn queued(&self) -> usize {
        self.outbound.queued()
    }

    /// Returns the size of the messages that are queued, or kept for another member of a shared subscription.
    #[inline]
    pub fn queued_bytes(&self) -> usize {
        self.outbound.queued_bytes()
    }

    /// Returns the memory that the client's own packets take: its unanswered requests, and its aliases for long topics.
    #[inline]
    pub fn input_bytes(&self) -> usize {
        self.requests.memory_bytes() + self.inbound.excess_alias_bytes()
    }

    /// Returns the number of QoS 1 and 2 messages that are sent but not acknowledged.
    pub fn in_flight(&self) -> usize {
        self.outbound.in_flight()
    }

    fn is_v5(&self) -> bool {
        self.version == Version::V5
    }
}
