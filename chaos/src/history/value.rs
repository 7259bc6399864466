//! Values that topics keep: who published what, and what others received and found of it.

use std::time::Duration;

use crate::history::connection::RunTime;

/// A value that a client published with RETAIN, or left as its will.
#[derive(Debug, Clone)]
pub struct RetainedValue {
    pub topic: String,
    /// No other value of this topic has the same.
    pub text: String,
    /// Before that it cannot come.
    pub sent_at: RunTime,
    /// From then on it can take no other value's place: it was acknowledged, or its client had its next CONNACK.
    pub settled_at: Option<RunTime>,
}

/// A value that came to the subscriber that stays at this node. They are written down in the order in which they came.
#[derive(Debug, Clone)]
pub struct ValueArrival {
    pub node: usize,
    pub topic: String,
    pub text: String,
    pub at: RunTime,
}

/// What the nodes had of one topic that nobody was writing to.
#[derive(Debug, Clone)]
pub struct ValueComparison {
    pub topic: String,
    /// What has to be there. `None` where two clients wrote at the same time: whichever was the last.
    pub expected: Option<String>,
    /// When everything that was published had been acknowledged.
    pub from: RunTime,
    pub to: RunTime,
    /// What a new subscriber got, for each node that answered.
    pub retained: Vec<(usize, Option<String>)>,
    /// What the subscriber that stays at each node received last.
    pub received: Vec<(usize, Option<String>)>,
}

/// A client with a will that said DISCONNECT, closed its socket at once, and connected again.
#[derive(Debug, Clone)]
pub struct GracefulDisconnect {
    pub client_id: String,
    pub peer: String,
    pub node: usize,
    pub disconnected_at: RunTime,
    /// Where it connected again.
    pub next_node: usize,
    /// When the next connection had its CONNACK.
    pub reconnected_at: RunTime,
    pub topic: String,
    /// The text of the will, which nobody may ever see.
    pub will: String,
    /// The DISCONNECT asked for the end of the session, and yet the next connection was told that it was there.
    pub session_survived: bool,
}

/// A session or a message that lives for some seconds, and whether it was there when its client came back.
#[derive(Debug, Clone)]
pub struct ExpiryProbe {
    pub description: String,
    pub ttl: Duration,
    /// Its time began to run between these two.
    pub started_between: (RunTime, RunTime),
    /// When its client asked for it, and had the answer.
    pub requested_at: RunTime,
    pub responded_at: RunTime,
    pub present: bool,
}

/// A change of the limits that was answered with an error which did not say that it is not decided yet.
#[derive(Debug, Clone)]
pub struct RejectedLimitChange {
    pub node: usize,
    pub responded_at: RunTime,
    /// The limit for each node that it asked for; no other change asks for the same.
    pub limit: u64,
}
