//! What a run records about a message that has a receipt (P18).

use serde_json::Value;

use super::RunTime;

/// What the publisher, the operator and the device's sockets did with one command.
#[derive(Debug, Clone, Default)]
pub struct CommandRecord {
    pub device: String,
    pub published_at: RunTime,
    /// Whether the broker has acknowledged it to its publisher.
    pub is_accepted: bool,
    pub expires: bool,
    pub is_too_large: bool,
    pub is_cancel_requested: bool,
    pub is_cancel_confirmed: bool,
    pub is_received: bool,
    /// The reason code of each PUBACK or PUBREC that the device has sent.
    pub answers: Vec<u8>,
    /// When the broker closed a connection that had sent an answer and then a DISCONNECT.
    pub answer_handled_at: Option<RunTime>,
    pub receipts: Vec<Value>,
}

impl CommandRecord {
    /// Returns whether the broker provably had the command, and has sent no receipt.
    pub fn lacks_receipt(&self) -> bool {
        (self.is_accepted || self.is_received || self.is_cancel_requested) && self.receipts.is_empty()
    }
}
