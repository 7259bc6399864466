//! A session for a new connection: the one that has it now ends first, then the log decides, then everybody has what the old
//! one left behind.

use std::time::Duration;

use rollcall_proto::ids::{Epoch, LogIndex, NodeId};
use rollcall_proto::schema::node::TakeOverRequest;
use rollcall_proto::schema::roster::{Claim, Command, Granted, Reason, Release, Will, command, outcome};
use rollcall_state::roster::level::{DEVICES, LAST_WORD};
use rollcall_state::roster::{Replaced, Session};
use tokio::time::{Instant, sleep, timeout};

use super::{Cluster, unexpected};
use crate::consensus::reach::end_of_lease;
use crate::consensus::unavailable::Unavailable;
use crate::replica::pending::{Answer, Ticket};
use crate::shard::InboxReader;

/// How often a claim finds that yet another connection was first, before it takes the session without asking that one.
const ATTEMPTS: usize = 4;
/// How often in a row a node refuses to be asked, at once, before it counts as dead.
const REFUSALS: u32 = 3;
/// Before it is asked again.
const ASK_AGAIN: Duration = Duration::from_millis(50);
/// Bytes of the wills that are being published at one time, beyond which no connection with another will is let in.
const WILLS: u64 = 256 << 20;
/// Bytes that a will may have while a disk is almost full.
const SMALL_WILL: usize = 4 << 10;

/// What a claim came to.
pub enum Claimed {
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
    /// [`Unavailable`] when the cluster does not answer. Should the claim be granted after all, it is released again.
    pub fn claim(&self, claim: Claim) -> impl Future<Output = Result<Claimed, Unavailable>> + use<> {
        let cluster = self.clone();
        async move { cluster.carry_claim(claim).await }
    }

    async fn carry_claim(&self, mut claim: Claim) -> Result<Claimed, Unavailable> {
        // Below it nobody would know that this is a device.
        if claim.device && !self.has_level(DEVICES).await {
            return Err(Unavailable::Upgrading);
        }
        if claim.will.as_ref().is_some_and(|will| self.is_too_much(will)) {
            return Err(Unavailable::NoRoom);
        }
        for attempt in 1.. {
            let replaced = self.roster().replaced_by(&claim, self.me());
            if !replaced.is_empty() {
                Box::pin(self.end_replaced(&mut claim, replaced, attempt < ATTEMPTS)).await;
            }
            let command = Box::new(Command { kind: Some(command::Kind::Claim(claim.clone())) });
            let answer = self.inner.proposals.ask_boxed(command).await?;
            match answer.outcome {
                // This node knows by now whose the session is.
                outcome::Kind::Occupied(_) => {}
                outcome::Kind::Granted(granted) => return self.on_granted(&claim.client_id, &granted, answer).await,
                outcome::Kind::Refused(reason) => {
                    return Ok(Claimed::Refused(Reason::try_from(reason).unwrap_or(Reason::ServerInternalError)));
                }
                outcome::Kind::Stale(_) => return Err(Unavailable::NotUp),
                other => return Err(unexpected(&other)),
            }
        }
        Err(Unavailable::Timeout)
    }

    /// Whether there may be no room for this will when it is published. Then it is too late to refuse it.
    fn is_too_much(&self, will: &Will) -> bool {
        self.roster().will_bytes() > WILLS || will.message.len() > SMALL_WILL && self.space().is_short_anywhere()
    }

    /// Has the connections end that the claim takes the place of, and notes in it how they did.
    async fn end_replaced(&self, claim: &mut Claim, replaced: Vec<Replaced>, asking: bool) {
        for Replaced { client_id, epoch, owner } in replaced {
            let taken_over = Release {
                client_id: client_id.to_string(),
                epoch: epoch.0,
                reason: Reason::Takeovered.into(),
                ..Release::default()
            };
            let ended = if !asking {
                Some(taken_over)
            } else if owner.node == self.me() {
                self.end_here(owner.connection).await
            } else {
                self.end_there(owner.node, owner.connection).await.unwrap_or(Some(taken_over))
            };
            claim.ended.extend(ended);
        }
    }

    /// `None` where it has given its session back.
    async fn end_here(&self, connection: u64) -> Option<Release> {
        let ending = self.inner.replica.observer().take_over(connection)?;
        timeout(self.inner.config.claim_timeout, ending).await.ok()?.ok()
    }

    /// The same, or an error where that node is not there or does not say it in time. One that is only cut off is waited for: what it
    /// still has from its clients may take effect until it has been silent for long enough.
    async fn end_there(&self, node: NodeId, connection: u64) -> Result<Option<Release>, Unavailable> {
        let address = self.roster().node(node).map(|node| node.rpc_address.clone()).ok_or(Unavailable::Unreachable)?;
        let mut client = self.inner.context.peers.client(&address).map_err(|_| Unavailable::Unreachable)?;
        let asking = async {
            let mut refusals = 0;
            while refusals < REFUSALS {
                let asked = Instant::now();
                match client.take_over(TakeOverRequest { node: node.0, connection }).await {
                    Ok(reply) => return Ok(reply.into_inner().ended),
                    Err(status) => {
                        tracing::debug!(%status, %address, "the node of an older connection does not say how that ended");
                        // Late errors are no answer: they come of a network that was cut, and may have healed.
                        refusals += u32::from(asked.elapsed() < ASK_AGAIN);
                    }
                }
                sleep(ASK_AGAIN).await;
            }
            Err(Unavailable::Unreachable)
        };
        tokio::select! {
            reply = timeout(self.inner.config.claim_timeout, asking) => reply.unwrap_or(Err(Unavailable::Timeout)),
            () = self.falls_silent(node) => Err(Unavailable::Unreachable),
        }
    }

    /// Waits until another node's route lease has ended for certain: nothing can take effect any more that it still had from its
    /// clients.
    async fn falls_silent(&self, node: NodeId) {
        let lease = end_of_lease(self.inner.config.route_lease);
        let silence = || self.inner.reach.of(node).0;
        let mut left = lease.saturating_sub(silence().unwrap_or_default());
        while !left.is_zero() {
            sleep(left).await;
            left = lease.saturating_sub(silence().unwrap_or(lease));
        }
    }

    async fn on_granted(&self, client_id: &str, granted: &Granted, mut answer: Answer) -> Result<Claimed, Unavailable> {
        let taken = self.take_up(client_id, granted, &answer).await;
        // Until here the session goes back by itself if the caller goes.
        answer.ticket.take().into_iter().for_each(Ticket::take);
        if taken.is_err() {
            Box::pin(self.give_back(client_id, granted.epoch())).await;
        }
        let epoch = granted.epoch;
        let session_present = granted.session_present;
        Ok(Claimed::Granted { epoch: Epoch(epoch), session_present, inbox: taken?.map(Box::new) })
    }

    /// A resumed session's subscriptions have moved here: no publish after the CONNACK may look for them elsewhere. What the
    /// client says then comes after the will of its last connection. And no connection before this one may change its
    /// inbox any more.
    async fn take_up(
        &self,
        client_id: &str,
        granted: &Granted,
        answer: &Answer,
    ) -> Result<Option<InboxReader>, Unavailable> {
        let (has_moved, will) = {
            let roster = self.roster();
            let moved = |session: &Session| !session.subscriptions.is_empty();
            let has_moved = granted.session_present && roster.session(client_id).is_some_and(moved);
            let will = if roster.level() < LAST_WORD { None } else { roster.will_before(client_id, granted.epoch()) };
            (has_moved, will)
        };
        if let Some(is_delivered) = will {
            if !is_delivered {
                Box::pin(self.wills_delivered(client_id, granted.epoch())).await?;
            }
            // It may have been published after the claim.
            self.everywhere(LogIndex(u64::MAX)).await?;
        } else if has_moved {
            self.everywhere(answer.index).await?;
        }
        if !granted.durable {
            return Ok(None);
        }
        let opening = self.open_inbox(client_id, granted.incarnation(), granted.epoch(), answer.index);
        let opened = timeout(self.inner.config.claim_timeout, opening).await;
        opened.unwrap_or(Err(Unavailable::Timeout)).map(Some)
    }

    /// Waits until all inboxes have the wills that earlier connections of the client have left [MQTT 5.0 §3.1.4].
    async fn wills_delivered(&self, client_id: &str, epoch: Epoch) -> Result<(), Unavailable> {
        let mut delivered = self.inner.replica.wills_delivered();
        let is_delivered = |_: &u64| self.roster().will_before(client_id, epoch) != Some(false);
        let waiting = delivered.wait_for(is_delivered);
        match timeout(self.inner.config.claim_timeout, waiting).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(Unavailable::Timeout),
        }
    }

    /// Releases a session whose client is refused after all. No CONNACK was sent, so there is no will yet [MQTT-3.1.2-7].
    pub async fn give_back(&self, client_id: &str, epoch: Epoch) {
        let reason = Reason::ServerInternalError.into();
        let without_will = true;
        self.release(Release {
            client_id: client_id.into(),
            epoch: epoch.0,
            reason,
            without_will,
            ..Release::default()
        })
        .await;
    }
}
