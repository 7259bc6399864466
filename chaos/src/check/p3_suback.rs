//! Checks P3: a message published on any node after the SUBACK reaches the subscriber, none does after the UNSUBACK,
//! and a retained message is available on every node after its PUBACK.

use crate::check::verdict::Verdict;
use crate::history::{DeliveryExpectation, DeliveryRound, RunHistory};
use crate::run::schedule::FaultKind;

/// Checks every recorded delivery round against its expectation.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P3 SUBACK means everywhere");
    for round in &history.rounds {
        let topic = &round.topic;
        let subscriber_node = round.subscriber_node;
        let publisher_node = round.publisher_node;
        let published_at = round.published_at;
        match round.expectation {
            DeliveryExpectation::AfterUnsubscribe => verdict.expect(!round.arrived, || {
                format!(
                    "{topic} from node-{publisher_node} arrived at node-{subscriber_node}, although published at {published_at:.1?} after the UNSUBACK"
                )
            }),
            // Messages for clean sessions are lost with the node that accepted them. Retained messages are on a
            // majority.
            DeliveryExpectation::Live if !round.arrived && history.had_fault(publisher_node, published_at, round.ended_at, FaultKind::ends_processes) => {}
            DeliveryExpectation::Live | DeliveryExpectation::Retained | DeliveryExpectation::RetainedAcrossReconnects | DeliveryExpectation::BeforeDisconnect | DeliveryExpectation::SharedSubscription | DeliveryExpectation::RetainedAroundSubscribe if round.interrupted => {}
            // The node of the SUBSCRIBE queues the messages. If it fails first, the rest needs a new SUBSCRIBE.
            DeliveryExpectation::RetainedAcrossReconnects if !round.arrived && history.had_fault(subscriber_node, published_at, round.ended_at, is_failure) => {}
            // A fault on any node may lose a QoS 0 message, but the DISCONNECT that follows it must not.
            DeliveryExpectation::BeforeDisconnect if !round.arrived && overlaps_fault(history, round) => {}
            // Messages queued for a member on a faulty node may reach another member late, or be lost with the node.
            DeliveryExpectation::SharedSubscription if !round.arrived && overlaps_fault(history, round) => {}
            // It may have been on its way as a live message, which a fault can lose.
            DeliveryExpectation::RetainedAroundSubscribe if !round.arrived && overlaps_fault(history, round) => {}
            DeliveryExpectation::RetainedAroundSubscribe => verdict.expect(round.arrived, || {
                format!("{topic}, retained by node-{publisher_node} at about {published_at:.1?}, did not reach a subscriber on node-{subscriber_node}")
            }),
            DeliveryExpectation::SharedSubscription => verdict.expect(round.arrived, || {
                format!("{topic} from node-{publisher_node}, published from {published_at:.1?} on, did not reach the healthy member on node-{subscriber_node}")
            }),
            DeliveryExpectation::BeforeDisconnect => verdict.expect(round.arrived, || {
                format!("{topic}, published at QoS 0 before a DISCONNECT to node-{publisher_node} at {published_at:.1?}, did not reach node-{subscriber_node}")
            }),
            DeliveryExpectation::Live => verdict.expect(round.arrived, || {
                format!("{topic} from node-{publisher_node}, published at {published_at:.1?}, did not reach node-{subscriber_node}")
            }),
            DeliveryExpectation::Retained | DeliveryExpectation::RetainedAcrossReconnects => verdict.expect(round.arrived, || {
                format!("{topic}, retained by node-{publisher_node} at {published_at:.1?}, was missing on node-{subscriber_node}")
            }),
        }
    }
    verdict
}

/// Returns whether a fault may end a node's work without a drain.
fn is_failure(fault: FaultKind) -> bool {
    fault.may_lose_client_packets() && !matches!(fault, FaultKind::Drain | FaultKind::RollingRestart | FaultKind::Join)
}

/// Returns whether any node had a fault during `round`.
fn overlaps_fault(history: &RunHistory, round: &DeliveryRound) -> bool {
    let mut faults = history.spans.iter().filter(|span| !span.fault.is_harmless_to_nodes());
    faults.any(|span| span.started_at <= round.ended_at && span.recovered_at >= round.published_at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{fault_span, secs};

    /// Returns the numbers of checks and violations for a history with one delivery round.
    fn check_counts(
        expectation: DeliveryExpectation,
        arrived: bool,
        interrupted: bool,
        fault: Option<(FaultKind, usize)>,
    ) -> (u64, u64) {
        let published_at = secs(10);
        let ended_at = secs(40);
        let round = DeliveryRound {
            expectation,
            topic: "t".into(),
            subscriber_node: 0,
            publisher_node: 1,
            published_at,
            ended_at,
            arrived,
            interrupted,
        };
        let spans = fault.map(|(fault, node)| fault_span(fault, &[node], 20, 22)).into_iter().collect();
        let verdict = check(&RunHistory { rounds: vec![round], spans, ..RunHistory::default() });
        (verdict.checked, verdict.violations)
    }

    #[test]
    fn missed_publish_after_suback_is_a_violation() {
        assert_eq!(check_counts(DeliveryExpectation::Live, true, false, None), (1, 0));
        assert_eq!(check_counts(DeliveryExpectation::Live, false, false, None), (1, 1));
        assert_eq!(
            check_counts(DeliveryExpectation::Live, false, true, None),
            (0, 0),
            "the subscriber had lost its connection"
        );
    }

    #[test]
    fn only_crash_of_publisher_node_excuses_a_loss() {
        assert_eq!(check_counts(DeliveryExpectation::Live, false, false, Some((FaultKind::Kill, 1))), (0, 0));
        assert_eq!(check_counts(DeliveryExpectation::Live, false, false, Some((FaultKind::Kill, 2))), (1, 1));
        assert_eq!(check_counts(DeliveryExpectation::Live, false, false, Some((FaultKind::Partition, 1))), (1, 1));
        assert_eq!(check_counts(DeliveryExpectation::Retained, false, false, Some((FaultKind::Kill, 1))), (1, 1));
    }

    #[test]
    fn publish_before_disconnect_must_arrive_without_faults() {
        assert_eq!(check_counts(DeliveryExpectation::BeforeDisconnect, true, false, None), (1, 0));
        assert_eq!(check_counts(DeliveryExpectation::BeforeDisconnect, false, false, None), (1, 1));
        assert_eq!(
            check_counts(DeliveryExpectation::BeforeDisconnect, false, false, Some((FaultKind::ClockJump, 1))),
            (1, 1)
        );
        assert_eq!(
            check_counts(DeliveryExpectation::BeforeDisconnect, false, false, Some((FaultKind::Partition, 2))),
            (0, 0)
        );
    }

    #[test]
    fn shared_message_lost_to_stuck_member_is_a_violation_without_faults() {
        assert_eq!(check_counts(DeliveryExpectation::SharedSubscription, true, false, None), (1, 0));
        assert_eq!(check_counts(DeliveryExpectation::SharedSubscription, false, false, None), (1, 1));
        assert_eq!(
            check_counts(DeliveryExpectation::SharedSubscription, false, false, Some((FaultKind::LongPause, 2))),
            (0, 0)
        );
    }

    #[test]
    fn delivery_after_unsuback_is_a_violation() {
        assert_eq!(check_counts(DeliveryExpectation::AfterUnsubscribe, false, false, None), (1, 0));
        assert_eq!(check_counts(DeliveryExpectation::AfterUnsubscribe, true, true, None), (1, 1));
    }
}
