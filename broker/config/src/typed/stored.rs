//! The settings for what nodes store.

use std::time::Duration;

use serde::Deserialize;

use super::super::units::{duration, size};

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Inbox {
    pub max_messages: usize,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub max_bytes: u64,
    pub overflow: Overflow,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub memory: u64,
}

/// What happens when too many messages wait for a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Overflow {
    DropOldest,
    DropNewest,
    EndSession,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Retained {
    pub max_messages: u64,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub max_bytes: u64,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Disk {
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub reserve: u64,
    #[serde(deserialize_with = "duration")]
    pub stall_timeout: Duration,
    /// In bytes per second.
    #[serde(deserialize_with = "size")]
    pub scrub_rate: u64,
    pub when_low: WhenLow,
}

/// What happens to a publish that would be stored on a disk that is almost full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WhenLow {
    Refuse,
    Hold,
}
