//! Connection shutdown: handles the remaining input, flushes the last output, and releases the session.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::Either;
use rollcall_access::Refusal;
use rollcall_cluster::{ClaimOutcome, Cluster};
use rollcall_proto::client_id::ClientId;
use rollcall_proto::message::Delivery;
use rollcall_proto::packet::{Packet, QoS};
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::session::{CloseStage, SessionClose};
use rollcall_proto::tenant::TENANT_PREFIX;
use rollcall_schema::ids::GroupId;
use rollcall_schema::roster::{ConnectionRefused, Reason, Release};
use rollcall_schema::shard::Acknowledge;
use rollcall_util::clock::{boottime, wall_ms};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::ListenerContext;
use super::backlog::ClientInput;
use super::client::ClientState;
use super::framed::FramedTransport;
use super::requests::{ConnectionResponse, PendingRequests};
use super::retained::{OfflineSession, RetainedScanQueue};
use super::{ConnectState, Connection, WakeReason};
use crate::accounting::drop_cause::DropCause;
use crate::listener::open_sockets::OpenSocketGuard;
use crate::listener::transport::output::OutputBuffer;
use crate::listener::transport::{HasSocket as _, Transport};

/// How long the client's input is still handled after a close request. A limit is needed because the client may keep
/// sending, or its publishes may be blocked.
const REMAINING_INPUT_TIMEOUT: Duration = Duration::from_secs(1);
/// In a takeover, [`REMAINING_INPUT_TIMEOUT`] is granted up to this many times while the input keeps advancing. It may be
/// slowed by a rate limit or an authorizer.
const MAX_TAKEOVER_INPUT_ROUNDS: usize = 3;
/// How long deferred publishes may still wait to be routed after the connection has closed.
const REMAINING_PUBLISH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long writing the last packets may take.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a socket stays open after the server's last packet, unless the client closes it.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the final commit of acknowledgements may take before the session is released without it. The sum of this
/// and [`REMAINING_PUBLISH_TIMEOUT`] is less than `cluster.claim_timeout`, which is how long a takeover waits.
const FINAL_ACK_COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the release of a session waits for other nodes to confirm its last messages.
const LAST_MESSAGES_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait for the connection that takes over the session to claim it.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a redirected client's DISCONNECT is held back while its session is being released.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum time until a redirected client is disconnected, even if the cluster does not respond.
pub const GO_AWAY_TIMEOUT: Duration = RELEASE_TIMEOUT.saturating_add(CLOSE_TIMEOUT);
/// How long unfinished retained scans continue for a persistent session after its connection has closed.
const OFFLINE_RETAINED_TIMEOUT: Duration = Duration::from_secs(30);
/// The `detail` of a takeover of a client whose listener has replaced its client id with its username.
pub const NAMED_AFTER_USER_DETAIL: &str = "client_id_from_username has made its username its client id";

impl Connection {
    /// Shuts the connection down. If `close` is `None`, the reason is taken from `close_request`.
    ///
    /// The slow path is boxed, because most clients have no publishes left to route.
    pub(super) fn finish(
        mut self,
        close: Option<Box<SessionClose>>,
        socket: OpenSocketGuard,
    ) -> impl Future<Output = ()> {
        match close {
            Some(close) if self.publishes.queue.is_idle() => Either::Left(self.close_and_release(close, socket)),
            close => Either::Right(Box::pin(async move {
                let close = match close {
                    Some(close) => close,
                    None => self.handle_remaining_input().await,
                };
                self.route_remaining_publishes().await;
                self.close_and_release(close, socket).await;
            })),
        }
    }

    /// Handles all input that the client has sent so far. This matters most for a DISCONNECT: with one, the client left
    /// normally and was not taken over.
    async fn handle_remaining_input(&mut self) -> Box<SessionClose> {
        let is_takeover =
            self.client.close_request.as_ref().is_some_and(|request| request.reason == DisconnectReason::TakenOver);
        let mut handled = None;
        for _ in 0..if is_takeover { MAX_TAKEOVER_INPUT_ROUNDS } else { 1 } {
            let waiting_before = (self.backlog.len(), self.framed.buffered_input_bytes());
            handled = timeout(REMAINING_INPUT_TIMEOUT, self.run_until_input_is_handled()).await.ok();
            // A SUBSCRIBE ends by itself, even if the shard of its retained messages is unavailable.
            let may_advance = waiting_before != (self.backlog.len(), self.framed.buffered_input_bytes())
                || (!self.backlog.is_empty() && self.client.session.has_pending_requests());
            if handled.is_some() || !may_advance {
                break;
            }
        }
        if handled.is_none() {
            let client_id = self.client.session.client_id();
            tracing::info!(%client_id, "timed out handling the last packets of a connection; discarding the rest");
        }
        let close = handled.flatten().unwrap_or_else(|| {
            self.skip_to_disconnect();
            if let Some(request) = &self.client.close_request {
                self.client.session.disconnect(request.reason, request.server_reference.clone());
            }
            loop {
                // This terminates, because the session has been closed above.
                if let Some(close) = self.run_turn(WakeReason::PendingInput) {
                    return close;
                }
            }
        });
        self.client.flush_counters(&mut self.framed);
        close
    }

    /// Discards the remaining input, except for a DISCONNECT, which closes the session normally. It may be behind
    /// publishes that a full disk or a network partition has blocked.
    pub(super) fn skip_to_disconnect(&mut self) {
        if let Some(ClientInput::Packet(disconnect @ Packet::Disconnect(_))) = self.skip_to_end() {
            self.client.session.handle_packet(disconnect, boottime());
        }
    }

    /// Runs turns until no input is left (`None`), or the session closes.
    async fn run_until_input_is_handled(&mut self) -> Option<Box<SessionClose>> {
        let mut timer = pin!(sleep_until(Instant::now()));
        while !self.publishes.queue.is_idle()
            || self.client.session.has_pending_requests()
            || !self.backlog.is_empty()
            || self.framed.has_unread()
        {
            let wake_reason = self.wait_for_wakeup(self.if_armed(timer.as_mut())).await;
            if let Some(close) = self.run_turn(wake_reason) {
                return Some(close);
            }
        }
        None
    }

    /// Routes the publishes that were still deferred when the connection closed. A node without a route lease drops
    /// them, because the client may have published newer messages elsewhere.
    async fn route_remaining_publishes(&mut self) {
        let publishing = async {
            while !self.publishes.queue.is_idle()
                && self.client.listener.cluster.leases().may_route()
                && !self.publishes.has_lost_session(&mut self.client)
            {
                let unblocked = self.publishes.queue.wait_until_unblocked().await;
                self.continue_publishes(unblocked);
                self.publishes.flush_batch(&self.client);
            }
        };
        if timeout(REMAINING_PUBLISH_TIMEOUT, publishing).await.is_err() {
            tracing::debug!("timed out routing publishes of closed connection");
        }
    }

    /// Counts the close, ends what the connection has not finished, and counts what is lost with it.
    fn record_close(&mut self, close: &SessionClose) {
        self.count_and_log_close(close);
        // A tenant does not pay for the connections that a node ends in order to stop, or loses when it fails.
        if let Some(tenant) = self.client.session.tenant()
            && close.will.is_some()
            && close.reason != DisconnectReason::GoAway
        {
            self.client.listener.cluster.tenants().rates.charge_will(tenant, self.client.session.client_id());
        }
        self.cancel_attempt();
        self.publishes.discard_publish_queue(&mut self.client);
        self.client.count_discarded_publishes(self.backlog.publish_count());
        self.client.report_queue_len(0);
        for _ in 0..self.client.session.queued_unshared() {
            self.client.count_drop(DropCause::Offline);
        }
        self.withdraw_buffer_report();
        // The roster may have released the session since the mailbox was last checked.
        self.process_mailbox();
        self.client.charge_drops();
        if let Some(log) = self.client.mailbox.take_publish_log() {
            self.client.listener.monitoring.accounting.departed_publishers.add(self.client.session.client_id(), &log);
        }
    }

    /// Returns whether this connection has a session that it must release.
    fn owns_session(&self) -> bool {
        let released = self.client.close_request.as_ref().is_some_and(|request| request.released);
        // Check the roster too: a snapshot that predates the claim may have closed the connection as released while the
        // claim was being granted. Nothing else would release that session.
        let is_still_owner = || {
            self.client
                .listener
                .cluster
                .roster()
                .sessions()
                .is_owned_at(self.client.session.client_id(), self.client.epoch)
        };
        self.client.has_claimed() && (!released || is_still_owner())
    }

    /// Returns whether the session has an inbox, and no command for it is left but the close. The next open can overtake that
    /// without harm, because the release says so.
    fn is_inbox_settled(&self) -> bool {
        self.deliveries.inbox.as_ref().is_some_and(|inbox| inbox.progress.is_settled())
            && self.client.requests.len() == 0
            && self.publishes.pending_acks.is_empty()
    }

    /// Closes the transport and releases the session. The returned future captures as little as possible, because a
    /// network failure closes many connections together.
    fn close_and_release(mut self, close: Box<SessionClose>, socket: OpenSocketGuard) -> impl Future<Output = ()> {
        self.record_close(&close);
        let client_id = self.client.session.client_id().clone();
        let owned = self.owns_session();
        let is_claim_pending = close.stage == CloseStage::Claiming && !self.client.has_claimed();
        let release = self.release_command(&close);
        let refusal_event = self.refusal_event(&close).map(|event| (self.client.peername.ip(), event));
        let undelivered = self.take_undelivered_shared();
        self.deliveries.record_final_event_progress();
        let is_inbox_settled = owned && self.is_inbox_settled();
        // Without its inbox, the connection is never settled. So the next one waits, and gets its messages however soon it ends.
        let has_inbox = self.deliveries.inbox.is_some();
        let final_acks = self.deliveries.close(&self.client, close.reason);
        let inbox = final_acks.as_ref().map(|(shard, acks)| (*shard, acks.incarnation()));
        // The close of a settled inbox follows the release, because on a shared disk it would delay that by a sync.
        let (final_acks, late_close) = if is_inbox_settled { (None, final_acks) } else { (final_acks, None) };

        let is_subscribing = inbox.is_some() && !self.client.authorization.proposed_subscriptions.is_empty();
        let subscribing =
            if is_subscribing { std::mem::take(&mut self.client.requests) } else { PendingRequests::default() };

        let service_period = self.service_period.take();
        let Connection { client, framed, publishes, deliveries, connect_state, .. } = self;
        let ClientState { listener, mut requests, mailbox, .. } = client;
        let retained = deliveries.retained;
        let socket = ClosingSocket::new(framed, &close, socket, connect_state);
        let has_published = publishes.has_published();
        publishes.pending_acks.detach();
        async move {
            let releasing = async {
                let _held_until_released = service_period;
                let is_inbox_closed = prepare_release(&listener.cluster, has_published, final_acks).await && has_inbox;
                let epoch = if is_claim_pending {
                    wait_for_granted_epoch(&mut requests).await
                } else {
                    owned.then_some(release.epoch)
                };
                if let Some(epoch) = epoch {
                    let is_inbox_settled = is_inbox_settled || is_inbox_closed;
                    let release = Release { epoch, is_inbox_settled, ..release };
                    // In a takeover, the new connection commits this release together with its own claim.
                    let is_taken_over = mailbox.notify_successors(Some(release.clone()))
                        && timeout(TAKEOVER_TIMEOUT, mailbox.wait_until_released()).await.is_ok();
                    if !is_taken_over {
                        listener.cluster.sessions().release(clear_takeover_reason(release)).await;
                    }
                    return;
                }
                if let Some((peer, event)) = refusal_event {
                    let directory = &listener.access.directory;
                    Box::pin(listener.refusal_reporter.report(&listener.cluster, directory, peer, event)).await;
                }
                mailbox.notify_successors(None);
            };
            tokio::pin!(releasing);
            // A client may reconnect as soon as it sees the end of the stream or the redirect. Release its session
            // first, so that the reconnect does not count as a takeover.
            let released = if close.reason == DisconnectReason::Normal {
                releasing.as_mut().await;
                true
            } else if close.reason == DisconnectReason::GoAway {
                // Without a quorum the release cannot finish, but the client must still be redirected.
                timeout(RELEASE_TIMEOUT, releasing.as_mut()).await.is_ok()
            } else {
                false
            };
            let cleaning_up = async {
                if !released {
                    releasing.await;
                }
                // Redeliver only after the release, when the session has left its shared subscriptions. The router
                // redelivers messages that arrive at the closed mailbox.
                listener.router.redeliver(undelivered.into_iter().chain(mailbox.close()).collect());
                if let Some((shard, incarnation)) = inbox {
                    let session = OfflineSession { client_id: &client_id, shard, incarnation };
                    Box::pin(finish_inbox(&listener, session, late_close, subscribing, retained)).await;
                }
            };
            tokio::join!(socket.close(), cleaning_up);
        }
    }

    /// Takes the shared subscription messages that another member has to get instead of this client.
    fn take_undelivered_shared(&mut self) -> Vec<Delivery> {
        let mut undelivered = self.client.session.take_shared();
        if let Some(pending) = self.client.authorization.pending_deliveries_mut() {
            let deliveries = pending.drain(..).map(|(_, delivery)| delivery);
            undelivered
                .extend(deliveries.filter(|delivery| delivery.share.is_some() && delivery.qos > QoS::AtMostOnce));
        }
        undelivered
    }

    fn count_and_log_close(&self, close: &SessionClose) {
        tracing::debug!(reason = close.reason.as_str(), detail = close.detail, "connection closed");
        let meters = &self.client.listener.meters;
        match close.stage {
            CloseStage::Online => meters.disconnected.increment(close.reason),
            CloseStage::BeforeClaim | CloseStage::Claiming | CloseStage::Refused => {
                meters.refused.increment(close.reason)
            }
        }
        if close.reason == DisconnectReason::TakenOver && close.stage != CloseStage::Refused {
            meters.session_takenover.increment(1);
        }
    }

    /// Builds the roster command that releases this connection's session.
    fn release_command(&self, close: &SessionClose) -> Release {
        let is_removed = self.client.authorization.refusal() == Some(Refusal::Removed);
        let (last_seen_ms, closed_at_ms) = self.final_times_ms(close.reason);
        Release {
            client_id: self.client.session.client_id().to_string(),
            epoch: self.client.epoch.0,
            reason: Reason::from(close.reason).into(),
            detail: self.event_detail(close),
            session_expiry_secs: if is_removed { Some(0) } else { close.session_expiry_secs },
            // A will applies from the CONNACK until a normal DISCONNECT [MQTT-3.1.2-7], [MQTT-3.14.4-3].
            discard_will: close.will.is_none() || self.client.authorization.is_will_revoked(),
            last_seen_ms: Some(last_seen_ms),
            closed_at_ms: Some(closed_at_ms),
            node_unreachable: false,
            is_inbox_settled: false,
        }
    }

    /// Returns when the client's last packet arrived and when the connection has ended, in milliseconds since the Unix
    /// epoch.
    fn final_times_ms(&self, reason: DisconnectReason) -> (u64, u64) {
        let cluster = &self.client.listener.cluster;
        let now = boottime();
        let cluster_now_ms = cluster.presence().now_ms();
        let last_input_at = self.client.mailbox.last_input_at().unwrap_or_else(|| self.client.session.last_packet_at());
        let found_closed_at = self.backlog.end_noticed_at().unwrap_or(now);
        let alive_until = if reason == DisconnectReason::KeepAliveTimeout { last_input_at } else { found_closed_at };
        let period = self.service_period.as_ref();
        let (ended_at, now_ms) = match period.and_then(|period| cluster.leases().served_until(period, alive_until)) {
            // This node's clock is left out here, because one that is ahead would undo the correction.
            Some(served_until) => (served_until, cluster_now_ms),
            // This node's clock may be behind, and its estimate of the cluster's may predate a step. A time that is too
            // late does no harm, because the roster limits it to its own.
            None => (now, wall_ms().max(cluster_now_ms)),
        };
        // Consumers trust the status with the later timestamp, so it must not precede the connect.
        let connected_at_ms =
            cluster.roster().sessions().get(self.client.session.client_id()).map(|session| session.connected_at_ms);
        let to_wall_ms =
            |time| now_ms.saturating_sub(now.since(time).as_millis() as u64).max(connected_at_ms.unwrap_or(0));
        // Input that has waited in the socket during a pause is only read after it.
        (to_wall_ms(last_input_at.min(ended_at)), to_wall_ms(ended_at))
    }

    /// Returns the `detail` field of the disconnect event. It is empty unless the reason alone is ambiguous.
    fn event_detail(&self, close: &SessionClose) -> String {
        if let Some(detail) = self.client.authorization.refusal_detail() {
            return detail;
        }
        let detail = match close.reason {
            DisconnectReason::TcpClosed
            | DisconnectReason::TooManyConnections
            | DisconnectReason::ServerInternalError => close.refusal.as_deref().or(close.detail),
            DisconnectReason::TakenOver => self.client.is_named_after_user().then_some(NAMED_AFTER_USER_DETAIL),
            DisconnectReason::NotAuthorized | DisconnectReason::BadWillMessage => {
                self.client.authorization.closing_denial()
            }
            _ => None,
        };
        detail.unwrap_or_default().into()
    }

    /// Builds the event for a connection that this node refused without a claim. Returns `None` if no event is due, for
    /// example because the client sent nothing.
    fn refusal_event(&self, close: &SessionClose) -> Option<ConnectionRefused> {
        let is_reported = match close.stage {
            CloseStage::BeforeClaim => {
                self.framed.has_received() && (close.reason != DisconnectReason::TcpClosed || close.detail.is_some())
            }
            // Without a local refusal, either the roster refused the client and emits the event itself, or it was
            // unreachable.
            CloseStage::Refused => self.client.authorization.refusal().is_some(),
            CloseStage::Claiming | CloseStage::Online => false,
        };
        is_reported.then(|| ConnectionRefused {
            client_id: self.refused_client_id(),
            username: self.client.session.username().map(ToString::to_string),
            peername: self.client.peername.to_string(),
            sockname: self.sockname(),
            reason: Reason::from(close.reason).into(),
            detail: self.event_detail(close),
            // The reporter looks it up, and only for the refusals within its rate limit.
            registered_name: String::new(),
        })
    }

    /// Returns the client id under which a refusal is reported. It decides which tenant sees the event, so a client must not be
    /// able to choose its prefix.
    fn refused_client_id(&self) -> String {
        let ClientState { listener, session, .. } = &self.client;
        let client_id = session.client_id();
        if session.tenant().is_some() || !listener.cluster.has_tenants() {
            return client_id.to_string();
        }
        if client_id.is_empty() || client_id.starts_with(TENANT_PREFIX) {
            return String::new();
        }
        let full_name = listener.access.fixed_tenant().map(|tenant| tenant.full_name(client_id));
        full_name.filter(|name| ClientId::parse(name).is_ok()).unwrap_or_else(|| client_id.to_string())
    }
}

/// Completes what must precede the release of a session. Returns whether `final_acks` are committed.
async fn prepare_release(cluster: &Cluster, has_published: bool, final_acks: Option<(GroupId, Acknowledge)>) -> bool {
    let committing = final_acks.map(|(shard, acks)| cluster.inboxes().acknowledge(shard, acks));
    let deadline = Instant::now() + FINAL_ACK_COMMIT_TIMEOUT;
    // The will and the next connection's messages take other paths, and would overtake those that are still in a link.
    if has_published {
        Box::pin(cluster.links().wait_for_queued(LAST_MESSAGES_TIMEOUT)).await;
    }
    let Some(committing) = committing else { return false };
    // The next connection resends every message that is not committed as acknowledged.
    let committed = timeout_at(deadline, committing).await;
    committed
        .inspect_err(|_| tracing::debug!("timed out committing final acknowledgements"))
        .is_ok_and(|result| result.is_ok())
}

/// Completes what is left to do in the inbox of a released session. `subscribing` may have SUBSCRIBEs that are committed,
/// but whose retained messages are not planned yet.
async fn finish_inbox(
    ListenerContext { cluster, router, .. }: &ListenerContext,
    session: OfflineSession<'_>,
    late_close: Option<(GroupId, Acknowledge)>,
    mut subscribing: PendingRequests,
    mut retained: RetainedScanQueue,
) {
    // A drain waits for this connection, but not for the shard's queue.
    if let Some((shard, close)) = late_close
        && timeout(FINAL_ACK_COMMIT_TIMEOUT, cluster.inboxes().acknowledge(shard, close)).await.is_err()
    {
        tracing::debug!("timed out committing the close of the inbox");
    }
    let client_id = session.client_id;
    let enqueuing = async {
        while let Some(response) = subscribing.next().await {
            if let ConnectionResponse::Subscribed(committed) = response {
                committed
                    .into_iter()
                    .flat_map(|subscribe| subscribe.retained_scans)
                    .for_each(|scan| retained.push(scan));
            }
        }
        retained.finish_offline(cluster, router, session).await;
    };
    if timeout(OFFLINE_RETAINED_TIMEOUT, enqueuing).await.is_err() {
        tracing::warn!(%client_id, "timed out enqueuing retained messages for offline session");
    }
}

/// Waits for the claim of a connection that has already closed, and returns its epoch if it was granted.
async fn wait_for_granted_epoch(requests: &mut PendingRequests) -> Option<u64> {
    while let Some(response) = requests.next().await {
        if let ConnectionResponse::Claimed(Ok(ClaimOutcome::Granted { epoch, .. })) = response {
            return Some(epoch.0);
        }
    }
    None
}

/// Replaces the reason "taken over" with an internal error, for a takeover that failed. The event would otherwise imply
/// that another connection has the session.
fn clear_takeover_reason(release: Release) -> Release {
    if release.reason() != Reason::Takeovered {
        return release;
    }
    let detail = "a newer connection began to take the session over, and did not finish".to_owned();
    Release { reason: Reason::ServerInternalError.into(), detail, ..release }
}

/// The socket of a connection that has ended. It counts towards the listener's limits until it is closed.
struct ClosingSocket {
    transport: Transport,
    output: OutputBuffer,
    /// Whether the client may still be sending, and has a reply to read.
    lingers: bool,
    _guard: OpenSocketGuard,
    _connect_state: Option<Box<ConnectState>>,
}

impl ClosingSocket {
    fn new(
        framed: FramedTransport,
        close: &SessionClose,
        guard: OpenSocketGuard,
        connect_state: Option<Box<ConnectState>>,
    ) -> Self {
        let has_client_ended =
            matches!((close.reason, close.detail), (DisconnectReason::Normal | DisconnectReason::TcpClosed, None));
        let lingers = framed.has_replied() && !has_client_ended;
        let (transport, output) = framed.into_parts();
        ClosingSocket { transport, output, lingers, _guard: guard, _connect_state: connect_state }
    }

    /// Writes the remaining output and closes the socket. Output that is not sent within [`CLOSE_TIMEOUT`] is discarded.
    async fn close(mut self) {
        match timeout(CLOSE_TIMEOUT, self.transport.close(&mut self.output)).await {
            // A closed socket answers unread or late input with a reset. That discards the output that is not delivered
            // yet, and fails the client's next write, so that it never reads the DISCONNECT or CONNACK.
            Ok(Ok(())) if self.lingers => drop(timeout(LINGER_TIMEOUT, self.transport.socket().discard_input()).await),
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::trace!(%error, "failed to write final packets"),
            Err(_) => tracing::trace!("timed out writing final packets"),
        }
    }
}
