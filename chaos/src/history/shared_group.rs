//! What a run records about a shared subscription with a queue (P16): the acknowledged publishes, and what the consumers
//! did with the messages.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;

use crate::history::RunTime;

/// The keys of the mixed group start here, above the numbers of all publishers.
pub const FIRST_MIXED_KEY: usize = 100;
const MESSAGES_PER_POISON: u64 = 4;

/// Identifies a message for a shared group, and is its payload. A publisher numbers its messages and never resends one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobId {
    /// The ordering key: the publisher, or in the mixed group one of the publisher's topics.
    pub key: usize,
    pub number: u64,
}

/// What is special about the messages on one topic of the mixed group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobKind {
    Plain,
    /// No consumer can process some of them.
    Poisoned,
    /// Some consumers may not receive them.
    Secret,
    /// No consumer may receive them.
    Forbidden,
    /// They exceed the Maximum Packet Size of some consumers.
    Large,
    ExactlyOnce,
}

impl JobKind {
    /// The kinds of a publisher's topics.
    pub const TOPICS: [JobKind; 7] =
        [Self::Plain, Self::Plain, Self::Poisoned, Self::Secret, Self::Forbidden, Self::Large, Self::ExactlyOnce];
}

impl JobId {
    /// Parses what [`fmt::Display`] writes, with any padding after it.
    pub fn from_payload(payload: &[u8]) -> Option<Self> {
        let (key, number) = std::str::from_utf8(payload).ok()?.trim_end().split_once('.')?;
        Some(Self { key: key.parse().ok()?, number: number.parse().ok()? })
    }

    pub fn kind(self) -> JobKind {
        self.key.checked_sub(FIRST_MIXED_KEY).map_or(JobKind::Plain, |key| JobKind::TOPICS[key % JobKind::TOPICS.len()])
    }

    pub fn is_poison(self) -> bool {
        self.kind() == JobKind::Poisoned && self.number.is_multiple_of(MESSAGES_PER_POISON)
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.key, self.number)
    }
}

/// What a consumer did with a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumerAction {
    /// It read the PUBLISH. Each connection records these in the order of its packets.
    Received,
    /// It is about to send the PUBACK. Whatever the broker does because of the PUBACK is therefore recorded later.
    Processed,
}

/// One action of a consumer.
#[derive(Debug, Clone, Copy)]
pub struct ConsumerRecord {
    /// The index of the connection in [`SharedGroupHistory::connections`].
    pub connection: usize,
    pub action: ConsumerAction,
    pub job: JobId,
    pub at: RunTime,
}

/// The publishes and deliveries of one shared group.
#[derive(Debug, Default)]
pub struct SharedGroupHistory {
    pub name: &'static str,
    /// Whether the group's strategy keeps the messages of a key in order.
    pub is_keyed: bool,
    /// The messages whose publisher got a successful PUBACK, with its time. Nothing is promised for the others.
    pub acknowledged: BTreeMap<JobId, RunTime>,
    /// The client id of each connection of a consumer.
    pub connections: Vec<String>,
    /// The actions of all consumers, in the order in which they were recorded.
    pub records: Vec<ConsumerRecord>,
    /// The client ids that have received each message at QoS 2.
    pub exactly_once_receivers: BTreeMap<JobId, BTreeSet<String>>,
    /// What the group itself lists at the end. It is read only for the mixed group.
    pub stored: StoredJobs,
    /// How many consumers closed their socket with unacknowledged messages.
    pub crash_count: u64,
    /// How many consumers hung with unacknowledged messages.
    pub hang_count: u64,
    pub scale_to_zero_count: u64,
}

/// What the API shows about a group.
#[derive(Debug, Default)]
pub struct StoredJobs {
    pub queued: BTreeSet<JobId>,
    pub dead_letters: BTreeSet<JobId>,
    /// The sum of its dropped, expired and purged messages.
    pub removed_count: u64,
}

impl SharedGroupHistory {
    /// Returns the messages for which some consumer has recorded `action`.
    pub fn jobs_with(&self, action: ConsumerAction) -> HashSet<JobId> {
        self.records.iter().filter(|record| record.action == action).map(|record| record.job).collect()
    }

    /// Returns the acknowledged messages that are not where they belong at the end: in the queue if no consumer may
    /// receive them, and otherwise processed or among the dead letters.
    pub fn unsettled(&self) -> Vec<JobId> {
        let processed = self.jobs_with(ConsumerAction::Processed);
        let is_settled = |job: &JobId| match job.kind() {
            JobKind::Forbidden => self.stored.queued.contains(job),
            _ => processed.contains(job) || self.stored.dead_letters.contains(job),
        };
        self.acknowledged.keys().copied().filter(|job| !is_settled(job)).collect()
    }
}
