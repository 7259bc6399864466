//! Checks P20: an accepted delayed message reaches every subscriber, in order, never early, and on time unless a fault
//! interferes. A refused one reaches nobody, and the last retained one stays retained.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::check::verdict::Verdict;
use crate::history::delayed::{DELAYED_SUBSCRIBER_COUNT, DelayedAnswer, DelayedHistory, DelayedRecord};
use crate::history::{RunHistory, RunTime};
use crate::run::schedule::FaultKind;

const PROMISED_MAX_LATENESS: Duration = Duration::from_secs(1);
/// How long after the recovery from a fault its retries and timeouts may still delay a message.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// Compares what the subscribers have received with what the publishers have sent. Only accepted messages count as checks.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P20 delayed messages");
    let delayed = &history.delayed;
    for (topic, payload) in &delayed.unknown_deliveries {
        verdict.add_violations(1, || format!("{payload:?} was never published for {topic}"));
    }
    for subscriber in 0..DELAYED_SUBSCRIBER_COUNT {
        check_deliveries(history, subscriber, &mut verdict);
        check_order(delayed, subscriber, &mut verdict);
    }
    let deadlines = delivery_deadlines(history);
    for &DeliveryDeadline { index, subscriber, deadline, arrived_at } in &deadlines {
        verdict.expect(arrived_at <= deadline, || {
            format!("{} was {:.2?} too late", describe(delayed, index, subscriber), arrived_at - deadline)
        });
    }
    for (topic, index) in delayed.last_accepted_retained() {
        verdict.expect(delayed.retains_latest(index), || {
            format!("{topic} retains {:?} instead of message {index}", delayed.retained_payloads.get(topic))
        });
    }
    if !delayed.messages.is_empty() {
        let accepted = delayed.messages.iter().filter(|message| message.is_accepted()).count();
        verdict.notes.push(format!(
            "{accepted} of {} messages accepted; {} deliveries had a deadline, and {} were duplicates",
            delayed.messages.len(),
            deadlines.len(),
            delayed.duplicate_count
        ));
    }
    verdict
}

/// Checks that one subscriber has each accepted message and no refused one, and that it got none early.
fn check_deliveries(history: &RunHistory, subscriber: usize, verdict: &mut Verdict) {
    for (index, message) in history.delayed.messages.iter().enumerate() {
        let description = || describe(&history.delayed, index, subscriber);
        let arrival = message.arrivals[subscriber];
        match message.answer {
            DelayedAnswer::Accepted { .. } => {
                verdict.expect(arrival.is_some(), || format!("{} was lost", description()))
            }
            DelayedAnswer::Refused { code } => verdict.add_violations(arrival.is_some().into(), || {
                format!("{} was refused with {code:#04x}, but delivered", description())
            }),
            DelayedAnswer::Missing => {}
        }
        let Some(arrival) = arrival else { continue };
        let early_by = message.earliest_due_at().saturating_sub(arrival.at);
        verdict.add_violations((!early_by.is_zero()).into(), || format!("{} was {early_by:.2?} early", description()));
    }
}

/// Checks the order of the first deliveries of accepted messages that have the same publisher and delay.
fn check_order(delayed: &DelayedHistory, subscriber: usize, verdict: &mut Verdict) {
    let mut previous_of_stream = BTreeMap::new();
    for (index, message) in delayed.messages.iter().enumerate().filter(|(_, message)| message.is_accepted()) {
        let Some(arrival) = message.arrivals[subscriber] else { continue };
        let previous = previous_of_stream.insert((message.publisher, message.delay), (index, arrival.position));
        if let Some((previous_index, previous_position)) = previous {
            verdict.expect(previous_position < arrival.position, || {
                let topic = &delayed.messages[previous_index].topic;
                format!("{} overtook message {previous_index} on {topic}", describe(delayed, index, subscriber))
            });
        }
    }
}

/// A first delivery that no fault can have delayed.
pub struct DeliveryDeadline {
    index: usize,
    subscriber: usize,
    deadline: RunTime,
    arrived_at: RunTime,
}

/// Returns the deliveries that had to be on time. Clock jumps excuse none.
pub fn delivery_deadlines(history: &RunHistory) -> Vec<DeliveryDeadline> {
    let messages = &history.delayed.messages;
    let mut deadlines = Vec::new();
    // Full disks hold messages back, and the history does not say when.
    if history.disk_full_count > 0 {
        return deadlines;
    }
    for (index, message) in messages.iter().enumerate() {
        let DelayedAnswer::Accepted { at: accepted_at } = message.answer else { continue };
        let deadline = accepted_at + message.delay + PROMISED_MAX_LATENESS + history.delayed.slack;
        let faults =
            history.spans.iter().filter(|span| span.fault != FaultKind::ClockJump && span.started_at <= deadline);
        let recovered_at = faults.map(|span| span.recovered_at).max();
        if recovered_at.is_some_and(|recovered_at| message.sent_at < recovered_at + SETTLE_TIME) {
            continue;
        }
        let since_recovery = &messages[messages.partition_point(|other| Some(other.sent_at) < recovered_at)..];
        for (subscriber, arrival) in message.arrivals.iter().enumerate() {
            // A subscriber can need long to reconnect, for example at the connection limit. A delivery proves that it has.
            let proves_connection = |other: &DelayedRecord| {
                other.arrivals[subscriber].is_some_and(|arrival| arrival.at <= message.earliest_due_at())
            };
            if let Some(arrival) = arrival
                && since_recovery.iter().any(proves_connection)
            {
                deadlines.push(DeliveryDeadline { index, subscriber, deadline, arrived_at: arrival.at });
            }
        }
    }
    deadlines
}

fn describe(delayed: &DelayedHistory, index: usize, subscriber: usize) -> String {
    let DelayedRecord { topic, delay, sent_at, .. } = &delayed.messages[index];
    format!("message {index} on {topic} for subscriber {subscriber}, sent at {sent_at:.2?} with a delay of {delay:?},")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{fault_span, secs};

    const TOPIC: &str = "t";
    const ALL_SUBSCRIBERS: u64 = DELAYED_SUBSCRIBER_COUNT as u64;

    /// Builds a message with a delay of 2 s that is accepted as soon as it is sent.
    fn accepted(sent_secs: u64) -> DelayedRecord {
        DelayedRecord {
            publisher: 0,
            topic: TOPIC.into(),
            delay: secs(2),
            retain: false,
            sent_at: secs(sent_secs),
            answer: DelayedAnswer::Accepted { at: secs(sent_secs) },
            arrivals: Default::default(),
        }
    }

    /// Builds a history in which each subscriber gets these deliveries: the index of a message, and the time in ms.
    fn history_of(messages: Vec<DelayedRecord>, deliveries: &[(usize, u64)]) -> RunHistory {
        let mut delayed = DelayedHistory { messages, ..DelayedHistory::default() };
        for (index, at_ms) in deliveries {
            for subscriber in 0..DELAYED_SUBSCRIBER_COUNT {
                delayed.record_delivery(subscriber, TOPIC, &index.to_string(), Duration::from_millis(*at_ms));
            }
        }
        RunHistory { is_simulated: true, delayed, ..RunHistory::default() }
    }

    #[track_caller]
    fn assert_violations(history: &RunHistory, count: u64, text: &str) {
        let verdict = check(history);
        assert_eq!(verdict.violations, count, "{verdict:?}");
        assert!(verdict.examples.iter().all(|example| example.contains(text)), "{verdict:?}");
    }

    #[track_caller]
    fn assert_passes(history: &RunHistory) {
        assert_violations(history, 0, "");
    }

    #[test]
    fn duplicates_may_repeat_older_messages() {
        let history = history_of(vec![accepted(1), accepted(2)], &[(0, 3_000), (1, 4_000), (0, 9_000)]);
        assert_passes(&history);
        assert!(check(&history).checked > 0);
    }

    #[test]
    fn run_without_accepted_messages_has_checked_nothing() {
        let refused = DelayedRecord { answer: DelayedAnswer::Refused { code: 0x97 }, ..accepted(1) };
        let unanswered = DelayedRecord { answer: DelayedAnswer::Missing, ..accepted(1) };
        let verdict = check(&history_of(vec![refused, unanswered], &[]));
        assert_eq!((verdict.checked, verdict.violations), (0, 0));
    }

    #[test]
    fn message_that_one_subscriber_lacks_is_lost_despite_a_fault() {
        let mut history = history_of(vec![accepted(1)], &[(0, 3_000)]);
        history.delayed.messages[0].arrivals[1] = None;
        history.spans.push(fault_span(FaultKind::KillAll, &[0, 1, 2], 2, 3));
        assert_violations(&history, 1, "lost");
    }

    #[test]
    fn refused_and_unknown_messages_must_not_arrive() {
        let refused = DelayedRecord { answer: DelayedAnswer::Refused { code: 0x97 }, ..accepted(1) };
        assert_violations(&history_of(vec![refused], &[(0, 3_000)]), ALL_SUBSCRIBERS, "refused");
        assert_violations(&history_of(Vec::new(), &[(0, 3_000)]), ALL_SUBSCRIBERS, "never published");
    }

    #[test]
    fn no_fault_excuses_an_early_message() {
        for fault in [FaultKind::Kill, FaultKind::Slow, FaultKind::ClockJump] {
            let mut history = history_of(vec![accepted(1)], &[(0, 2_999)]);
            history.spans.push(fault_span(fault, &[0], 1, 2));
            assert_violations(&history, ALL_SUBSCRIBERS, "early");
        }
    }

    #[test]
    fn only_messages_with_the_same_publisher_and_delay_have_an_order() {
        let reversed = |second| history_of(vec![accepted(1), second], &[(1, 3_000), (0, 3_000)]);
        assert_violations(&reversed(accepted(1)), ALL_SUBSCRIBERS, "overtook");
        assert_passes(&reversed(DelayedRecord { publisher: 1, ..accepted(1) }));
        assert_passes(&reversed(DelayedRecord { delay: secs(1), ..accepted(2) }));
    }

    #[test]
    fn late_message_is_a_violation_unless_a_fault_is_near() {
        let late = |fault: Option<(FaultKind, u64, u64)>| RunHistory {
            spans: fault.map(|(fault, from, to)| fault_span(fault, &[0], from, to)).into_iter().collect(),
            ..history_of(vec![accepted(5), accepted(10)], &[(0, 7_000), (1, 13_500)])
        };
        assert_violations(&late(None), ALL_SUBSCRIBERS, "too late");
        assert_violations(&late(Some((FaultKind::ClockJump, 11, 12))), ALL_SUBSCRIBERS, "too late");
        assert_violations(&late(Some((FaultKind::Kill, 1, 4))), ALL_SUBSCRIBERS, "too late");
        assert_passes(&late(Some((FaultKind::Kill, 11, 12))));
        // Nothing shows that the subscribers have reconnected after this one.
        assert_passes(&late(Some((FaultKind::Kill, 6, 8))));
    }

    #[test]
    fn last_accepted_or_later_unanswered_value_must_be_retained() {
        let retained = |sent_secs| DelayedRecord { retain: true, ..accepted(sent_secs) };
        let unanswered = |sent_secs| DelayedRecord { answer: DelayedAnswer::Missing, ..retained(sent_secs) };
        for (payload, violations) in [(None, 1), (Some("0"), 1), (Some("1"), 1), (Some("2"), 0), (Some("3"), 0)] {
            let messages = vec![retained(1), unanswered(2), retained(3), unanswered(4)];
            let mut history = history_of(messages, &[(0, 3_000), (1, 4_000), (2, 5_000)]);
            history.delayed.retained_payloads.extend(payload.map(|payload| (TOPIC.to_owned(), payload.to_owned())));
            assert_violations(&history, violations, "retains");
        }
    }
}
