//! One client's connection: it moves bytes, and does what the client's [`Session`] asks for.
//!
//! There is one task per connection. It reads only when the session takes packets, so that TCP holds back a client that
//! floods. It writes everything that has gathered in one call. While nothing happens it holds no buffers.
//!
//! This file has the loop. State is in types of its own (`framed`, `authorization`, `publishing`, `inbox`, `events`,
//! `retained`, `requests`), and what is done with it in `connect`, `subscribe`, `publish`, `deliver`, `asking`,
//! `inherited` and `end`. Plug-ins use a connection through `client_handle`, and publish without one through `sessionless`.

mod external_authorization;
mod authorization;
mod client_handle;
mod connect;
mod deliver;
pub mod close;
mod events;
mod framed;
mod inbox;
mod inherited;
mod lazy_queue;
mod publish;
mod publish_queue;
pub mod reader;
pub mod recorder;
mod requests;
mod restrictions;
mod retained;
mod sessionless;
mod subscribe;
mod system;
mod traffic;
mod wait;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use rollcall_access::quota::RateQuota;
use rollcall_access::refusal_events::RefusalReporter;
use rollcall_access::{ListenerAccessControl, quota};
use rollcall_cluster::{Cluster, HandshakePermit, SubscriptionLimits};
use rollcall_config::{RateLimitAction, RateLimits, LowSpaceAction};
use rollcall_proto::codec::{DecodeError, OversizedPublish};
use rollcall_proto::ids::Epoch;
use rollcall_proto::message::Delivery;
use rollcall_proto::packet::{Packet, QoS};
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::session::{SessionAction, SessionClose, DropReason, Session, SessionConfig};
use rollcall_proto::time::BootTime;
use rollcall_telemetry::meters::BrokerMeters;
use rollcall_util::clock::boottime;
use tokio::time::{Instant, sleep_until};

use crate::listener::handshake::AcceptedConnection;
use crate::listener::transport::{TransportReady, Transport};
use crate::plugin::{Dialect, LoopDetector, StatusFormat};
use crate::router::mailbox::{Mailbox, MailboxLimits};
use crate::router::{PublishBatch, Router, mailbox};
use crate::system_topics::SystemTopics;
use authorization::ClientAuthorization;
use events::EventCursor;
use framed::{EndOfStream, FramedTransport};
use inbox::InboxCursor;
use publish_queue::{DeferredInput, InboundPublish, PublishQueue, Unblocked, PendingAcks};
use requests::{PendingRequests, ConnectionResponse};
use retained::RetainedScanQueue;

pub use client_handle::ClientHandle;
pub use sessionless::{AdmissionError, SessionlessClient};

/// What all connections of a listener share.
pub struct ListenerContext {
    pub cluster: Cluster,
    pub router: Arc<Router>,
    pub access: ListenerAccessControl,
    pub quotas: quota::SharedQuotas,
    pub client_rates: RateLimits,
    pub excess: RateLimitAction,
    pub refusals: Arc<RefusalReporter>,
    pub meters: Arc<BrokerMeters>,
    pub session_config: Arc<SessionConfig>,
    pub mailbox_limits: MailboxLimits,
    /// Bytes of written but unsent packets beyond which the client counts as slow.
    pub write_buffer_bytes: usize,
    pub event_node: rollcall_config::EventNodeFormat,
    pub system_topics: Arc<SystemTopics>,
    pub subscription_limits: SubscriptionLimits,
    pub when_disk_low: LowSpaceAction,
    /// A PUBLISH that is too large is dropped; otherwise it ends the connection.
    pub drops_oversized: bool,
    /// `None` for standard MQTT.
    pub dialect: Option<Arc<dyn Dialect>>,
    pub loop_detector: Option<Arc<dyn LoopDetector>>,
    pub status_format: Option<Arc<dyn StatusFormat>>,
}

/// Packets that are handled in one turn. What follows from them is written before the next turn, so that nobody waits
/// for a flood to end.
const MAX_PACKETS_PER_TURN: usize = 256;
/// The time of a timer that is not set.
const TIMER_UNSET: BootTime = BootTime::from_nanos(u64::MAX);

/// A client that can send its CONNECT, or its first HTTP request.
pub struct NewConnection<T = Transport> {
    pub listener: Arc<ListenerContext>,
    /// The connection's number on this node.
    pub connection_number: u64,
    pub established: AcceptedConnection<T>,
    pub handshake_permit: HandshakePermit,
}

pub struct Connection {
    listener: Arc<ListenerContext>,
    connection_number: u64,
    peername: SocketAddr,
    session: Session,
    /// The epoch of the granted claim; 0 before that.
    epoch: Epoch,
    /// Only there until the client has its session.
    connect_state: Option<Box<ConnectState>>,
    authorization: ClientAuthorization,
    framed: FramedTransport,
    mailbox: Arc<Mailbox>,
    /// Why others want this connection to end.
    close_request: Option<Box<mailbox::CloseRequest>>,
    /// Messages that were taken out of the mailbox. Empty between turns.
    mailbox_buffer: VecDeque<Delivery>,
    /// Only there once the client has published.
    batch: Option<Box<PublishBatch>>,
    publishing: PublishQueue,
    unacknowledged: PendingAcks,
    /// Only there if the session is persistent.
    inbox: Option<Box<InboxCursor>>,
    events: Option<Box<EventCursor>>,
    retained: RetainedScanQueue,
    requests: PendingRequests,
    /// When the timer fires.
    timer_deadline: BootTime,
    /// What [`Self::wait`] polls first.
    next_wake_source: u8,
    /// The session's queued messages, as the gauge counts them.
    reported_queue_len: u32,
}

struct ConnectState {
    sockname: SocketAddr,
    /// When the CONNECT came.
    connect_received_at: Option<Instant>,
    /// Limits the connections from one address that have no session yet.
    _handshake_permit: HandshakePermit,
}

/// What happened. Small, as it is passed on for every message: what is large in it is rare, and boxed.
enum WakeReason {
    Transport(TransportReady),
    /// A turn has ended before all packets that had been read were handled.
    UndecodedInput,
    Response(Box<ConnectionResponse>),
    /// A publish that had to wait can go on.
    PublishUnblocked(Box<Unblocked>),
    /// Publishes of the client were acknowledged.
    PublishesAcknowledged,
    Mailbox,
    /// There may be stored messages or events for the client.
    StoredMessages,
    Timer,
}

impl Connection {
    /// Serves the client until its connection has ended and its session is released.
    pub async fn serve(new: Box<NewConnection>) {
        let mut connection = Connection::new(new);
        connection.listener.router.register(connection.connection_number, connection.mailbox.clone());
        let close = connection.run().await;
        let connection_number = connection.connection_number;
        let router = connection.listener.router.clone();
        // Boxed, so that a connection that lasts reserves no memory for its end.
        Box::pin(connection.finish(close)).await;
        // Only now: until then the connection counts, and can be told of a takeover.
        router.unregister(connection_number);
    }

    /// The box is freed on return; passed on by `serve`, it would be kept as long as the connection.
    #[allow(clippy::boxed_local)]
    fn new(new: Box<NewConnection>) -> Self {
        let NewConnection { listener, connection_number, established, handshake_permit } = *new;
        let AcceptedConnection { transport, peername, sockname, accepted_at, certificate, host } = established;
        Connection {
            connection_number,
            peername,
            session: Session::new(listener.session_config.clone(), accepted_at),
            epoch: Epoch(0),
            connect_state: Some(Box::new(ConnectState { sockname, connect_received_at: None, _handshake_permit: handshake_permit })),
            mailbox: Arc::new(Mailbox::new(listener.mailbox_limits).with_certificate(certificate.clone())),
            authorization: ClientAuthorization::new(certificate, host),
            framed: FramedTransport::new(transport, listener.session_config.max_packet_bytes),
            close_request: None,
            mailbox_buffer: VecDeque::new(),
            batch: None,
            publishing: PublishQueue::new(RateQuota::new(&listener.client_rates, accepted_at)),
            unacknowledged: PendingAcks::default(),
            inbox: None,
            events: None,
            retained: RetainedScanQueue::default(),
            requests: PendingRequests::default(),
            timer_deadline: TIMER_UNSET,
            next_wake_source: 0,
            reported_queue_len: 0,
            listener,
        }
    }

    /// Runs until the connection closes, or others want it to end.
    async fn run(&mut self) -> Option<Box<SessionClose>> {
        let mut timer = pin!(sleep_until(Instant::now()));
        loop {
            self.set_timer(timer.as_mut());
            let wake_reason = self.wait_for_wakeup(timer.as_mut()).await;
            let close = self.run_turn(wake_reason);
            self.framed.flush_traffic_counters(&self.mailbox.traffic);
            if close.is_some() || self.is_close_requested() {
                return close;
            }
            self.update_queued_gauge(self.session.queued());
            self.mailbox.set_busy(self.session.is_busy());
        }
    }

    /// Handles what happened, does what the session then asks for, and writes what there is to write.
    fn run_turn(&mut self, wake_reason: WakeReason) -> Option<Box<SessionClose>> {
        let close =
            self.handle_wakeup(wake_reason).or_else(|| self.handle_actions()).or_else(|| self.handle_input()).or_else(|| {
                self.send_stored();
                self.handle_actions()
            });
        self.flush_batch();
        self.commit_acks();
        // A client that is sent to another node connects again as soon as it is told. Its session is released before
        // that.
        if close.as_ref().is_none_or(|close| close.reason != DisconnectReason::GoAway)
            && let Some(congested) = self.framed.flush(self.listener.write_buffer_bytes)
        {
            self.session.set_congested(congested, boottime());
        }
        if close.is_some() {
            return close;
        }
        let close = self.handle_actions();
        self.trim();
        close
    }

    fn handle_wakeup(&mut self, wake_reason: WakeReason) -> Option<Box<SessionClose>> {
        match wake_reason {
            WakeReason::Transport(TransportReady::Readable(Ok(()))) => {
                if let Err(end) = self.framed.read() {
                    self.on_end_of_stream(end);
                }
            }
            WakeReason::Transport(TransportReady::Readable(Err(_))) => self.on_end_of_stream(EndOfStream::Closed),
            WakeReason::Transport(TransportReady::Writable(Err(_))) => self.framed.mark_write_failed(),
            WakeReason::Transport(TransportReady::Writable(Ok(()))) | WakeReason::UndecodedInput | WakeReason::StoredMessages | WakeReason::PublishesAcknowledged => {}
            WakeReason::Response(response) => return self.on_response(*response),
            WakeReason::PublishUnblocked(resume) => self.resume(*resume),
            WakeReason::Mailbox => return self.process_mailbox(),
            WakeReason::Timer => {
                self.timer_deadline = TIMER_UNSET;
                self.session.handle_timeout(boottime());
                if self.authorization.is_expired() {
                    self.session.disconnect(DisconnectReason::AuthenticationExpired, None);
                }
            }
        }
        None
    }

    /// Hands the session the packets that were read, as long as it takes them.
    fn handle_input(&mut self) -> Option<Box<SessionClose>> {
        let now = if self.framed.has_undecoded() { boottime() } else { return None };
        for _ in 0..MAX_PACKETS_PER_TURN {
            if !self.framed.has_undecoded() || !self.may_read() {
                return None;
            }
            match self.framed.decode() {
                Ok(Some(packet)) => {
                    if !self.framed.recorder.is_off() {
                        self.record_received(&packet);
                    }
                    self.handle_packet(packet, now);
                }
                Ok(None) => return None,
                Err(error) => self.handle_decode_error(error, now),
            }
            if let Some(close) = self.handle_actions() {
                return Some(close);
            }
        }
        None
    }

    fn may_read(&self) -> bool {
        !self.publishing.blocks_reading()
            && self.session.accepts_packets()
            && !self.framed.has_too_many_unsent_replies()
    }

    /// A packet that changes who gets the publishes before it, or ends the connection, waits until these have been
    /// routed.
    fn handle_packet(&mut self, packet: Packet, now: BootTime) {
        let must_defer = self.publishing.has_deferred()
            && matches!(packet, Packet::Subscribe(_) | Packet::Unsubscribe(_) | Packet::Disconnect(_));
        if must_defer {
            self.defer(DeferredInput::Packet(Box::new(packet)));
        } else {
            self.session.handle_packet(packet, now);
        }
    }

    /// A PUBLISH that is too large is skipped where `listeners.NAME.oversize` is `drop`. Anything else ends the
    /// connection.
    fn handle_decode_error(&mut self, error: DecodeError, now: BootTime) {
        let is_dropped = matches!(error, DecodeError::PacketTooLarge { .. })
            && self.listener.drops_oversized
            && self.session.is_online();
        match if is_dropped { self.framed.skip_oversized() } else { Err(error) } {
            Ok(Some(OversizedPublish { qos, dup, packet_id, .. })) => {
                self.count_drop(DropReason::TooLarge);
                self.session.handle_oversized(qos, dup, packet_id, now);
            }
            Ok(None) => {}
            Err(error) => {
                tracing::debug!(peername = %self.peername, %error, "a malformed packet");
                self.session.handle_decode_error(&error, self.framed.version());
            }
        }
    }

    /// The stream has ended. Everything that the client sent before that is handled first.
    fn on_end_of_stream(&mut self, end: EndOfStream) {
        if self.publishing.has_deferred() {
            self.defer(DeferredInput::EndOfStream(end));
        } else {
            self.end_stream(end);
        }
    }

    fn end_stream(&mut self, end: EndOfStream) {
        match end {
            EndOfStream::Closed => self.session.handle_closed(),
            EndOfStream::GracefulClose => self.session.handle_graceful_close(),
        }
    }

    /// Does everything that the session asks for, until there is no more or the connection is to close.
    fn handle_actions(&mut self) -> Option<Box<SessionClose>> {
        while let Some(action) = self.session.poll_action() {
            match action {
                SessionAction::Send(packet) => self.write(&packet),
                SessionAction::Deliver(outgoing) => self.write_publish(&outgoing),
                SessionAction::Publish { token, packet_id, message } => {
                    self.framed.count_received(&message);
                    self.handle_publish(InboundPublish { token, packet_id, message, ordering_permit: None });
                }
                SessionAction::Complete(id) => self.complete(id),
                SessionAction::Received(id) => {
                    if let Some(inbox) = &mut self.inbox {
                        inbox.on_received(id);
                    }
                }
                SessionAction::Settled(id) => self.on_settled(id),
                SessionAction::Claim(request) => self.handle_connect(request),
                SessionAction::Authenticate { data, is_reauthentication } => self.continue_authentication(&data, is_reauthentication),
                SessionAction::Subscribe(request) => self.handle_subscribe(*request),
                SessionAction::Unsubscribe(request) => self.handle_unsubscribe(*request),
                SessionAction::Dropped { reason, .. } => self.count_drop(reason),
                SessionAction::SessionClose(close) => return Some(close),
            }
        }
        None
    }

    fn on_response(&mut self, response: ConnectionResponse) -> Option<Box<SessionClose>> {
        match response {
            ConnectionResponse::ReadinessWaitEnded(request) => self.on_readiness_wait_ended(request),
            ConnectionResponse::Authenticated(request, proof) => self.on_authenticated(request, proof),
            ConnectionResponse::WillAuthorized(request, answer) => self.on_will_authorized(request, answer),
            ConnectionResponse::DeliveryAuthorized(answer) => return self.on_delivery_authorized(answer),
            ConnectionResponse::Claimed(claimed) => self.on_claim_response(claimed),
            ConnectionResponse::Subscribed(asked, result) => self.on_subscribed(*asked, result),
            ConnectionResponse::SubscriptionsRevoked(Ok(_)) => {}
            // It is tried again when the session is resumed.
            ConnectionResponse::SubscriptionsRevoked(Err(error)) => tracing::warn!(%error, "a subscription that is not allowed may go on"),
            ConnectionResponse::Unsubscribed(packet_id, filters, result) => self.on_unsubscribed(packet_id, &filters, result),
            ConnectionResponse::AcksCommitted(received, result) => self.on_acks_committed(received, result),
            ConnectionResponse::PubRelCommitted(id, Ok(())) => self.session.send_pubcomp(id),
            // The client repeats its PUBREL on its next connection.
            ConnectionResponse::PubRelCommitted(_, Err(error)) => tracing::debug!(%error, "a PUBREL was not recorded"),
            ConnectionResponse::RetainedPage(query, page) => self.on_retained_page(*query, page),
            ConnectionResponse::RetainedEnqueued => self.retained.on_page_delivered(),
            ConnectionResponse::GatewayReply(reply) => self.send_direct(reply.0.into(), reply.1, QoS::AtMostOnce),
        }
        None
    }

    fn write(&mut self, packet: &Packet) {
        if let Err(error) = self.framed.write(packet, self.session.version()) {
            tracing::error!(%error, "a packet of our own cannot be encoded");
            self.session.handle_closed();
        }
    }

    /// The address on this node that the client has connected to; empty once it has its session.
    fn sockname(&self) -> String {
        self.connect_state.as_ref().map(|connect_state| connect_state.sockname.to_string()).unwrap_or_default()
    }

    fn update_queued_gauge(&mut self, queued: usize) {
        let queued = queued as u32;
        if queued != self.reported_queue_len {
            self.listener.meters.queued.increment(f64::from(queued) - f64::from(self.reported_queue_len));
            self.reported_queue_len = queued;
        }
    }

    fn trim(&mut self) {
        self.requests.trim();
        self.framed.trim();
        if self.framed.is_flushed() {
            self.session.trim();
        }
    }
}

#[cfg(test)]
mod tests;
