//! Records for the checks of write order (P11) and expiry (P12).

use std::time::Duration;

use crate::history::connection::RunTime;

/// A value that a client published with RETAIN, or registered as its retained will.
#[derive(Debug, Clone)]
pub struct RetainedValue {
    pub topic: String,
    /// The payload, which is unique within the topic.
    pub text: String,
    /// The earliest time at which the value can be delivered.
    pub sent_at: RunTime,
    /// When the value was acknowledged, or its client got its next CONNACK. It must not overwrite a value that was sent
    /// after that.
    pub settled_at: Option<RunTime>,
}

/// A value that the observer on one node received.
#[derive(Debug, Clone)]
pub struct ValueArrival {
    pub node: usize,
    pub topic: String,
    pub text: String,
    pub at: RunTime,
}

/// A snapshot of one topic on all nodes, taken while nothing was written to it.
#[derive(Debug, Clone)]
pub struct ValueComparison {
    pub topic: String,
    /// The value that all nodes must have. `None` after concurrent writes, when any of them may be the last.
    pub expected: Option<String>,
    /// When all writes had been acknowledged.
    pub from: RunTime,
    /// When the snapshot was complete.
    pub to: RunTime,
    /// The retained value that a new subscriber got, for each node that responded.
    pub retained: Vec<(usize, Option<String>)>,
    /// The value that each node's observer received last.
    pub received: Vec<(usize, Option<String>)>,
}

/// A client with a will that sent DISCONNECT, closed its socket immediately, and reconnected.
#[derive(Debug, Clone)]
pub struct GracefulDisconnect {
    pub client_id: String,
    pub peer: String,
    pub node: usize,
    pub disconnected_at: RunTime,
    /// The node to which the client reconnected.
    pub next_node: usize,
    /// When the next connection had its CONNACK.
    pub reconnected_at: RunTime,
    pub topic: String,
    /// The will's payload, which must never be delivered.
    pub will: String,
    /// Whether the next CONNACK reported a present session although the session should have ended with the DISCONNECT.
    pub session_survived: bool,
}

/// An observation of whether a session or message with a time to live still existed when its client returned.
#[derive(Debug, Clone)]
pub struct ExpiryProbe {
    pub description: String,
    pub ttl: Duration,
    /// The earliest and the latest time at which the time to live may have started.
    pub started_between: (RunTime, RunTime),
    /// When the client reconnected. The observation was made between this and `responded_at`.
    pub requested_at: RunTime,
    pub responded_at: RunTime,
    pub present: bool,
}

/// A limit change that was rejected definitively, and so must never take effect.
#[derive(Debug, Clone)]
pub struct RejectedLimitChange {
    pub node: usize,
    pub responded_at: RunTime,
    /// The requested per-node connection limit, which is unique to this change.
    pub limit: u64,
}
