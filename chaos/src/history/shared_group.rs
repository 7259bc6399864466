//! What a run records about a shared subscription with a queue (P16): the acknowledged publishes, and what the consumers
//! did with the messages.

use std::collections::{BTreeMap, HashSet};
use std::fmt;

use crate::history::RunTime;

/// Identifies a message for a shared group, and is its payload. A publisher numbers its messages and never resends one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobId {
    pub publisher: usize,
    pub number: u64,
}

impl JobId {
    /// Parses what [`fmt::Display`] writes.
    pub fn from_payload(payload: &[u8]) -> Option<Self> {
        let (publisher, number) = std::str::from_utf8(payload).ok()?.split_once('.')?;
        Some(Self { publisher: publisher.parse().ok()?, number: number.parse().ok()? })
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.publisher, self.number)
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
    /// Whether the group has the strategy `client`, so that each publisher is a key.
    pub is_keyed: bool,
    /// The messages whose publisher got a successful PUBACK, with its time. Nothing is promised for the others.
    pub acknowledged: BTreeMap<JobId, RunTime>,
    /// The client id of each connection of a consumer.
    pub connections: Vec<String>,
    /// The actions of all consumers, in the order in which they were recorded.
    pub records: Vec<ConsumerRecord>,
    /// How many consumers closed their socket with unacknowledged messages.
    pub crash_count: u64,
    /// How many consumers hung with unacknowledged messages.
    pub hang_count: u64,
    pub scale_to_zero_count: u64,
}

impl SharedGroupHistory {
    /// Returns the messages for which some consumer has recorded `action`.
    pub fn jobs_with(&self, action: ConsumerAction) -> HashSet<JobId> {
        self.records.iter().filter(|record| record.action == action).map(|record| record.job).collect()
    }

    /// Returns the acknowledged messages that no consumer has processed.
    pub fn unprocessed(&self) -> Vec<JobId> {
        let processed = self.jobs_with(ConsumerAction::Processed);
        self.acknowledged.keys().copied().filter(|job| !processed.contains(job)).collect()
    }
}
