//! What a run records about delayed messages (P20).

use std::collections::BTreeMap;
use std::time::Duration;

use super::RunTime;

/// How many persistent sessions subscribe to all delayed messages.
pub const DELAYED_SUBSCRIBER_COUNT: usize = 3;

/// The PUBACK of a delayed message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DelayedAnswer {
    /// None has arrived, so the message may or may not be delivered.
    Missing,
    Accepted {
        at: RunTime,
    },
    Refused {
        code: u8,
    },
}

/// The first delivery of a delayed message to one subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DelayedArrival {
    pub at: RunTime,
    /// Counts the first deliveries to all subscribers. It orders those that have the same time.
    pub position: u64,
}

/// One delayed message, which its publisher sends only once.
#[derive(Debug, Clone)]
pub struct DelayedRecord {
    pub publisher: usize,
    /// The topic on which it must arrive. All messages on a topic have the same publisher and delay.
    pub topic: String,
    pub delay: Duration,
    pub retain: bool,
    /// Taken before the PUBLISH is written.
    pub sent_at: RunTime,
    pub answer: DelayedAnswer,
    /// By subscriber.
    pub arrivals: [Option<DelayedArrival>; DELAYED_SUBSCRIBER_COUNT],
}

impl DelayedRecord {
    pub fn is_accepted(&self) -> bool {
        matches!(self.answer, DelayedAnswer::Accepted { .. })
    }

    /// Returns the earliest time at which the message can be due.
    pub fn earliest_due_at(&self) -> RunTime {
        self.sent_at + self.delay
    }

    /// Returns whether some subscriber has received this message after `other`.
    fn has_arrived_after(&self, other: &Self) -> bool {
        let mut pairs = self.arrivals.iter().zip(&other.arrivals);
        pairs.any(|(own, other)| own.zip(*other).is_some_and(|(own, other)| own.position > other.position))
    }
}

/// All delayed messages of a run.
#[derive(Debug, Default)]
pub struct DelayedHistory {
    /// In the order in which they were sent. The payload of a message is its index.
    pub messages: Vec<DelayedRecord>,
    pub first_delivery_count: u64,
    pub duplicate_count: u64,
    /// The topic and payload of each delivery that matches no message.
    pub unknown_deliveries: Vec<(String, String)>,
    /// The payload of each topic's retained message at the end of the run.
    pub retained_payloads: BTreeMap<String, String>,
    /// How much later than promised a message may arrive, because other clients compete with it.
    pub slack: Duration,
}

impl DelayedHistory {
    /// Records that a subscriber has received a message.
    pub fn record_delivery(&mut self, subscriber: usize, topic: &str, payload: &str, at: RunTime) {
        let message = payload.parse().ok().and_then(|index: usize| self.messages.get_mut(index));
        let Some(message) = message.filter(|message| message.topic == topic) else {
            self.unknown_deliveries.push((topic.to_owned(), payload.to_owned()));
            return;
        };
        if message.arrivals[subscriber].is_some() {
            self.duplicate_count += 1;
        } else {
            message.arrivals[subscriber] = Some(DelayedArrival { at, position: self.first_delivery_count });
            self.first_delivery_count += 1;
        }
    }

    /// Returns the index of the last accepted message with RETAIN, by its topic.
    pub fn last_accepted_retained(&self) -> BTreeMap<&str, usize> {
        let retained = self.messages.iter().enumerate().filter(|(_, message)| message.retain && message.is_accepted());
        retained.map(|(index, message)| (message.topic.as_str(), index)).collect()
    }

    /// Returns whether the topic of the message `last_accepted` retains that message, or one that may have replaced it.
    pub fn retains_latest(&self, last_accepted: usize) -> bool {
        let expected = &self.messages[last_accepted];
        let payload = self.retained_payloads.get(&expected.topic);
        let Some(index) = payload.and_then(|payload| payload.parse::<usize>().ok()) else { return false };
        // A message without an answer can be stored after those of its publisher's next connection.
        let may_have_replaced = |other: &DelayedRecord| {
            let is_later = index > last_accepted || other.has_arrived_after(expected);
            other.topic == expected.topic && other.answer == DelayedAnswer::Missing && is_later
        };
        index == last_accepted || self.messages.get(index).is_some_and(may_have_replaced)
    }
}
