//! Tracks the callers of the roster batches that this node has in flight, and completes them when those are applied.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::{LogIndex, NodeEpoch};
use rollcall_schema::roster::{Reason, Release, RosterCommand, RosterOutcome, roster_command, roster_outcome};
use rollcall_util::clock::boottime;
use tokio::sync::{Notify, oneshot};

use super::in_flight_batches::InFlightBatches;

/// The result of a roster command, sent to its caller once the local node has applied it.
#[derive(Debug)]
pub(crate) struct RosterResponse {
    pub outcome: roster_outcome::Kind,
    /// The index of the command's log entry.
    pub index: LogIndex,
    /// Set if the command was a claim that was granted.
    pub claim_guard: Option<ClaimGuard>,
}

/// Releases a granted claim when it is dropped, unless it was disarmed. So a session is not leaked if its caller is
/// cancelled at any point.
#[derive(Debug)]
pub(crate) struct ClaimGuard {
    /// The client id and the session epoch.
    granted: Option<(String, u64)>,
    abandoned: Arc<AbandonedClaims>,
}

impl ClaimGuard {
    /// Keeps the claim, because a connection has taken over the responsibility for it.
    pub(crate) fn disarm(mut self) {
        self.granted = None;
    }
}

impl Drop for ClaimGuard {
    fn drop(&mut self) {
        let Some((client_id, epoch)) = self.granted.take() else { return };
        let release = release_before_connack(client_id, epoch, Reason::TcpClosed);
        self.abandoned.releases.lock().push(RosterCommand { kind: Some(roster_command::Kind::Release(release)) });
        self.abandoned.added.notify_one();
    }
}

/// Returns the release of a granted claim whose client never got a CONNACK.
pub(crate) fn release_before_connack(client_id: String, epoch: u64, reason: Reason) -> Release {
    Release {
        client_id,
        epoch,
        reason: reason.into(),
        // A will applies only from the CONNACK [MQTT-3.1.2-7].
        discard_will: true,
        // The roster raises this to the time of the claim. So the client gets no uptime, however late the release is committed.
        closed_at_ms: Some(0),
        ..Release::default()
    }
}

/// The releases for claims that were granted to cancelled callers. They are sent with the next batch.
#[derive(Debug, Default)]
struct AbandonedClaims {
    releases: Mutex<Vec<RosterCommand>>,
    added: Notify,
}

/// A queued roster command with its reply channel.
#[derive(Debug)]
pub(crate) struct RosterProposal {
    /// Boxed, because many are queued when all clients reconnect at once.
    pub command: Box<RosterCommand>,
    pub reply: oneshot::Sender<RosterResponse>,
    /// When the caller proposed it.
    pub proposed_at: BootTime,
    /// Set when the command is put into a batch, if the caller needs to know that.
    pub dispatched: Option<Arc<AtomicBool>>,
}

impl RosterProposal {
    pub(crate) fn new(command: Box<RosterCommand>, reply: oneshot::Sender<RosterResponse>) -> Self {
        RosterProposal { command, reply, proposed_at: boottime(), dispatched: None }
    }

    /// Records that the command is leaving this node, and may be applied from now on.
    pub(crate) fn mark_dispatched(&self) {
        self.dispatched.iter().for_each(|dispatched| dispatched.store(true, Ordering::Release));
    }

    /// Returns whether the command should still be proposed: its caller is waiting, or it is a release, which must
    /// happen in any case.
    pub(crate) fn is_wanted(&self) -> bool {
        !self.reply.is_closed() || matches!(self.command.kind, Some(roster_command::Kind::Release(_)))
    }
}

/// The reply channel of each caller in a batch, with the client id if its command is a claim.
type RosterCallers = Vec<(Option<String>, oneshot::Sender<RosterResponse>)>;

/// The roster batches that are in flight, and the abandoned claims that still have to be released.
#[derive(Debug, Default)]
pub(crate) struct PendingProposals {
    in_flight: InFlightBatches<RosterCallers>,
    abandoned: Arc<AbandonedClaims>,
}

impl PendingProposals {
    /// Registers the callers as a batch in flight, and returns their commands to be proposed.
    pub(crate) fn start(&self, epoch: NodeEpoch, number: u64, proposals: Vec<RosterProposal>) -> Vec<RosterCommand> {
        let parts = proposals.into_iter().map(|RosterProposal { command, reply, .. }| {
            let claimed = match &command.kind {
                Some(roster_command::Kind::Claim(claim)) => Some(claim.client_id.clone()),
                Some(_) | None => None,
            };
            (*command, (claimed, reply))
        });
        let (commands, replies) = parts.unzip();
        self.in_flight.start((epoch, number), replies);
        commands
    }

    /// Sends each caller its outcome if this is the oldest batch in flight. A duplicate of an earlier batch has no effect.
    pub(crate) fn settle(&self, epoch: NodeEpoch, number: u64, index: LogIndex, outcomes: &[RosterOutcome]) {
        self.in_flight.settle((epoch, number), |replies| {
            for ((claimed, reply), outcome) in replies.into_iter().zip(outcomes) {
                let Some(kind) = &outcome.kind else { continue };
                let response =
                    RosterResponse { outcome: kind.clone(), index, claim_guard: self.claim_guard(claimed, kind) };
                // If the caller is gone, dropping the response releases its claim.
                drop(reply.send(response));
            }
        });
    }

    fn claim_guard(&self, claimed: Option<String>, outcome: &roster_outcome::Kind) -> Option<ClaimGuard> {
        match (claimed, outcome) {
            (Some(client_id), roster_outcome::Kind::Granted(granted)) => {
                Some(ClaimGuard { granted: Some((client_id, granted.epoch)), abandoned: self.abandoned.clone() })
            }
            (Some(_) | None, _) => None,
        }
    }

    /// Gives up the batches and the pending releases, because the node epoch has ended. The callers see a closed reply
    /// channel.
    pub(crate) fn abandon(&self) {
        self.in_flight.abandon();
        self.abandoned.releases.lock().clear();
    }

    pub(crate) fn is_in_flight(&self, epoch: NodeEpoch, number: u64) -> bool {
        self.in_flight.contains((epoch, number))
    }

    pub(crate) fn in_flight(&self) -> &InFlightBatches<RosterCallers> {
        &self.in_flight
    }

    /// Removes and returns the releases for abandoned claims.
    pub(crate) fn take_abandoned_claims(&self) -> Vec<RosterCommand> {
        std::mem::take(&mut self.abandoned.releases.lock())
    }

    pub(crate) fn has_abandoned_claims(&self) -> bool {
        !self.abandoned.releases.lock().is_empty()
    }

    /// Waits until a claim may have been granted to a caller that was cancelled, so that it needs a release.
    pub(crate) async fn wait_for_abandoned_claim(&self) {
        self.abandoned.added.notified().await;
    }
}

#[cfg(test)]
mod tests;
