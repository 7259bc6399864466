//! One client's connection: it moves bytes, and does what the client's [`Session`] asks for.
//!
//! There is one task per connection. It reads only when the session takes packets, so that TCP holds back a client that
//! floods. It writes everything that has gathered in one call. While nothing happens it holds no buffers.
//!
//! This file has the loop. State is in types of its own (`framed`, `authorization`, `publishing`, `inbox`, `events`,
//! `retained`, `requests`), and what is done with it in `connect`, `subscribe`, `publish`, `deliver`, `asking`,
//! `inherited` and `end`. Plug-ins use a connection through `client_handle`, and publish without one through `sessionless`.

mod asking;
mod authorization;
mod client_handle;
mod connect;
mod deliver;
pub mod end;
mod events;
mod framed;
mod inbox;
mod inherited;
mod lazy_queue;
mod publish;
mod publishing;
pub mod reader;
pub mod recorder;
mod requests;
mod restricted;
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

use rollcall_access::quota::Quota;
use rollcall_access::refusal_events::Refusals;
use rollcall_access::{Access, quota};
use rollcall_cluster::{Cluster, Guest, SubscriptionLimits};
use rollcall_config::{Excess, Rates, WhenLow};
use rollcall_proto::codec::{DecodeError, Oversized};
use rollcall_proto::ids::Epoch;
use rollcall_proto::message::Delivery;
use rollcall_proto::packet::{Packet, QoS};
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::session::{Action, Close, DropReason, Session, SessionConfig};
use rollcall_proto::time::BootTime;
use rollcall_telemetry::meters::Meters;
use rollcall_util::clock::boottime;
use tokio::time::{Instant, sleep_until};

use crate::listener::handshake::Established;
use crate::listener::transport::{Ready, Transport};
use crate::plugin::{Dialect, LoopDetector, StatusFormat};
use crate::router::mailbox::{Mailbox, MailboxLimits};
use crate::router::{Batch, Router, mailbox};
use crate::system_topics::SystemTopics;
use authorization::Authorization;
use events::EventCursor;
use framed::{EndOfStream, Framed};
use inbox::InboxCursor;
use publishing::{Deferred, Publication, Publishing, Resume, Unacknowledged};
use requests::{PendingRequests, Response};
use retained::RetainedQueries;

pub use client_handle::ClientHandle;
pub use sessionless::{AdmissionError, SessionlessClient};

/// What all connections of a listener share.
pub struct ListenerContext {
    pub cluster: Cluster,
    pub router: Arc<Router>,
    pub access: Access,
    pub quotas: quota::Shared,
    pub client_rates: Rates,
    pub excess: Excess,
    pub refusals: Arc<Refusals>,
    pub meters: Arc<Meters>,
    pub session: Arc<SessionConfig>,
    pub mailbox: MailboxLimits,
    /// Bytes of written but unsent packets beyond which the client counts as slow.
    pub write_buffer: usize,
    pub event_node: rollcall_config::EventNode,
    pub system_topics: Arc<SystemTopics>,
    pub subscription_limits: SubscriptionLimits,
    pub when_disk_low: WhenLow,
    /// A PUBLISH that is too large is dropped; otherwise it ends the connection.
    pub drops_oversized: bool,
    /// `None` for standard MQTT.
    pub dialect: Option<Arc<dyn Dialect>>,
    pub loop_detector: Option<Arc<dyn LoopDetector>>,
    pub status_format: Option<Arc<dyn StatusFormat>>,
}

/// Packets that are handled in one turn. What follows from them is written before the next turn, so that nobody waits
/// for a flood to end.
const PACKETS_PER_TURN: usize = 256;
/// The time of a timer that is not set.
const NEVER: BootTime = BootTime::from_nanos(u64::MAX);

/// A client that can send its CONNECT, or its first HTTP request.
pub struct NewConnection<T = Transport> {
    pub shared: Arc<ListenerContext>,
    /// The connection's number on this node.
    pub number: u64,
    pub established: Established<T>,
    pub guest: Guest,
}

pub struct Connection {
    shared: Arc<ListenerContext>,
    number: u64,
    peername: SocketAddr,
    session: Session,
    /// The epoch of the granted claim; 0 before that.
    epoch: Epoch,
    /// Only there until the client has its session.
    arrival: Option<Box<Arrival>>,
    authorization: Authorization,
    framed: Framed,
    mailbox: Arc<Mailbox>,
    /// Why others want this connection to end.
    ending: Option<Box<mailbox::End>>,
    /// Messages that were taken out of the mailbox. Empty between turns.
    collected: VecDeque<Delivery>,
    /// Only there once the client has published.
    batch: Option<Box<Batch>>,
    publishing: Publishing,
    unacknowledged: Unacknowledged,
    /// Only there if the session is persistent.
    inbox: Option<Box<InboxCursor>>,
    events: Option<Box<EventCursor>>,
    retained: RetainedQueries,
    requests: PendingRequests,
    /// When the timer fires.
    timer_at: BootTime,
    /// What [`Self::wait`] polls first.
    next_source: u8,
    /// The session's queued messages, as the gauge counts them.
    queued: u32,
}

struct Arrival {
    sockname: SocketAddr,
    /// When the CONNECT came.
    connect_at: Option<Instant>,
    /// Limits the connections from one address that have no session yet.
    _guest: Guest,
}

/// What happened. Small, as it is passed on for every message: what is large in it is rare, and boxed.
enum Woken {
    Transport(Ready),
    /// A turn has ended before all packets that had been read were handled.
    Undecoded,
    Response(Box<Response>),
    /// A publish that had to wait can go on.
    Publishing(Box<Resume>),
    /// Publishes of the client were acknowledged.
    Acknowledged,
    Mailbox,
    /// There may be stored messages or events for the client.
    Stored,
    Timer,
}

impl Connection {
    /// Serves the client until its connection has ended and its session is released.
    pub async fn serve(new: Box<NewConnection>) {
        let mut connection = Connection::new(new);
        connection.shared.router.register(connection.number, connection.mailbox.clone());
        let close = connection.run().await;
        let number = connection.number;
        let router = connection.shared.router.clone();
        // Boxed, so that a connection that lasts reserves no memory for its end.
        Box::pin(connection.finish(close)).await;
        // Only now: until then the connection counts, and can be told of a takeover.
        router.unregister(number);
    }

    /// The box is freed on return; passed on by `serve`, it would be kept as long as the connection.
    #[allow(clippy::boxed_local)]
    fn new(new: Box<NewConnection>) -> Self {
        let NewConnection { shared, number, established, guest } = *new;
        let Established { transport, peername, sockname, accepted_at, certificate, host } = established;
        Connection {
            number,
            peername,
            session: Session::new(shared.session.clone(), accepted_at),
            epoch: Epoch(0),
            arrival: Some(Box::new(Arrival { sockname, connect_at: None, _guest: guest })),
            mailbox: Arc::new(Mailbox::new(shared.mailbox).with_certificate(certificate.clone())),
            authorization: Authorization::new(certificate, host),
            framed: Framed::new(transport, shared.session.max_packet),
            ending: None,
            collected: VecDeque::new(),
            batch: None,
            publishing: Publishing::new(Quota::new(&shared.client_rates, accepted_at)),
            unacknowledged: Unacknowledged::default(),
            inbox: None,
            events: None,
            retained: RetainedQueries::default(),
            requests: PendingRequests::default(),
            timer_at: NEVER,
            next_source: 0,
            queued: 0,
            shared,
        }
    }

    /// Runs until the connection closes, or others want it to end.
    async fn run(&mut self) -> Option<Box<Close>> {
        let mut timer = pin!(sleep_until(Instant::now()));
        loop {
            self.set_timer(timer.as_mut());
            let woken = self.wait(timer.as_mut()).await;
            let close = self.turn(woken);
            self.framed.count_traffic(&self.mailbox.traffic);
            if close.is_some() || self.is_ending() {
                return close;
            }
            self.count_queued(self.session.queued());
            self.mailbox.set_busy(self.session.is_busy());
        }
    }

    /// Handles what happened, does what the session then asks for, and writes what there is to write.
    fn turn(&mut self, woken: Woken) -> Option<Box<Close>> {
        let close =
            self.handle(woken).or_else(|| self.handle_actions()).or_else(|| self.handle_input()).or_else(|| {
                self.send_stored();
                self.handle_actions()
            });
        self.flush_batch();
        self.record();
        // A client that is sent to another node connects again as soon as it is told. Its session is released before
        // that.
        if close.as_ref().is_none_or(|close| close.reason != DisconnectReason::GoAway)
            && let Some(congested) = self.framed.flush(self.shared.write_buffer)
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

    fn handle(&mut self, woken: Woken) -> Option<Box<Close>> {
        match woken {
            Woken::Transport(Ready::Readable(Ok(()))) => {
                if let Err(end) = self.framed.read() {
                    self.on_end_of_stream(end);
                }
            }
            Woken::Transport(Ready::Readable(Err(_))) => self.on_end_of_stream(EndOfStream::Closed),
            Woken::Transport(Ready::Writable(Err(_))) => self.framed.give_up_writing(),
            Woken::Transport(Ready::Writable(Ok(()))) | Woken::Undecoded | Woken::Stored | Woken::Acknowledged => {}
            Woken::Response(response) => return self.on_response(*response),
            Woken::Publishing(resume) => self.resume(*resume),
            Woken::Mailbox => return self.collect(),
            Woken::Timer => {
                self.timer_at = NEVER;
                self.session.handle_timeout(boottime());
                if self.authorization.is_expired() {
                    self.session.disconnect(DisconnectReason::AuthenticationExpired, None);
                }
            }
        }
        None
    }

    /// Hands the session the packets that were read, as long as it takes them.
    fn handle_input(&mut self) -> Option<Box<Close>> {
        let now = if self.framed.has_undecoded() { boottime() } else { return None };
        for _ in 0..PACKETS_PER_TURN {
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
        let waits = self.publishing.has_deferred()
            && matches!(packet, Packet::Subscribe(_) | Packet::Unsubscribe(_) | Packet::Disconnect(_));
        if waits {
            self.defer(Deferred::Packet(Box::new(packet)));
        } else {
            self.session.handle_packet(packet, now);
        }
    }

    /// A PUBLISH that is too large is skipped where `listeners.NAME.oversize` is `drop`. Anything else ends the
    /// connection.
    fn handle_decode_error(&mut self, error: DecodeError, now: BootTime) {
        let is_dropped = matches!(error, DecodeError::PacketTooLarge { .. })
            && self.shared.drops_oversized
            && self.session.is_online();
        match if is_dropped { self.framed.skip_oversized() } else { Err(error) } {
            Ok(Some(Oversized { qos, dup, packet_id, .. })) => {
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
            self.defer(Deferred::EndOfStream(end));
        } else {
            self.end_stream(end);
        }
    }

    fn end_stream(&mut self, end: EndOfStream) {
        match end {
            EndOfStream::Closed => self.session.handle_closed(),
            EndOfStream::Goodbye => self.session.handle_goodbye(),
        }
    }

    /// Does everything that the session asks for, until there is no more or the connection is to close.
    fn handle_actions(&mut self) -> Option<Box<Close>> {
        while let Some(action) = self.session.poll_action() {
            match action {
                Action::Send(packet) => self.write(&packet),
                Action::Deliver(outgoing) => self.write_publish(&outgoing),
                Action::Publish { token, packet_id, message } => {
                    self.framed.count_received(&message);
                    self.publish(Publication { token, packet_id, message, turn: None });
                }
                Action::Complete(id) => self.complete(id),
                Action::Received(id) => {
                    if let Some(inbox) = &mut self.inbox {
                        inbox.on_received(id);
                    }
                }
                Action::Settled(id) => self.on_settled(id),
                Action::Claim(request) => self.connect(request),
                Action::Authenticate { data, begins } => self.continue_authentication(&data, begins),
                Action::Subscribe(request) => self.subscribe(*request),
                Action::Unsubscribe(request) => self.unsubscribe(*request),
                Action::Dropped { why, .. } => self.count_drop(why),
                Action::Close(close) => return Some(close),
            }
        }
        None
    }

    fn on_response(&mut self, response: Response) -> Option<Box<Close>> {
        match response {
            Response::Held(request) => self.on_held(request),
            Response::Authenticated(request, proof) => self.on_authenticated(request, proof),
            Response::WillJudged(request, answer) => self.on_will_judged(request, answer),
            Response::DeliveryJudged(answer) => return self.on_delivery_judged(answer),
            Response::Claimed(claimed) => self.on_claimed(claimed),
            Response::Subscribed(asked, result) => self.on_subscribed(*asked, result),
            Response::Withdrawn(Ok(_)) => {}
            // It is tried again when the session is resumed.
            Response::Withdrawn(Err(error)) => tracing::warn!(%error, "a subscription that is not allowed may go on"),
            Response::Unsubscribed(packet_id, filters, result) => self.on_unsubscribed(packet_id, &filters, result),
            Response::Recorded(received, result) => self.on_recorded(received, result),
            Response::Completed(id, Ok(())) => self.session.completed(id),
            // The client repeats its PUBREL on its next connection.
            Response::Completed(_, Err(error)) => tracing::debug!(%error, "a PUBREL was not recorded"),
            Response::Retained(query, page) => self.on_retained(*query, page),
            Response::Enqueued => self.retained.page_delivered(),
            Response::Replied(reply) => self.tell(reply.0.into(), reply.1, QoS::AtMostOnce),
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
        self.arrival.as_ref().map(|arrival| arrival.sockname.to_string()).unwrap_or_default()
    }

    fn count_queued(&mut self, queued: usize) {
        let queued = queued as u32;
        if queued != self.queued {
            self.shared.meters.queued.increment(f64::from(queued) - f64::from(self.queued));
            self.queued = queued;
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
