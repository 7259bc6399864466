//! The settings for what nodes store.

use std::time::Duration;

use serde::Deserialize;

use super::super::units::{duration, size};

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InboxSection {
    pub max_messages: usize,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub max_bytes: u64,
    pub overflow: InboxOverflowAction,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub max_memory: u64,
}

/// What happens when too many messages wait for a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InboxOverflowAction {
    DropOldest,
    DropNewest,
    EndSession,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RetainedSection {
    pub max_messages: u64,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub max_bytes: u64,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiskSection {
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub reserve: u64,
    #[serde(deserialize_with = "duration")]
    pub stall_timeout: Duration,
    /// In bytes per second.
    #[serde(deserialize_with = "size")]
    pub scrub_rate: u64,
    pub low_space_action: LowSpaceAction,
}

/// What happens to a publish that would be stored on a disk that is almost full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LowSpaceAction {
    Refuse,
    Hold,
}
