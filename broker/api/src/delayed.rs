//! Delayed messages, which wait in the cluster until they are due.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::messages::MessageView;

/// A page of delayed messages, in the order in which they are due.
#[derive(Debug, Serialize, ToSchema)]
pub struct DelayedMessageList {
    pub items: Vec<DelayedMessageView>,
    /// Send it as `cursor` to get the next page. Null on the last page. A page may be short or even empty, because one
    /// request scans a limited number of messages.
    pub next: Option<String>,
    #[serde(flatten)]
    pub totals: DelayedTotals,
}

/// All delayed messages of the cluster, regardless of a filter.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DelayedTotals {
    /// How many messages wait in the whole cluster.
    pub total_messages: u64,
    /// Their stored size, in bytes.
    pub total_bytes: u64,
}

/// A delayed message. Its topic is the one on which it will be published.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DelayedMessageView {
    #[serde(flatten, deserialize_with = "crate::lenient::flattened")]
    pub schedule: DelayedSchedule,
    #[serde(flatten, deserialize_with = "crate::lenient::flattened")]
    pub message: MessageView,
}

/// When and how a delayed message will be published.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DelayedSchedule {
    /// Identifies the message, to cancel it.
    pub id: String,
    /// When it is due, in milliseconds since the Unix epoch.
    pub due_at: u64,
    /// The delay that the publisher asked for, in seconds.
    pub delay: u32,
    /// Whether it will be retained.
    pub retain: bool,
    /// For how many seconds after it is due it stays valid. Null if it never expires.
    pub expiry: Option<u64>,
}

/// The result of cancelling the delayed messages that match a filter.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CancelDelayedResponse {
    /// How many messages were cancelled. None of them will be published.
    pub cancelled: u64,
    /// How many messages matched, but were already being published. They are not cancelled.
    pub too_late: u64,
    /// Null if all messages were scanned. Otherwise repeat the request with it as `cursor`: one works for up to 10 seconds.
    pub next: Option<String>,
}
