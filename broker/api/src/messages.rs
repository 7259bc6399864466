//! MQTT messages: publishing, streaming, retained messages and receipts.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::OpenEnum;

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
    pub(crate) fn is_plain(&self) -> bool {
        *self == Self::Plain
    }

    /// Encodes a payload as text if it is valid UTF-8, and otherwise as Base64.
    pub fn encode(payload: &[u8]) -> (String, Self) {
        match std::str::from_utf8(payload) {
            Ok(text) => (text.to_owned(), PayloadEncoding::Plain),
            Err(_) => (BASE64_STANDARD.encode(payload), PayloadEncoding::Base64),
        }
    }
}

/// An MQTT message as the API returns it in JSON.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct MessageView {
    pub topic: String,
    /// The payload: as text if it is valid UTF-8, otherwise as Base64.
    pub payload: String,
    #[schema(value_type = PayloadEncoding)]
    pub encoding: OpenEnum<PayloadEncoding>,
    /// The size of the whole payload, in bytes.
    pub size: usize,
    pub qos: u8,
    /// The client that published the message. Null if it was published over HTTP.
    pub clientid: Option<String>,
    /// The MQTT 5.0 properties. Null if there are none.
    pub properties: Option<MessageProperties>,
}

/// The MQTT 5.0 properties of a message.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[schema(as = Properties)]
pub struct MessageProperties {
    /// The media type of the payload, such as `image/png`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// 1 if the payload is UTF-8 text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_format_indicator: Option<u8>,
    /// Seconds until the message expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_expiry_interval: Option<u32>,
    /// The topic on which the publisher expects a response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_topic: Option<String>,
    /// Data that the response must repeat, so that the requester can match it to the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub correlation_data: Option<String>,
    /// The correlation data as Base64, if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub correlation_data_base64: Option<String>,
    /// The user properties, in order. A name may be repeated.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub user_properties: Vec<UserProperty>,
}

impl MessageProperties {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// An MQTT 5.0 user property.
#[derive(Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserProperty {
    pub name: String,
    pub value: String,
}

/// The body of an HTTP request that publishes an MQTT message.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Publication)]
pub struct PublishRequest {
    pub topic: String,
    /// Deliver the message only to this client, regardless of its subscriptions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    /// The payload. Empty by default.
    #[serde(default)]
    pub payload: String,
    #[serde(default)]
    pub encoding: PayloadEncoding,
    /// 0, 1 or 2; 1 by default.
    #[serde(default = "default_qos")]
    #[schema(maximum = 2)]
    pub qos: u8,
    /// Whether to retain the message for later subscribers. An empty payload clears the retained message.
    #[serde(default)]
    pub retain: bool,
    #[serde(default, skip_serializing_if = "MessageProperties::is_empty")]
    pub properties: MessageProperties,
}

/// The response to publishing a message over HTTP: whether it had a recipient.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Published)]
pub struct PublishResponse {
    /// Whether the message has a recipient: a subscriber, or the addressed client (at QoS 0, only if it is connected).
    pub matched: bool,
}

/// An MQTT message in the server-sent event stream of `/api/v1/messages`.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ReceivedView)]
pub struct StreamedMessageView {
    #[serde(flatten)]
    pub message: MessageView,
    /// Whether the payload was truncated to its first MiB.
    pub truncated: bool,
    /// Whether the message was published with the retain flag.
    pub retain: bool,
    /// When this node received the message, in milliseconds since the Unix epoch. Null if it was retained before the
    /// stream began.
    pub received_at: Option<u64>,
}

/// A page of retained messages, sorted by topic.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = RetainedList)]
pub struct RetainedMessageList {
    pub items: Vec<RetainedMessageView>,
    /// Send it as `cursor` to get the next page. Null on the last page. A page may be short or even empty, because one
    /// request scans a limited number of topics and returns at most a few megabytes.
    pub next: Option<String>,
}

/// A retained message.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = RetainedView)]
pub struct RetainedMessageView {
    #[serde(flatten)]
    pub message: MessageView,
    /// The MQTT 5.0 content type, if the publisher set one.
    pub content_type: Option<String>,
    /// Seconds until the message expires; null means never.
    pub expires_in: Option<u32>,
}

/// The result of clearing retained messages.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Cleared)]
pub struct ClearRetainedResponse {
    /// How many messages were cleared.
    pub cleared: usize,
    /// Whether matching messages may remain. One request clears messages for up to 10 seconds.
    pub more: bool,
}

/// Which messages have receipts.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReceiptSettings {
    /// Up to 1000 topic filters, such as `cmd/#`. An empty list turns receipts off.
    pub topics: Vec<String>,
    /// Whether clean sessions and QoS 0 subscriptions yield receipts too. Those can be lost with their node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub clean_sessions: bool,
}

fn default_qos() -> u8 {
    1
}

/// The event of a message stream that takes the place of messages for which the reader was too slow.
#[derive(Debug, Serialize, Deserialize)]
pub struct DroppedMessages {
    pub dropped: u64,
}
