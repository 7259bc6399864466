//! Compares the messages that subscribers received with those that were acknowledged to the publishers (P4). It does no
//! I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::durable::plan::{StreamId, StreamPlan};

/// How many violations of one kind are described in total. All of them are counted.
const MAX_EXAMPLES: usize = 10;
/// How many violations of one kind are described for each subscriber.
const MAX_EXAMPLES_PER_SUBSCRIBER: usize = 2;

/// For each message of a stream, by number, when it was acknowledged to the publisher, if at all.
pub type AckTimes = Vec<Option<Duration>>;

/// All published messages.
#[derive(Debug, Default)]
pub struct SentMessages {
    pub streams: BTreeMap<StreamId, AckTimes>,
    /// The messages that were resent because their answer was lost, and that answer may have been a refusal. The
    /// broker then takes the second copy for a new message, which follows those that it has accepted in between. The value
    /// is the first number of the stream that was sent after the last copy, and so must not overtake it.
    pub possibly_refused: BTreeMap<(StreamId, u32), u32>,
}

impl SentMessages {
    #[cfg(test)]
    pub fn new(streams: BTreeMap<StreamId, AckTimes>) -> Self {
        Self { streams, ..Self::default() }
    }
}

/// The message numbers that one subscriber received, by stream and in order of arrival.
#[derive(Debug, Default)]
pub struct ReceivedMessages(pub BTreeMap<StreamId, Vec<u32>>);

impl ReceivedMessages {
    /// Returns the number of deliveries, including duplicates.
    pub fn count(&self) -> u64 {
        self.0.values().map(|numbers| numbers.len() as u64).sum()
    }
}

/// The count of one kind of violation, with a few examples.
#[derive(Debug, Default)]
pub struct Violations {
    pub count: u64,
    examples: Vec<(usize, String)>,
}

impl Violations {
    fn add(&mut self, count: u64, subscriber: usize, describe: impl FnOnce() -> String) {
        self.count += count;
        let subscriber_examples = self.examples.iter().filter(|(other, _)| *other == subscriber).count();
        if self.examples.len() < MAX_EXAMPLES && subscriber_examples < MAX_EXAMPLES_PER_SUBSCRIBER {
            self.examples.push((subscriber, describe()));
        }
    }
}

impl Violations {
    /// Returns the examples, each prefixed with its subscriber.
    pub fn examples(&self) -> Vec<String> {
        self.examples.iter().map(|(subscriber, describe)| format!("subscriber {subscriber}, {describe}")).collect()
    }
}

/// The result of comparing the sent with the received messages.
#[derive(Debug, Default)]
pub struct DeliveryAudit {
    pub acknowledged: u64,
    /// The number of required deliveries: each acknowledged message counts once per matching subscriber.
    pub expected: u64,
    pub delivered: u64,
    /// Redeliveries at QoS 1, which are allowed.
    pub duplicates: u64,
    /// Deliveries of [possibly refused](SentMessages::possibly_refused) messages after later ones, which are allowed.
    pub late_after_refusal: u64,
    /// Required deliveries that did not happen.
    pub lost: Violations,
    /// Redeliveries at QoS 2.
    pub repeated: Violations,
    /// Messages that first arrived after a later message of their stream.
    pub reordered: Violations,
    /// Messages that were never sent, or that do not match the subscriber's filter.
    pub unexpected: Violations,
}

impl DeliveryAudit {
    /// Audits all subscribers. `received` has one item per subscriber of `plan`, in order.
    pub fn compute<'a>(
        plan: &StreamPlan,
        sent: &SentMessages,
        received: impl Iterator<Item = &'a ReceivedMessages>,
    ) -> Self {
        let mut audit = Self::default();
        for published in sent.streams.values() {
            audit.acknowledged += published.iter().flatten().count() as u64;
        }
        for (subscriber, received) in received.enumerate() {
            audit.delivered += received.count();
            let filter = plan.filter(subscriber);
            for &stream in sent.streams.keys().filter(|stream| filter.matches(**stream)) {
                let arrived = received.0.get(&stream).map_or(&[][..], Vec::as_slice);
                audit.check_stream(subscriber, stream, sent, arrived);
            }
            for (stream, arrived) in &received.0 {
                if !filter.matches(*stream) || !sent.streams.contains_key(stream) {
                    let describe =
                        || format!("{stream}: numbers {arrived:?} were delivered without a matching subscription");
                    audit.unexpected.add(arrived.len() as u64, subscriber, describe);
                }
            }
        }
        audit
    }

    fn check_stream(&mut self, subscriber: usize, stream: StreamId, sent: &SentMessages, arrived: &[u32]) {
        let published = &sent.streams[&stream];
        let mut seen = vec![false; published.len()];
        // One above the highest number received so far.
        let mut next = 0;
        for &number in arrived {
            match seen.get_mut(number as usize) {
                None => {
                    let describe =
                        || format!("{stream}: number {number} was delivered, but only {} were sent", published.len());
                    self.unexpected.add(1, subscriber, describe);
                }
                Some(true) if stream.qos == 2 => {
                    self.repeated.add(1, subscriber, || format!("{stream}: number {number} was delivered again"));
                }
                Some(true) => self.duplicates += 1,
                Some(first) => {
                    *first = true;
                    if number < next && sent.possibly_refused.get(&(stream, number)).is_some_and(|end| next <= *end) {
                        self.late_after_refusal += 1;
                    } else if number < next {
                        let describe = || format!("{stream}: number {number} was delivered after number {}", next - 1);
                        self.reordered.add(1, subscriber, describe);
                    }
                    next = next.max(number + 1);
                }
            }
        }
        let acknowledged =
            (0u32..).zip(published.iter().zip(seen)).filter_map(|(number, (at, seen))| Some((number, (*at)?, seen)));
        let mut missing = 0;
        let mut first = None;
        for (number, at, seen) in acknowledged {
            self.expected += 1;
            if !seen {
                missing += 1;
                first = first.or(Some((number, at)));
            }
        }
        if let Some((number, at)) = first {
            let sent = published.len();
            let describe =
                || format!("{stream}: {missing} of {sent} lost, first number {number}, acknowledged at {at:.1?}");
            self.lost.add(missing, subscriber, describe);
        }
    }

    /// Returns each kind of violation with its label for the report.
    pub fn violations(&self) -> [(&Violations, &'static str); 4] {
        [
            (&self.lost, "acknowledged messages lost"),
            (&self.repeated, "repeated at QoS 2"),
            (&self.reordered, "out of order"),
            (&self.unexpected, "unexpected deliveries"),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QOS_1: StreamId = StreamId { publisher: 0, topic: 0, qos: 1 };
    const QOS_2: StreamId = StreamId { publisher: 0, topic: 0, qos: 2 };

    impl DeliveryAudit {
        fn passes(&self) -> bool {
            self.violations().iter().all(|(violations, _)| violations.count == 0)
        }
    }

    /// A plan with one subscriber, which matches every stream.
    fn plan() -> StreamPlan {
        StreamPlan { root: "d".into(), publishers: 1, topics: 1, subscribers: 1 }
    }

    fn ack_times(acknowledged: &[bool]) -> AckTimes {
        acknowledged.iter().map(|yes| yes.then_some(Duration::from_secs(1))).collect()
    }

    fn audit_stream(stream: StreamId, acknowledged: &[bool], arrived: &[u32]) -> DeliveryAudit {
        let sent = SentMessages::new([(stream, ack_times(acknowledged))].into());
        let received = ReceivedMessages([(stream, arrived.to_vec())].into());
        DeliveryAudit::compute(&plan(), &sent, [received].iter())
    }

    #[test]
    fn complete_ordered_delivery_passes() {
        let audit = audit_stream(QOS_2, &[true, true, true], &[0, 1, 2]);
        assert!(audit.passes());
        assert_eq!((audit.acknowledged, audit.expected, audit.delivered), (3, 3, 3));
        assert!(audit_stream(QOS_1, &[true, true, true], &[0, 1, 2]).passes());
    }

    #[test]
    fn lost_message_is_detected_at_either_qos() {
        for stream in [QOS_1, QOS_2] {
            let audit = audit_stream(stream, &[true, true, true, true], &[0, 3]);
            assert_eq!(audit.lost.count, 2);
            assert!(!audit.passes());
            assert_eq!(audit.lost.examples.len(), 1, "one line per stream");
            assert_eq!(audit_stream(stream, &[true, true], &[0]).lost.count, 1);
            assert_eq!(audit_stream(stream, &[true], &[]).lost.count, 1);
        }
    }

    #[test]
    fn subscriber_without_deliveries_loses_every_message() {
        let sent = SentMessages::new([(QOS_1, ack_times(&[true; 5]))].into());
        assert_eq!(DeliveryAudit::compute(&plan(), &sent, [ReceivedMessages::default()].iter()).lost.count, 5);
    }

    #[test]
    fn delivery_of_unacknowledged_message_is_optional() {
        for stream in [QOS_1, QOS_2] {
            assert!(audit_stream(stream, &[true, false, true], &[0, 2]).passes());
            assert!(audit_stream(stream, &[true, false, true], &[0, 1, 2]).passes());
        }
    }

    #[test]
    fn duplicate_is_a_violation_only_at_qos_2() {
        let again = audit_stream(QOS_1, &[true, true], &[0, 1, 0, 1]);
        assert!(again.passes());
        assert_eq!(again.duplicates, 2);
        let again = audit_stream(QOS_2, &[true, true], &[0, 1, 1]);
        assert_eq!(again.repeated.count, 1);
        assert!(!again.passes());
        assert_eq!(audit_stream(QOS_2, &[true, false], &[0, 1, 1]).repeated.count, 1, "acknowledged or not");
    }

    #[test]
    fn reordering_is_detected_at_either_qos() {
        for stream in [QOS_1, QOS_2] {
            let audit = audit_stream(stream, &[true, true, true], &[0, 2, 1]);
            assert_eq!((audit.reordered.count, audit.lost.count), (1, 0));
            assert!(!audit.passes());
        }
    }

    #[test]
    fn only_a_possibly_refused_message_may_arrive_late() {
        let mut sent = SentMessages::new([(QOS_2, ack_times(&[true, true, true, false]))].into());
        sent.possibly_refused.insert((QOS_2, 1), 3);
        for (arrived, passes) in [
            (&[0, 2, 1][..], true),
            (&[1, 0, 2], false),
            (&[0, 2], false),
            (&[0, 2, 3, 1], false),
            (&[0, 1, 2, 1], false),
        ] {
            let received = ReceivedMessages([(QOS_2, arrived.to_vec())].into());
            assert_eq!(DeliveryAudit::compute(&plan(), &sent, [received].iter()).passes(), passes, "{arrived:?}");
        }
    }

    #[test]
    fn unsent_message_is_detected() {
        assert_eq!(audit_stream(QOS_1, &[true], &[0, 1]).unexpected.count, 1);
        let sent = SentMessages::default();
        let received = ReceivedMessages([(QOS_2, vec![0])].into());
        assert_eq!(DeliveryAudit::compute(&plan(), &sent, [received].iter()).unexpected.count, 1);
    }

    #[test]
    fn delivery_without_subscription_is_detected() {
        let plan = StreamPlan { root: "d".into(), publishers: 2, topics: 1, subscribers: 24 };
        let other = StreamId { publisher: 1, ..QOS_1 };
        let sent = SentMessages::new([(other, ack_times(&[true]))].into());
        let is_subscribed = |subscriber: usize| plan.filter(subscriber).matches(other);
        assert!(!is_subscribed(22), "it listens to publisher 0 only");
        let got = |subscriber: usize| {
            ReceivedMessages([(other, vec![0])].into_iter().filter(|_| is_subscribed(subscriber)).collect())
        };
        let mut all: Vec<ReceivedMessages> = (0..24).map(got).collect();
        assert!(DeliveryAudit::compute(&plan, &sent, all.iter()).passes());
        all[22].0.insert(other, vec![0]);
        assert_eq!(DeliveryAudit::compute(&plan, &sent, all.iter()).unexpected.count, 1);
    }

    #[test]
    fn all_violations_are_counted_but_examples_are_capped() {
        let plan = StreamPlan { root: "d".into(), publishers: 1, topics: 1, subscribers: 20 };
        let sent = SentMessages::new([(QOS_2, ack_times(&[true; 100]))].into());
        let again = || ReceivedMessages([(QOS_2, [vec![0; 100], (1..100).collect()].concat())].into());
        let all: Vec<ReceivedMessages> = (0..20).map(|_| again()).collect();
        let audit = DeliveryAudit::compute(&plan, &sent, all.iter());
        assert_eq!((audit.repeated.count, audit.repeated.examples.len()), (20 * 99, MAX_EXAMPLES));
        assert_eq!(
            audit.repeated.examples.iter().filter(|(subscriber, _)| *subscriber == 3).count(),
            MAX_EXAMPLES_PER_SUBSCRIBER
        );
    }
}
