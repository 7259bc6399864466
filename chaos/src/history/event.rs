//! Lifecycle events, parsed from the broker's JSON.

use std::hash::{DefaultHasher, Hash, Hasher};

use serde_json::Value;

/// The type of a client lifecycle event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoggedEventKind {
    Connected,
    Disconnected,
    Subscribed,
    Unsubscribed,
    /// The settled event for a first connect, or a return after `Offline`.
    Online,
    /// The settled event for an absence that has lasted for the grace.
    Offline,
}

/// The fields of a lifecycle event that the checkers use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedEvent {
    pub seq: u64,
    pub kind: LoggedEventKind,
    pub client: String,
    /// 0 for a connection that was refused.
    pub epoch: u64,
    /// The disconnect reason, or empty for other events.
    pub reason: String,
    /// The client's address.
    pub peer: String,
    /// A subscription's filter.
    pub topic: String,
}

/// Why an event's JSON could not be parsed.
#[derive(Debug, thiserror::Error)]
pub enum InvalidEvent {
    #[error("event of an unknown type: {0}")]
    UnknownType(Value),
    #[error("event without a numeric {field}: {event}")]
    MissingNumber { field: &'static str, event: Value },
}

impl LoggedEvent {
    /// Returns whether it is about the session of a sink. That has events, but is no client: it is not listed, has no
    /// history, counts towards no limit, and outlasts the run.
    pub fn is_of_sink(&self) -> bool {
        self.client.starts_with("$sink/")
    }

    /// Parses an event of the HTTP API.
    ///
    /// # Errors
    /// Fails if the event type is unknown, or `seq` or `epoch` is missing.
    pub fn from_json(value: &Value) -> Result<Self, InvalidEvent> {
        let text = |field: &str| value[field].as_str().unwrap_or_default().to_owned();
        let number = |field: &'static str| {
            value[field].as_u64().ok_or_else(|| InvalidEvent::MissingNumber { field, event: value.clone() })
        };
        let kind = match value["event"].as_str() {
            Some("client.connected") => LoggedEventKind::Connected,
            Some("client.disconnected") => LoggedEventKind::Disconnected,
            Some("client.subscribed") => LoggedEventKind::Subscribed,
            Some("client.unsubscribed") => LoggedEventKind::Unsubscribed,
            Some("client.online") => LoggedEventKind::Online,
            Some("client.offline") => LoggedEventKind::Offline,
            _ => return Err(InvalidEvent::UnknownType(value.clone())),
        };
        let peer = if value["peername"].is_string() { text("peername") } else { text("peerhost") };
        // A `client.offline` repeats the reason of its disconnect, which must not count twice.
        let reason = if kind == LoggedEventKind::Disconnected { text("reason") } else { String::new() };
        Ok(Self {
            seq: number("seq")?,
            kind,
            client: text("clientid"),
            epoch: number("epoch")?,
            reason,
            peer,
            topic: text("topic"),
        })
    }
}

/// Hashes an event's JSON, so that the copies from different nodes and watchers can be compared.
pub fn event_digest(value: &Value) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.to_string().hash(&mut hasher);
    hasher.finish()
}
