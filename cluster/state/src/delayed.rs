//! The ids and the stored form of delayed messages. [`crate::inbox`] has their queue.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use prost::Message as _;
use rollcall_proto::message::Message;
use rollcall_schema::ids::{GroupId, LogTime};
use rollcall_schema::shard::{DelayDetails, DelayedBodySuffix, WireDelayedId};

use crate::message::{from_body, to_wire};

/// The shard that has all delayed messages. It exists in every cluster, and a split moves none of them.
///
/// One client's messages must stay in order, and most come from one back end, so dividing them would spread little load. In
/// one shard their limits are exact, too.
pub const DELAYED_SHARD: GroupId = GroupId(1);

/// Identifies a delayed message. Ids sort by due time, and then by arrival.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DelayedId {
    pub(crate) due_at: LogTime,
    pub(crate) body_id: u64,
}

/// A string is not in the form in which a [`DelayedId`] is displayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not the id of a delayed message")]
pub struct InvalidDelayedId;

impl DelayedId {
    pub fn due_at(self) -> LogTime {
        self.due_at
    }
}

impl From<WireDelayedId> for DelayedId {
    fn from(id: WireDelayedId) -> Self {
        DelayedId { due_at: LogTime(id.due_at_ms), body_id: id.body_id }
    }
}

impl From<DelayedId> for WireDelayedId {
    fn from(id: DelayedId) -> Self {
        WireDelayedId { due_at_ms: id.due_at.0, body_id: id.body_id }
    }
}

impl fmt::Display for DelayedId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}", self.due_at.0, self.body_id)
    }
}

impl FromStr for DelayedId {
    type Err = InvalidDelayedId;

    fn from_str(text: &str) -> Result<Self, InvalidDelayedId> {
        let number = |digits| u64::from_str_radix(digits, 16).map_err(|_| InvalidDelayedId);
        let (due_at, body_id) = text.split_once('-').ok_or(InvalidDelayedId)?;
        Ok(DelayedId { due_at: LogTime(number(due_at)?), body_id: number(body_id)? })
    }
}

/// A message that waits for its delay.
#[derive(Debug, Clone)]
pub struct DelayedMessage {
    pub id: DelayedId,
    /// It has the topic that it will be published to, and no expiry yet.
    pub message: Message,
    pub details: DelayDetails,
}

impl DelayedMessage {
    /// Decodes what [`to_delayed_body`] has returned. Returns `None` if it is malformed.
    pub fn from_body(id: DelayedId, body: Bytes) -> Option<Self> {
        let details = DelayedBodySuffix::decode(body.clone()).ok()?.details?;
        Some(DelayedMessage { id, message: from_body(body, None)?, details })
    }
}

/// Encodes a delayed message. The details are part of the body, so that they leave memory with it.
pub fn to_delayed_body(message: &Message, details: DelayDetails) -> Bytes {
    let mut body = to_wire(message).encode_to_vec();
    body.extend(DelayedBodySuffix { details: Some(details) }.encode_to_vec());
    body.into()
}
