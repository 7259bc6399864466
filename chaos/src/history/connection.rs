//! The record of one client connection, and the time type of all records.

use std::time::Duration;

/// A point in time, as the duration since the start of the run.
pub type RunTime = Duration;

/// How a connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObservedEnd {
    /// The client sent a DISCONNECT.
    ClientDisconnect,
    /// The client closed the socket without a DISCONNECT.
    ClientClosed,
    /// The broker closed the socket without a DISCONNECT, or crashed.
    BrokerClosed,
    /// The broker sent a DISCONNECT with this reason code.
    BrokerDisconnect(u8),
}

/// One connection attempt and its outcome, as the client observed it.
#[derive(Debug, Clone)]
pub struct ConnectionRecord {
    pub client_id: String,
    /// The client's own address: an event's `peername`.
    pub peer: String,
    pub node: usize,
    /// Whether the client uses MQTT 5.0, and so can receive a DISCONNECT with a reason code.
    pub is_v5: bool,
    pub requested_at: RunTime,
    /// When the successful CONNACK arrived, if at all.
    pub granted_at: Option<RunTime>,
    /// When the last successful ping was sent. The connection was certainly open until then.
    pub last_alive_at: RunTime,
    pub ended_at: RunTime,
    pub end: ObservedEnd,
    /// When a later connection of the same client id had its CONNACK.
    pub superseded_at: Option<RunTime>,
    /// When this connection sent a SUBSCRIBE after it was superseded, and whether the broker granted it.
    pub late_subscribe: Option<(RunTime, bool)>,
    /// The requested filters, each with whether it was granted.
    pub subscribed: Vec<(String, bool)>,
}
