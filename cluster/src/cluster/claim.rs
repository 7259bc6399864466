//! A session for a new connection: the one that has it now ends first, then the log decides, then everybody has what the old
//! one left behind.

use std::time::Duration;

use rollcall_proto::ids::{Epoch, LogIndex, NodeId};
use rollcall_proto::schema::node::TakeOverRequest;
use rollcall_proto::schema::roster::{Claim, RosterCommand, ClaimGranted, Reason, Release, SessionWill, roster_command, roster_outcome};
use rollcall_state::roster::level::{REGISTERED_DEVICES, ORDERED_TAKEOVER};
use rollcall_state::roster::{ReplacedConnection, RosterSession};
use tokio::time::{Instant, sleep, timeout};

use super::{Cluster, unexpected_outcome};
use crate::consensus::peer_monitor::silence_until_lease_expiry;
use crate::consensus::error::ClusterError;
use crate::replica::pending::{RosterResponse, ClaimGuard};
use crate::shard::InboxReader;

/// How often a claim finds that yet another connection was first, before it takes the session without asking that one.
const MAX_TAKEOVER_ATTEMPTS: usize = 4;
/// How often in a row a node refuses to be asked, at once, before it counts as dead.
const MAX_IMMEDIATE_FAILURES: u32 = 3;
/// Before it is asked again.
const TAKEOVER_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Bytes of the wills that are being published at one time, beyond which no connection with another will is let in.
const MAX_PENDING_WILL_BYTES: u64 = 256 << 20;
/// Bytes that a will may have while a disk is almost full.
const MAX_WILL_BYTES_ON_LOW_DISK: usize = 4 << 10;

/// What a claim came to.
pub enum ClaimOutcome {
    /// With the inbox of a session that has one.
    Granted {
        epoch: Epoch,
        session_present: bool,
        inbox: Option<Box<InboxReader>>,
    },
    Refused(Reason),
}

impl Cluster {
    /// Asks for the ownership of a session for one of this node's connections.
    ///
    /// # Errors
    /// [`ClusterError`] when the cluster does not answer. Should the claim be granted after all, it is released again.
    pub fn claim(&self, claim: Claim) -> impl Future<Output = Result<ClaimOutcome, ClusterError>> + use<> {
        let cluster = self.clone();
        async move { cluster.run_claim(claim).await }
    }

    async fn run_claim(&self, mut claim: Claim) -> Result<ClaimOutcome, ClusterError> {
        // Below it nobody would know that this is a device.
        if claim.device && !self.wait_for_level(REGISTERED_DEVICES).await {
            return Err(ClusterError::FeatureLevelTooLow);
        }
        if claim.will.as_ref().is_some_and(|will| self.exceeds_will_budget(will)) {
            return Err(ClusterError::DiskFull);
        }
        for attempt in 1.. {
            let replaced = self.roster().connections_to_take_over(&claim, self.node_id());
            if !replaced.is_empty() {
                Box::pin(self.close_replaced_connections(&mut claim, replaced, attempt < MAX_TAKEOVER_ATTEMPTS)).await;
            }
            let command = Box::new(RosterCommand { kind: Some(roster_command::Kind::Claim(claim.clone())) });
            let response = self.inner.proposals.propose_boxed(command).await?;
            match response.outcome {
                // This node knows by now whose the session is.
                roster_outcome::Kind::Occupied(_) => {}
                roster_outcome::Kind::Granted(granted) => return self.complete_claim(&claim.client_id, &granted, response).await,
                roster_outcome::Kind::Refused(reason) => {
                    return Ok(ClaimOutcome::Refused(Reason::try_from(reason).unwrap_or(Reason::ServerInternalError)));
                }
                roster_outcome::Kind::Stale(_) => return Err(ClusterError::NodeNotUp),
                other => return Err(unexpected_outcome(&other)),
            }
        }
        Err(ClusterError::Timeout)
    }

    /// Whether there may be no room for this will when it is published. Then it is too late to refuse it.
    fn exceeds_will_budget(&self, will: &SessionWill) -> bool {
        self.roster().will_bytes() > MAX_PENDING_WILL_BYTES || will.message.len() > MAX_WILL_BYTES_ON_LOW_DISK && self.disk_space().is_low_anywhere()
    }

    /// Has the connections end that the claim takes the place of, and notes in it how they did.
    async fn close_replaced_connections(&self, claim: &mut Claim, replaced: Vec<ReplacedConnection>, is_graceful: bool) {
        for ReplacedConnection { client_id, epoch, owner } in replaced {
            let taken_over = Release {
                client_id: client_id.to_string(),
                epoch: epoch.0,
                reason: Reason::Takeovered.into(),
                ..Release::default()
            };
            let ended = if !is_graceful {
                Some(taken_over)
            } else if owner.node == self.node_id() {
                self.close_local_connection(owner.connection).await
            } else {
                self.close_remote_connection(owner.node, owner.connection).await.unwrap_or(Some(taken_over))
            };
            claim.replaced_connections.extend(ended);
        }
    }

    /// `None` where it has given its session back.
    async fn close_local_connection(&self, connection: u64) -> Option<Release> {
        let ending = self.inner.replica.observer().take_over(connection)?;
        timeout(self.inner.config.claim_timeout, ending).await.ok()?.ok()
    }

    /// The same, or an error where that node is not there or does not say it in time. One that is only cut off is waited for: what it
    /// still has from its clients may take effect until it has been silent for long enough.
    async fn close_remote_connection(&self, node: NodeId, connection: u64) -> Result<Option<Release>, ClusterError> {
        let address = self.roster().node(node).map(|node| node.rpc_address.clone()).ok_or(ClusterError::Unreachable)?;
        let mut client = self.inner.context.peers.client(&address).map_err(|_| ClusterError::Unreachable)?;
        let request_takeover = async {
            let mut immediate_failures = 0;
            while immediate_failures < MAX_IMMEDIATE_FAILURES {
                let sent_at = Instant::now();
                match client.take_over(TakeOverRequest { node: node.0, connection }).await {
                    Ok(reply) => return Ok(reply.into_inner().release),
                    Err(status) => {
                        tracing::debug!(%status, %address, "the node of an older connection does not say how that ended");
                        // Late errors are no answer: they come of a network that was cut, and may have healed.
                        immediate_failures += u32::from(sent_at.elapsed() < TAKEOVER_RETRY_INTERVAL);
                    }
                }
                sleep(TAKEOVER_RETRY_INTERVAL).await;
            }
            Err(ClusterError::Unreachable)
        };
        tokio::select! {
            reply = timeout(self.inner.config.claim_timeout, request_takeover) => reply.unwrap_or(Err(ClusterError::Timeout)),
            () = self.wait_for_route_lease_expiry(node) => Err(ClusterError::Unreachable),
        }
    }

    /// Waits until another node's route lease has ended for certain: nothing can take effect any more that it still had from its
    /// clients.
    async fn wait_for_route_lease_expiry(&self, node: NodeId) {
        let lease = silence_until_lease_expiry(self.inner.config.route_lease);
        let silence = || self.inner.peer_monitor.ping_status(node).0;
        let mut remaining = lease.saturating_sub(silence().unwrap_or_default());
        while !remaining.is_zero() {
            sleep(remaining).await;
            remaining = lease.saturating_sub(silence().unwrap_or(lease));
        }
    }

    async fn complete_claim(&self, client_id: &str, granted: &ClaimGranted, mut response: RosterResponse) -> Result<ClaimOutcome, ClusterError> {
        let inbox = self.prepare_session(client_id, granted, &response).await;
        // Until here the session goes back by itself if the caller goes.
        response.claim_guard.take().into_iter().for_each(ClaimGuard::disarm);
        if inbox.is_err() {
            Box::pin(self.release_without_will(client_id, granted.epoch())).await;
        }
        let epoch = granted.epoch;
        let session_present = granted.session_present;
        Ok(ClaimOutcome::Granted { epoch: Epoch(epoch), session_present, inbox: inbox?.map(Box::new) })
    }

    /// A resumed session's subscriptions have moved here: no publish after the CONNACK may look for them elsewhere. What the
    /// client says then comes after the will of its last connection. And no connection before this one may change its
    /// inbox any more.
    async fn prepare_session(
        &self,
        client_id: &str,
        granted: &ClaimGranted,
        response: &RosterResponse,
    ) -> Result<Option<InboxReader>, ClusterError> {
        let (has_moved, will) = {
            let roster = self.roster();
            let moved = |session: &RosterSession| !session.subscriptions.is_empty();
            let has_moved = granted.session_present && roster.session(client_id).is_some_and(moved);
            let will = if roster.level() < ORDERED_TAKEOVER { None } else { roster.earlier_will_delivered(client_id, granted.epoch()) };
            (has_moved, will)
        };
        if let Some(is_delivered) = will {
            if !is_delivered {
                Box::pin(self.wait_for_earlier_wills(client_id, granted.epoch())).await?;
            }
            // It may have been published after the claim.
            self.wait_for_barrier(LogIndex(u64::MAX)).await?;
        } else if has_moved {
            self.wait_for_barrier(response.index).await?;
        }
        if !granted.durable {
            return Ok(None);
        }
        let opening = self.open_inbox(client_id, granted.incarnation(), granted.epoch(), response.index);
        let opened = timeout(self.inner.config.claim_timeout, opening).await;
        opened.unwrap_or(Err(ClusterError::Timeout)).map(Some)
    }

    /// Waits until all inboxes have the wills that earlier connections of the client have left [MQTT 5.0 §3.1.4].
    async fn wait_for_earlier_wills(&self, client_id: &str, epoch: Epoch) -> Result<(), ClusterError> {
        let mut delivered = self.inner.replica.wills_delivered();
        let is_delivered = |_: &u64| self.roster().earlier_will_delivered(client_id, epoch) != Some(false);
        let waiting = delivered.wait_for(is_delivered);
        match timeout(self.inner.config.claim_timeout, waiting).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(ClusterError::Timeout),
        }
    }

    /// Releases a session whose client is refused after all. No CONNACK was sent, so there is no will yet [MQTT-3.1.2-7].
    pub async fn release_without_will(&self, client_id: &str, epoch: Epoch) {
        let reason = Reason::ServerInternalError.into();
        let discard_will = true;
        self.release(Release {
            client_id: client_id.into(),
            epoch: epoch.0,
            reason,
            discard_will,
            ..Release::default()
        })
        .await;
    }
}
