//! Parses the response of a node that may be older or newer than this program.
//!
//! `#[serde(default)]` would do the same for missing fields, but utoipa would then document all of them as optional.

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Error as _, IntoDeserializer, Visitor};
use serde::{Deserialize, Deserializer, Serialize, forward_to_deserialize_any};
use serde_json::{Error, Value};

/// Parses `json`. At any depth, unknown fields are ignored, and one that is missing or null is zero, false or empty.
///
/// # Errors
/// If a value has another type than its field.
pub fn from_value<T: DeserializeOwned>(json: &Value) -> Result<T, Error> {
    T::deserialize(Lenient(json))
}

/// Lets `change` modify `json` as a `T`. Only the values that it changes are written back, so unknown fields stay and
/// missing ones are not added.
///
/// # Errors
/// If a value has another type than its field.
pub fn update<T: Serialize + DeserializeOwned>(json: &mut Value, change: impl FnOnce(&mut T)) -> Result<(), Error> {
    let mut typed = from_value(json)?;
    let before = serde_json::to_value(&typed)?;
    change(&mut typed);
    write_changes(json, &before, serde_json::to_value(&typed)?);
    Ok(())
}

/// Writes the differences between `before` and `after` to `target`.
fn write_changes(target: &mut Value, before: &Value, after: Value) {
    if *before == after {
        return;
    }
    match (target, before, after) {
        (Value::Object(target), Value::Object(before), Value::Object(after)) => {
            target.retain(|name, _| after.contains_key(name) || !before.contains_key(name));
            for (name, value) in after {
                match before.get(&name) {
                    Some(old) if *old == value => {}
                    Some(old) => write_changes(target.entry(name).or_insert(Value::Null), old, value),
                    None => {
                        target.insert(name, value);
                    }
                }
            }
        }
        (Value::Array(target), Value::Array(before), Value::Array(after)) if before.len() == after.len() => {
            for ((target, before), after) in target.iter_mut().zip(before).zip(after) {
                write_changes(target, before, after);
            }
        }
        (target, _, after) => *target = after,
    }
}

/// Parses a `#[serde(flatten)]` field leniently.
///
/// Serde does not name the fields of a struct that has one. A field that is added to it after a release must therefore
/// be an option, or have a default.
pub(crate) fn flattened<'de, D: Deserializer<'de>, T: DeserializeOwned>(deserializer: D) -> Result<T, D::Error> {
    from_value(&Value::deserialize(deserializer)?).map_err(D::Error::custom)
}

struct Lenient<'de>(&'de Value);

impl<'de> IntoDeserializer<'de, Error> for Lenient<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Defines methods that make the given call for null, and leave other values to `serde_json`.
macro_rules! default_for_null {
    ($($($method:ident)+ => $visit:ident($default:expr);)+) => {$($(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            if self.0.is_null() { visitor.$visit($default) } else { self.0.$method(visitor) }
        }
    )+)+};
}

impl<'de> Deserializer<'de> for Lenient<'de> {
    type Error = Error;

    default_for_null! {
        deserialize_bool => visit_bool(false);
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 => visit_u64(0);
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 => visit_i64(0);
        deserialize_f32 deserialize_f64 => visit_f64(0.0);
        deserialize_str deserialize_string => visit_str("");
    }

    forward_to_deserialize_any! {
        i128 u128 char bytes byte_buf unit unit_struct newtype_struct tuple tuple_struct identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.0.deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if !self.0.is_array() && !self.0.is_null() {
            return Err(Error::custom("expected an array"));
        }
        visitor.visit_seq(SeqDeserializer::new(self.0.as_array().into_iter().flatten().map(Lenient)))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.expect_object()?;
        let entries = self.0.as_object().into_iter().flatten();
        visitor.visit_map(MapDeserializer::new(entries.map(|(name, value)| (name.as_str(), Lenient(value)))))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.expect_object()?;
        visitor.visit_map(struct_fields(self.0, fields))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_enum(name, variants, visitor)
    }
}

impl Lenient<'_> {
    fn expect_object(&self) -> Result<(), Error> {
        if self.0.is_object() || self.0.is_null() { Ok(()) } else { Err(Error::custom("expected an object")) }
    }
}

/// Returns exactly the named fields, with null for a missing one. It is not generic, so that it is compiled once.
fn struct_fields<'de>(
    object: &'de Value,
    names: &'static [&'static str],
) -> MapDeserializer<'de, impl Iterator<Item = (&'static str, Lenient<'de>)>, Error> {
    MapDeserializer::new(names.iter().map(move |name| (*name, Lenient(&object[name]))))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::OpenEnum;
    use crate::messages::ReceiptSettings;
    use crate::nodes::{NodeList, NodeStatus};

    #[test]
    fn fields_that_an_older_node_lacks_are_empty() {
        let nodes: NodeList = from_value(&json!({ "items": [{ "name": "a", "state": "up" }] })).unwrap();
        assert_eq!(
            (nodes.stale, nodes.items[0].connections, nodes.items[0].state.known()),
            (false, 0, Some(NodeStatus::Up))
        );
    }

    #[test]
    fn fields_and_values_of_a_newer_node_are_accepted() {
        let nodes: NodeList = from_value(&json!({ "new": 1, "items": [{ "state": "resting" }] })).unwrap();
        assert_eq!(nodes.items[0].state, OpenEnum::<NodeStatus>::Unknown("resting".to_owned()));
        assert_eq!(json!(nodes.items[0].state), "resting");
    }

    #[test]
    fn type_that_is_also_a_request_stays_strict_for_the_node() {
        let settings = json!({ "topics": ["a"], "new": 1 });
        assert_eq!(from_value::<ReceiptSettings>(&settings).unwrap().topics, ["a"]);
        assert!(serde_json::from_value::<ReceiptSettings>(settings).is_err());
    }

    #[test]
    fn update_keeps_unknown_fields_and_adds_only_changed_ones() {
        let mut json = json!({ "new": 1, "items": [{ "name": "a", "state": "resting", "newer": 2 }] });
        update(&mut json, |nodes: &mut NodeList| nodes.items[0].leaving = true).unwrap();
        assert_eq!(
            json,
            json!({ "new": 1, "items": [{ "name": "a", "state": "resting", "newer": 2, "leaving": true }] })
        );
    }

    #[test]
    fn value_of_another_type_is_an_error() {
        for json in [json!([]), json!({ "items": 1 }), json!({ "seq": "1" })] {
            assert!(from_value::<NodeList>(&json).is_err(), "{json}");
        }
    }
}
