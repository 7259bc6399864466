//! The event loop of one client connection. It does the I/O for the client's [`Session`] and executes the session's
//! actions.
//!
//! Each connection has one task. One iteration of its loop is called a *turn*. The task reads only while its backlog
//! has room, so TCP applies backpressure to a client that floods, and it writes all output of a turn in one
//! call. An idle connection holds no buffers. At the log level `debug`, the task runs in a span (see `span`).
//!
//! The submodules fall into three groups:
//!
//! - state: `framed`, `backlog`, `authorization`, `restrictions`, `publish_queue`, `inbox`, `inbox_progress`, `groups`,
//!   `events`, `retained`, `requests`
//! - handlers: `input`, `connect`, `attempt`, `subscribe`, `publish`, `deliver`, `group_delivery`,
//!   `group_exactly_once`, `group_timeouts`, `external_authorization`, `inherited`, `system`, `drops`, `close`
//! - interfaces for other crates: `client_handle`, `sessionless`, `reader`

mod attempt;
mod authorization;
mod backlog;
mod client_handle;
pub mod close;
mod connect;
mod deliver;
mod denial;
mod drops;
mod events;
mod external_authorization;
mod framed;
mod group_delivery;
mod group_exactly_once;
mod group_timeouts;
mod groups;
mod inbox;
mod inbox_progress;
mod inherited;
mod input;
mod lazy_queue;
mod publish;
mod publish_queue;
pub mod reader;
pub mod recorder;
mod requests;
mod restrictions;
mod retained;
mod sessionless;
pub(crate) mod span;
mod subscribe;
mod system;
mod traffic;
mod wait;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rollcall_access::quota::RateQuota;
use rollcall_access::refusal_events::RefusalReporter;
use rollcall_access::{ListenerAccessControl, quota};
use rollcall_cluster::lease::ServicePeriod;
use rollcall_cluster::{Cluster, HandshakePermit, Settlement, SubscriptionLimits};
use rollcall_config::{LowSpaceAction, RateLimitAction, RateLimits};
use rollcall_proto::ids::Epoch;
use rollcall_proto::message::Delivery;
use rollcall_proto::packet::{Packet, QoS};
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::session::{Session, SessionAction, SessionClose, SessionConfig};
use rollcall_proto::time::BootTime;
use rollcall_telemetry::groups::GroupMembership;
use rollcall_telemetry::meters::BrokerMeters;
use rollcall_util::clock::boottime;
use tokio::time::{Instant, sleep_until};

use crate::listener::handshake::AcceptedConnection;
use crate::listener::open_sockets::OpenSocketGuard;
use crate::listener::transport::forwarded::ForwardingProxies;
use crate::listener::transport::{Transport, TransportReady};
use crate::plugin::{Dialect, LoopDetector, StatusFormat};
use crate::router::mailbox::{Mailbox, MailboxLimits};
use crate::router::{PublishBatch, Router, mailbox};
use crate::system_topics::SystemTopics;
use attempt::PendingConnect;
use authorization::ClientAuthorization;
use backlog::InputBacklog;
use drops::UnchargedDrops;
use events::EventCursor;
use framed::{EndOfStream, FramedTransport};
use groups::GroupMemberships;
use inbox::InboxCursor;
use lazy_queue::LazyQueue;
use publish_queue::{InboundPublish, PendingAcks, PublishQueue, Unblocked};
use requests::{CommittedSubscribe, ConnectionResponse, PendingRequests};
use retained::RetainedScanQueue;

pub use client_handle::ClientHandle;
pub use sessionless::{AdmissionError, SessionlessClient};

/// The configuration and node services that all connections of one listener share.
pub struct ListenerContext {
    pub cluster: Cluster,
    pub router: Arc<Router>,
    pub access: ListenerAccessControl,
    /// The proxies that may give the client's address in each HTTP request.
    pub forwarding_proxies: ForwardingProxies,
    /// The rate limits of the node and the listener, which all clients draw from.
    pub quotas: quota::SharedQuotas,
    /// The rate limits that apply to each client separately.
    pub client_rates: RateLimits,
    /// What to do with a client that exceeds its own publish rate.
    pub rate_limit_action: RateLimitAction,
    /// Reports refused connections as lifecycle events.
    pub refusal_reporter: Arc<RefusalReporter>,
    pub meters: Arc<BrokerMeters>,
    pub session_config: Arc<SessionConfig>,
    pub mailbox_limits: MailboxLimits,
    /// A client counts as congested when more than this many bytes wait to be sent to it.
    pub write_buffer_bytes: usize,
    /// Whether events identify a node by its name or its address.
    pub event_node_format: rollcall_config::EventNodeFormat,
    pub system_topics: Arc<SystemTopics>,
    pub subscription_limits: SubscriptionLimits,
    /// Whether a publish waits or is refused when it would be stored on an almost full disk.
    pub low_space_action: LowSpaceAction,
    /// Whether an oversized PUBLISH is dropped. If not, it closes the connection.
    pub drops_oversized: bool,
    /// After how much silence TCP probes a client without an MQTT keep alive. Zero for never.
    pub tcp_keepalive: Duration,
    /// The cloud-specific behaviour of the listener, or `None` for standard MQTT.
    pub dialect: Option<Arc<dyn Dialect>>,
    pub loop_detector: Option<Arc<dyn LoopDetector>>,
    pub status_format: Option<Arc<dyn StatusFormat>>,
}

/// The deadline of a timer that is not armed.
const TIMER_UNSET: BootTime = BootTime::from_nanos(u64::MAX);

/// An accepted connection that has completed its transport handshakes. Its CONNECT, or first HTTP request, is still
/// unread.
pub struct NewConnection<T = Transport> {
    pub listener: Arc<ListenerContext>,
    /// Identifies the connection on this node.
    pub connection_number: u64,
    pub established: AcceptedConnection<T>,
    /// Counts the connection against the per-address limit on connections without a session.
    pub handshake_permit: HandshakePermit,
}

/// The state of one client connection, owned by its task.
pub struct Connection {
    listener: Arc<ListenerContext>,
    connection_number: u64,
    peername: SocketAddr,
    session: Session,
    /// The epoch of the granted claim, or 0 until the claim is granted.
    epoch: Epoch,
    /// Set when the session is claimed.
    service_period: Option<ServicePeriod>,
    /// State that is needed only until the session is online.
    connect_state: Option<Box<ConnectState>>,
    authorization: ClientAuthorization,
    framed: FramedTransport,
    backlog: InputBacklog,
    mailbox: Arc<Mailbox>,
    /// Set when another task has requested that this connection close.
    close_request: Option<Box<mailbox::CloseRequest>>,
    /// Receives the messages taken from the mailbox. Empty between turns.
    mailbox_buffer: VecDeque<Delivery>,
    /// Messages routed in this turn. Allocated at the client's first publish.
    batch: Option<Box<PublishBatch>>,
    publish_queue: PublishQueue,
    pending_acks: PendingAcks,
    /// The read position in the inbox, if the session is persistent.
    inbox: Option<Box<InboxCursor>>,
    /// Set once the client has joined a shared subscription that has a queue.
    groups: Option<Box<GroupMemberships>>,
    /// The read position in the event log, if the client subscribes to events or `$SYS`.
    events: Option<Box<EventCursor>>,
    retained: RetainedScanQueue,
    /// The SUBSCRIBEs whose SUBACKs wait for the retained messages of an earlier one.
    committed_subscribes: LazyQueue<CommittedSubscribe>,
    requests: PendingRequests,
    /// The counters of the client's presence groups. Looked up at its first message while any group exists.
    group_membership: Option<Arc<GroupMembership>>,
    /// The deadline to which the timer is armed.
    timer_deadline: BootTime,
    /// The wake source that [`Self::wait_for_wakeup`] polls first.
    next_wake_source: u8,
    /// The session's queue length as last added to the node's gauge.
    reported_queue_len: u32,
    uncharged_drops: Option<UnchargedDrops>,
}

/// The part of a connection's state that is freed once its session is online.
struct ConnectState {
    sockname: SocketAddr,
    /// The host name from the TLS handshake (SNI), until authentication takes it.
    host: Option<Box<str>>,
    /// When the CONNECT was received, for the connect latency histogram.
    connect_received_at: Option<Instant>,
    /// Set once a valid CONNECT has arrived.
    pending: Option<PendingConnect>,
    /// Held to limit the number of connections per address that have no session yet.
    handshake_permit: HandshakePermit,
}

/// Why the connection's task woke up. It is moved for every message, so the large and rare variants are boxed.
enum WakeReason {
    Transport(TransportReady),
    /// The previous turn left input that can be handled now.
    PendingInput,
    /// A full listener needs the place of this connection, whose CONNECT has not arrived.
    Evicted,
    Response(Box<ConnectionResponse>),
    /// A publish that was blocked or deferred can continue.
    PublishUnblocked(Box<Unblocked>),
    /// Publishes of the client were confirmed, and their acknowledgements are queued.
    PublishesAcknowledged,
    Mailbox,
    /// The inbox, a group's queue, the event log or a retained scan may have messages for the client.
    StoredMessages,
    Timer,
}

impl Connection {
    /// Serves the client until the connection is closed and its session is released.
    ///
    /// It is no `async fn`, whose future would keep room for a second copy of the arguments.
    pub fn serve(accepted: Box<NewConnection>, socket: OpenSocketGuard) -> impl Future<Output = ()> {
        let mut connection = Connection::new(accepted);
        async move {
            connection.listener.router.register(connection.connection_number, connection.mailbox.clone());
            let close = connection.run().await;
            let connection_number = connection.connection_number;
            let router = connection.listener.router.clone();
            // Boxed, so that a long-lived connection reserves no memory for its shutdown.
            Box::pin(connection.finish(close, socket)).await;
            // Unregister last: until here the connection still counts as open and must be reachable for a takeover.
            router.unregister(connection_number);
        }
    }

    /// Creates the state of an accepted connection.
    ///
    /// It takes the box by value to free it on return. If `serve` unboxed it, the allocation would live as long as the
    /// connection.
    #[allow(clippy::boxed_local)]
    fn new(accepted: Box<NewConnection>) -> Self {
        let NewConnection { listener, connection_number, established, handshake_permit } = *accepted;
        let AcceptedConnection { transport, peername, sockname, accepted_at, certificate, host } = established;
        Connection {
            connection_number,
            peername,
            session: Session::new(listener.session_config.clone(), accepted_at),
            epoch: Epoch(0),
            service_period: None,
            connect_state: Some(Box::new(ConnectState {
                sockname,
                host,
                connect_received_at: None,
                pending: None,
                handshake_permit,
            })),
            mailbox: Arc::new(Mailbox::new(listener.mailbox_limits).with_certificate(certificate.clone())),
            authorization: ClientAuthorization::new(certificate),
            framed: FramedTransport::new(transport, listener.session_config.max_packet_bytes),
            backlog: InputBacklog::default(),
            close_request: None,
            mailbox_buffer: VecDeque::new(),
            batch: None,
            publish_queue: PublishQueue::new(RateQuota::new(&listener.client_rates, accepted_at)),
            pending_acks: PendingAcks::default(),
            inbox: None,
            groups: None,
            events: None,
            retained: RetainedScanQueue::default(),
            committed_subscribes: LazyQueue::default(),
            requests: PendingRequests::default(),
            group_membership: None,
            timer_deadline: TIMER_UNSET,
            next_wake_source: 0,
            reported_queue_len: 0,
            uncharged_drops: None,
            listener,
        }
    }

    /// Runs turns until the session closes (`Some`) or another task requests the close (`None`).
    async fn run(&mut self) -> Option<Box<SessionClose>> {
        let mut timer = pin!(sleep_until(Instant::now()));
        loop {
            self.set_timer(timer.as_mut());
            let wake_reason = self.wait_for_wakeup(timer.as_mut()).await;
            let close = self.run_turn(wake_reason);
            // Traffic before the claim is counted after it, when it can be attributed to a client.
            if self.has_claimed() || close.is_some() {
                self.flush_traffic_counters();
            }
            if close.is_some() || self.is_close_requested() {
                return close;
            }
            self.update_queued_gauge(self.session.queued());
            self.mailbox.set_busy(self.session.is_busy());
        }
    }

    /// Returns whether the connection has been granted its session.
    fn has_claimed(&self) -> bool {
        self.epoch.0 != 0
    }

    /// Runs one turn: handles the wakeup and the buffered input, executes the session's actions, and flushes the
    /// output.
    fn run_turn(&mut self, wake_reason: WakeReason) -> Option<Box<SessionClose>> {
        let mut close =
            self.handle_wakeup(wake_reason).or_else(|| self.handle_actions()).or_else(|| self.handle_input());
        if close.is_none() {
            self.send_stored_messages();
            close = self.handle_actions();
        }
        self.flush_batch();
        self.commit_acks();
        // A redirected client reconnects as soon as it gets the DISCONNECT, so that is flushed only after the session
        // is released.
        if close.as_ref().is_none_or(|close| close.reason != DisconnectReason::GoAway)
            && let Some(congested) = self.framed.flush(self.listener.write_buffer_bytes)
        {
            self.session.set_congested(congested, boottime());
        }
        if close.is_some() {
            return close;
        }
        if self.retained.holds_input() && self.is_waiting_for_client() {
            self.retained.release_input();
        }
        self.update_keep_alive();
        let close = self.handle_actions();
        self.trim();
        close
    }

    fn handle_wakeup(&mut self, wake_reason: WakeReason) -> Option<Box<SessionClose>> {
        match wake_reason {
            WakeReason::Transport(TransportReady::Readable(_)) if self.session.is_claiming() => {
                self.continue_attempt();
            }
            WakeReason::Transport(TransportReady::Readable(Ok(()))) => self.read_input(),
            WakeReason::Transport(TransportReady::Readable(Err(_))) => self.on_end_of_stream(EndOfStream::SocketClosed),
            WakeReason::Transport(TransportReady::Writable(Err(_))) => self.framed.mark_write_failed(),
            WakeReason::Transport(TransportReady::Writable(Ok(())))
            | WakeReason::PendingInput
            | WakeReason::StoredMessages
            | WakeReason::PublishesAcknowledged => {}
            WakeReason::Evicted => self.session.give_way(),
            WakeReason::Response(response) => return self.on_responses(*response),
            WakeReason::PublishUnblocked(unblocked) => self.on_unblocked(*unblocked),
            WakeReason::Mailbox => return self.process_mailbox(),
            WakeReason::Timer => {
                self.timer_deadline = TIMER_UNSET;
                let now = boottime();
                self.answer_overdue_pings(now);
                self.check_stalled_input(now);
                self.session.handle_timeout(now);
                self.handle_group_timeout(now);
                if self.authorization.is_expired() {
                    self.session.disconnect(DisconnectReason::AuthenticationExpired, None);
                }
            }
        }
        None
    }

    /// Executes the session's pending actions. Returns `Some` when the session closes.
    fn handle_actions(&mut self) -> Option<Box<SessionClose>> {
        while let Some(action) = self.session.poll_action() {
            match action {
                SessionAction::Send(packet) => self.write(&packet),
                SessionAction::Deliver(outgoing) => self.write_publish(&outgoing),
                SessionAction::Publish { token, packet_id, message } => {
                    self.framed.count_received(&message);
                    self.handle_publish(InboundPublish { token, packet_id, message, ordering_permit: None });
                }
                SessionAction::CommitPubRel(id) => self.commit_pubrel(id),
                SessionAction::CommitPubRec(id) => {
                    if let Some(inbox) = &mut self.inbox {
                        inbox.progress.on_pubrec(id);
                    }
                }
                SessionAction::Settled(id) => self.on_settled(id),
                SessionAction::Rejected(id) => self.settle_group_message(id, Settlement::Rejected),
                SessionAction::Claim(request) => self.handle_connect(request),
                SessionAction::Authenticate { data, is_reauthentication } => {
                    self.continue_authentication(&data, is_reauthentication)
                }
                SessionAction::Subscribe(request) => self.handle_subscribe(*request),
                SessionAction::Unsubscribe(request) => self.handle_unsubscribe(*request),
                SessionAction::Dropped { reason, .. } => self.count_session_drop(reason),
                SessionAction::Close(close) => return Some(close),
            }
        }
        None
    }

    /// Handles a response and those that have arrived with it, so that their acknowledgements are written together.
    fn on_responses(&mut self, first: ConnectionResponse) -> Option<Box<SessionClose>> {
        let mut close = self.on_response(first);
        for _ in 0..self.requests.len() {
            close = close.or_else(|| self.handle_actions());
            if close.is_some() || self.is_close_requested() {
                break;
            }
            let Some(response) = self.requests.try_next() else { break };
            close = self.on_response(response);
        }
        close
    }

    /// Dispatches the response to an asynchronous request of this connection.
    fn on_response(&mut self, response: ConnectionResponse) -> Option<Box<SessionClose>> {
        match response {
            ConnectionResponse::ReadinessWaitEnded(request) => self.on_readiness_wait_ended(request),
            ConnectionResponse::Authenticated(request, proof) => self.on_authenticated(request, proof),
            ConnectionResponse::TokenVerified(enhanced, proof) => self.on_token_verified(enhanced, proof),
            ConnectionResponse::WillAuthorized(request, decision) => self.on_will_authorized(request, decision),
            ConnectionResponse::DeliveryAuthorized(decision) => return self.on_delivery_authorized(decision),
            ConnectionResponse::Claimed(claimed) => self.on_claim_response(claimed),
            ConnectionResponse::Subscribed(committed) => self.on_subscribed(committed),
            ConnectionResponse::SubscriptionsRevoked(Ok(_)) => self.sync_group_memberships(),
            // The removal is retried when the session is resumed.
            ConnectionResponse::SubscriptionsRevoked(Err(error)) => {
                let client_id = self.session.client_id();
                tracing::warn!(%client_id, peername = %self.peername, %error, "failed to remove unauthorized subscriptions");
            }
            ConnectionResponse::Unsubscribed(packet_id, filters, result) => {
                self.on_unsubscribed(packet_id, &filters, result)
            }
            ConnectionResponse::AcksCommitted(received, result) => self.on_acks_committed(received, result),
            ConnectionResponse::PubRelCommitted(id, Ok(())) => self.session.send_pubcomp(id),
            // No later answer may overtake the PUBCOMP. The client resends its PUBREL on its next connection.
            ConnectionResponse::PubRelCommitted(_, Err(error)) => {
                tracing::debug!(%error, "failed to commit PUBREL");
                self.session.disconnect(DisconnectReason::ServerInternalError, None);
            }
            ConnectionResponse::GroupMessageTaken(id, outcome) => self.on_group_message_taken(id, outcome),
            ConnectionResponse::RetainedPage(scan, page) => self.on_retained_page(*scan, page),
            ConnectionResponse::RetainedEnqueued => self.retained.on_page_delivered(),
            ConnectionResponse::GatewayReply(reply) => {
                let (topic, payload) = *reply;
                self.send_direct(topic.into(), payload, QoS::AtMostOnce);
            }
        }
        None
    }

    /// Encodes a packet into the write buffer, and closes the session if it is invalid.
    fn write(&mut self, packet: &Packet) {
        if let Err(error) = self.framed.write(packet, self.session.version()) {
            let client_id = self.session.client_id();
            let packet_type = packet.packet_type();
            tracing::error!(%client_id, peername = %self.peername, %packet_type, %error, "failed to encode packet");
            self.session.handle_closed();
        }
    }

    /// Returns the local address that the client connected to, or an empty string once the session is online.
    fn sockname(&self) -> String {
        self.connect_state.as_ref().map(|connect_state| connect_state.sockname.to_string()).unwrap_or_default()
    }

    fn update_queued_gauge(&mut self, queued: usize) {
        let queued = queued as u32;
        if queued != self.reported_queue_len {
            self.listener.meters.queued.increment(f64::from(queued) - f64::from(self.reported_queue_len));
            self.reported_queue_len = queued;
            self.mailbox.set_session_queue_len(queued);
        }
    }

    /// Frees empty buffers and queues, so that an idle connection stays small.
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
