//! Assigns topics to publishers and filters to subscribers. The assignment is deterministic.

use std::fmt;

use crate::mqtt::wire::MqttVersion;

/// Identifies an ordered stream: the messages of one publisher to one topic at one QoS, numbered from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    pub publisher: u16,
    pub topic: u16,
    pub qos: u8,
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "publisher {} topic {} QoS {}", self.publisher, self.topic, self.qos)
    }
}

/// Returns the payload that identifies message `number` of `stream`.
pub fn encode_payload(stream: StreamId, number: u32) -> Vec<u8> {
    format!("{}.{}.{}.{number}", stream.publisher, stream.topic, stream.qos).into_bytes()
}

/// Parses a payload from [`encode_payload`] into its stream and message number.
pub fn parse_payload(payload: &[u8]) -> Option<(StreamId, u32)> {
    let mut parts = std::str::from_utf8(payload).ok()?.split('.');
    let publisher = parts.next()?.parse().ok()?;
    let topic = parts.next()?.parse().ok()?;
    let qos = parts.next()?.parse().ok()?;
    let number = parts.next()?.parse().ok()?;
    parts.next().is_none().then_some((StreamId { publisher, topic, qos }, number))
}

/// The streams that one subscriber receives. Each subscriber has a single filter, because a broker may deliver a
/// message once per matching filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamFilter {
    All,
    /// One topic of every publisher.
    Topic(u16),
    /// Every topic of one publisher.
    Publisher(u16),
    /// One topic (second field) of one publisher (first field).
    Exact(u16, u16),
}

impl StreamFilter {
    pub fn matches(self, stream: StreamId) -> bool {
        match self {
            Self::All => true,
            Self::Topic(topic) => topic == stream.topic,
            Self::Publisher(publisher) => publisher == stream.publisher,
            Self::Exact(publisher, topic) => publisher == stream.publisher && topic == stream.topic,
        }
    }
}

/// When a subscriber is online while faults are injected. All are online for the final drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnlinePattern {
    /// Online except while it reconnects.
    Always,
    Never,
    /// Online for short periods.
    Intermittent,
}

/// One in this many offline subscribers connects intermittently.
const INTERMITTENT_RATIO: usize = 8;

/// The numbers of publishers, topics and subscribers, from which every client's role is derived.
#[derive(Debug, Clone)]
pub struct StreamPlan {
    /// The prefix of all topics and client ids, which separates runs against the same broker.
    pub root: String,
    pub publishers: u16,
    /// The number of topics per publisher.
    pub topics: u16,
    pub subscribers: usize,
}

impl StreamPlan {
    pub fn topic(&self, publisher: u16, topic: u16) -> String {
        format!("{}/{publisher}/{topic}", self.root)
    }

    /// Returns the filter of a subscriber.
    ///
    /// Subscribers form pairs with the same filter, one online and one offline. Of 50 pairs, one matches all streams,
    /// four a topic of every publisher, six a publisher, and the others an exact topic. With 200 subscribers, 8
    /// publishers and 8 topics, a message has about nine subscribers.
    pub fn filter(&self, subscriber: usize) -> StreamFilter {
        let round = subscriber / 2 / 50;
        let kind = subscriber / 2 % 50;
        let wrap = |count: u16, index: usize| (index % usize::from(count)) as u16;
        match kind {
            0 => StreamFilter::All,
            1..=4 => StreamFilter::Topic(wrap(self.topics, 4 * round + kind - 1)),
            5..=10 => StreamFilter::Publisher(wrap(self.publishers, 6 * round + kind - 5)),
            _ => {
                let index = 39 * round + kind - 11;
                StreamFilter::Exact(
                    wrap(self.publishers, index),
                    wrap(self.topics, index / usize::from(self.publishers)),
                )
            }
        }
    }

    /// Returns a subscriber's filter as an MQTT topic filter.
    pub fn filter_text(&self, subscriber: usize) -> String {
        match self.filter(subscriber) {
            StreamFilter::All => format!("{}/#", self.root),
            StreamFilter::Topic(topic) => format!("{}/+/{topic}", self.root),
            StreamFilter::Publisher(publisher) => format!("{}/{publisher}/+", self.root),
            StreamFilter::Exact(publisher, topic) => self.topic(publisher, topic),
        }
    }

    pub fn online_pattern(&self, subscriber: usize) -> OnlinePattern {
        match (subscriber % 2, subscriber / 2 % INTERMITTENT_RATIO) {
            (0, _) => OnlinePattern::Always,
            (_, 1) => OnlinePattern::Intermittent,
            _ => OnlinePattern::Never,
        }
    }

    /// Returns a subscriber's MQTT version. Half of the subscribers of each kind use 5.0.
    pub fn version(&self, subscriber: usize) -> MqttVersion {
        let pair = subscriber / 2;
        if (pair + pair / 50 + pair / INTERMITTENT_RATIO).is_multiple_of(2) {
            MqttVersion::V5
        } else {
            MqttVersion::V311
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan() -> StreamPlan {
        StreamPlan { root: "d".into(), publishers: 8, topics: 8, subscribers: 200 }
    }

    fn streams(plan: &StreamPlan) -> impl Iterator<Item = StreamId> {
        let topics = plan.topics;
        let pairs = (0..plan.publishers).flat_map(move |publisher| (0..topics).map(move |topic| (publisher, topic)));
        pairs.flat_map(|(publisher, topic)| [1, 2].map(|qos| StreamId { publisher, topic, qos }))
    }

    fn matching_subscribers(plan: &StreamPlan, stream: StreamId) -> impl Iterator<Item = usize> {
        (0..plan.subscribers).filter(move |&subscriber| plan.filter(subscriber).matches(stream))
    }

    #[test]
    fn each_stream_has_equally_many_online_and_offline_subscribers() {
        let plan = plan();
        let mut copies = 0;
        for stream in streams(&plan) {
            let online = matching_subscribers(&plan, stream)
                .filter(|&subscriber| plan.online_pattern(subscriber) == OnlinePattern::Always)
                .count();
            let offline = matching_subscribers(&plan, stream).count() - online;
            assert!(online >= 2 && offline == online, "{stream}: {online} there, {offline} away");
            copies += online + offline;
        }
        assert!((8..12).contains(&(copies / streams(&plan).count())), "{copies}");
    }

    #[test]
    fn filter_text_agrees_with_filter() {
        let plan = plan();
        for subscriber in 0..plan.subscribers {
            let text = plan.filter_text(subscriber);
            for stream in streams(&plan) {
                let topic = plan.topic(stream.publisher, stream.topic);
                let text_matches = text.ends_with('#')
                    || text.split('/').zip(topic.split('/')).all(|(level, name)| level == "+" || level == name);
                assert_eq!(plan.filter(subscriber).matches(stream), text_matches, "{text} and {topic}");
            }
        }
    }

    #[test]
    fn every_kind_of_subscriber_uses_both_mqtt_versions() {
        let plan = plan();
        for online_pattern in [OnlinePattern::Always, OnlinePattern::Never, OnlinePattern::Intermittent] {
            for version in [MqttVersion::V311, MqttVersion::V5] {
                let is_of_kind = |subscriber: &usize| {
                    plan.online_pattern(*subscriber) == online_pattern && plan.version(*subscriber) == version
                };
                assert!((0..plan.subscribers).filter(is_of_kind).count() >= 5, "{online_pattern:?} {version:?}");
            }
        }
        let all = |subscriber: &usize| plan.filter(*subscriber) == StreamFilter::All;
        let versions: Vec<MqttVersion> = (0..200).filter(all).map(|subscriber| plan.version(subscriber)).collect();
        assert!(versions.contains(&MqttVersion::V311) && versions.contains(&MqttVersion::V5));
    }

    #[test]
    fn payload_round_trips_stream_and_number() {
        let stream = StreamId { publisher: 3, topic: 1, qos: 2 };
        assert_eq!(parse_payload(&encode_payload(stream, 17)), Some((stream, 17)));
        for malformed in ["", "3.1.2", "3.1.2.17.0", "3.1.2.x", "3.1.2.-1"] {
            assert_eq!(parse_payload(malformed.as_bytes()), None);
        }
    }
}
