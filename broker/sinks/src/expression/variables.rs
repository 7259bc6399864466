//! The variables that expressions read from a message or an event.

use std::collections::HashMap;

use cel::common::types::{CelBool, CelBytes, CelInt, CelList, CelMap, CelMapKey, CelNull, CelString, CelTimestamp};
use cel::common::value::Val;
use chrono::DateTime;
use rollcall_proto::message::Message;

use super::budget::{BYTES_PER_STEP, charge};
use super::{EvaluationError, MAX_VALUE_BYTES, json};

/// Whether an expression is about messages or about events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VariableScope {
    Message,
    /// The event's JSON is the payload of the message that is evaluated.
    Event,
}

impl VariableScope {
    pub(super) fn names(self) -> &'static [&'static str] {
        match self {
            Self::Message => &[
                "payload",
                "payload_bytes",
                "topic",
                "levels",
                "client_id",
                "username",
                "qos",
                "retain",
                "time",
                "properties",
            ],
            Self::Event => &["event"],
        }
    }
}

/// Computes a variable, or at least its `fields`. Clears `is_json` if that needs the payload as JSON, and it is not.
pub(super) fn value_of<'a>(
    name: &str,
    fields: Option<&[String]>,
    message: &'a Message,
    time_ms: u64,
    is_json: &mut bool,
) -> Result<Box<dyn Val + 'a>, EvaluationError> {
    Ok(match name {
        "payload" | "event" => {
            let payload = read_payload(message)?;
            json::parse(payload, fields).unwrap_or_else(|| {
                *is_json = false;
                std::str::from_utf8(payload).map_or_else(|_| Box::new(CelBytes::from(payload)) as _, text)
            })
        }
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

fn read_payload(message: &Message) -> Result<&[u8], EvaluationError> {
    if message.payload.len() > MAX_VALUE_BYTES {
        return Err(EvaluationError::PayloadTooLarge);
    }
    charge(message.payload.len() / BYTES_PER_STEP)?;
    Ok(&message.payload)
}

fn text(text: &str) -> Box<dyn Val + '_> {
    Box::new(CelString::from(text))
}
