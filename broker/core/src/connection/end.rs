//! The end of a connection: what the client has said is still handled, the last bytes are written, and the session is
//! released.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::Either;
use rollcall_access::Refusal;
use rollcall_cluster::Claimed;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::schema::roster::{Reason, Release, TurnedAway};
use rollcall_proto::session::{Close, CloseStage};
use rollcall_util::clock::{boottime, wall_ms};
use tokio::time::{Instant, sleep_until, timeout};

use super::requests::{PendingRequests, Response};
use super::retained::OfflineSession;
use super::{Connection, Woken};
use crate::events::ADDRESS_BLOCKED;
use crate::listener::transport::Transport;

/// How long the client's input is still handled when others want the connection to end. The client may never fall silent,
/// or its publishes may have to wait.
const INPUT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long publishes of a client may still wait to be routed after its connection has ended.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the last packets may take to leave.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the last record of an inbox may take before the session is released without it. Together with
/// [`PUBLISH_TIMEOUT`] this is less than the connection that takes the session over waits (`cluster.claim_timeout`).
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the connection that takes the session over may need to claim it.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a client that is sent to another node waits for its session to be released before it is told to go.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// After this time every client that is sent to another node has been told so, even if the cluster does not answer.
pub const GO_AWAY_TIMEOUT: Duration = RELEASE_TIMEOUT.saturating_add(CLOSE_TIMEOUT);
/// How long retained messages are still read for a session whose connection has ended.
const RETAINED_TIMEOUT: Duration = Duration::from_secs(30);

impl Connection {
    /// Whether others want this connection to end. What its client has sent until now is handled before that.
    pub(super) fn is_ending(&self) -> bool {
        self.ending.is_some() && self.session.is_online()
    }

    /// Ends the connection. Without `close`, it ends for the reason in `ending`. Most clients have no publishes left to
    /// route, and need no memory for that.
    pub(super) fn finish(mut self, close: Option<Box<Close>>) -> impl Future<Output = ()> {
        match close {
            Some(close) if self.publishing.is_idle() => Either::Left(self.end(close)),
            close => Either::Right(Box::pin(async move {
                let close = match close {
                    Some(close) => close,
                    None => self.handle_remaining_input().await,
                };
                self.publish_rest().await;
                self.end(close).await;
            })),
        }
    }

    /// Handles everything that the client has sent until now. Above all that may be a DISCONNECT: the client has left then,
    /// and its session was not taken over.
    async fn handle_remaining_input(&mut self) -> Box<Close> {
        let mut timer = pin!(sleep_until(Instant::now()));
        let handling = async {
            while !self.publishing.is_idle() || self.framed.has_unread() {
                let woken = self.wait(timer.as_mut()).await;
                if let Some(close) = self.turn(woken) {
                    return Some(close);
                }
            }
            None
        };
        let handled = timeout(INPUT_TIMEOUT, handling).await.ok().flatten();
        let close = handled.unwrap_or_else(|| {
            // Publishes may have nowhere to go, as a disk is full or a node cut off. That the client has left after
            // them is true all the same.
            if let Some(disconnect) = self.publishing.take_disconnect().or_else(|| self.framed.find_disconnect()) {
                self.session.handle_packet(disconnect, boottime());
            } else if let Some(end) = &self.ending {
                self.session.disconnect(end.reason, end.server_reference.clone());
            }
            loop {
                // There is a reason to close by now.
                if let Some(close) = self.turn(Woken::Undecoded) {
                    return close;
                }
            }
        });
        self.framed.count_traffic(&self.mailbox.traffic);
        close
    }

    /// Routes what the client had published before its connection ended. A node that is out of touch does not: the
    /// client may have published something newer elsewhere.
    async fn publish_rest(&mut self) {
        let publishing = async {
            while !self.publishing.is_idle() && self.shared.cluster.leases().may_route() && !self.has_lost_session() {
                let resume = self.publishing.ready(&self.shared.cluster).await;
                self.resume(resume);
                self.flush_batch();
            }
        };
        if timeout(PUBLISH_TIMEOUT, publishing).await.is_err() {
            tracing::debug!(peername = %self.peername, "what a client had published before its end was dropped");
        }
    }

    /// The future holds little: when a network fails, many connections end at once.
    fn end(mut self, close: Box<Close>) -> impl Future<Output = ()> {
        self.count_end(&close);
        self.count_queued(0);
        tracing::debug!(peername = %self.peername, reason = close.reason.as_str(), detail = close.detail, "ended");
        let client_id = self.session.client_id().clone();
        // The session may have been taken away after the last look.
        self.collect();
        let released = self.ending.as_ref().is_some_and(|end| end.released);
        // A snapshot that did not know the session yet may have ended the connection while its claim was being granted. Nobody
        // else would ever give that session back.
        let is_held = || self.shared.cluster.roster().is_held(&client_id, self.epoch);
        let owned = close.stage == CloseStage::Online && (!released || is_held());
        let release = self.release(&close);
        let inbox = self.inbox.as_ref().map(|inbox| (inbox.shard(), inbox.incarnation()));
        let last_record = self.inbox.take().map(|inbox| (inbox.shard(), inbox.last_record(&client_id, self.epoch)));
        let turned_away = self.turned_away(&close);
        let peer = self.peername.ip();
        let mut undelivered = self.session.take_shared();
        if let Some(held) = self.authorization.held() {
            undelivered
                .extend(held.drain(..).map(|(_, it)| it).filter(|it| it.share.is_some() && it.qos > QoS::AtMostOnce));
        }
        let Connection { framed, shared, mut requests, mailbox, retained, unacknowledged, .. } = self;
        let (transport, output) = framed.into_parts();
        unacknowledged.detach();
        async move {
            let releasing = async {
                // Before the release, so that the next connection finds the record: it sends again what is not
                // recorded.
                if let Some((shard, record)) = last_record
                    && timeout(RECORD_TIMEOUT, shared.cluster.acknowledge(shard, record)).await.is_err()
                {
                    tracing::debug!(client_id = %client_id, "the last acknowledgements may not be recorded");
                }
                let epoch = if close.stage == CloseStage::Claiming {
                    granted_meanwhile(&mut requests).await
                } else {
                    owned.then_some(release.epoch)
                };
                if let Some(epoch) = epoch {
                    let release = Release { epoch, ..release };
                    // The connection that takes the session over has this end logged together with its own claim.
                    let is_taken_over = mailbox.has_ended(Some(release.clone()))
                        && timeout(TAKEOVER_TIMEOUT, mailbox.released()).await.is_ok();
                    if !is_taken_over {
                        shared.cluster.release(without_successor(release)).await;
                    }
                    return;
                }
                if let Some(who) = turned_away {
                    Box::pin(shared.refusals.report(&shared.cluster, peer, who)).await;
                }
                mailbox.has_ended(None);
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
            shared.router.pass_on(undelivered.into_iter().chain(mailbox.close()).collect());
            if let Some((shard, incarnation)) = inbox {
                let session = OfflineSession { client_id: &client_id, shard, incarnation };
                if timeout(RETAINED_TIMEOUT, Box::pin(retained.finish_offline(&shared.cluster, session))).await.is_err()
                {
                    tracing::warn!(client_id = %client_id, "a session that is offline may lack retained messages");
                }
            }
        }
    }
}

impl Connection {
    fn count_end(&self, close: &Close) {
        let meters = &self.shared.meters;
        match close.stage {
            CloseStage::Online => meters.disconnected.count(close.reason),
            CloseStage::BeforeClaim | CloseStage::Claiming | CloseStage::Refused => meters.refused.count(close.reason),
        }
        if close.reason == DisconnectReason::TakenOver {
            meters.session_takenover.increment(1);
        }
    }

    fn release(&self, close: &Close) -> Release {
        let is_removed = self.authorization.refusal() == Some(Refusal::Removed);
        Release {
            client_id: self.session.client_id().to_string(),
            epoch: self.epoch.0,
            reason: Reason::from(close.reason).into(),
            detail: self.detail_of(close),
            session_expiry: if is_removed { Some(0) } else { close.session_expiry },
            // A will exists from the CONNACK on, until the client takes it back [MQTT-3.1.2-7], [MQTT-3.14.4-3].
            without_will: close.will.is_none(),
            heard_at: self.authorization.device().map(|_| self.heard_at()),
        }
    }

    /// When the client was last heard, in milliseconds since 1970; the session has it on another clock.
    fn heard_at(&self) -> u64 {
        let heard_at = wall_ms().saturating_sub(boottime().since(self.session.heard_at()).as_millis() as u64);
        // Consumers believe the status with the later time, and "online" may have its time from another node's clock.
        let roster = self.shared.cluster.roster();
        roster.session(self.session.client_id()).map_or(heard_at, |session| heard_at.max(session.connected_at))
    }

    /// Details are only given where the reason leaves something open.
    fn detail_of(&self, close: &Close) -> String {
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
    fn turned_away(&self, close: &Close) -> Option<TurnedAway> {
        let is_reported = match close.stage {
            CloseStage::BeforeClaim => {
                self.framed.has_received() && (close.reason != DisconnectReason::TcpClosed || close.detail.is_some())
            }
            // Otherwise the roster has refused the client and makes the event itself, or could not be reached.
            CloseStage::Refused => self.authorization.refusal().is_some(),
            CloseStage::Claiming | CloseStage::Online => false,
        };
        is_reported.then(|| TurnedAway {
            client_id: self.session.client_id().to_string(),
            username: self.session.username().map(ToString::to_string),
            peername: self.peername.to_string(),
            sockname: self.sockname(),
            reason: Reason::from(close.reason).into(),
            detail: self.detail_of(close),
        })
    }
}

/// The epoch of a claim that was granted after its connection had ended.
async fn granted_meanwhile(requests: &mut PendingRequests) -> Option<u64> {
    while let Some(response) = requests.next().await {
        if let Response::Claimed(Ok(Claimed::Granted { epoch, .. })) = response {
            return Some(epoch.0);
        }
    }
    None
}

/// An event about a takeover means that another connection has the session. Where that one has failed, nobody is
/// online.
fn without_successor(release: Release) -> Release {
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
