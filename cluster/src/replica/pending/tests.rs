//! Tests of matching outcomes to callers, and of releasing abandoned claims.

use futures_util::FutureExt as _;
use rollcall_schema::ids::{Epoch, LogIndex, NodeEpoch};
use rollcall_schema::roster::{Claim, ClaimGranted, Done, KickSession};

use super::*;

fn proposal(kind: roster_command::Kind) -> (RosterProposal, oneshot::Receiver<RosterResponse>) {
    let (reply, response) = oneshot::channel();
    (RosterProposal::new(Box::new(RosterCommand { kind: Some(kind) }), reply), response)
}

fn claim_proposal(client_id: &str) -> (RosterProposal, oneshot::Receiver<RosterResponse>) {
    proposal(roster_command::Kind::Claim(Claim { client_id: client_id.into(), ..Claim::default() }))
}

fn kick_proposal() -> (RosterProposal, oneshot::Receiver<RosterResponse>) {
    proposal(roster_command::Kind::Kick(KickSession::default()))
}

fn granted_outcome(epoch: Epoch) -> RosterOutcome {
    RosterOutcome {
        kind: Some(roster_outcome::Kind::Granted(ClaimGranted {
            epoch: epoch.0,
            session_present: false,
            ..ClaimGranted::default()
        })),
    }
}

fn done_outcome() -> RosterOutcome {
    RosterOutcome { kind: Some(roster_outcome::Kind::Done(Done {})) }
}

/// Takes the client ids and epochs that are to be released.
fn take_pending_releases(pending: &PendingProposals) -> Vec<(String, u64)> {
    pending
        .take_abandoned_claims()
        .into_iter()
        .map(|command| match command.kind {
            Some(roster_command::Kind::Release(release)) => (release.client_id, release.epoch),
            other => panic!("{other:?}"),
        })
        .collect()
}

#[test]
fn each_caller_gets_outcome_of_its_own_command() {
    let pending = PendingProposals::default();
    let (first, mut one) = claim_proposal("x");
    let (second, mut two) = kick_proposal();
    pending.start(NodeEpoch(1), 4, vec![first, second]);
    assert!(pending.is_in_flight(NodeEpoch(1), 4));
    pending.settle(NodeEpoch(1), 4, LogIndex(99), &[granted_outcome(Epoch(7)), done_outcome()]);
    let one = one.try_recv().unwrap();
    assert!(matches!(one.outcome, roster_outcome::Kind::Granted(ClaimGranted { epoch: 7, .. })));
    assert_eq!(one.index, LogIndex(99));
    assert!(matches!(two.try_recv().unwrap().outcome, roster_outcome::Kind::Done(_)));
    assert!(!pending.is_in_flight(NodeEpoch(1), 4));
}

#[test]
fn outcomes_of_other_batch_are_ignored() {
    let pending = PendingProposals::default();
    let (first, mut response) = kick_proposal();
    pending.start(NodeEpoch(2), 4, vec![first]);
    for (epoch, number) in [(2, 3), (2, 5), (1, 4), (0, 4)] {
        pending.settle(NodeEpoch(epoch), number, LogIndex(99), &[done_outcome()]);
        assert!(response.try_recv().is_err() && pending.is_in_flight(NodeEpoch(2), 4));
    }
    pending.settle(NodeEpoch(2), 4, LogIndex(100), &[done_outcome()]);
    assert_eq!(response.try_recv().unwrap().index, LogIndex(100));
    pending.settle(NodeEpoch(2), 4, LogIndex(101), &[done_outcome()]);
}

#[test]
fn claim_granted_after_cancellation_is_released() {
    let pending = PendingProposals::default();
    let (first, gone) = claim_proposal("x");
    let (second, kept) = claim_proposal("y");
    let (third, also_gone) = kick_proposal();
    drop((gone, also_gone));
    pending.start(NodeEpoch(1), 1, vec![first, second, third]);
    pending.settle(
        NodeEpoch(1),
        1,
        LogIndex(9),
        &[granted_outcome(Epoch(3)), granted_outcome(Epoch(4)), done_outcome()],
    );
    assert_eq!(take_pending_releases(&pending), [("x".into(), 3)]);
    drop(kept);
    assert_eq!(take_pending_releases(&pending), [("y".into(), 4)], "an unread response releases its claim too");
}

#[test]
fn claim_is_released_when_response_is_dropped() {
    let pending = PendingProposals::default();
    let (first, mut taken) = claim_proposal("x");
    let (second, mut dropped) = claim_proposal("y");
    pending.start(NodeEpoch(1), 1, vec![first, second]);
    pending.settle(NodeEpoch(1), 1, LogIndex(9), &[granted_outcome(Epoch(3)), granted_outcome(Epoch(4))]);
    taken.try_recv().unwrap().claim_guard.unwrap().disarm();
    assert!(!pending.has_abandoned_claims());
    drop(dropped.try_recv().unwrap());
    assert!(pending.has_abandoned_claims());
    assert_eq!(take_pending_releases(&pending), [("y".into(), 4)]);
    assert!(!pending.has_abandoned_claims());
}

#[test]
fn abandoned_claim_wakes_proposer() {
    let pending = PendingProposals::default();
    assert!(pending.wait_for_abandoned_claim().now_or_never().is_none());
    let (first, gone) = claim_proposal("x");
    drop(gone);
    pending.start(NodeEpoch(1), 1, vec![first]);
    pending.settle(NodeEpoch(1), 1, LogIndex(9), &[granted_outcome(Epoch(3))]);
    assert!(pending.wait_for_abandoned_claim().now_or_never().is_some());
}

#[test]
fn refused_claim_needs_no_release() {
    let pending = PendingProposals::default();
    let (first, gone) = claim_proposal("x");
    drop(gone);
    pending.start(NodeEpoch(1), 1, vec![first]);
    let refused = RosterOutcome { kind: Some(roster_outcome::Kind::Refused(Reason::TooManyConnection.into())) };
    pending.settle(NodeEpoch(1), 1, LogIndex(9), &[refused]);
    assert!(!pending.has_abandoned_claims());
}

#[test]
fn abandoning_batch_closes_replies_and_wakes_watchers() {
    let pending = PendingProposals::default();
    let (first, mut response) = kick_proposal();
    pending.start(NodeEpoch(1), 1, vec![first]);
    let mut settled = Box::pin(pending.in_flight().wait_until_settled((NodeEpoch(1), 1)));
    assert!(settled.as_mut().now_or_never().is_none());
    pending.abandon();
    assert!(matches!(response.try_recv(), Err(oneshot::error::TryRecvError::Closed)));
    assert!(settled.now_or_never().is_some());
}

#[test]
fn ended_epoch_discards_pending_releases() {
    let pending = PendingProposals::default();
    let (first, gone) = claim_proposal("x");
    drop(gone);
    pending.start(NodeEpoch(1), 1, vec![first]);
    pending.settle(NodeEpoch(1), 1, LogIndex(9), &[granted_outcome(Epoch(3))]);
    pending.abandon();
    assert!(!pending.has_abandoned_claims(), "its sessions are orphans now");
}

#[test]
fn caller_without_outcome_sees_closed_channel() {
    let pending = PendingProposals::default();
    let (first, mut one) = kick_proposal();
    let (second, mut two) = kick_proposal();
    pending.start(NodeEpoch(1), 1, vec![first, second]);
    pending.settle(NodeEpoch(1), 1, LogIndex(9), &[done_outcome()]);
    assert!(one.try_recv().is_ok());
    assert!(matches!(two.try_recv(), Err(oneshot::error::TryRecvError::Closed)));
}
