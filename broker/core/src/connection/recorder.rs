//! A connection's packets as JSON, for those who record its client. It says what the client says, but no passwords, and
//! nothing else that proves who somebody is.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rollcall_proto::codec::PublishParts;
use rollcall_proto::message::Outgoing;
use rollcall_proto::packet::{Ack, ConnAck, Connect, Packet, PacketType, SubAck, Subscribe, Will};
use rollcall_proto::properties::{PublishProperties, UserProperties};
use rollcall_proto::reason::ReasonCode;
use rollcall_util::clock::wall_ms;
use serde_json::{Map, Value, json};

use crate::router::recordings::{Recording, Recordings};

/// Bytes that are shown of a payload.
pub const SHOWN_PAYLOAD: usize = 1_024;

/// Whether the packets of a connection are recorded.
#[derive(Default)]
pub(super) enum Recorder {
    /// The client has not said yet who it is.
    #[default]
    Unknown,
    Off,
    On(Arc<[Arc<Recording>]>),
}

impl Recorder {
    pub(super) fn is_off(&self) -> bool {
        matches!(self, Recorder::Off)
    }

    /// Finds out who records this client.
    pub(super) fn look(&mut self, recordings: &Recordings, client_id: &str) {
        let found = recordings.of(client_id);
        *self = if found.is_empty() { Recorder::Off } else { Recorder::On(found) };
    }

    /// A packet of the client.
    pub(super) fn received(&mut self, packet: &Packet) {
        self.add("received", packet.packet_type(), || fields(packet));
    }

    /// A packet to the client.
    pub(super) fn sent(&mut self, packet: &Packet) {
        self.add("sent", packet.packet_type(), || fields(packet));
    }

    pub(super) fn sent_publish(&mut self, outgoing: &Outgoing) {
        let topic = &outgoing.delivery.message.topic;
        self.add("sent", PacketType::Publish, || publish(&outgoing.parts(), topic));
    }

    fn add(&mut self, direction: &str, kind: PacketType, fields: impl FnOnce() -> Value) {
        let Recorder::On(recordings) = self else { return };
        if recordings.iter().all(|recording| recording.is_over()) {
            *self = Recorder::Off;
            return;
        }
        let mut line = Map::new();
        line.insert("at".into(), wall_ms().into());
        line.insert("direction".into(), direction.into());
        line.insert("type".into(), kind.name().into());
        if let Value::Object(fields) = fields() {
            line.extend(fields.into_iter().filter_map(|(name, value)| Some((name, present(value)?))));
        }
        let line = Value::Object(line).to_string();
        recordings.iter().for_each(|recording| recording.add(&line));
    }
}

/// Without what is absent.
fn present(value: Value) -> Option<Value> {
    match value {
        Value::Null => None,
        Value::Array(items) if items.is_empty() => None,
        Value::Object(fields) => {
            let fields: Map<_, _> =
                fields.into_iter().filter_map(|(name, value)| Some((name, present(value)?))).collect();
            (!fields.is_empty()).then_some(Value::Object(fields))
        }
        Value::Array(_) | Value::Bool(_) | Value::Number(_) | Value::String(_) => Some(value),
    }
}

fn fields(packet: &Packet) -> Value {
    match packet {
        Packet::Connect(packet) => connect(packet),
        Packet::ConnAck(packet) => conn_ack(packet),
        Packet::Publish(packet) => publish(&packet.into(), &packet.topic),
        Packet::PubAck(packet) | Packet::PubRec(packet) | Packet::PubRel(packet) | Packet::PubComp(packet) => {
            ack(packet)
        }
        Packet::Subscribe(packet) => subscribe(packet),
        Packet::SubAck(packet) | Packet::UnsubAck(packet) => sub_ack(packet),
        Packet::Unsubscribe(packet) => {
            let filters: Vec<&str> = packet.filters.iter().map(|filter| &**filter).collect();
            json!({ "packet_id": packet.packet_id, "filters": filters, "user_properties": user(&packet.properties.user) })
        }
        Packet::PingReq | Packet::PingResp => Value::Null,
        Packet::Disconnect(packet) => json!({
            "reason": reason(packet.reason),
            "reason_string": packet.properties.reason_string.as_deref(),
            "session_expiry": packet.properties.session_expiry,
            "server_reference": packet.properties.server_reference.as_deref(),
            "user_properties": user(&packet.properties.user),
        }),
        // Its data proves who the client is.
        Packet::Auth(packet) => json!({
            "reason": reason(packet.reason),
            "authentication_method": packet.properties.authentication_method.as_deref(),
            "reason_string": packet.properties.reason_string.as_deref(),
        }),
    }
}

fn connect(packet: &Connect) -> Value {
    let properties = &packet.properties;
    json!({
        "version": packet.version.name(),
        "clientid": &*packet.client_id,
        "clean_start": packet.clean_start,
        "keepalive": packet.keep_alive,
        "username": packet.username.as_deref(),
        "has_password": packet.password.is_some(),
        "will": packet.will.as_ref().map(will),
        "session_expiry": properties.session_expiry,
        "receive_maximum": properties.receive_maximum,
        "maximum_packet_size": properties.maximum_packet_size,
        "topic_alias_maximum": properties.topic_alias_maximum,
        "authentication_method": properties.authentication_method.as_deref(),
        "user_properties": user(&properties.user),
    })
}

fn will(will: &Will) -> Value {
    let (payload, encoding) = shown(&will.payload);
    json!({
        "topic": &*will.topic, "qos": will.qos as u8, "retain": will.retain,
        "delay": will.properties.delay_interval,
        "payload": payload, "encoding": encoding, "size": will.payload.len(),
    })
}

fn conn_ack(packet: &ConnAck) -> Value {
    let properties = &packet.properties;
    json!({
        "session_present": packet.session_present,
        "reason": reason(packet.reason),
        "reason_string": properties.reason_string.as_deref(),
        "assigned_clientid": properties.assigned_client_id.as_deref(),
        "session_expiry": properties.session_expiry,
        "server_keepalive": properties.server_keep_alive,
        "receive_maximum": properties.receive_maximum,
        "maximum_packet_size": properties.maximum_packet_size,
        "topic_alias_maximum": properties.topic_alias_maximum,
        "server_reference": properties.server_reference.as_deref(),
    })
}

/// `topic`: in full, also where the packet has an alias instead.
fn publish(parts: &PublishParts<'_>, topic: &str) -> Value {
    let none = PublishProperties::default();
    let properties = parts.properties.unwrap_or(&none);
    let (payload, encoding) = if has_secret(topic) { (None, None) } else { shown(parts.payload) };
    json!({
        "packet_id": parts.packet_id,
        "topic": topic,
        "topic_alias": parts.topic_alias.or(properties.topic_alias),
        "qos": parts.qos as u8,
        "retain": parts.retain,
        "dup": parts.dup,
        "payload": payload,
        "encoding": encoding,
        "size": parts.payload.len(),
        "message_expiry": properties.message_expiry,
        "content_type": properties.content_type.as_deref(),
        "response_topic": properties.response_topic.as_deref(),
        "correlation_data": properties.correlation_data.as_ref().map(|data| BASE64_STANDARD.encode(data)),
        "subscription_ids": parts.subscription_ids,
        "user_properties": user(&properties.user),
    })
}

/// Where devices of products are told their secrets, and gateways show signatures.
fn has_secret(topic: &str) -> bool {
    ["/ext/register", "/ext/regnwl", "/ext/auth/", "/ext/session/"].iter().any(|begin| topic.starts_with(begin))
        || topic.contains("/thing/sub/register")
}

fn ack(packet: &Ack) -> Value {
    let properties = packet.properties.as_ref();
    json!({
        "packet_id": packet.packet_id,
        "reason": reason(packet.reason),
        "reason_string": properties.and_then(|properties| properties.reason_string.as_deref()),
    })
}

fn subscribe(packet: &Subscribe) -> Value {
    let subscriptions = packet.filters.iter().map(|(filter, options)| {
        json!({
            "filter": &**filter, "qos": options.qos as u8, "no_local": options.no_local,
            "retain_as_published": options.retain_as_published, "retain_handling": options.retain_handling as u8,
        })
    });
    json!({
        "packet_id": packet.packet_id,
        "subscriptions": subscriptions.collect::<Vec<_>>(),
        "subscription_id": packet.properties.subscription_id,
        "user_properties": user(&packet.properties.user),
    })
}

fn sub_ack(packet: &SubAck) -> Value {
    let reasons: Vec<Value> = packet.reasons.iter().copied().map(reason).collect();
    json!({
        "packet_id": packet.packet_id,
        "reasons": reasons,
        "reason_string": packet.properties.reason_string.as_deref(),
    })
}

/// Such as `0x87 NotAuthorized`.
fn reason(code: ReasonCode) -> Value {
    format!("{:#04x} {code:?}", code.byte()).into()
}

fn user(properties: &UserProperties) -> Vec<Value> {
    properties.iter().map(|(name, value)| json!([name, value])).collect()
}

/// The first [`SHOWN_PAYLOAD`] bytes: as text if they are UTF-8, otherwise as Base64; and which of both it is.
fn shown(payload: &[u8]) -> (Option<String>, Option<&'static str>) {
    let payload = &payload[..payload.len().min(SHOWN_PAYLOAD)];
    let whole = match std::str::from_utf8(payload) {
        Ok(text) => Some(text),
        // A character that was cut is no reason to take a text for something else.
        Err(error) if error.error_len().is_none() && payload.len() == SHOWN_PAYLOAD => {
            std::str::from_utf8(&payload[..error.valid_up_to()]).ok()
        }
        Err(_) => None,
    };
    match whole {
        Some(text) => (Some(text.to_owned()), Some("plain")),
        None => (Some(BASE64_STANDARD.encode(payload)), Some("base64")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_is_cut_between_characters_and_bytes_are_base64() {
        let text = "ü".repeat(SHOWN_PAYLOAD);
        assert_eq!(shown(text.as_bytes()), (Some("ü".repeat(SHOWN_PAYLOAD / 2)), Some("plain")));
        assert_eq!(shown(format!("a{text}").as_bytes()).0.map(|text| text.len()), Some(SHOWN_PAYLOAD - 1));
        assert_eq!(shown(&[0xff, 0]), (Some("/wA=".into()), Some("base64")));
        assert_eq!(shown(&"ü".as_bytes()[..1]).1, Some("base64"));
    }
}
