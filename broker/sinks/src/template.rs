//! Texts with variables for the parts of a record: `readings.${Topic.2}`, `${Payload.celsius}`.

use std::borrow::Cow;
use std::collections::HashMap;
use std::num::NonZeroUsize;

use serde_json::value::RawValue;

use super::cloudevents::rfc3339;
use super::record::Record;

const VARIABLES: &str = "${Id}, ${Position}, ${Time}, ${ClientId}, ${Key}, ${QoS}, ${Retain}, ${Topic}, ${Topic.1}, \
                         ${Payload}, ${Payload.FIELD} and ${Property.NAME}";

#[derive(Clone, Debug)]
pub struct Template(Vec<Part>);

#[derive(Clone, Debug)]
enum Part {
    Text(String),
    Id,
    Position,
    Time,
    ClientId,
    QoS,
    Retain,
    Topic,
    /// Counted from 0.
    Level(usize),
    Payload,
    /// A path into a JSON payload, with dots between its steps.
    Field(String),
    Property(String),
}

impl Template {
    /// # Errors
    /// What is wrong with it.
    pub fn new(text: &str) -> Result<Self, String> {
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some((before, variable)) = rest.split_once("${") {
            let (name, after) = variable.split_once('}').ok_or_else(|| format!("{text:?} lacks a closing brace"))?;
            let part = Part::named(name).ok_or_else(|| format!("${{{name}}} is none of {VARIABLES}"))?;
            parts.extend([Part::Text(before.into()), part]);
            rest = after;
        }
        parts.push(Part::Text(rest.into()));
        parts.retain(|part| !matches!(part, Part::Text(text) if text.is_empty()));
        Ok(Template(parts))
    }

    pub fn has_variables(&self) -> bool {
        self.0.iter().any(|part| !matches!(part, Part::Text(_)))
    }

    /// The text with an `x` for each variable.
    pub fn example(&self) -> String {
        self.0.iter().map(|part| if let Part::Text(text) = part { text } else { "x" }).collect()
    }

    /// `None` if the record has no value for one of the variables.
    pub fn fill<'a>(&'a self, record: &'a Record) -> Option<Cow<'a, [u8]>> {
        if let [only] = &self.0[..] {
            return only.value(record);
        }
        let values: Option<Vec<_>> = self.0.iter().map(|part| part.value(record)).collect();
        Some(values?.concat().into())
    }
}

impl Part {
    fn named(name: &str) -> Option<Part> {
        let (name, detail) = name.split_once('.').map_or((name, None), |(name, detail)| (name, Some(detail)));
        Some(match (name, detail) {
            (_, Some("")) => return None,
            ("Id", None) => Part::Id,
            ("Position", None) => Part::Position,
            ("Time", None) => Part::Time,
            // A record from Kafka has its key where others have their publisher.
            ("ClientId" | "Key", None) => Part::ClientId,
            ("QoS", None) => Part::QoS,
            ("Retain", None) => Part::Retain,
            ("Topic", None) => Part::Topic,
            ("Topic", Some(level)) => Part::Level(level.parse::<NonZeroUsize>().ok()?.get() - 1),
            ("Payload", None) => Part::Payload,
            ("Payload", Some(path)) => Part::Field(path.into()),
            ("Property", Some(name)) => Part::Property(name.into()),
            _ => return None,
        })
    }

    fn value<'a>(&'a self, record: &'a Record) -> Option<Cow<'a, [u8]>> {
        let message = &*record.message;
        let text: Cow<'a, str> = match self {
            Part::Text(text) => text.into(),
            Part::Id => record.id.as_str().into(),
            Part::Position => record.position?.to_string().into(),
            Part::Time => rfc3339(record.time).into(),
            Part::ClientId => (&*message.publisher).into(),
            Part::QoS => (message.qos as u8).to_string().into(),
            Part::Retain => message.retain.to_string().into(),
            Part::Topic => (&*message.topic).into(),
            Part::Level(level) => message.topic.split('/').nth(*level)?.into(),
            Part::Payload => return Some(Cow::Borrowed(&message.payload)),
            Part::Field(path) => field(&message.payload, path)?,
            Part::Property(name) => record.property(name)?.into(),
        };
        Some(match text {
            Cow::Borrowed(text) => text.as_bytes().into(),
            Cow::Owned(text) => text.into_bytes().into(),
        })
    }
}

/// A string without its quotes, and any other value as it is written, so that no number loses a digit.
fn field<'a>(payload: &'a [u8], path: &str) -> Option<Cow<'a, str>> {
    let mut json = std::str::from_utf8(payload).ok()?.trim_start();
    for step in path.split('.') {
        let inner: &RawValue = if json.starts_with('[') {
            serde_json::from_str::<Vec<_>>(json).ok()?.into_iter().nth(step.parse().ok()?)?
        } else {
            serde_json::from_str::<HashMap<String, _>>(json).ok()?.remove(step)?
        };
        json = inner.get();
    }
    match json {
        "null" => None,
        _ if json.starts_with('"') => serde_json::from_str(json).ok().map(Cow::Owned),
        _ => Some(json.into()),
    }
}

#[cfg(test)]
mod tests {
    use rollcall_proto::message::Message;
    use rollcall_proto::packet::QoS;

    use super::*;

    #[test]
    fn variables_stand_for_the_parts_of_a_message() {
        let payload = r#" {"n": 9007199254740993.10, "a": {"b": ["x\"y", null]}}"#;
        let message = Message::from_server("plant/${Id}/state", payload, QoS::AtLeastOnce);
        let record = Record::new("one".into(), Some(7), 1_500, Message { publisher: "pump".into(), ..message }.into());
        for (template, expected) in [
            ("${Topic.1}.${Topic.2}-${ClientId}", Some("plant.${Id}-pump")),
            ("${Id} ${Position} ${QoS} ${Retain} ${Time}", Some("one 7 1 false 1970-01-01T00:00:01.5Z")),
            ("${Payload.n}", Some("9007199254740993.10")),
            ("${Payload.a.b.0}", Some("x\"y")),
            ("${Payload.a.b.1}", None),
            ("${Payload.n.m}", None),
            ("a${Topic.4}", None),
            ("${Property.unit}", None),
        ] {
            let parsed = Template::new(template).expect("a template");
            assert_eq!(parsed.fill(&record).as_deref(), expected.map(str::as_bytes), "{template}");
        }
        for bad in ["${topic}", "${Topic.0}", "${Payload.}", "${Topic"] {
            assert!(Template::new(bad).is_err(), "{bad}");
        }
    }
}
