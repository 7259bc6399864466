//! Decides how long records wait for a topic that Kafka reports as missing.
//!
//! Kafka gives the same answer for a topic that does not exist, one that it is about to create, and one that a broker
//! has not heard of since its restart. What it has answered before tells them apart, and whether it knows
//! another topic of the sink: the *witness*.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

/// How long Kafka has to create a topic, while there is a witness.
pub const CREATION_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a topic that has existed may be missing while there is a witness. Other topics can be held up as long.
const DELETION_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a topic may be missing without a witness, if this node has never seen it. It may have just taken over the sink.
const UNSEEN_OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a topic that has existed may be missing without a witness. Kafka's Java client retries as long.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// At this many existing topics, or missing ones, they are forgotten.
const MAX_REMEMBERED_TOPICS: usize = 65_536;
/// How many topics are kept as witnesses, in case some are deleted.
const MAX_WITNESSES: usize = 4;

/// The result of a metadata request for one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicState {
    Exists,
    Missing,
    /// It exists or is being created, but has a retriable error.
    NotReady,
    Forbidden,
}

/// What metadata requests for other topics show, while one is missing. It decides how long its records wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// Kafka reports none of the sink's other topics either, so the broker may just have restarted.
    NoWitness,
    /// Kafka reports another topic of the sink, so its metadata is loaded.
    Witness,
    /// There is a witness, and an earlier name is still missing, so Kafka does not create topics.
    NoTopicIsCreated,
}

struct Absence {
    since: Instant,
    witnessed_since: Option<Instant>,
}

/// What Kafka has said about the topics of one sink.
#[derive(Default)]
pub struct TopicHistory {
    existing: HashSet<String>,
    /// The topics that were last seen to exist, the latest first.
    witnesses: VecDeque<String>,
    /// The last topic whose wait timed out. If it is still missing, Kafka does not create topics on demand.
    never_created: Option<String>,
    /// The topics that records are waiting for.
    absences: HashMap<String, Absence>,
}

impl TopicHistory {
    pub fn record_existing(&mut self, topic: &str) {
        if self.existing.len() >= MAX_REMEMBERED_TOPICS {
            self.existing.clear();
        }
        self.existing.insert(topic.to_owned());
        self.absences.remove(topic);
        self.record_witness(topic);
    }

    /// Records that Kafka has stored a record, which ends any wait for its topic.
    pub fn record_stored(&mut self, topic: &str) {
        self.absences.remove(topic);
    }

    /// Records that Kafka has just shown that it knows a topic.
    pub fn record_witness(&mut self, topic: &str) {
        if !self.witnesses.iter().any(|witness| witness == topic) {
            self.witnesses.push_front(topic.to_owned());
            self.witnesses.truncate(MAX_WITNESSES);
        }
    }

    /// Records that a topic is missing, and returns whether its records have waited long enough.
    pub fn record_missing(&mut self, topic: &str, evidence: Evidence, now: Instant) -> bool {
        let has_existed = self.existing.contains(topic);
        if self.absences.len() >= MAX_REMEMBERED_TOPICS {
            self.absences.clear();
        }
        let absence = self.absences.entry(topic.to_owned()).or_insert(Absence { since: now, witnessed_since: None });
        absence.witnessed_since = (evidence != Evidence::NoWitness).then(|| absence.witnessed_since.unwrap_or(now));
        let max_wait = match (evidence, has_existed) {
            (Evidence::NoWitness, true) => OUTAGE_TIMEOUT,
            (Evidence::NoWitness, false) => UNSEEN_OUTAGE_TIMEOUT,
            (Evidence::Witness | Evidence::NoTopicIsCreated, true) => DELETION_TIMEOUT,
            (Evidence::Witness, false) => CREATION_TIMEOUT,
            (Evidence::NoTopicIsCreated, false) => Duration::ZERO,
        };
        let is_over = now - absence.witnessed_since.unwrap_or(absence.since) >= max_wait;
        if is_over {
            self.absences.remove(topic);
            self.existing.remove(topic);
            if !max_wait.is_zero() {
                self.never_created = Some(topic.to_owned());
            }
        }
        is_over
    }

    pub fn witnesses(&self) -> Vec<String> {
        self.witnesses.iter().cloned().collect()
    }

    pub fn never_created(&self) -> Option<String> {
        self.never_created.clone()
    }
}
