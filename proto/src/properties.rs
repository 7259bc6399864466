//! The properties of each MQTT 5.0 packet that has any [MQTT 5.0 §2.2.2.2]. `None` means the property was absent.

use std::fmt;

use bytes::Bytes;
use bytestring::ByteString;

use crate::packet::QoS;

/// An ordered list of name-value pairs, in which names may repeat.
///
/// All text is in one buffer, so a packet with many tiny pairs takes about as much memory as it does on the wire.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct UserProperties {
    text: String,
    /// For each pair, the offsets in `text` at which its name and its value end.
    ends: Vec<[u32; 2]>,
}

impl UserProperties {
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    pub fn push(&mut self, name: &str, value: &str) {
        let name_end = self.text.len() + name.len();
        self.text.push_str(name);
        self.text.push_str(value);
        // The casts cannot overflow, because a packet has at most 256 MiB.
        self.ends.push([name_end as u32, self.text.len() as u32]);
    }

    /// Removes the last pair.
    pub fn pop(&mut self) {
        self.ends.pop();
        self.text.truncate(self.ends.last().map_or(0, |[_, end]| *end as usize));
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.ends.iter().scan(0, |start, ends| {
            let [name_end, value_end] = ends.map(|end| end as usize);
            let pair = (&self.text[*start..name_end], &self.text[name_end..value_end]);
            *start = value_end;
            Some(pair)
        })
    }

    /// Returns the value of the first pair with this name.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.iter().find(|(known, _)| *known == name).map(|(_, value)| value)
    }

    /// Returns the bytes of memory used, which is never less than the encoded size.
    fn heap_bytes(&self) -> usize {
        self.text.len() + size_of_val(self.ends.as_slice())
    }
}

impl<S: AsRef<str>> FromIterator<(S, S)> for UserProperties {
    fn from_iter<I: IntoIterator<Item = (S, S)>>(pairs: I) -> Self {
        let mut properties = UserProperties::default();
        for (name, value) in pairs {
            properties.push(name.as_ref(), value.as_ref());
        }
        properties
    }
}

impl<const N: usize> From<[(&str, &str); N]> for UserProperties {
    fn from(pairs: [(&str, &str); N]) -> Self {
        pairs.into_iter().collect()
    }
}

impl fmt::Debug for UserProperties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// The properties of a CONNECT [MQTT 5.0 §3.1.2.11].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConnectProperties {
    /// The session expiry interval in seconds. 0xFFFF_FFFF means that the session never expires.
    pub session_expiry: Option<u32>,
    pub receive_maximum: Option<u16>,
    /// The largest packet that the client accepts, in bytes.
    pub maximum_packet_size: Option<u32>,
    pub topic_alias_maximum: Option<u16>,
    pub request_response_information: Option<bool>,
    pub request_problem_information: Option<bool>,
    pub user: UserProperties,
    pub authentication_method: Option<ByteString>,
    pub authentication_data: Option<Bytes>,
}

/// The properties of a will [MQTT 5.0 §3.1.3.2].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WillProperties {
    /// The delay before the will is published, in seconds.
    pub delay_interval: Option<u32>,
    pub payload_format: Option<bool>,
    /// The message expiry interval, in seconds.
    pub message_expiry: Option<u32>,
    pub content_type: Option<ByteString>,
    pub response_topic: Option<ByteString>,
    pub correlation_data: Option<Bytes>,
    pub user: UserProperties,
}

/// The properties of a CONNACK [MQTT 5.0 §3.2.2.3].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConnAckProperties {
    pub session_expiry: Option<u32>,
    pub receive_maximum: Option<u16>,
    pub maximum_qos: Option<QoS>,
    pub retain_available: Option<bool>,
    pub maximum_packet_size: Option<u32>,
    pub assigned_client_id: Option<ByteString>,
    pub topic_alias_maximum: Option<u16>,
    pub reason_string: Option<ByteString>,
    pub user: UserProperties,
    pub wildcard_subscription_available: Option<bool>,
    pub subscription_ids_available: Option<bool>,
    pub shared_subscription_available: Option<bool>,
    pub server_keep_alive: Option<u16>,
    pub response_information: Option<ByteString>,
    pub server_reference: Option<ByteString>,
    pub authentication_method: Option<ByteString>,
    pub authentication_data: Option<Bytes>,
}

/// The properties of a PUBLISH [MQTT 5.0 §3.3.2.3].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PublishProperties {
    pub payload_format: Option<bool>,
    /// The message expiry interval, in seconds.
    pub message_expiry: Option<u32>,
    pub topic_alias: Option<u16>,
    pub response_topic: Option<ByteString>,
    pub correlation_data: Option<Bytes>,
    pub user: UserProperties,
    /// The identifiers of the matching subscriptions. Only the server sends them.
    pub subscription_ids: Vec<u32>,
    pub content_type: Option<ByteString>,
}

impl PublishProperties {
    /// Returns the total bytes of the variable-length properties.
    pub(crate) fn content_len(&self) -> usize {
        let texts = [&self.response_topic, &self.content_type].into_iter().flatten().map(|text| text.len());
        texts.sum::<usize>() + self.correlation_data.as_ref().map_or(0, Bytes::len) + self.user.heap_bytes()
    }
}

/// The properties of a PUBACK, PUBREC, PUBREL, PUBCOMP, SUBACK or UNSUBACK.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AckProperties {
    pub reason_string: Option<ByteString>,
    pub user: UserProperties,
}

impl AckProperties {
    pub fn is_empty(&self) -> bool {
        self.reason_string.is_none() && self.user.is_empty()
    }
}

/// The properties of a SUBSCRIBE [MQTT 5.0 §3.8.2.1].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SubscribeProperties {
    /// The subscription identifier, from 1 to 268,435,455.
    pub subscription_id: Option<u32>,
    pub user: UserProperties,
}

/// The properties of an UNSUBSCRIBE [MQTT 5.0 §3.10.2.1].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UnsubscribeProperties {
    pub user: UserProperties,
}

/// The properties of a DISCONNECT [MQTT 5.0 §3.14.2.2].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DisconnectProperties {
    pub session_expiry: Option<u32>,
    pub reason_string: Option<ByteString>,
    pub user: UserProperties,
    pub server_reference: Option<ByteString>,
}

/// The properties of an AUTH [MQTT 5.0 §3.15.2.2].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AuthProperties {
    pub authentication_method: Option<ByteString>,
    pub authentication_data: Option<Bytes>,
    pub reason_string: Option<ByteString>,
    pub user: UserProperties,
}
