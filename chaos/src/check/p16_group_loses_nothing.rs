//! Checks P16: every acknowledged message for a shared subscription with a queue is processed by some member or is a dead
//! letter, although bad messages and members remain to the end. Those that no member may receive stay queued. With a key,
//! first deliveries are in order, and a member gets a message only after the previous one was processed or sent to it.
//!
//! The order checks do not depend on how the consumers' tasks are scheduled. When a correct broker sends a message, the
//! previous one of its key either precedes it on the same connection, or was acknowledged by a consumer, which records
//! that before it sends the PUBACK. In both cases the previous message is recorded first.

use std::collections::{HashMap, HashSet};

use crate::check::verdict::Verdict;
use crate::history::RunHistory;
use crate::history::shared_group::{ConsumerAction, JobId, JobKind, SharedGroupHistory};

/// Checks each shared group of the run.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P16 a group loses nothing");
    for group in &history.shared_groups {
        verdict.add_violations(group.acknowledged.is_empty().into(), || {
            format!("group {}: no publish was acknowledged", group.name)
        });
        check_all_settled(group, &mut verdict);
        check_exits(group, &mut verdict);
        if group.is_keyed {
            check_key_order(group, &mut verdict);
        }
    }
    verdict
}

fn check_all_settled(group: &SharedGroupHistory, verdict: &mut Verdict) {
    let name = group.name;
    let received = group.jobs_with(ConsumerAction::Received);
    let (stuck, lost): (Vec<JobId>, Vec<JobId>) =
        group.unsettled().iter().partition(|job| group.stored.queued.contains(job));
    let (abandoned, undelivered): (Vec<JobId>, Vec<JobId>) = lost.iter().partition(|job| received.contains(job));
    verdict.checked += group.acknowledged.len() as u64;
    for (jobs, outcome) in [
        (undelivered, "reached no consumer"),
        (abandoned, "were delivered but never processed"),
        (stuck, "are still queued although a healthy consumer is connected"),
    ] {
        verdict.add_violations(jobs.len() as u64, || {
            let example = jobs[0];
            let at = group.acknowledged[&example];
            format!("group {name}: {} messages {outcome}, such as {example}, acknowledged at {at:.1?}", jobs.len())
        });
    }
    let deliveries = group.records.iter().filter(|record| record.action == ConsumerAction::Received).count();
    verdict.notes.push(format!(
        "group {name}: {} acknowledged, {} lost, {} dead letters, {} redeliveries; {} consumers, {} crashes, {} hangs, {} times scaled to 0",
        group.acknowledged.len(),
        lost.len(),
        group.stored.dead_letters.len(),
        deliveries - received.len(),
        group.connections.iter().collect::<HashSet<_>>().len(),
        group.crash_count,
        group.hang_count,
        group.scale_to_zero_count,
    ));
}

/// Checks that no message has taken an exit that it must not take.
fn check_exits(group: &SharedGroupHistory, verdict: &mut Verdict) {
    let name = group.name;
    let removed = group.stored.removed_count;
    verdict.expect(removed == 0, || format!("group {name}: {removed} messages were dropped, expired or purged"));
    let received = group.jobs_with(ConsumerAction::Received);
    for job in group.acknowledged.keys().filter(|job| job.kind() == JobKind::Forbidden) {
        verdict.expect(!received.contains(job), || format!("group {name}: the forbidden message {job} was delivered"));
    }
    for (job, receivers) in &group.exactly_once_receivers {
        verdict.expect(receivers.len() == 1, || format!("group {name}: {receivers:?} all received {job} at QoS 2"));
    }
}

/// Compares each delivery with the previous acknowledged message of its key that is no dead letter. Publishes without a
/// PUBACK are skipped, because they may be missing. So is QoS 2, which may wait in the session of an absent member.
fn check_key_order(group: &SharedGroupHistory, verdict: &mut Verdict) {
    let mut receivers: HashMap<JobId, Vec<usize>> = HashMap::new();
    let mut processed = HashSet::new();
    let is_ordered = |job: &JobId| group.acknowledged.contains_key(job) && job.kind() != JobKind::ExactlyOnce;
    for record in group.records.iter().filter(|record| is_ordered(&record.job)) {
        let job = record.job;
        if record.action == ConsumerAction::Processed {
            processed.insert(job);
            continue;
        }
        receivers.entry(job).or_default().push(record.connection);
        let Some(previous) = previous_of_key(group, job) else { continue };
        let previous_receivers = receivers.get(&previous).map_or(&[][..], Vec::as_slice);
        verdict.expect(processed.contains(&previous) || previous_receivers.contains(&record.connection), || {
            let state = match previous_receivers.last() {
                None => "before the first delivery of".to_owned(),
                Some(other) => format!("while {} had not processed", group.connections[*other]),
            };
            let consumer = &group.connections[record.connection];
            format!("group {}: {consumer} received {job} at {:.3?}, {state} {previous}", group.name, record.at)
        });
    }
}

fn previous_of_key(group: &SharedGroupHistory, job: JobId) -> Option<JobId> {
    let mut earlier = group.acknowledged.range(..job).rev().map(|(earlier, _)| *earlier);
    earlier.find(|earlier| !group.stored.dead_letters.contains(earlier)).filter(|previous| previous.key == job.key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::secs;
    use crate::history::shared_group::{ConsumerRecord, StoredJobs};

    /// Checks a group whose consumers `a` and `b` did `actions`. `a<0.1` means that `a` received the message `0.1`, and
    /// `a>0.1` that it processed it. Returns the descriptions of the violations.
    fn violations(is_keyed: bool, acknowledged: &str, actions: &str) -> Vec<String> {
        let job = |text: &str| JobId::from_payload(text.as_bytes()).unwrap();
        let record = |text: &str| ConsumerRecord {
            connection: usize::from(text.starts_with('b')),
            action: if text.contains('<') { ConsumerAction::Received } else { ConsumerAction::Processed },
            job: job(&text[2..]),
            at: secs(2),
        };
        let group = SharedGroupHistory {
            name: "g",
            is_keyed,
            acknowledged: acknowledged.split_whitespace().map(|text| (job(text), secs(1))).collect(),
            connections: vec!["a".into(), "b".into()],
            records: actions.split_whitespace().map(record).collect(),
            ..SharedGroupHistory::default()
        };
        let verdict = check(&RunHistory { shared_groups: vec![group], ..RunHistory::default() });
        assert_eq!(verdict.violations == 0, verdict.examples.is_empty());
        verdict.examples
    }

    #[track_caller]
    fn assert_passes(acknowledged: &str, actions: &str) {
        assert_eq!(violations(true, acknowledged, actions), [""; 0]);
    }

    #[test]
    fn message_that_reaches_no_consumer_is_a_violation() {
        let expected = "group g: 1 messages reached no consumer, such as 0.2, acknowledged at 1.0s";
        assert_eq!(violations(false, "0.1 0.2", "a<0.1 a>0.1"), [expected]);
    }

    #[test]
    fn message_left_with_a_crashed_consumer_is_a_violation() {
        let expected = "group g: 1 messages were delivered but never processed, such as 0.1, acknowledged at 1.0s";
        assert_eq!(violations(false, "0.1 0.2", "a<0.1 b<0.2 b>0.2"), [expected]);
    }

    #[test]
    fn message_may_end_only_where_its_kind_allows() {
        let poison = JobId { key: 102, number: 4 };
        let forbidden = JobId { key: 104, number: 5 };
        let violations = |queued: &[JobId], dead_letters: &[JobId], removed_count| {
            let stored = StoredJobs {
                queued: queued.iter().copied().collect(),
                dead_letters: dead_letters.iter().copied().collect(),
                removed_count,
            };
            let acknowledged = [(poison, secs(1)), (forbidden, secs(1))].into();
            let group = SharedGroupHistory { acknowledged, stored, ..SharedGroupHistory::default() };
            check(&RunHistory { shared_groups: vec![group], ..RunHistory::default() }).violations
        };
        assert_eq!(violations(&[forbidden], &[poison], 0), 0);
        assert_eq!(violations(&[forbidden], &[poison], 1), 1);
        assert_eq!(violations(&[forbidden, poison], &[], 0), 1);
        assert_eq!(violations(&[], &[forbidden, poison], 0), 1);
    }

    #[test]
    fn group_without_acknowledged_publishes_is_a_violation() {
        assert_eq!(violations(false, "", ""), ["group g: no publish was acknowledged"]);
    }

    #[test]
    fn swapped_first_deliveries_are_a_violation_only_with_a_key() {
        let actions = "a<0.2 a<0.1 a>0.2 a>0.1";
        let expected = "group g: a received 0.2 at 2.000s, before the first delivery of 0.1";
        assert_eq!(violations(true, "0.1 0.2", actions), [expected]);
        assert_eq!(violations(false, "0.1 0.2", actions), [""; 0]);
    }

    #[test]
    fn key_split_between_consumers_is_a_violation() {
        let expected = "group g: b received 0.2 at 2.000s, while a had not processed 0.1";
        assert_eq!(violations(true, "0.1 0.2", "a<0.1 b<0.2 a>0.1 b>0.2"), [expected]);
    }

    #[test]
    fn redelivery_that_skips_the_oldest_message_is_a_violation() {
        assert_eq!(violations(true, "0.1 0.2", "a<0.1 a<0.2 b<0.2 b<0.1 b>0.2 b>0.1").len(), 1);
    }

    #[test]
    fn redelivery_from_the_oldest_unprocessed_message_passes() {
        assert_passes("0.1 0.2 0.3", "a<0.1 a<0.2 a<0.3 a>0.1 b<0.2 b<0.3 b>0.2 b>0.3");
        // The PUBACKs of `a` were lost with a node.
        assert_passes("0.1 0.2", "a<0.1 a<0.2 a>0.1 a>0.2 b<0.1 b<0.2");
    }

    #[test]
    fn consumer_that_records_after_its_timeout_passes() {
        assert_passes("0.1 0.2 0.3", "b<0.1 a<0.1 a<0.2 b<0.2 b>0.1 b>0.2 b<0.3 a>0.1 b>0.3");
    }

    #[test]
    fn different_keys_are_not_ordered() {
        assert_passes("0.1 1.1", "b<1.1 a<0.1 b>1.1 a>0.1");
    }

    #[test]
    fn unacknowledged_publish_may_be_missing_or_late() {
        assert_passes("0.1 0.4", "a<0.1 a>0.1 b<0.4 b>0.4 a<0.2");
        assert_eq!(violations(true, "0.1 0.4", "a<0.4 a>0.4 a<0.1 a>0.1").len(), 1, "the others keep their order");
    }
}
