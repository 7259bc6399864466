//! The wills that clients have registered and received, for P7.

use super::RunTime;

/// How the connection of a client with a will ended, which determines whether the will is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WillDisposition {
    /// The client sent a normal DISCONNECT. Only the event log shows whether it reached the broker.
    Withdrawn,
    /// The connection ended without a DISCONNECT, with one that requests the will, or through the broker or its crash.
    Ungraceful,
    /// The connection ended without a DISCONNECT, and the session was resumed well within the will delay.
    Resumed,
    /// The will may or may not be due: the CONNACK never arrived, or the session was resumed close to the end of the
    /// delay.
    Unknown,
}

/// A will that a client registered, and how its connection ended.
#[derive(Debug, Clone)]
pub struct RegisteredWill {
    /// The will's unique payload.
    pub token: String,
    pub client_id: String,
    pub peer: String,
    pub disposition: WillDisposition,
    /// When the client began to connect.
    pub requested_at: RunTime,
    pub ended_at: RunTime,
}

/// The wills that one connection with a clean session has received.
#[derive(Debug, Clone)]
pub struct LiveWillWatch {
    pub node: usize,
    pub subscribed_at: RunTime,
    /// Whether the connection was lost before the end of the run.
    pub was_interrupted: bool,
    pub tokens: Vec<String>,
}
