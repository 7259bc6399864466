//! What a run records about a message that has a receipt (P18).

use std::collections::BTreeSet;

use serde_json::Value;

use super::RunTime;

/// How many sessions subscribe to all receipts. They are usually in different shards, which store a receipt at different times.
pub const RECEIPT_READER_COUNT: usize = 3;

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
    /// The subscribers that have received one of them.
    pub receipt_readers: BTreeSet<usize>,
}

impl CommandRecord {
    /// Returns whether the broker provably had the command, and some subscriber has no receipt.
    pub fn lacks_receipt(&self) -> bool {
        let was_stored = self.is_accepted || self.is_received || self.is_cancel_requested;
        was_stored && self.receipt_readers.len() < RECEIPT_READER_COUNT
    }
}
