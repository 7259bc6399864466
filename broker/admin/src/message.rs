//! Messages in JSON: those that are shown, and what a new one may have.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use bytestring::ByteString;
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::properties::PublishProperties;
use rollcall_proto::topic;
use rollcall_util::clock::boottime;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::problem::Problem;

/// Bytes of a string or of binary data in a property.
const MOST: usize = u16::MAX as usize;

/// How the payload is written: as text, or for binary data as Base64.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Encoding {
    #[default]
    Plain,
    Base64,
}

impl Encoding {
    /// Text stays text; anything else becomes Base64.
    pub fn encode(payload: &[u8]) -> (String, Self) {
        match std::str::from_utf8(payload) {
            Ok(text) => (text.to_owned(), Encoding::Plain),
            Err(_) => (BASE64_STANDARD.encode(payload), Encoding::Base64),
        }
    }

    pub fn decode(self, payload: String) -> Result<Bytes, Problem> {
        let refuse = |error| Problem::invalid(format!("payload: this is not Base64: {error}"));
        match self {
            Encoding::Plain => Ok(payload.into()),
            Encoding::Base64 => BASE64_STANDARD.decode(payload).map(Into::into).map_err(refuse),
        }
    }
}

/// A message that is shown.
#[derive(Debug, Serialize, ToSchema)]
pub struct MessageView {
    topic: String,
    /// The content of the message: as text if it is UTF-8, otherwise as Base64.
    payload: String,
    encoding: Encoding,
    /// Bytes of the content.
    size: usize,
    qos: u8,
    /// The client that published it; null if it came over HTTP.
    clientid: Option<String>,
    /// Null if it has none.
    properties: Option<Properties>,
}

impl MessageView {
    /// With at most so many bytes of its payload.
    pub(super) fn new(message: &Message, qos: QoS, most: usize) -> Self {
        let (payload, encoding) = Encoding::encode(beginning(&message.payload, most));
        Self {
            topic: message.topic.to_string(),
            payload,
            encoding,
            size: message.payload.len(),
            qos: qos as u8,
            clientid: (!message.publisher.is_empty()).then(|| message.publisher.to_string()),
            properties: Properties::of(message),
        }
    }
}

/// The first bytes of a payload. No character is cut in two.
fn beginning(payload: &[u8], most: usize) -> &[u8] {
    if payload.len() <= most {
        return payload;
    }
    let part = &payload[..most];
    match std::str::from_utf8(part) {
        Err(error) if error.error_len().is_none() => &part[..error.valid_up_to()],
        Ok(_) | Err(_) => part,
    }
}

/// The properties that a publisher can give a message in MQTT 5.0.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Properties {
    /// What the payload is, such as `image/png`.
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    /// 1 if the payload is text in UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_format_indicator: Option<u8>,
    /// Seconds until the message expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    message_expiry_interval: Option<u32>,
    /// Where an answer is expected.
    #[serde(skip_serializing_if = "Option::is_none")]
    response_topic: Option<String>,
    /// What the answer has to contain, so that the asker recognizes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    correlation_data: Option<String>,
    /// The same as Base64, if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    correlation_data_base64: Option<String>,
    /// In their order; names may be there more than once.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    user_properties: Vec<UserProperty>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserProperty {
    name: String,
    value: String,
}

/// A string as MQTT can carry it.
fn text(name: &str, text: String) -> Result<ByteString, Problem> {
    if text.len() > MOST || text.contains('\0') {
        return Err(Problem::invalid(format!("properties: {name}: MQTT allows {MOST} bytes, and no U+0000")));
    }
    Ok(text.into())
}

impl Properties {
    fn of(message: &Message) -> Option<Self> {
        let expiry = message.remaining_expiry(boottime());
        let given = match message.properties.as_deref() {
            None if expiry.is_none() => return None,
            given => given.cloned().unwrap_or_default(),
        };
        let correlation = given.correlation_data.as_deref().map(Encoding::encode);
        let correlation_as = |wanted| {
            let as_wanted = correlation.as_ref().filter(|(_, encoding)| *encoding == wanted);
            as_wanted.map(|(data, _)| data.clone())
        };
        let user = given.user.iter();
        Some(Properties {
            content_type: given.content_type.map(Into::into),
            payload_format_indicator: given.payload_format.map(u8::from),
            message_expiry_interval: expiry,
            response_topic: given.response_topic.map(Into::into),
            correlation_data: correlation_as(Encoding::Plain),
            correlation_data_base64: correlation_as(Encoding::Base64),
            user_properties: user
                .map(|(name, value)| UserProperty { name: name.to_string(), value: value.to_string() })
                .collect(),
        })
    }

    /// As they are published with that payload.
    pub(super) fn read(self, payload: &[u8]) -> Result<PublishProperties, Problem> {
        let invalid = |what: &str| Problem::invalid(format!("properties: {what}"));
        let payload_format = match self.payload_format_indicator {
            None => None,
            Some(0) => Some(false),
            Some(1) if std::str::from_utf8(payload).is_ok() => Some(true),
            Some(1) => return Err(invalid("payload_format_indicator: the payload is not UTF-8: leave it out")),
            Some(_) => return Err(invalid("payload_format_indicator: it must be 0 or 1")),
        };
        if let Some(Err(error)) = self.response_topic.as_deref().map(topic::validate_name) {
            return Err(invalid(&format!("response_topic: {error}")));
        }
        let correlation_data = match (self.correlation_data, self.correlation_data_base64) {
            (None, None) => None,
            (Some(text), None) => Some(Bytes::from(text)),
            (None, Some(data)) => {
                let data = BASE64_STANDARD.decode(data);
                Some(data.map_err(|error| invalid(&format!("correlation_data_base64: {error}")))?.into())
            }
            (Some(_), Some(_)) => return Err(invalid("correlation_data: there are two of them")),
        };
        if correlation_data.as_ref().is_some_and(|data| data.len() > MOST) {
            return Err(invalid(&format!("correlation_data: MQTT allows {MOST} bytes")));
        }
        let user = self.user_properties.into_iter();
        let user = user.map(|UserProperty { name, value }| {
            Ok::<_, Problem>((text("user_properties", name)?, text("user_properties", value)?))
        });
        Ok(PublishProperties {
            payload_format,
            message_expiry: self.message_expiry_interval,
            response_topic: self.response_topic.map(Into::into),
            correlation_data,
            content_type: self.content_type.map(|kind| text("content_type", kind)).transpose()?,
            user: user.collect::<Result<_, _>>()?,
            ..PublishProperties::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_shown_of_a_message_can_be_published_again() {
        for correlation in [json!({ "correlation_data": "7" }), json!({ "correlation_data_base64": "AP8=" }), json!({})]
        {
            let mut given = json!({
                "content_type": "text/plain", "payload_format_indicator": 1, "response_topic": "answers/7",
                "user_properties": [{ "name": "room", "value": "1" }, { "name": "room", "value": "2" }],
            });
            given.as_object_mut().unwrap().extend(correlation.as_object().unwrap().clone());
            let read = serde_json::from_value::<Properties>(given.clone()).unwrap().read(b"21").unwrap();
            let message = Message::from_server("room/7", "21", QoS::AtMostOnce);
            let shown = MessageView::new(&Message { properties: Some(Box::new(read)), ..message }, QoS::AtMostOnce, 9);
            assert_eq!(serde_json::to_value(shown.properties).unwrap(), given);
        }
    }

    #[test]
    fn what_mqtt_cannot_carry_is_refused() {
        for wrong in [
            json!({ "payload_format_indicator": 1 }),
            json!({ "payload_format_indicator": 2 }),
            json!({ "response_topic": "answers/#" }),
            json!({ "correlation_data": "a", "correlation_data_base64": "YQ==" }),
            json!({ "content_type": "a\u{0}" }),
            json!({ "user_properties": [{ "name": "a", "value": "a".repeat(MOST + 1) }] }),
        ] {
            let properties: Properties = serde_json::from_value(wrong.clone()).unwrap();
            assert!(properties.read(&[0xff]).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_long_payload_is_cut_between_characters() {
        assert_eq!(beginning("aüb".as_bytes(), 2), b"a");
        assert_eq!(beginning("aüb".as_bytes(), 3), "aü".as_bytes());
        assert_eq!(beginning("aüb".as_bytes(), 4), "aüb".as_bytes());
        assert_eq!(beginning(&[0xff, 0xfe, 0xfd], 2), [0xff, 0xfe]);
        assert_eq!(beginning(&[b'a', 0xc3], 2), [b'a', 0xc3], "it is whole");
    }
}
