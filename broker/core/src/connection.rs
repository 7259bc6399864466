//! The event loop of one client connection. It does the I/O for the client's [`Session`] and executes the session's
//! actions.
//!
//! Each connection has one task. One iteration of its loop is called a *turn*. The task reads only while its backlog
//! has room, so TCP applies backpressure to a client that floods, and it writes all output of a turn in one
//! call. An idle connection holds no buffers. At the log level `debug`, the task runs in a span (see `span`).
//!
//! [`Connection`] has the transport, and decides what happens when: in this file, `wait`, `input`, `memory`, `connect` and `close`.
//! Everything else belongs to a part that owns its state, and that is given only the other parts that it needs:
//!
//! - `ClientState` (`client`): the session, the permissions and the requests to the cluster
//! - `PublishState` (`publish`): messages from the client
//! - `DeliveryState` (`deliver`, `subscribe`): stored messages for the client, from `inbox`, `groups`, `events` and
//!   `retained`
//!
//! `client_handle`, `sessionless` and `reader` are interfaces for other crates.
//!
//! [`Session`]: rollcall_proto::session::Session

mod accounting;
mod attempt;
mod authorization;
mod backlog;
mod client;
mod client_handle;
pub mod close;
mod connect;
mod delay;
mod deliver;
mod denial;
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
mod memory;
mod publish;
mod publish_queue;
mod publisher;
mod queue_filters;
pub mod reader;
mod reauthorization;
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

use arc_swap::ArcSwap;
use rollcall_access::quota::ConnectionReservation;
use rollcall_access::refusal_events::RefusalReporter;
use rollcall_access::{ListenerAccessControl, quota};
use rollcall_cluster::lease::ServicePeriod;
use rollcall_cluster::{Cluster, HandshakePermit, Settlement, SubscriptionLimits};
use rollcall_config::LowSpaceAction;
use rollcall_proto::message::{Delivery, OutgoingPublish};
use rollcall_proto::packet::{Packet, QoS};
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::session::{SessionAction, SessionClose, SessionConfig};
use rollcall_proto::time::BootTime;
use rollcall_proto::topic::TopicNameBuf;
use rollcall_telemetry::meters::BrokerMeters;
use rollcall_util::clock::boottime;
use tokio::time::{Instant, sleep_until};

use crate::listener::failures::HandshakeFailureReporter;
use crate::listener::handshake::AcceptedConnection;
use crate::listener::open_sockets::OpenSocketGuard;
use crate::listener::socket::is_reachable_from;
use crate::listener::transport::forwarded::ForwardingProxies;
use crate::listener::transport::{Transport, TransportReady};
use crate::memory::MemoryGovernor;
use crate::monitoring::NodeMonitoring;
use crate::plugin::{Dialect, LoopDetector, StatusFormat};
use crate::router::Router;
use crate::router::mailbox::MailboxLimits;
use crate::system_topics::SystemTopics;
use attempt::PendingConnect;
use backlog::InputBacklog;
use client::ClientState;
use deliver::DeliveryState;
use framed::{EndOfStream, FramedTransport};
use publish::{PublishState, commit_pubrel, count_denied_publish};
use publish_queue::{InboundPublish, Unblocked};
use reauthorization::reauthorize;
use requests::ConnectionResponse;
use subscribe::{handle_subscribe, handle_unsubscribe};

pub use client_handle::ClientHandle;
pub use publisher::PublishRates;
pub use sessionless::{AdmissionError, SessionlessClient};

/// The configuration and node services that all connections of one listener share.
pub struct ListenerContext {
    pub cluster: Cluster,
    pub router: Arc<Router>,
    pub monitoring: Arc<NodeMonitoring>,
    pub memory: Arc<MemoryGovernor>,
    pub access: ListenerAccessControl,
    /// The proxies that may give the client's address in each HTTP request.
    pub forwarding_proxies: ForwardingProxies,
    /// The rate limits of the node and the listener, which new connections draw from.
    pub quotas: quota::SharedQuotas,
    /// Shared with the contexts that this listener had before a reload.
    pub publish_rates: Arc<ArcSwap<PublishRates>>,
    /// The setting `client_id_from_username`.
    pub has_client_ids_from_usernames: bool,
    /// Reports refused connections as lifecycle events.
    pub refusal_reporter: Arc<RefusalReporter>,
    pub handshake_failures: HandshakeFailureReporter,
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
    /// Whether the nodes' advertised MQTT addresses are those of this listener.
    pub is_advertised: bool,
    /// The cloud-specific behaviour of the listener, or `None` for standard MQTT.
    pub dialect: Option<Arc<dyn Dialect>>,
    pub loop_detector: Option<Arc<dyn LoopDetector>>,
    pub status_format: Option<Arc<dyn StatusFormat>>,
}

/// A mailbox's queue is reused unless a burst has made it larger than this.
const MAX_KEPT_MAILBOX_CAPACITY: usize = 256;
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
    client: ClientState,
    framed: FramedTransport,
    backlog: InputBacklog,
    publishes: PublishState,
    deliveries: DeliveryState,
    /// State that is needed only until the session is online.
    connect_state: Option<Box<ConnectState>>,
    /// Set when the session is claimed.
    service_period: Option<ServicePeriod>,
    /// Receives the messages taken from the mailbox. Empty between turns, and absent until the first.
    #[allow(clippy::box_collection)]
    mailbox_buffer: Option<Box<VecDeque<Delivery>>>,
    /// The deadline to which the timer is armed.
    timer_deadline: BootTime,
    /// The wake source that [`Self::wait_for_wakeup`] polls first.
    next_wake_source: u8,
    /// Whether the [`MemoryGovernor`] knows of this connection.
    has_reported_buffers: bool,
    long_work: LongWorkState,
}

/// A connection's place in the node's queue for long work.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LongWorkState {
    None,
    /// Its next turn must wait behind those of other tasks with long work.
    Pending,
    /// It has waited, so this turn may be long.
    Admitted,
}

/// The part of a connection's state that is freed once its session is online.
struct ConnectState {
    sockname: SocketAddr,
    /// The host name from the TLS handshake (SNI), until authentication takes it.
    host: Option<Box<str>>,
    /// Set if it has been charged to `connect_rate` before its TLS handshake, until its CONNECT arrives.
    reservation: Option<ConnectionReservation>,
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
            connection
                .client
                .listener
                .router
                .register(connection.client.connection_number, connection.client.mailbox.clone());
            let close = connection.run().await;
            let connection_number = connection.client.connection_number;
            let router = connection.client.listener.router.clone();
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
        let AcceptedConnection { transport, peername, sockname, accepted_at, certificate, host, reservation } =
            established;
        let connect_state =
            ConnectState { sockname, host, reservation, connect_received_at: None, pending: None, handshake_permit };
        Connection {
            framed: FramedTransport::new(transport, listener.session_config.max_packet_bytes),
            backlog: InputBacklog::default(),
            publishes: PublishState::default(),
            deliveries: DeliveryState::default(),
            connect_state: Some(Box::new(connect_state)),
            service_period: None,
            mailbox_buffer: None,
            timer_deadline: TIMER_UNSET,
            next_wake_source: 0,
            has_reported_buffers: false,
            long_work: LongWorkState::None,
            client: ClientState::new(listener, connection_number, peername, certificate, accepted_at),
        }
    }

    /// Runs turns until the session closes (`Some`) or another task requests the close (`None`).
    async fn run(&mut self) -> Option<Box<SessionClose>> {
        let mut timer = pin!(sleep_until(Instant::now()));
        loop {
            self.set_timer(timer.as_mut());
            let wake_reason = self.wait_for_wakeup(self.if_armed(timer.as_mut())).await;
            let close = self.run_turn(wake_reason);
            // Traffic before the claim is counted after it, when it can be attributed to a client.
            if self.client.has_claimed() || close.is_some() {
                self.client.flush_counters(&mut self.framed);
            }
            if close.is_some() || self.client.is_close_requested() {
                return close;
            }
            self.client.report_queue_len(self.client.session.queued());
            self.client.mailbox.set_busy(self.client.session.is_busy());
        }
    }

    /// Runs one turn: handles the wakeup and the buffered input, executes the session's actions, and flushes the
    /// output.
    fn run_turn(&mut self, wake_reason: WakeReason) -> Option<Box<SessionClose>> {
        // This cannot wait for the usual notification: a tenant may log in as soon as this node has applied the switch.
        if self.client.authorization.predates_tenants(&self.client.listener.cluster) && self.client.session.is_online()
        {
            reauthorize(&mut self.client, &mut self.deliveries);
        }
        if self.client.authorization.knows_tenants && self.client.session.tenant().is_none() {
            self.client.mailbox.divide_among_tenants();
        }
        let mut close =
            self.handle_wakeup(wake_reason).or_else(|| self.handle_actions()).or_else(|| self.handle_input());
        if close.is_none() {
            self.deliveries.send_stored_messages(&mut self.client, &self.framed);
            close = self.handle_actions();
        }
        self.publishes.flush_batch(&self.client);
        self.deliveries.commit_acks(&mut self.client);
        // A redirected client reconnects as soon as it gets the DISCONNECT, so that is flushed only after the session
        // is released.
        if close.as_ref().is_none_or(|close| close.reason != DisconnectReason::GoAway)
            && let Some(congested) = self.framed.flush(self.max_unsent_bytes())
        {
            self.client.session.set_congested(congested, boottime());
        }
        if close.is_some() {
            return close;
        }
        if self.deliveries.is_input_held_by_retained()
            && self.deliveries.is_waiting_for_client(&self.client, &self.framed)
        {
            self.deliveries.retained.release_input();
        }
        self.report_buffers();
        self.update_keep_alive();
        let close = self.handle_actions();
        self.trim();
        close
    }

    fn handle_wakeup(&mut self, wake_reason: WakeReason) -> Option<Box<SessionClose>> {
        match wake_reason {
            WakeReason::Transport(TransportReady::Readable(_)) if self.client.session.is_claiming() => {
                self.continue_attempt();
            }
            WakeReason::Transport(TransportReady::Readable(Ok(()))) => self.read_input(),
            WakeReason::Transport(TransportReady::Readable(Err(_))) => self.on_end_of_stream(EndOfStream::SocketClosed),
            WakeReason::Transport(TransportReady::Writable(Err(_))) => self.framed.mark_write_failed(),
            WakeReason::Transport(TransportReady::Writable(Ok(())))
            | WakeReason::PendingInput
            | WakeReason::StoredMessages
            | WakeReason::PublishesAcknowledged => {}
            WakeReason::Evicted => self.client.session.handle_evicted(),
            WakeReason::Response(response) => return self.on_responses(*response),
            WakeReason::PublishUnblocked(unblocked) => self.continue_publishes(*unblocked),
            WakeReason::Mailbox => return self.process_mailbox(),
            WakeReason::Timer => {
                self.timer_deadline = TIMER_UNSET;
                let now = boottime();
                self.answer_overdue_pings(now);
                self.check_stalled_input(now);
                self.credit_unread_input(now);
                self.client.session.handle_timeout(now);
                if let Some(groups) = &mut self.deliveries.groups {
                    // The client may acknowledge only after a publish that the broker holds up, and a full backlog stops reading.
                    let is_held = self.publishes.queue.blocks_input(&self.client.listener.memory)
                        || self.publishes.queue.is_rate_limited()
                        || self.backlog.is_full();
                    groups.handle_timeout(&mut self.client.session, is_held, now);
                }
                if self.client.authorization.is_expired() {
                    self.client.session.disconnect(DisconnectReason::AuthenticationExpired, None);
                }
            }
        }
        None
    }

    /// Executes the session's pending actions. Returns `Some` when the session closes.
    fn handle_actions(&mut self) -> Option<Box<SessionClose>> {
        while let Some(action) = self.client.session.poll_action() {
            match action {
                SessionAction::Send(packet) => self.write(&packet),
                SessionAction::Deliver(outgoing) => self.write_publish(&outgoing),
                SessionAction::Publish { token, packet_id, message } => {
                    self.framed.count_received(&message);
                    self.publishes.handle_publish(
                        &mut self.client,
                        &mut self.deliveries,
                        InboundPublish { token, packet_id, message, retained: None, delay: None },
                        self.backlog.is_close_overdue(),
                    );
                }
                SessionAction::CommitPubRel(id) => commit_pubrel(&mut self.client, &self.deliveries, id),
                SessionAction::CommitPubRec(id) => {
                    if let Some(inbox) = &mut self.deliveries.inbox {
                        inbox.progress.on_pubrec(id);
                    }
                }
                SessionAction::Settled(id) => self.deliveries.on_settled(id),
                SessionAction::Refused(id, reason) => self.deliveries.on_refused(&mut self.client, id, reason),
                SessionAction::Rejected(id) => self.deliveries.settle_group_message(id, Settlement::Rejected),
                SessionAction::Claim(request) => self.handle_connect(request),
                SessionAction::Authenticate { data, is_reauthentication } => {
                    self.continue_authentication(&data, is_reauthentication)
                }
                SessionAction::Subscribe(request) if self.client.authorization.has_external_authorizer() => {
                    self.publishes.authorize_subscribe_externally(&mut self.client, *request)
                }
                SessionAction::Subscribe(request) => handle_subscribe(&mut self.client, *request),
                SessionAction::Unsubscribe(request) => handle_unsubscribe(&mut self.client, *request),
                SessionAction::Dropped { reason, .. } => self.client.count_session_drop(reason),
                SessionAction::DeniedReservedTopic(topic) => count_denied_publish(&mut self.client, &topic),
                SessionAction::Close(close) => return Some(close),
            }
        }
        None
    }

    /// Handles a response and those that have arrived with it, so that their acknowledgements are written together.
    fn on_responses(&mut self, first: ConnectionResponse) -> Option<Box<SessionClose>> {
        let mut close = self.on_response(first);
        for _ in 0..self.client.requests.len() {
            close = close.or_else(|| self.handle_actions());
            if close.is_some() || self.client.is_close_requested() {
                break;
            }
            let Some(response) = self.client.requests.try_next() else { break };
            close = self.on_response(response);
        }
        close
    }

    /// Dispatches the response to an asynchronous request of this connection.
    fn on_response(&mut self, response: ConnectionResponse) -> Option<Box<SessionClose>> {
        match response {
            ConnectionResponse::ReadinessWaitEnded(request) => self.on_readiness_wait_ended(request),
            ConnectionResponse::Authenticated(request, login) => self.on_authenticated(request, login),
            ConnectionResponse::TokenVerified(enhanced, proof) => self.on_token_verified(enhanced, proof),
            ConnectionResponse::WillAuthorized(request, decision) => self.on_will_authorized(request, decision),
            ConnectionResponse::DeliveryAuthorized(decision) => {
                if self.deliveries.on_delivery_authorized(&mut self.client, decision) {
                    // Send stored messages first, so that a steady stream of live ones cannot starve them.
                    self.deliveries.send_stored_messages(&mut self.client, &self.framed);
                    return self.process_mailbox();
                }
            }
            ConnectionResponse::Claimed(claimed) => self.on_claim_response(claimed),
            ConnectionResponse::InboxOverdue(opening, deadline) => self.on_inbox_overdue(opening, deadline),
            ConnectionResponse::InboxOpened(opened, last_event) => return self.on_inbox_opened(opened, last_event),
            ConnectionResponse::Subscribed(committed) => self.deliveries.on_subscribed(&mut self.client, committed),
            ConnectionResponse::SubscriptionsRevoked(Ok(_)) => self.deliveries.sync_group_memberships(&self.client),
            // The removal is retried when the session is resumed.
            ConnectionResponse::SubscriptionsRevoked(Err(error)) => {
                let client_id = self.client.session.client_id();
                tracing::warn!(%client_id, peername = %self.client.peername, %error, "failed to remove unauthorized subscriptions");
            }
            ConnectionResponse::Unsubscribed(packet_id, filters, result) => {
                self.deliveries.on_unsubscribed(&mut self.client, packet_id, &filters, result)
            }
            ConnectionResponse::AcksCommitted(result) => self.deliveries.on_acks_committed(&mut self.client, result),
            ConnectionResponse::PubRelCommitted(id, Ok(())) => self.client.session.send_pubcomp(id),
            // No later answer may overtake the PUBCOMP. The client resends its PUBREL on its next connection.
            ConnectionResponse::PubRelCommitted(_, Err(error)) => {
                tracing::debug!(%error, "failed to commit PUBREL");
                self.client.session.disconnect_after_failure("the cluster could not store a PUBREL");
            }
            ConnectionResponse::GroupMessageTaken(id, outcome) => {
                if let Some(groups) = &mut self.deliveries.groups {
                    groups.on_taken(&mut self.client.session, self.deliveries.inbox.is_some(), id, outcome);
                }
            }
            ConnectionResponse::RetainedPage(scan, page) => {
                self.deliveries.on_retained_page(&mut self.client, &self.framed, *scan, page)
            }
            ConnectionResponse::RetainedEnqueued => self.deliveries.retained.on_page_delivered(),
            ConnectionResponse::GatewayReply(reply) => {
                let (topic, payload) = *reply;
                self.deliveries.send_direct(
                    &mut self.client,
                    TopicNameBuf::from_validated(topic),
                    payload,
                    QoS::AtMostOnce,
                );
            }
        }
        None
    }

    /// Encodes a packet into the write buffer, and closes the session if it is invalid.
    fn write(&mut self, packet: &Packet) {
        if let Err(error) = self.framed.write(packet, self.client.session.version()) {
            let client_id = self.client.session.client_id();
            let packet_type = packet.packet_type();
            tracing::error!(%client_id, peername = %self.client.peername, %packet_type, %error, "failed to encode packet");
            self.client.session.handle_closed();
        }
    }

    /// Returns the local address that the client connected to, or an empty string once the session is online.
    fn sockname(&self) -> String {
        self.connect_state.as_ref().map(|connect_state| connect_state.sockname.to_string()).unwrap_or_default()
    }

    /// Frees empty buffers and queues, so that an idle connection stays small.
    fn trim(&mut self) {
        self.client.requests.trim();
        self.framed.trim();
        if self.framed.is_flushed() {
            self.client.session.trim();
        }
    }

    /// Delivers the messages in the mailbox and handles its close, reauthorization and recording requests. Messages
    /// stay in the mailbox until the session is online, and does not wait for its inbox.
    fn process_mailbox(&mut self) -> Option<Box<SessionClose>> {
        if self.client.mailbox.take_out_of_memory() && self.has_reported_buffers {
            self.close_for_memory();
        }
        let online = self.client.session.is_online();
        if self.client.mailbox.take_recording_started() {
            self.refresh_recordings();
        }
        let may_deliver = online && self.deliveries.inbox_wait.is_none();
        if may_deliver && self.client.mailbox.take_groups_changed() {
            self.deliveries.sync_group_memberships(&self.client);
        }
        if self.deliveries.inbox_wait.is_none()
            && self.client.mailbox.take_inbox_queried()
            && let Some(inbox) = &mut self.deliveries.inbox
        {
            let queries = self.client.listener.router.take_inbox_queries(&self.client.mailbox);
            queries.into_iter().for_each(|query| inbox.answer(query, &self.client));
        }
        let takes_messages = may_deliver && !self.client.authorization.has_pending_deliveries();
        let mut taken = self.mailbox_buffer.as_deref_mut().map(std::mem::take).unwrap_or_default();
        let close_request =
            if takes_messages { self.client.mailbox.take(&mut taken) } else { self.client.mailbox.close_request() };
        self.client.charge_mailbox_drops();
        if taken.len() > 1 {
            self.framed.reserve(taken.iter());
        }
        let now = boottime();
        let mut close = None;
        while let Some(mut delivery) = taken.pop_front() {
            if delivery.message.recipient.is_some() {
                self.client.listener.router.track_direct_delivery(self.client.session.client_id(), &mut delivery);
            }
            self.deliveries.deliver(&mut self.client, delivery, now);
            close = close.or_else(|| self.handle_actions());
        }
        if (1..=MAX_KEPT_MAILBOX_CAPACITY).contains(&taken.capacity()) {
            **self.mailbox_buffer.get_or_insert_default() = taken;
        }
        if let Some(mut request) = close_request {
            let peer = self.client.peername.ip();
            request
                .server_reference
                .take_if(|address| !self.client.listener.is_advertised || !is_reachable_from(address, peer));
            if online && request.is_fence() {
                self.skip_to_disconnect();
            }
            if !(online && request.is_graceful()) {
                self.client.session.disconnect(request.reason, request.server_reference.clone());
            }
            self.client.close_request = Some(Box::new(request));
        } else if online && self.client.mailbox.take_reauthorization_request() {
            reauthorize(&mut self.client, &mut self.deliveries);
        }
        close
    }

    fn write_publish(&mut self, outgoing: &OutgoingPublish) {
        self.client.listener.meters.delivery_latency.on_delivery(&outgoing.delivery.message);
        let Delivery { message, qos, retain, .. } = &outgoing.delivery;
        let is_from_inbox = self.deliveries.inbox.is_some() && *qos != QoS::AtMostOnce;
        let is_stored = is_from_inbox || (*retain && message.retained_index == 0);
        if let Err(error) = self.framed.write_publish(outgoing, is_stored, self.client.session.version()) {
            let client_id = self.client.session.client_id();
            let topic = &outgoing.delivery.message.topic;
            tracing::error!(%client_id, peername = %self.client.peername, %topic, %error, "failed to encode PUBLISH");
            self.client.session.handle_closed();
        }
    }

    fn continue_publishes(&mut self, unblocked: Unblocked) {
        if self.publishes.on_unblocked(&mut self.client, &mut self.deliveries, unblocked) {
            self.backlog.record_progress();
        }
    }
}

#[cfg(test)]
mod tests;
