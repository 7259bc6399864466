//! The variables that expressions read from a message or an event.

use std::collections::HashMap;

use cel::common::types::{CelBool, CelBytes, CelInt, CelList, CelMap, CelMapKey, CelNull, CelString, CelTimestamp};
use cel::common::value::Val;
use chrono::DateTime;
use rollcall_proto::message::Message;

use super::budget::{BYTES_PER_STEP, charge};
use super::{EvaluationError, MAX_VALUE_BYTES};

const MESSAGE_VARIABLES: [&str; 10] =
    ["payload", "payload_bytes", "topic", "levels", "client_id", "username", "qos", "retain", "time", "properties"];
/// The variable with the current element of a rule's `for_each`.
pub(super) const ITEM_VARIABLE: &str = "item";

/// The variables that an expression may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VariableScope {
    /// Whether it is about an event, whose JSON is the payload of the message that is evaluated.
    pub is_event: bool,
    pub has_item: bool,
}

impl VariableScope {
    pub(super) fn names(self) -> Vec<&'static str> {
        let names: &[_] = if self.is_event { &["event"] } else { &MESSAGE_VARIABLES };
        names.iter().copied().chain(self.has_item.then_some(ITEM_VARIABLE)).collect()
    }
}

/// Returns whether a variable is the parsed payload.
pub(super) fn is_payload(name: &str) -> bool {
    matches!(name, "payload" | "event")
}

/// Computes a variable other than the parsed payload and the item.
pub(super) fn value_of<'a>(
    name: &str,
    message: &'a Message,
    time_ms: u64,
) -> Result<Box<dyn Val + 'a>, EvaluationError> {
    Ok(match name {
        "payload_bytes" => Box::new(CelBytes::from(read_payload(message)?)),
        "topic" => text(&message.topic),
        "levels" => {
            charge(message.topic.split('/').count())?;
            Box::new(CelList::from(message.topic.split('/').map(text).collect::<Vec<_>>()))
        }
        "client_id" => text(&message.publisher),
        "username" if !message.username.is_empty() => text(&message.username),
        "qos" => Box::new(CelInt::from(message.qos as i64)),
        "retain" => Box::new(CelBool::from(message.retain)),
        "time" => {
            let time = DateTime::from_timestamp_millis(time_ms as i64).unwrap_or_default();
            Box::new(CelTimestamp::from(time.fixed_offset()))
        }
        "properties" => {
            let mut map = HashMap::new();
            for (name, value) in message.properties.iter().flat_map(|properties| properties.user.iter()) {
                charge(1 + name.len() / BYTES_PER_STEP)?;
                map.entry(CelMapKey::from(name)).or_insert_with(|| text(value));
            }
            Box::new(CelMap::from(map))
        }
        _ => Box::new(CelNull),
    })
}

pub(super) fn read_payload(message: &Message) -> Result<&[u8], EvaluationError> {
    if message.payload.len() > MAX_VALUE_BYTES {
        return Err(EvaluationError::PayloadTooLarge);
    }
    charge(message.payload.len() / BYTES_PER_STEP)?;
    Ok(&message.payload)
}

fn text(text: &str) -> Box<dyn Val + '_> {
    Box::new(CelString::from(text))
}
