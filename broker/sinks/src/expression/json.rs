//! Converts between JSON and CEL's values.
//!
//! The library's own conversion copies a payload three times, makes positive integers unsigned, and writes the keys of
//! a map in random order.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cel::Value;
use cel::common::types::{CelBool, CelDouble, CelInt, CelList, CelMap, CelMapKey, CelNull, CelString, CelUInt};
use cel::common::value::Val;
use cel::objects::OptionalValue;
use chrono::SecondsFormat;
use serde::de::{Deserialize, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::budget::charge;

/// Below this, a float without a fraction is exactly an integer.
const MAX_EXACT_FLOAT: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

/// Parses a payload, and charges a step for each value. Returns `None` if it is not JSON, or exhausts the budget.
///
/// With `fields`, the other fields of the outermost object are left out.
pub(super) fn parse<'a>(payload: &'a [u8], fields: Option<&[String]>) -> Option<Box<dyn Val + 'a>> {
    let payload = payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(payload);
    // Firmware in C often sends the terminator of its string too.
    let payload = payload.strip_suffix(b"\0").unwrap_or(payload);
    let mut deserializer = serde_json::Deserializer::from_slice(payload);
    let value = deserializer.deserialize_any(ValueVisitor { fields }).ok()?;
    deserializer.end().ok().map(|()| value)
}

/// Converts a result. Returns `None` if JSON cannot express it.
pub(super) fn from_cel(value: &Value) -> Option<serde_json::Value> {
    Some(match value {
        Value::Null => serde_json::Value::Null,
        Value::Bool(flag) => (*flag).into(),
        Value::Int(number) => (*number).into(),
        Value::UInt(number) => (*number).into(),
        // Without `.0`, which an integer column would refuse.
        Value::Float(number) if number.fract() == 0.0 && number.abs() < MAX_EXACT_FLOAT => (*number as i64).into(),
        Value::Float(number) => serde_json::Number::from_f64(*number)?.into(),
        Value::String(text) => text.as_str().into(),
        Value::Bytes(bytes) => BASE64_STANDARD.encode(&**bytes).into(),
        Value::Timestamp(time) => time.to_utc().to_rfc3339_opts(SecondsFormat::AutoSi, true).into(),
        Value::Duration(duration) => format!("{}s", duration.as_seconds_f64()).into(),
        Value::List(elements) => elements.iter().map(from_cel).collect::<Option<_>>()?,
        Value::Map(map) => {
            let entries = map.map.iter().map(|(key, value)| Some((key.to_string(), from_cel(value)?)));
            let mut object: serde_json::Map<_, _> = entries.collect::<Option<_>>()?;
            object.sort_keys();
            object.into()
        }
        Value::Opaque(opaque) => from_cel(opaque.downcast_ref::<OptionalValue>()?.value().unwrap_or(&Value::Null))?,
        _ => return None,
    })
}

/// A value that borrows its strings from the payload.
struct ParsedValue<'a>(Box<dyn Val + 'a>);

impl<'de> Deserialize<'de> for ParsedValue<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        charge(1).map_err(D::Error::custom)?;
        deserializer.deserialize_any(ValueVisitor { fields: None }).map(ParsedValue)
    }
}

#[derive(serde::Deserialize)]
struct FieldName<'a>(#[serde(borrow)] Cow<'a, str>);

struct ValueVisitor<'a> {
    /// The fields to keep if the value is an object, or `None` for all.
    fields: Option<&'a [String]>,
}

impl<'de> Visitor<'de> for ValueVisitor<'_> {
    type Value = Box<dyn Val + 'de>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(Box::new(CelNull))
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Self::Value, E> {
        Ok(Box::new(CelBool::from(flag)))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Self::Value, E> {
        Ok(Box::new(CelInt::from(number)))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Self::Value, E> {
        match i64::try_from(number) {
            Ok(signed) => self.visit_i64(signed),
            Err(_) => Ok(Box::new(CelUInt::from(number))),
        }
    }

    fn visit_f64<E>(self, number: f64) -> Result<Self::Value, E> {
        Ok(Box::new(CelDouble::from(number)))
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Self::Value, E> {
        Ok(Box::new(CelString::from(text)))
    }

    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Box::new(CelString::from(text.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Self::Value, A::Error> {
        let mut elements = Vec::new();
        while let Some(ParsedValue(element)) = access.next_element()? {
            elements.push(element);
        }
        Ok(Box::new(CelList::from(elements)))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Self::Value, A::Error> {
        let mut entries = HashMap::new();
        while let Some(FieldName(name)) = access.next_key()? {
            if self.fields.is_none_or(|fields| fields.binary_search_by(|field| field.as_str().cmp(&name)).is_ok()) {
                entries.insert(CelMapKey::String(name.into()), access.next_value::<ParsedValue<'de>>()?.0);
            } else {
                access.next_value::<IgnoredAny>()?;
            }
        }
        Ok(Box::new(CelMap::from(entries)))
    }
}
