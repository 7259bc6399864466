//! Checks P17: a client that does not wait for answers sees what a broker would show it that handles one packet after
//! another.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::verdict::Verdict;
use crate::history::RunHistory;
use crate::history::pipeline::{PipelineRound, PipelinedPacket, is_answer, is_complete, position_of};
use crate::mqtt::wire::{InboundPacket, MIN_FAILURE_CODE};

/// Compares every recorded pipeline with its sequential execution.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P17 packets take effect in order");
    for round in &history.pipelines {
        let overlaps_fault =
            history.spans.iter().any(|span| span.started_at <= round.ended_at && span.recovered_at >= round.started_at);
        let must_complete = history.is_simulated && !overlaps_fault && history.disk_full_count == 0;
        let violation = find_violation(round, must_complete);
        verdict.expect(violation.is_none(), || {
            let PipelineRound { client_id, started_at, sent, received, .. } = round;
            format!(
                "{client_id} at {started_at:.1?}: {}; sent {sent:?}, received {received:?}",
                violation.unwrap_or("")
            )
        });
    }
    verdict
}

fn find_violation(round: &PipelineRound, must_complete: bool) -> Option<&'static str> {
    let answers: Vec<_> = round.received.iter().filter(|packet| is_answer(packet)).collect();
    if answers.len() > round.sent.len() || !round.sent.iter().zip(&answers).all(|(sent, answer)| fits(sent, answer)) {
        return Some("the answers are out of order");
    }
    if answers.iter().any(|answer| is_refusal(answer)) {
        return None;
    }
    let echoes = expected_echoes(&round.sent);
    let mut answer_count = 0;
    for packet in &round.received {
        answer_count += usize::from(is_answer(packet));
        match position_of(packet).map(|position| echoes.get(&position)) {
            Some(None) => return Some("a message arrived that was published without a subscription"),
            Some(Some(subscribed_at)) if answer_count <= *subscribed_at => {
                return Some("a message arrived before the SUBACK of its subscription");
            }
            Some(Some(_)) | None => {}
        }
    }
    if !is_complete(&round.sent, &round.received) {
        return must_complete.then_some("answers or messages are missing without a fault");
    }
    let arrived: BTreeSet<usize> = round.received.iter().filter_map(position_of).collect();
    let has_stayed = round.sent.last() != Some(&PipelinedPacket::Disconnect);
    (has_stayed && !echoes.keys().eq(&arrived)).then_some("a message is missing that was published with a subscription")
}

/// Returns the position of each message that the client is subscribed to, with that of the SUBSCRIBE.
fn expected_echoes(sent: &[PipelinedPacket]) -> BTreeMap<usize, usize> {
    let mut subscriptions = BTreeMap::new();
    let mut echoes = BTreeMap::new();
    for (position, packet) in sent.iter().enumerate() {
        match packet {
            PipelinedPacket::Subscribe(topic) => drop(subscriptions.entry(topic).or_insert(position)),
            PipelinedPacket::Unsubscribe(topic) => drop(subscriptions.remove(topic)),
            PipelinedPacket::Publish(topic) => echoes.extend(subscriptions.get(topic).map(|since| (position, *since))),
            PipelinedPacket::Ping | PipelinedPacket::Disconnect => {}
        }
    }
    echoes
}

fn fits(sent: &PipelinedPacket, answer: &InboundPacket) -> bool {
    match sent {
        PipelinedPacket::Subscribe(_) => matches!(answer, InboundPacket::SubAck { .. }),
        PipelinedPacket::Unsubscribe(_) => matches!(answer, InboundPacket::UnsubAck { .. }),
        PipelinedPacket::Publish(_) => matches!(answer, InboundPacket::PubAck(_)),
        PipelinedPacket::Ping => *answer == InboundPacket::PingResp,
        PipelinedPacket::Disconnect => false,
    }
}

fn is_refusal(answer: &InboundPacket) -> bool {
    if let InboundPacket::SubAck { codes } | InboundPacket::UnsubAck { codes } = answer {
        return codes.iter().any(|code| *code >= MIN_FAILURE_CODE);
    }
    matches!(answer, InboundPacket::PubAck(ack) if ack.code >= MIN_FAILURE_CODE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::secs;
    use crate::mqtt::wire::{AckPacket, PublishPacket};

    /// Checks a pipeline that publishes before and twice after its SUBSCRIBE. `received` has `S` for the SUBACK, `A` for
    /// a PUBACK, and the position of each message.
    fn violation_count(received: &str) -> u64 {
        let publish = || PipelinedPacket::Publish("t".into());
        let sent = vec![publish(), PipelinedPacket::Subscribe("t".into()), publish(), publish()];
        let decode = |letter| match letter {
            b'S' => InboundPacket::SubAck { codes: vec![1] },
            b'A' => InboundPacket::PubAck(AckPacket { packet_id: 1, code: 0 }),
            digit => InboundPacket::Publish(PublishPacket {
                qos: 1,
                duplicate: false,
                retain: false,
                packet_id: 1,
                topic: "t".into(),
                payload: vec![digit - b'0'],
            }),
        };
        let received = received.bytes().map(decode).collect();
        let round = PipelineRound { client_id: "a".into(), started_at: secs(1), ended_at: secs(2), sent, received };
        check(&RunHistory { is_simulated: true, pipelines: vec![round], ..RunHistory::default() }).violations
    }

    #[test]
    fn only_results_of_sequential_execution_pass() {
        assert_eq!(["AS2A3A", "ASAA23"].map(violation_count), [0; 2]);
        assert_eq!(["AASA23", "A2SA3A", "AS0A2A3", "ASAA3", "AS2A"].map(violation_count), [1; 5]);
    }
}
