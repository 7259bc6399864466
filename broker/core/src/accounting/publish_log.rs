//! The last topics on which a client has published, and what became of those messages.

use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::client_id::ClientId;
use rollcall_proto::time::BootTime;
use rollcall_telemetry::sketch::shorten_key;
use rollcall_util::cache::{LruCache, lru_cache};
use serde::{Deserialize, Serialize};

/// A log keeps this many topics whose messages have reached nobody, and as many others.
pub const MAX_TOPICS_PER_CLASS: usize = 4;
/// The length to which a topic is cut.
pub const MAX_TOPIC_BYTES: usize = 256;
/// The number of disconnected clients whose logs are kept. Those without a lost message are forgotten first.
const MAX_DEPARTED_CLIENTS: usize = 10_000;
/// A lost message makes its client a problem for this long.
const PROBLEM_TTL: Duration = Duration::from_secs(10 * 60);
/// That is unless another message of the client got through later, or within this time before.
const SUCCESS_TTL: Duration = Duration::from_secs(60);
/// A client counts as throttled for this long after a pause has ended.
const THROTTLE_TTL: Duration = Duration::from_secs(10);

/// What became of a published message. Nodes exchange the names of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PublishOutcome {
    /// A subscription matched.
    Delivered,
    /// None matched, but the message is kept for later ones.
    Retained,
    Unmatched,
    Denied,
}

impl PublishOutcome {
    /// Returns whether the message has reached nobody, and never will.
    pub fn is_lost(self) -> bool {
        matches!(self, PublishOutcome::Unmatched | PublishOutcome::Denied)
    }
}

/// The rate limit that has paused a client. Nodes exchange the names of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RateLimit {
    Client,
    /// That of the listener or of the node.
    Shared,
    PresenceGroup,
    Tenant,
}

impl RateLimit {
    /// Names the settings for an operator.
    pub fn description(self) -> &'static str {
        match self {
            RateLimit::Client => "the listener's client_publish_rate or client_publish_byte_rate",
            RateLimit::Shared => "the publish_rate or publish_byte_rate of the listener or the node",
            RateLimit::PresenceGroup => "the publish_rate of its presence group",
            RateLimit::Tenant => "its tenant's quota publish_rate or publish_byte_rate",
        }
    }
}

/// A topic, with the last message on it.
#[derive(Clone, Debug)]
pub struct LoggedTopic {
    /// Its first [`MAX_TOPIC_BYTES`].
    pub topic: String,
    pub outcome: PublishOutcome,
    pub at: BootTime,
}

/// The last publishes of one client on one node.
#[derive(Clone, Debug, Default)]
pub struct PublishLog {
    /// Oldest first.
    pub topics: Vec<LoggedTopic>,
    /// The number of its messages that no subscription has matched.
    pub unmatched: u64,
    /// The limit that has paused it last, and when that pause ends.
    pause: Option<(RateLimit, BootTime)>,
}

impl PublishLog {
    #[inline]
    pub(crate) fn record(&mut self, topic: &str, outcome: PublishOutcome, at: BootTime) {
        match self.topics.last_mut() {
            // Most devices repeat one topic.
            Some(newest) if newest.outcome == outcome && newest.topic == topic => newest.at = at,
            Some(_) | None => self.make_newest(topic, outcome, at),
        }
    }

    fn make_newest(&mut self, topic: &str, outcome: PublishOutcome, at: BootTime) {
        let topic = &topic[..topic.floor_char_boundary(MAX_TOPIC_BYTES)];
        let mut text = self.remove_where(|logged| logged.topic == topic).unwrap_or_default();
        let is_same_class = |logged: &LoggedTopic| logged.outcome.is_lost() == outcome.is_lost();
        if self.topics.iter().filter(|logged| is_same_class(logged)).count() >= MAX_TOPICS_PER_CLASS {
            text = self.remove_where(is_same_class).unwrap_or_default();
        }
        topic.clone_into(&mut text);
        self.topics.reserve_exact(1);
        self.topics.push(LoggedTopic { topic: text, outcome, at });
    }

    /// Removes the oldest matching entry, and returns its buffer for reuse.
    fn remove_where(&mut self, matches: impl Fn(&LoggedTopic) -> bool) -> Option<String> {
        let index = self.topics.iter().position(matches)?;
        Some(self.topics.remove(index).topic)
    }

    pub(crate) fn record_pause(&mut self, limit: RateLimit, until: BootTime) {
        self.pause = Some((limit, until));
    }

    /// Adds the log of a later connection.
    pub fn append(&mut self, later: &PublishLog) {
        later.topics.iter().for_each(|logged| self.record(&logged.topic, logged.outcome, logged.at));
        self.unmatched += later.unmatched;
        self.pause = later.pause;
    }

    /// Returns the limit that slows the client down at present.
    pub fn throttled_by(&self, now: BootTime) -> Option<RateLimit> {
        self.pause.filter(|(_, until)| now < *until + THROTTLE_TTL).map(|(limit, _)| limit)
    }

    /// Returns the newest topic if all recent messages were unmatched or denied.
    pub fn newest_if_all_lost(&self, now: BootTime) -> Option<&LoggedTopic> {
        let newest = self.topics.last().filter(|newest| now < newest.at + PROBLEM_TTL)?;
        let is_recent_success = |logged: &LoggedTopic| !logged.outcome.is_lost() && newest.at < logged.at + SUCCESS_TTL;
        (!self.topics.iter().any(is_recent_success)).then_some(newest)
    }

    fn has_lost_message(&self) -> bool {
        self.topics.iter().any(|logged| logged.outcome.is_lost())
    }
}

/// The logs of the connections that have ended on this node, by client id.
pub struct DepartedPublishers(Mutex<LruCache<String, PublishLog>>);

impl Default for DepartedPublishers {
    fn default() -> Self {
        DepartedPublishers(Mutex::new(lru_cache(MAX_DEPARTED_CLIENTS)))
    }
}

impl DepartedPublishers {
    pub(crate) fn add(&self, client_id: &ClientId, log: &PublishLog) {
        let key = shorten_key(client_id);
        let mut logs = self.0.lock();
        let kept = logs.get_or_insert_mut_ref(&*key, PublishLog::default);
        kept.append(log);
        if !kept.has_lost_message() {
            logs.demote(&*key);
        }
    }

    pub fn log_of(&self, client_id: &ClientId) -> Option<PublishLog> {
        self.0.lock().peek(&*shorten_key(client_id)).cloned()
    }

    /// Returns the clients for which [`PublishLog::newest_if_all_lost`] has a result, the latest first.
    pub(crate) fn with_all_lost(&self, now: BootTime) -> Vec<(String, LoggedTopic)> {
        let logs = self.0.lock();
        let found = logs.iter().filter_map(|(client_id, log)| Some((client_id, log.newest_if_all_lost(now)?)));
        found.map(|(client_id, logged)| (client_id.clone(), logged.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_secs(seconds: u64) -> BootTime {
        BootTime::from_millis(seconds * 1_000)
    }

    #[test]
    fn delivered_topics_do_not_displace_a_lost_one() {
        let mut log = PublishLog::default();
        log.record("typo", PublishOutcome::Unmatched, at_secs(1));
        for topic in ["a", "b", "c", "a", "d", "e"] {
            log.record(topic, PublishOutcome::Delivered, at_secs(2));
        }
        assert_eq!(Vec::from_iter(log.topics.iter().map(|logged| &*logged.topic)), ["typo", "c", "a", "d", "e"]);
    }

    #[test]
    fn client_is_a_problem_only_while_nothing_gets_through() {
        let mut log = PublishLog::default();
        let mut is_problem_after = |topic, outcome, seconds| {
            log.record(topic, outcome, at_secs(seconds));
            log.newest_if_all_lost(at_secs(seconds)).is_some()
        };
        assert!(is_problem_after("typo", PublishOutcome::Unmatched, 1));
        assert!(!is_problem_after("state", PublishOutcome::Retained, 2));
        assert!(!is_problem_after("typo", PublishOutcome::Unmatched, 30));
        assert!(is_problem_after("secret", PublishOutcome::Denied, 90));
        assert!(log.newest_if_all_lost(at_secs(90) + PROBLEM_TTL).is_none());
    }
}
