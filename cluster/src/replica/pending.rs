//! Who waits for what: the callers of the batch in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rollcall_proto::ids::{LogIndex, NodeEpoch};
use rollcall_proto::schema::roster::{RosterCommand, RosterOutcome, Reason, Release, roster_command, roster_outcome};
use rollcall_proto::time::BootTime;
use tokio::sync::{Notify, oneshot, watch};

use crate::node::clock::boottime;

/// What a caller is told once its own node has applied its command.
#[derive(Debug)]
pub(crate) struct RosterResponse {
    pub outcome: roster_outcome::Kind,
    /// Index of the entry.
    pub index: LogIndex,
    /// With a granted claim.
    pub claim_guard: Option<ClaimGuard>,
}

/// A granted claim on its way to its caller: dropped before it is taken, wherever that happens, the session is given
/// back.
#[derive(Debug)]
pub(crate) struct ClaimGuard {
    granted: Option<(String, u64)>,
    abandoned: Arc<AbandonedClaims>,
}

impl ClaimGuard {
    /// There is a connection for it.
    pub(crate) fn disarm(mut self) {
        self.granted = None;
    }
}

impl Drop for ClaimGuard {
    fn drop(&mut self) {
        let Some((client_id, epoch)) = self.granted.take() else { return };
        // No CONNACK was sent, so there is no will yet [MQTT-3.1.2-7].
        let reason = Reason::TcpClosed.into();
        let release = Release { client_id, epoch, reason, discard_will: true, ..Release::default() };
        self.abandoned.releases.lock().push(RosterCommand { kind: Some(roster_command::Kind::Release(release)) });
        self.abandoned.added.notify_one();
    }
}

/// Claims that were granted to callers who had gone: to be released with the next batch.
#[derive(Debug, Default)]
struct AbandonedClaims {
    releases: Mutex<Vec<RosterCommand>>,
    added: Notify,
}

/// One command on its way, and who waits for it.
#[derive(Debug)]
pub(crate) struct RosterProposal {
    /// Boxed, as many wait at once when everybody comes back.
    pub command: Box<RosterCommand>,
    pub reply: oneshot::Sender<RosterResponse>,
    /// By the clock of leases.
    pub proposed_at: BootTime,
    /// For a caller who is to know whether the command has left this node.
    pub dispatched: Option<Arc<AtomicBool>>,
}

impl RosterProposal {
    pub(crate) fn new(command: Box<RosterCommand>, reply: oneshot::Sender<RosterResponse>) -> Self {
        RosterProposal { command, reply, proposed_at: boottime(), dispatched: None }
    }

    /// From now on it may be carried out.
    pub(crate) fn mark_dispatched(&self) {
        self.dispatched.iter().for_each(|dispatched| dispatched.store(true, Ordering::Release));
    }

    /// Whether it is to be carried out although it may have waited long: what its caller holds is given back in any case.
    pub(crate) fn is_wanted(&self) -> bool {
        !self.reply.is_closed() || matches!(self.command.kind, Some(roster_command::Kind::Release(_)))
    }
}

/// The batch of one group that is on its way. There is one at a time.
#[derive(Debug)]
pub(crate) struct InFlightBatch<R> {
    batch: Mutex<Option<(NodeEpoch, u64, Vec<R>)>>,
    /// Number of batches settled or given up.
    settled: watch::Sender<u64>,
}

impl<R> Default for InFlightBatch<R> {
    fn default() -> Self {
        InFlightBatch { batch: Mutex::default(), settled: watch::Sender::new(0) }
    }
}

impl<R> InFlightBatch<R> {
    pub(crate) fn start(&self, epoch: NodeEpoch, number: u64, replies: Vec<R>) {
        *self.batch.lock() = Some((epoch, number, replies));
    }

    /// Lets `answer` have the callers if it is their batch; a repeated one finds nobody.
    pub(crate) fn settle(&self, epoch: NodeEpoch, number: u64, respond: impl FnOnce(Vec<R>)) {
        let settled = self.batch.lock().take_if(|batch| (batch.0, batch.1) == (epoch, number));
        if let Some((_, _, replies)) = settled {
            respond(replies);
            self.settled.send_modify(|count| *count += 1);
        }
    }

    /// The batch will never be answered: its callers learn it by their reply's end.
    pub(crate) fn abandon(&self) {
        if self.batch.lock().take().is_some() {
            self.settled.send_modify(|count| *count += 1);
        }
    }

    pub(crate) fn is_for(&self, epoch: NodeEpoch, number: u64) -> bool {
        self.batch.lock().as_ref().is_some_and(|batch| (batch.0, batch.1) == (epoch, number))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batch.lock().is_none()
    }

    /// Changes with each batch that is settled or given up.
    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.settled.subscribe()
    }
}

/// The roster's batch on its way.
#[derive(Debug, Default)]
pub(crate) struct PendingProposals {
    /// Who waits, and for a claim, of which client id.
    in_flight: InFlightBatch<(Option<String>, oneshot::Sender<RosterResponse>)>,
    abandoned: Arc<AbandonedClaims>,
}

impl PendingProposals {
    /// Keeps the callers until there are answers; the commands are to be sent.
    pub(crate) fn start(&self, epoch: NodeEpoch, number: u64, proposals: Vec<RosterProposal>) -> Vec<RosterCommand> {
        let parts = proposals.into_iter().map(|RosterProposal { command, reply, .. }| {
            let claimed = match &command.kind {
                Some(roster_command::Kind::Claim(claim)) => Some(claim.client_id.clone()),
                Some(_) | None => None,
            };
            (*command, (claimed, reply))
        });
        let (commands, replies) = parts.unzip();
        self.in_flight.start(epoch, number, replies);
        commands
    }

    /// Answers the callers if it is their batch; a repeated one finds nobody.
    pub(crate) fn settle(&self, epoch: NodeEpoch, number: u64, index: LogIndex, outcomes: &[RosterOutcome]) {
        self.in_flight.settle(epoch, number, |replies| {
            for ((claimed, reply), outcome) in replies.into_iter().zip(outcomes) {
                let Some(kind) = &outcome.kind else { continue };
                let response = RosterResponse { outcome: kind.clone(), index, claim_guard: self.claim_guard(claimed, kind) };
                // Where nobody waits any more, the ticket goes back with the answer.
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

    /// The batch will never be answered: its callers learn it by their reply's end.
    pub(crate) fn abandon(&self) {
        self.in_flight.abandon();
        self.abandoned.releases.lock().clear();
    }

    pub(crate) fn is_for(&self, epoch: NodeEpoch, number: u64) -> bool {
        self.in_flight.is_for(epoch, number)
    }

    pub(crate) fn in_flight(&self) -> &InFlightBatch<(Option<String>, oneshot::Sender<RosterResponse>)> {
        &self.in_flight
    }

    pub(crate) fn take_abandoned(&self) -> Vec<RosterCommand> {
        std::mem::take(&mut self.abandoned.releases.lock())
    }

    pub(crate) fn has_abandoned(&self) -> bool {
        !self.abandoned.releases.lock().is_empty()
    }

    /// Waits until a granted claim may have been abandoned.
    pub(crate) async fn wait_for_abandoned(&self) {
        self.abandoned.added.notified().await;
    }
}

#[cfg(test)]
mod tests;
