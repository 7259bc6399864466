//! Templates for topics, keys and table columns, with variables for the parts of a record: `readings.${Topic.2}`,
//! `${Payload.celsius}`, `${{ payload.celsius * 2 }}`.

use std::borrow::Cow;
use std::collections::HashMap;
use std::num::NonZeroUsize;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use rollcall_proto::topic::is_disallowed_character;
use rollcall_util::template::{Segment, segments};
use serde_json::value::RawValue;

use super::cloudevents::format_rfc3339;
use super::expression::trim_json;
use super::record::SinkRecord;

pub(crate) const EXPRESSION_START: &str = "${{";
const EXPRESSION_END: &str = "}}";
const KNOWN_VARIABLES: &str = "${Id}, ${Position}, ${Time}, ${ClientId}, ${Key}, ${QoS}, ${Retain}, ${Topic}, ${Topic.1}, ${Topic.2..}, \
                         ${Payload}, ${Payload.FIELD}, ${Property.NAME}, ${Username} and ${{ EXPRESSION }}";

/// Why a template for a topic, a key or a column is invalid.
#[derive(Debug, thiserror::Error)]
pub enum RecordTemplateError {
    #[error("{template:?} lacks a closing brace")]
    UnclosedVariable { template: String },
    #[error("${{{name}}} is not one of {KNOWN_VARIABLES}")]
    UnknownVariable { name: String },
}

/// A parsed template that renders a record into bytes.
#[derive(Clone, Debug)]
pub struct RecordTemplate(Vec<TemplatePart>);

#[derive(Clone, Debug)]
enum TemplatePart {
    Text(String),
    Id,
    Position,
    Time,
    ClientId,
    Username,
    QoS,
    Retain,
    Topic,
    /// A topic level, counted from 0.
    TopicLevel(usize),
    /// That level and all after it.
    TopicRest(usize),
    Payload,
    /// A dot-separated path into a JSON payload.
    PayloadField(String),
    Property(String),
    /// The source of an expression. The sink's rule evaluates it before the template is rendered.
    Expression(String),
}

impl RecordTemplate {
    /// Parses a template.
    ///
    /// # Errors
    /// Fails if a variable is unknown or not closed.
    pub fn new(text: &str) -> Result<Self, RecordTemplateError> {
        let unclosed = || RecordTemplateError::UnclosedVariable { template: text.into() };
        let mut parts = Vec::new();
        let mut rest = text;
        loop {
            let (plain, from_expression) = rest.split_at(rest.find(EXPRESSION_START).unwrap_or(rest.len()));
            for segment in segments(plain) {
                parts.push(match segment.map_err(|_| unclosed())? {
                    Segment::Literal(literal) => TemplatePart::Text(literal.into()),
                    Segment::Variable(name) => TemplatePart::from_variable(name)
                        .ok_or_else(|| RecordTemplateError::UnknownVariable { name: name.into() })?,
                });
            }
            let Some(inner) = from_expression.strip_prefix(EXPRESSION_START) else { return Ok(RecordTemplate(parts)) };
            let (source, after) = split_expression(inner).ok_or_else(unclosed)?;
            parts.push(TemplatePart::Expression(source.trim().into()));
            rest = after;
        }
    }

    /// Parses a template in which everything but `${ClientId}` is plain text.
    pub fn with_only_client_id(text: &str) -> Self {
        let parts =
            text.split("${ClientId}").flat_map(|text| [TemplatePart::ClientId, TemplatePart::Text(text.into())]);
        RecordTemplate(parts.skip(1).collect())
    }

    /// Iterates over the sources of the template's expressions.
    pub fn expressions(&self) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .filter_map(|part| if let TemplatePart::Expression(source) = part { Some(&**source) } else { None })
    }

    pub fn has_username(&self) -> bool {
        self.0.iter().any(|part| matches!(part, TemplatePart::Username))
    }

    /// Returns whether all messages on one topic give the same result.
    pub fn depends_only_on_topic(&self) -> bool {
        use TemplatePart::{Text, Topic, TopicLevel, TopicRest};
        self.0.iter().all(|part| matches!(part, Text(_) | Topic | TopicLevel(_) | TopicRest(_)))
    }

    pub fn has_variables(&self) -> bool {
        self.0.iter().any(|part| !matches!(part, TemplatePart::Text(_)))
    }

    /// Renders the template with `x` for each variable, for validating its fixed parts.
    pub fn render_example(&self) -> String {
        self.0.iter().map(|part| if let TemplatePart::Text(text) = part { text } else { "x" }).collect()
    }

    /// Renders the template. Returns `None` if the record has no value for one of the variables.
    pub fn render<'a>(&'a self, record: &'a SinkRecord) -> Option<Cow<'a, [u8]>> {
        if let [only] = &self.0[..] {
            return only.value(record);
        }
        let values: Option<Vec<_>> = self.0.iter().map(|part| part.value(record)).collect();
        Some(values?.concat().into())
    }

    /// Renders an MQTT topic. No value adds a wildcard or a leading `$`, and only `${Topic}` and `${Topic.N..}` add levels. Returns `None`
    /// if a value is missing or is not text.
    pub fn render_topic(&self, record: &SinkRecord) -> Option<String> {
        // Unlike in a URL, non-ASCII letters stay as they are, so each character is encoded on its own.
        const ESCAPED: &AsciiSet = &CONTROLS.add(b'/').add(b'+').add(b'#').add(b'%');
        let mut topic = String::new();
        for part in &self.0 {
            if let TemplatePart::Text(text) = part {
                topic.push_str(text);
                continue;
            }
            for character in std::str::from_utf8(&part.value(record)?).ok()?.chars() {
                if character == '$' && topic.is_empty() {
                    topic.push_str("%24");
                } else if character.is_ascii() && !matches!(part, TemplatePart::Topic | TemplatePart::TopicRest(_)) {
                    topic.extend(utf8_percent_encode(character.encode_utf8(&mut [0; 4]), ESCAPED));
                } else {
                    topic.push(character);
                }
            }
        }
        Some(escape_disallowed_characters(topic))
    }
}

/// Percent-encodes the characters of a topic on which subscribers may close their connections.
pub fn escape_disallowed_characters(topic: String) -> String {
    if !topic.contains(is_disallowed_character) {
        return topic;
    }
    let mut escaped = String::new();
    for character in topic.chars() {
        if is_disallowed_character(character) {
            escaped.extend(utf8_percent_encode(character.encode_utf8(&mut [0; 4]), CONTROLS));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Splits the text after `${{` at the first `}}` outside of the expression's strings and maps.
fn split_expression(text: &str) -> Option<(&str, &str)> {
    let mut open_braces = 0;
    let mut quote = None;
    let mut characters = text.char_indices();
    loop {
        let (index, character) = characters.next()?;
        match (quote, character) {
            (Some(_), '\\') => drop(characters.next()),
            (Some(open), _) if character == open => quote = None,
            (None, '"' | '\'') => quote = Some(character),
            (None, '{') => open_braces += 1,
            (None, '}') if open_braces > 0 => open_braces -= 1,
            (None, '}') => return Some((&text[..index], text[index..].strip_prefix(EXPRESSION_END)?)),
            _ => {}
        }
    }
}

impl TemplatePart {
    fn from_variable(name: &str) -> Option<TemplatePart> {
        let (name, detail) = name.split_once('.').map_or((name, None), |(name, detail)| (name, Some(detail)));
        Some(match (name, detail) {
            (_, Some("")) => return None,
            ("Id", None) => TemplatePart::Id,
            ("Position", None) => TemplatePart::Position,
            ("Time", None) => TemplatePart::Time,
            // A record from Kafka has its key where others have their publisher.
            ("ClientId" | "Key", None) => TemplatePart::ClientId,
            ("Username", None) => TemplatePart::Username,
            ("QoS", None) => TemplatePart::QoS,
            ("Retain", None) => TemplatePart::Retain,
            ("Topic", None) => TemplatePart::Topic,
            ("Topic", Some(level)) => match level.strip_suffix("..") {
                Some(first) => TemplatePart::TopicRest(parse_level(first)?),
                None => TemplatePart::TopicLevel(parse_level(level)?),
            },
            ("Payload", None) => TemplatePart::Payload,
            ("Payload", Some(path)) => TemplatePart::PayloadField(path.into()),
            ("Property", Some(name)) => TemplatePart::Property(name.into()),
            _ => return None,
        })
    }

    fn value<'a>(&'a self, record: &'a SinkRecord) -> Option<Cow<'a, [u8]>> {
        let message = &*record.message;
        let text: Cow<'a, str> = match self {
            TemplatePart::Text(text) => text.into(),
            TemplatePart::Id => record.id.as_str().into(),
            TemplatePart::Position => record.position?.to_string().into(),
            TemplatePart::Time => format_rfc3339(record.timestamp_ms).into(),
            TemplatePart::ClientId => message.publisher.as_str().into(),
            TemplatePart::Username => Some(&*message.username).filter(|name| !name.is_empty())?.into(),
            TemplatePart::Expression(source) => return Some(Cow::Borrowed(record.expression_values.get(&**source)?)),
            TemplatePart::QoS => (message.qos as u8).to_string().into(),
            TemplatePart::Retain => message.retain.to_string().into(),
            TemplatePart::Topic => message.topic.as_str().into(),
            TemplatePart::TopicLevel(level) => message.topic.split('/').nth(*level)?.into(),
            TemplatePart::TopicRest(level) => message.topic.splitn(level + 1, '/').nth(*level)?.into(),
            TemplatePart::Payload => return Some(Cow::Borrowed(&message.payload)),
            TemplatePart::PayloadField(path) => json_field(&message.payload, path)?,
            TemplatePart::Property(name) => record.property(name)?.into(),
        };
        Some(match text {
            Cow::Borrowed(text) => text.as_bytes().into(),
            Cow::Owned(text) => text.into_bytes().into(),
        })
    }
}

/// Converts the number of a level, which counts from 1, to its index.
fn parse_level(number: &str) -> Option<usize> {
    Some(number.parse::<NonZeroUsize>().ok()?.get() - 1)
}

/// Extracts the value at `path` from a JSON payload. A string loses its quotes, and other values stay verbatim, so that
/// no number loses precision.
fn json_field<'a>(payload: &'a [u8], path: &str) -> Option<Cow<'a, str>> {
    let mut json = std::str::from_utf8(trim_json(payload)).ok()?.trim_start();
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
    use rollcall_proto::client_id::ClientIdBuf;
    use rollcall_proto::message::Message;
    use rollcall_proto::packet::QoS;
    use rollcall_proto::topic::TopicNameBuf;

    use super::*;

    #[test]
    fn variables_expand_to_parts_of_the_record() {
        let payload = r#" {"n": 9007199254740993.10, "a": {"b": ["x\"y", null]}}"#;
        let message =
            Message::from_server(TopicNameBuf::from_validated("plant/${Id}/state"), payload, QoS::AtLeastOnce);
        let record = SinkRecord::new(
            "one".into(),
            Some(7),
            1_500,
            Message { publisher: ClientIdBuf::from_validated("pump"), ..message }.into(),
        );
        for (template, expected) in [
            ("${Topic.1}.${Topic.2}-${ClientId}", Some("plant.${Id}-pump")),
            ("${Id} ${Position} ${QoS} ${Retain} ${Time}", Some("one 7 1 false 1970-01-01T00:00:01.5Z")),
            ("${Payload.n}", Some("9007199254740993.10")),
            ("${Payload.a.b.0}", Some("x\"y")),
            ("${Payload.a.b.1}", None),
            ("${Payload.n.m}", None),
            ("a${Topic.4}", None),
            ("${Topic.2..} ${Topic.3..}", Some("${Id}/state state")),
            ("${Topic.4..}", None),
            ("${Property.unit}", None),
        ] {
            let parsed = RecordTemplate::new(template).expect("invalid template");
            assert_eq!(parsed.render(&record).as_deref(), expected.map(str::as_bytes), "{template}");
        }
        for bad in ["${topic}", "${Topic.0}", "${Payload.}", "${Topic", "${{ qos }", "${{ '}}"] {
            assert!(RecordTemplate::new(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn field_is_found_despite_a_byte_order_mark_and_a_terminator() {
        assert_eq!(json_field("\u{feff}{\"a\": 1}\0".as_bytes(), "a").as_deref(), Some("1"));
    }

    #[test]
    fn topic_has_no_character_that_disconnects_subscribers() {
        let message =
            Message::from_server(TopicNameBuf::from_validated("in/a\r/\u{fdd0}"), "\u{ffff}", QoS::AtLeastOnce);
        let template = RecordTemplate::new("${Topic.2..}/${Payload}").expect("invalid template");
        let topic = template.render_topic(&SinkRecord::without_position(message.into()));
        assert_eq!(topic.as_deref(), Some("a%0D/%EF%B7%90/%EF%BF%BF"));
    }

    #[test]
    fn expression_may_contain_braces() {
        let template = RecordTemplate::new(r#"a/${{ {"a": {"b": '}}\''}}}}/${QoS}${{qos}}"#).expect("invalid template");
        assert_eq!(template.expressions().collect::<Vec<_>>(), [r#"{"a": {"b": '}}\''}}"#, "qos"]);
    }

    #[test]
    fn text_of_a_client_is_one_topic_level() {
        let message =
            Message::from_server(TopicNameBuf::from_validated("a/5%"), "$SYS/\u{e4} \n\u{85}", QoS::AtLeastOnce);
        let record = SinkRecord::without_position(
            Message { publisher: ClientIdBuf::from_validated("a/b+c#100%"), ..message }.into(),
        );
        let topic = RecordTemplate::new("${Payload}/${Topic}").expect("invalid template").render_topic(&record);
        assert_eq!(topic.as_deref(), Some("%24SYS%2F\u{e4} %0A%C2%85/a/5%"));
        let topic = RecordTemplate::with_only_client_id("presence/${ClientId}/${Id}").render_topic(&record);
        assert_eq!(topic.as_deref(), Some("presence/a%2Fb%2Bc%23100%25/${Id}"));
    }
}
