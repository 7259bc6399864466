//! Renders a connection's packets as JSON for the operators who are recording its client.
//!
//! Passwords, authentication data and other credentials are never included.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rollcall_proto::client_id::ClientId;
use rollcall_proto::codec::PublishParts;
use rollcall_proto::message::OutgoingPublish;
use rollcall_proto::packet::{Ack, ConnAck, Connect, Packet, PacketType, SubAck, Subscribe, Will};
use rollcall_proto::properties::{PublishProperties, UserProperties};
use rollcall_proto::reason::ReasonCode;
use rollcall_util::clock::wall_ms;
use serde_json::{Map, Value, json};

use crate::monitoring::recordings::{PacketRecording, PacketRecordings};

/// Recorded payloads are truncated to this length.
pub const MAX_RECORDED_PAYLOAD_BYTES: usize = 1_024;

/// Writes a connection's packets to the active recordings of its client.
#[derive(Default)]
pub(super) enum PacketRecorder {
    /// The client id is not known yet.
    #[default]
    Unknown,
    Off,
    On(Arc<[Arc<PacketRecording>]>),
}

impl PacketRecorder {
    pub(super) fn is_off(&self) -> bool {
        matches!(self, PacketRecorder::Off)
    }

    /// Looks up the active recordings for `client_id`.
    pub(super) fn refresh(&mut self, recordings: &PacketRecordings, client_id: &ClientId) {
        let found = recordings.for_client(client_id);
        *self = if found.is_empty() { PacketRecorder::Off } else { PacketRecorder::On(found) };
    }

    /// Records a packet received from the client.
    pub(super) fn record_received(&mut self, packet: &Packet) {
        self.record("received", packet.packet_type(), || packet_json(packet));
    }

    /// Records a packet sent to the client.
    pub(super) fn record_sent(&mut self, packet: &Packet) {
        self.record("sent", packet.packet_type(), || packet_json(packet));
    }

    pub(super) fn record_sent_publish(&mut self, outgoing: &OutgoingPublish) {
        self.record("sent", PacketType::Publish, || publish_json(&outgoing.parts(), outgoing.topic()));
    }

    fn record(&mut self, direction: &str, kind: PacketType, fields: impl FnOnce() -> Value) {
        let PacketRecorder::On(recordings) = self else { return };
        if recordings.iter().all(|recording| recording.is_closed()) {
            *self = PacketRecorder::Off;
            return;
        }
        let mut line = Map::new();
        line.insert("at".into(), wall_ms().into());
        line.insert("direction".into(), direction.into());
        line.insert("type".into(), kind.name().into());
        if let Value::Object(fields) = fields() {
            line.extend(fields.into_iter().filter_map(|(name, value)| Some((name, strip_empty(value)?))));
        }
        let line = Value::Object(line).to_string();
        recordings.iter().for_each(|recording| recording.add(&line));
    }
}

/// Removes nulls, empty arrays and empty objects recursively. Returns `None` if nothing is left.
fn strip_empty(value: Value) -> Option<Value> {
    match value {
        Value::Null => None,
        Value::Array(items) if items.is_empty() => None,
        Value::Object(fields) => {
            let fields: Map<_, _> =
                fields.into_iter().filter_map(|(name, value)| Some((name, strip_empty(value)?))).collect();
            (!fields.is_empty()).then_some(Value::Object(fields))
        }
        Value::Array(_) | Value::Bool(_) | Value::Number(_) | Value::String(_) => Some(value),
    }
}

fn packet_json(packet: &Packet) -> Value {
    match packet {
        Packet::Connect(packet) => connect_json(packet),
        Packet::ConnAck(packet) => connack_json(packet),
        Packet::Publish(packet) => publish_json(&packet.into(), &packet.topic),
        Packet::PubAck(packet) | Packet::PubRec(packet) | Packet::PubRel(packet) | Packet::PubComp(packet) => {
            ack_json(packet)
        }
        Packet::Subscribe(packet) => subscribe_json(packet),
        Packet::SubAck(packet) | Packet::UnsubAck(packet) => suback_json(packet),
        Packet::Unsubscribe(packet) => {
            let filters: Vec<&str> = packet.filters.iter().map(|filter| &**filter).collect();
            json!({ "packet_id": packet.packet_id, "filters": filters, "user_properties": user_properties_json(&packet.properties.user) })
        }
        Packet::PingReq | Packet::PingResp => Value::Null,
        Packet::Disconnect(packet) => json!({
            "reason": reason_json(packet.reason),
            "reason_string": packet.properties.reason_string.as_deref(),
            "session_expiry": packet.properties.session_expiry,
            "server_reference": packet.properties.server_reference.as_deref(),
            "user_properties": user_properties_json(&packet.properties.user),
        }),
        // The authentication data is a credential, so it is omitted.
        Packet::Auth(packet) => json!({
            "reason": reason_json(packet.reason),
            "authentication_method": packet.properties.authentication_method.as_deref(),
            "reason_string": packet.properties.reason_string.as_deref(),
        }),
    }
}

fn connect_json(packet: &Connect) -> Value {
    let properties = &packet.properties;
    json!({
        "version": packet.version.name(),
        "clientid": &*packet.client_id,
        "clean_start": packet.clean_start,
        "keepalive": packet.keep_alive,
        "username": packet.username.as_deref(),
        "has_password": packet.password.is_some(),
        "will": packet.will.as_ref().map(will_json),
        "session_expiry": properties.session_expiry,
        "receive_maximum": properties.receive_maximum,
        "maximum_packet_size": properties.maximum_packet_size,
        "topic_alias_maximum": properties.topic_alias_maximum,
        "authentication_method": properties.authentication_method.as_deref(),
        "user_properties": user_properties_json(&properties.user),
    })
}

fn will_json(will: &Will) -> Value {
    let (payload, encoding) = payload_preview(&will.payload);
    json!({
        "topic": &*will.topic, "qos": will.qos as u8, "retain": will.retain,
        "delay": will.properties.delay_interval,
        "payload": payload, "encoding": encoding, "size": will.payload.len(),
    })
}

fn connack_json(packet: &ConnAck) -> Value {
    let properties = &packet.properties;
    json!({
        "session_present": packet.session_present,
        "reason": reason_json(packet.reason),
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

/// Renders a PUBLISH. `topic` is the full topic name, even if the packet carries only an alias.
fn publish_json(parts: &PublishParts<'_>, topic: &str) -> Value {
    let no_properties = PublishProperties::default();
    let properties = parts.properties.unwrap_or(&no_properties);
    let (payload, encoding) = if has_secret_payload(topic) { (None, None) } else { payload_preview(parts.payload) };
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
        "user_properties": user_properties_json(&properties.user),
    })
}

/// Returns whether payloads on this topic contain device secrets or gateway signatures.
fn has_secret_payload(topic: &str) -> bool {
    ["/ext/register", "/ext/regnwl", "/ext/auth/", "/ext/session/"].iter().any(|prefix| topic.starts_with(prefix))
        || topic.contains("/thing/sub/register")
}

fn ack_json(packet: &Ack) -> Value {
    let properties = packet.properties.as_ref();
    json!({
        "packet_id": packet.packet_id,
        "reason": reason_json(packet.reason),
        "reason_string": properties.and_then(|properties| properties.reason_string.as_deref()),
    })
}

fn subscribe_json(packet: &Subscribe) -> Value {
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
        "user_properties": user_properties_json(&packet.properties.user),
    })
}

fn suback_json(packet: &SubAck) -> Value {
    let reasons: Vec<Value> = packet.reasons.iter().copied().map(reason_json).collect();
    json!({
        "packet_id": packet.packet_id,
        "reasons": reasons,
        "reason_string": packet.properties.reason_string.as_deref(),
    })
}

/// Renders a reason code as, for example, `0x87 NotAuthorized`.
fn reason_json(code: ReasonCode) -> Value {
    format!("{:#04x} {code:?}", code.byte()).into()
}

fn user_properties_json(properties: &UserProperties) -> Vec<Value> {
    properties.iter().map(|(name, value)| json!([name, value])).collect()
}

/// Returns the first [`MAX_RECORDED_PAYLOAD_BYTES`] bytes of a payload, and their encoding: `plain` for UTF-8,
/// otherwise `base64`.
fn payload_preview(payload: &[u8]) -> (Option<String>, Option<&'static str>) {
    let payload = &payload[..payload.len().min(MAX_RECORDED_PAYLOAD_BYTES)];
    let utf8 = match std::str::from_utf8(payload) {
        Ok(text) => Some(text),
        // The payload is still text if the truncation has only split its last character.
        Err(error) if error.error_len().is_none() && payload.len() == MAX_RECORDED_PAYLOAD_BYTES => {
            std::str::from_utf8(&payload[..error.valid_up_to()]).ok()
        }
        Err(_) => None,
    };
    match utf8 {
        Some(text) => (Some(text.to_owned()), Some("plain")),
        None => (Some(BASE64_STANDARD.encode(payload)), Some("base64")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preview_truncates_at_char_boundary_and_encodes_binary_as_base64() {
        let text = "ü".repeat(MAX_RECORDED_PAYLOAD_BYTES);
        assert_eq!(payload_preview(text.as_bytes()), (Some("ü".repeat(MAX_RECORDED_PAYLOAD_BYTES / 2)), Some("plain")));
        assert_eq!(
            payload_preview(format!("a{text}").as_bytes()).0.map(|text| text.len()),
            Some(MAX_RECORDED_PAYLOAD_BYTES - 1)
        );
        assert_eq!(payload_preview(&[0xff, 0]), (Some("/wA=".into()), Some("base64")));
        assert_eq!(payload_preview(&"ü".as_bytes()[..1]).1, Some("base64"));
    }
}
