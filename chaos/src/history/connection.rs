//! One connection of a client, and the time of a run.

use std::time::Duration;

pub type RunTime = Duration;

/// How a connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObservedEnd {
    /// By the client's DISCONNECT.
    ClientDisconnect,
    /// By the client, without a word.
    ClientClosed,
    /// By the broker or its death, without a word.
    BrokerClosed,
    /// By the broker's DISCONNECT.
    BrokerDisconnect(u8),
}

/// One attempt to connect, and what came of it.
#[derive(Debug, Clone)]
pub struct ConnectionRecord {
    pub client_id: String,
    /// The client's own address: an event's `peername`.
    pub peer: String,
    pub node: usize,
    /// Whether it speaks 5.0, and can be told why it ends.
    pub is_v5: bool,
    pub requested_at: RunTime,
    /// When the CONNACK that said yes had come.
    pub granted_at: Option<RunTime>,
    /// When the last ping that was answered had been sent: so long it was there for certain.
    pub last_alive_at: RunTime,
    pub ended_at: RunTime,
    pub end: ObservedEnd,
    /// When a later connection of the same client id had its CONNACK.
    pub superseded_at: Option<RunTime>,
    /// A SUBSCRIBE that this connection sent after it was superseded, and whether that was granted.
    pub late_subscribe: Option<(RunTime, bool)>,
    /// Filters that it asked for, and whether they were granted.
    pub subscribed: Vec<(String, bool)>,
}
