//! The JSON representation of MQTT messages and their properties, for both responses and publish requests.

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

/// MQTT's limit for a string or binary data in a property.
const MAX_PROPERTY_BYTES: usize = u16::MAX as usize;

/// How a payload is encoded in JSON: as plain text, or as Base64 for binary data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = Encoding)]
pub enum PayloadEncoding {
    #[default]
    Plain,
    Base64,
}

impl PayloadEncoding {
    /// Encodes a payload as text if it is valid UTF-8, and otherwise as Base64.
    pub fn encode(payload: &[u8]) -> (String, Self) {
        match std::str::from_utf8(payload) {
            Ok(text) => (text.to_owned(), PayloadEncoding::Plain),
            Err(_) => (BASE64_STANDARD.encode(payload), PayloadEncoding::Base64),
        }
    }

    /// Converts the payload text of a request into bytes, according to this encoding. Invalid Base64 is a 422 error.
    pub fn decode(self, payload: String) -> Result<Bytes, Problem> {
        let reject = |error| Problem::invalid(format!("payload: this is not Base64: {error}"));
        match self {
            PayloadEncoding::Plain => Ok(payload.into()),
            PayloadEncoding::Base64 => BASE64_STANDARD.decode(payload).map(Into::into).map_err(reject),
        }
    }
}

/// An MQTT message as the API returns it in JSON.
#[derive(Debug, Serialize, ToSchema)]
pub struct MessageView {
    topic: String,
    /// The payload: as text if it is valid UTF-8, otherwise as Base64.
    payload: String,
    encoding: PayloadEncoding,
    /// The size of the whole payload, in bytes.
    size: usize,
    qos: u8,
    /// The client that published the message. Null if it was published over HTTP.
    clientid: Option<String>,
    /// The MQTT 5.0 properties. Null if there are none.
    properties: Option<MessageProperties>,
}

impl MessageView {
    /// Builds the JSON representation of an MQTT message, with the payload truncated to `max_bytes`.
    pub(super) fn new(message: &Message, qos: QoS, max_bytes: usize) -> Self {
        let (payload, encoding) = PayloadEncoding::encode(truncate_payload(&message.payload, max_bytes));
        Self {
            topic: message.topic.to_string(),
            payload,
            encoding,
            size: message.payload.len(),
            qos: qos as u8,
            clientid: (!message.publisher.is_empty()).then(|| message.publisher.to_string()),
            properties: MessageProperties::from_message(message),
        }
    }
}

/// Returns at most `max_bytes` of a payload, without splitting a UTF-8 character.
fn truncate_payload(payload: &[u8], max_bytes: usize) -> &[u8] {
    if payload.len() <= max_bytes {
        return payload;
    }
    let part = &payload[..max_bytes];
    match std::str::from_utf8(part) {
        Err(error) if error.error_len().is_none() => &part[..error.valid_up_to()],
        Ok(_) | Err(_) => part,
    }
}

/// The MQTT 5.0 properties of a message.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[schema(as = Properties)]
pub struct MessageProperties {
    /// The media type of the payload, such as `image/png`.
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    /// 1 if the payload is UTF-8 text.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_format_indicator: Option<u8>,
    /// Seconds until the message expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    message_expiry_interval: Option<u32>,
    /// The topic on which the publisher expects a response.
    #[serde(skip_serializing_if = "Option::is_none")]
    response_topic: Option<String>,
    /// Data that the response must repeat, so that the requester can match it to the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    correlation_data: Option<String>,
    /// The correlation data as Base64, if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    correlation_data_base64: Option<String>,
    /// The user properties, in order. A name may be repeated.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    user_properties: Vec<UserProperty>,
}

/// An MQTT 5.0 user property.
#[derive(Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserProperty {
    name: String,
    value: String,
}

/// Checks that the value of the message property `name` is a valid MQTT string: at most 65,535 bytes, and no U+0000.
fn validate_mqtt_string(name: &str, text: String) -> Result<ByteString, Problem> {
    if text.len() > MAX_PROPERTY_BYTES || text.contains('\0') {
        return Err(Problem::invalid(format!(
            "properties: {name}: MQTT allows {MAX_PROPERTY_BYTES} bytes, and no U+0000"
        )));
    }
    Ok(text.into())
}

impl MessageProperties {
    /// Returns the message's properties with its remaining expiry, or `None` if it has none.
    fn from_message(message: &Message) -> Option<Self> {
        let expiry = message.remaining_expiry_secs(boottime());
        let properties = match message.properties.as_deref() {
            None if expiry.is_none() => return None,
            properties => properties.cloned().unwrap_or_default(),
        };
        let correlation = properties.correlation_data.as_deref().map(PayloadEncoding::encode);
        let correlation_as = |expected| {
            let matching = correlation.as_ref().filter(|(_, encoding)| *encoding == expected);
            matching.map(|(data, _)| data.clone())
        };
        let user = properties.user.iter();
        Some(MessageProperties {
            content_type: properties.content_type.map(Into::into),
            payload_format_indicator: properties.payload_format.map(u8::from),
            message_expiry_interval: expiry,
            response_topic: properties.response_topic.map(Into::into),
            correlation_data: correlation_as(PayloadEncoding::Plain),
            correlation_data_base64: correlation_as(PayloadEncoding::Base64),
            user_properties: user
                .map(|(name, value)| UserProperty { name: name.to_string(), value: value.to_string() })
                .collect(),
        })
    }

    /// Validates the properties from a request, and converts them into those of an MQTT PUBLISH packet with `payload`.
    pub(super) fn into_publish_properties(self, payload: &[u8]) -> Result<PublishProperties, Problem> {
        let invalid = |reason: &str| Problem::invalid(format!("properties: {reason}"));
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
            (Some(_), Some(_)) => return Err(invalid("correlation_data: give either this or correlation_data_base64")),
        };
        if correlation_data.as_ref().is_some_and(|data| data.len() > MAX_PROPERTY_BYTES) {
            return Err(invalid(&format!("correlation_data: MQTT allows {MAX_PROPERTY_BYTES} bytes")));
        }
        let user = self.user_properties.into_iter();
        let user = user.map(|UserProperty { name, value }| {
            Ok::<_, Problem>((
                validate_mqtt_string("user_properties", name)?,
                validate_mqtt_string("user_properties", value)?,
            ))
        });
        Ok(PublishProperties {
            payload_format,
            message_expiry: self.message_expiry_interval,
            response_topic: self.response_topic.map(Into::into),
            correlation_data,
            content_type: self.content_type.map(|kind| validate_mqtt_string("content_type", kind)).transpose()?,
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
    fn displayed_properties_round_trip_through_publish() {
        for correlation in [json!({ "correlation_data": "7" }), json!({ "correlation_data_base64": "AP8=" }), json!({})]
        {
            let mut properties = json!({
                "content_type": "text/plain", "payload_format_indicator": 1, "response_topic": "answers/7",
                "user_properties": [{ "name": "room", "value": "1" }, { "name": "room", "value": "2" }],
            });
            properties.as_object_mut().unwrap().extend(correlation.as_object().unwrap().clone());
            let read = serde_json::from_value::<MessageProperties>(properties.clone())
                .unwrap()
                .into_publish_properties(b"21")
                .unwrap();
            let message = Message::from_server("room/7", "21", QoS::AtMostOnce);
            let view = MessageView::new(&Message { properties: Some(Box::new(read)), ..message }, QoS::AtMostOnce, 9);
            assert_eq!(serde_json::to_value(view.properties).unwrap(), properties);
        }
    }

    #[test]
    fn properties_invalid_in_mqtt_are_rejected() {
        for invalid in [
            json!({ "payload_format_indicator": 1 }),
            json!({ "payload_format_indicator": 2 }),
            json!({ "response_topic": "answers/#" }),
            json!({ "correlation_data": "a", "correlation_data_base64": "YQ==" }),
            json!({ "content_type": "a\u{0}" }),
            json!({ "user_properties": [{ "name": "a", "value": "a".repeat(MAX_PROPERTY_BYTES + 1) }] }),
        ] {
            let properties: MessageProperties = serde_json::from_value(invalid.clone()).unwrap();
            assert!(properties.into_publish_properties(&[0xff]).is_err(), "{invalid}");
        }
    }

    #[test]
    fn payload_is_truncated_at_a_character_boundary() {
        assert_eq!(truncate_payload("aüb".as_bytes(), 2), b"a");
        assert_eq!(truncate_payload("aüb".as_bytes(), 3), "aü".as_bytes());
        assert_eq!(truncate_payload("aüb".as_bytes(), 4), "aüb".as_bytes());
        assert_eq!(truncate_payload(&[0xff, 0xfe, 0xfd], 2), [0xff, 0xfe]);
        assert_eq!(truncate_payload(&[b'a', 0xc3], 2), [b'a', 0xc3], "a payload within the limit is not truncated");
    }
}
