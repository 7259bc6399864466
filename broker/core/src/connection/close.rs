//! The end of a connection: what the client has said is still handled, the last bytes are written, and the session is
//! released.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::Either;
use rollcall_access::Refusal;
use rollcall_cluster::ClaimOutcome;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::schema::roster::{Reason, Release, ConnectionRefused};
use rollcall_proto::session::{SessionClose, CloseStage};
use rollcall_util::clock::{boottime, wall_ms};
use tokio::time::{Instant, sleep_until, timeout};

use super::requests::{PendingRequests, ConnectionResponse};
use super::retained::OfflineSession;
use super::{Connection, WakeReason};
use crate::events::ADDRESS_BLOCKED;
use crate::listener::transport::Transport;

/// How long the client's input is still handled when others want the connection to end. The client may never fall silent,
/// or its publishes may have to wait.
const REMAINING_INPUT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long publishes of a client may still wait to be routed after its connection has ended.
const REMAINING_PUBLISH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the last packets may take to leave.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the last record of an inbox may take before the session is released without it. Together with
/// [`REMAINING_PUBLISH_TIMEOUT`] this is less than the connection that takes the session over waits (`cluster.claim_timeout`).
const FINAL_ACK_COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the connection that takes the session over may need to claim it.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a client that is sent to another node waits for its session to be released before it is told to go.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// After this time every client that is sent to another node has been told so, even if the cluster does not answer.
pub const GO_AWAY_TIMEOUT: Duration = RELEASE_TIMEOUT.saturating_add(CLOSE_TIMEOUT);
/// How long retained messages are still read for a session whose connection has ended.
const OFFLINE_RETAINED_TIMEOUT: Duration = Duration::from_secs(30);

impl Connection {
    /// Whether others want this connection to end. What its client has sent until now is handled before that.
    pub(super) fn is_close_requested(&self) -> bool {
        self.close_request.is_some() && self.session.is_online()
    }

    /// Ends the connection. Without `close`, it ends for the reason in `ending`. Most clients have no publishes left to
    /// route, and need no memory for that.
    pub(super) fn finish(mut self, close: Option<Box<SessionClose>>) -> impl Future<Output = ()> {
        match close {
            Some(close) if self.publishing.is_idle() => Either::Left(self.close_and_release(close)),
            close => Either::Right(Box::pin(async move {
                let close = match close {
                    Some(close) => close,
                    None => self.handle_remaining_input().await,
                };
                self.route_remaining_publishes().await;
                self.close_and_release(close).await;
            })),
        }
    }

    /// Handles everything that the client has sent until now. Above all that may be a DISCONNECT: the client has left then,
    /// and its session was not taken over.
    async fn handle_remaining_input(&mut self) -> Box<SessionClose> {
        let mut timer = pin!(sleep_until(Instant::now()));
        let handling = async {
            while !self.publishing.is_idle() || self.framed.has_unread() {
                let wake_reason = self.wait_for_wakeup(timer.as_mut()).await;
                if let Some(close) = self.run_turn(wake_reason) {
                    return Some(close);
                }
            }
            None
        };
        let handled = timeout(REMAINING_INPUT_TIMEOUT, handling).await.ok().flatten();
        let close = handled.unwrap_or_else(|| {
            // Publishes may have nowhere to go, as a disk is full or a node cut off. That the client has left after
            // them is true all the same.
            if let Some(disconnect) = self.publishing.take_disconnect().or_else(|| self.framed.find_disconnect()) {
                self.session.handle_packet(disconnect, boottime());
            } else if let Some(request) = &self.close_request {
                self.session.disconnect(request.reason, request.server_reference.clone());
            }
            loop {
                // There is a reason to close by now.
                if let Some(close) = self.run_turn(WakeReason::UndecodedInput) {
                    return close;
                }
            }
        });
        self.framed.flush_traffic_counters(&self.mailbox.traffic);
        close
    }

    /// Routes what the client had published before its connection ended. A node that is out of touch does not: the
    /// client may have published something newer elsewhere.
    async fn route_remaining_publishes(&mut self) {
        let publishing = async {
            while !self.publishing.is_idle() && self.listener.cluster.leases().may_route() && !self.has_lost_session() {
                let resume = self.publishing.ready(&self.listener.cluster).await;
                self.resume(resume);
                self.flush_batch();
            }
        };
        if timeout(REMAINING_PUBLISH_TIMEOUT, publishing).await.is_err() {
            tracing::debug!(peername = %self.peername, "what a client had published before its end was dropped");
        }
    }

    /// The future holds little: when a network fails, many connections end at once.
    fn close_and_release(mut self, close: Box<SessionClose>) -> impl Future<Output = ()> {
        self.count_close(&close);
        self.update_queued_gauge(0);
        tracing::debug!(peername = %self.peername, reason = close.reason.as_str(), detail = close.detail, "ended");
        let client_id = self.session.client_id().clone();
        // The session may have been taken away after the last look.
        self.process_mailbox();
        let released = self.close_request.as_ref().is_some_and(|request| request.released);
        // A snapshot that did not know the session yet may have ended the connection while its claim was being granted. Nobody
        // else would ever give that session back.
        let is_held = || self.listener.cluster.roster().is_owned_at(&client_id, self.epoch);
        let owned = close.stage == CloseStage::Online && (!released || is_held());
        let release = self.release_command(&close);
        let inbox = self.inbox.as_ref().map(|inbox| (inbox.shard(), inbox.incarnation()));
        let final_acks = self.inbox.take().map(|inbox| (inbox.shard(), inbox.into_final_acks(&client_id, self.epoch)));
        let refusal_event = self.refusal_event(&close);
        let peer = self.peername.ip();
        let mut undelivered = self.session.take_shared();
        if let Some(held) = self.authorization.pending_deliveries_mut() {
            undelivered
                .extend(held.drain(..).map(|(_, delivery)| delivery).filter(|delivery| delivery.share.is_some() && delivery.qos > QoS::AtMostOnce));
        }
        let Connection { framed, listener, mut requests, mailbox, retained, unacknowledged, .. } = self;
        let (transport, output) = framed.into_parts();
        unacknowledged.detach();
        async move {
            let releasing = async {
                // Before the release, so that the next connection finds the record: it sends again what is not
                // recorded.
                if let Some((shard, acks)) = final_acks
                    && timeout(FINAL_ACK_COMMIT_TIMEOUT, listener.cluster.acknowledge(shard, acks)).await.is_err()
                {
                    tracing::debug!(client_id = %client_id, "the last acknowledgements may not be recorded");
                }
                let epoch = if close.stage == CloseStage::Claiming {
                    wait_for_granted_epoch(&mut requests).await
                } else {
                    owned.then_some(release.epoch)
                };
                if let Some(epoch) = epoch {
                    let release = Release { epoch, ..release };
                    // The connection that takes the session over has this end logged together with its own claim.
                    let is_taken_over = mailbox.notify_successors(Some(release.clone()))
                        && timeout(TAKEOVER_TIMEOUT, mailbox.wait_until_released()).await.is_ok();
                    if !is_taken_over {
                        listener.cluster.release(clear_takeover_reason(release)).await;
                    }
                    return;
                }
                if let Some(event) = refusal_event {
                    Box::pin(listener.refusals.report(&listener.cluster, peer, event)).await;
                }
                mailbox.notify_successors(None);
            };
            tokio::pin!(releasing);
            // A client may wait for the end of the stream, or for the word to go, before it connects again. With its
            // session released before that, it is not taken for a second device.
            let released = if close.reason == DisconnectReason::Normal {
                releasing.as_mut().await;
                true
            } else if close.reason == DisconnectReason::GoAway {
                // Without a quorum the client is told all the same.
                timeout(RELEASE_TIMEOUT, releasing.as_mut()).await.is_ok()
            } else {
                false
            };
            if released {
                close_transport(transport, &output).await;
            } else {
                tokio::join!(close_transport(transport, &output), releasing);
            }
            // Only now, as the session is no longer a member of its shared subscriptions. What still comes is passed on
            // in the same way.
            listener.router.redeliver(undelivered.into_iter().chain(mailbox.close()).collect());
            if let Some((shard, incarnation)) = inbox {
                let session = OfflineSession { client_id: &client_id, shard, incarnation };
                if timeout(OFFLINE_RETAINED_TIMEOUT, Box::pin(retained.finish_offline(&listener.cluster, session))).await.is_err()
                {
                    tracing::warn!(client_id = %client_id, "a session that is offline may lack retained messages");
                }
            }
        }
    }
}

impl Connection {
    fn count_close(&self, close: &SessionClose) {
        let meters = &self.listener.meters;
        match close.stage {
            CloseStage::Online => meters.disconnected.increment(close.reason),
            CloseStage::BeforeClaim | CloseStage::Claiming | CloseStage::Refused => meters.refused.increment(close.reason),
        }
        if close.reason == DisconnectReason::TakenOver {
            meters.session_takenover.increment(1);
        }
    }

    fn release_command(&self, close: &SessionClose) -> Release {
        let is_removed = self.authorization.refusal() == Some(Refusal::Removed);
        Release {
            client_id: self.session.client_id().to_string(),
            epoch: self.epoch.0,
            reason: Reason::from(close.reason).into(),
            detail: self.event_detail(close),
            session_expiry_secs: if is_removed { Some(0) } else { close.session_expiry },
            // A will exists from the CONNACK on, until the client takes it back [MQTT-3.1.2-7], [MQTT-3.14.4-3].
            discard_will: close.will.is_none(),
            last_seen_ms: self.authorization.device().map(|_| self.last_packet_at_ms()),
        }
    }

    /// When the client was last heard, in milliseconds since 1970; the session has it on another clock.
    fn last_packet_at_ms(&self) -> u64 {
        let last_packet_at_ms = wall_ms().saturating_sub(boottime().since(self.session.last_packet_at()).as_millis() as u64);
        // Consumers believe the status with the later time, and "online" may have its time from another node's clock.
        let roster = self.listener.cluster.roster();
        roster.session(self.session.client_id()).map_or(last_packet_at_ms, |session| last_packet_at_ms.max(session.connected_at_ms))
    }

    /// Details are only given where the reason leaves something open.
    fn event_detail(&self, close: &SessionClose) -> String {
        let is_address_blocked = self.authorization.refusal() == Some(Refusal::AddressBlocked);
        let detail = match close.reason {
            DisconnectReason::TcpClosed => close.detail,
            DisconnectReason::NotAuthorized if is_address_blocked => Some(ADDRESS_BLOCKED),
            _ => None,
        };
        detail.unwrap_or_default().into()
    }

    /// What the event says about a connection that was refused without a claim. A client that has sent nothing makes no
    /// event.
    fn refusal_event(&self, close: &SessionClose) -> Option<ConnectionRefused> {
        let is_reported = match close.stage {
            CloseStage::BeforeClaim => {
                self.framed.has_received() && (close.reason != DisconnectReason::TcpClosed || close.detail.is_some())
            }
            // Otherwise the roster has refused the client and makes the event itself, or could not be reached.
            CloseStage::Refused => self.authorization.refusal().is_some(),
            CloseStage::Claiming | CloseStage::Online => false,
        };
        is_reported.then(|| ConnectionRefused {
            client_id: self.session.client_id().to_string(),
            username: self.session.username().map(ToString::to_string),
            peername: self.peername.to_string(),
            sockname: self.sockname(),
            reason: Reason::from(close.reason).into(),
            detail: self.event_detail(close),
        })
    }
}

/// The epoch of a claim that was granted after its connection had ended.
async fn wait_for_granted_epoch(requests: &mut PendingRequests) -> Option<u64> {
    while let Some(response) = requests.next().await {
        if let ConnectionResponse::Claimed(Ok(ClaimOutcome::Granted { epoch, .. })) = response {
            return Some(epoch.0);
        }
    }
    None
}

/// An event about a takeover means that another connection has the session. Where that one has failed, nobody is
/// online.
fn clear_takeover_reason(release: Release) -> Release {
    let reason = if release.reason() == Reason::Takeovered { Reason::ServerInternalError } else { release.reason() };
    Release { reason: reason.into(), ..release }
}

/// Bytes that do not leave in time are lost, as if the client had gone.
async fn close_transport(mut transport: Transport, output: &[u8]) {
    match timeout(CLOSE_TIMEOUT, transport.close(output)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::trace!(%error, "the client had gone"),
        Err(_) => tracing::trace!("the client did not read to the end"),
    }
}
