//! Converts between JSON and CEL's values.
//!
//! The library's own conversion copies a payload three times, makes positive integers unsigned, and writes the keys of
//! a map in random order.

use std::borrow::{Borrow, Cow};
use std::collections::{BTreeMap, HashMap};
use std::fmt;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cel::Value;
use cel::common::types::{CelBool, CelDouble, CelInt, CelList, CelMap, CelMapKey, CelNull, CelString, CelUInt};
use cel::common::value::Val;
use cel::objects::OptionalValue;
use chrono::SecondsFormat;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::budget::{BYTES_PER_STEP, charge};

/// Below this, a float without a fraction is exactly an integer.
pub(super) const MAX_EXACT_FLOAT: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

/// The unparsed fields of an object, by name.
pub(super) type RawFields<'a> = BTreeMap<FieldName<'a>, &'a RawValue>;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
pub(super) struct FieldName<'a>(#[serde(borrow)] Cow<'a, str>);

impl Borrow<str> for FieldName<'_> {
    fn borrow(&self) -> &str {
        &self.0
    }
}

/// Removes a byte order mark, and the NULs that firmware in C often sends after its string.
pub(crate) fn trim_json(payload: &[u8]) -> &[u8] {
    let payload = payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(payload);
    match payload.iter().rposition(|byte| *byte != 0) {
        Some(last) if matches!(payload[last], b'}' | b']') => &payload[..=last],
        // Several NULs after a digit are more likely a binary number.
        _ => payload.strip_suffix(b"\0").unwrap_or(payload),
    }
}

/// Parses JSON, and charges a step for each value. Returns `None` if it is invalid, or exhausts the budget.
///
/// An integer beyond 64 bits becomes a string, because it is an identifier that a float would round.
pub(super) fn parse(json: &[u8]) -> Option<Box<dyn Val + '_>> {
    let ParsedValue(value) = serde_json::from_slice(json).ok()?;
    if !may_be_rounded(&*value) {
        return Some(value);
    }
    // Only the text shows whether such a number was an integer, so the parts are parsed again, one by one.
    charge(json.len() / BYTES_PER_STEP).ok()?;
    let text = std::str::from_utf8(json).ok()?.trim();
    if text.starts_with('{') {
        parse_fields(serde_json::from_str::<RawFields<'_>>(text).ok()?.iter())
    } else if text.starts_with('[') {
        let elements = serde_json::from_str::<Vec<&RawValue>>(text).ok()?.into_iter();
        let elements: Option<Vec<_>> = elements.map(|element| parse(element.get().as_bytes())).collect();
        Some(Box::new(CelList::from(elements?)))
    } else if text.contains(['.', 'e', 'E']) {
        Some(value)
    } else {
        Some(Box::new(CelString::from(text)))
    }
}

/// Builds an object from these fields, like [`parse`].
pub(super) fn parse_fields<'a: 'f, 'f>(
    fields: impl Iterator<Item = (&'f FieldName<'a>, &'f &'a RawValue)>,
) -> Option<Box<dyn Val + 'a>> {
    let mut entries = HashMap::new();
    for (FieldName(name), &raw) in fields {
        entries.insert(CelMapKey::String(name.clone().into()), parse(raw.get().as_bytes())?);
    }
    Some(Box::new(CelMap::from(entries)))
}

fn may_be_rounded(value: &dyn Val) -> bool {
    if let Some(list) = value.downcast_ref::<CelList<'_>>() {
        list.inner().iter().any(|element| may_be_rounded(&**element))
    } else if let Some(map) = value.downcast_ref::<CelMap<'_>>() {
        map.inner().values().any(|field| may_be_rounded(&**field))
    } else {
        value.downcast_ref::<CelDouble>().is_some_and(|number| number.inner().abs() >= i64::MAX as f64)
    }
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
        deserializer.deserialize_any(ValueVisitor).map(ParsedValue)
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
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
            entries.insert(CelMapKey::String(name.into()), access.next_value::<ParsedValue<'de>>()?.0);
        }
        Ok(Box::new(CelMap::from(entries)))
    }
}
